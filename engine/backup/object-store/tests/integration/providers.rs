//! The rules of stores other than MinIO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use crate::mock::{Mock, Request, Response, error, ok};
use crate::{PART_BYTES, assert_fails};

/// A bucket for small objects, whose ETag is their content. `matches` gets the value of `If-Match`
/// and the unquoted ETag.
fn bucket(matches: fn(&str, &str) -> bool) -> impl FnMut(&Request) -> Response + Send {
    let mut objects = BTreeMap::<String, String>::new();
    move |request| {
        let (method, key) = method_and_key(request);
        let expected = request.header("if-match");
        let content = match (method, objects.get(key)) {
            ("DELETE", _) => return ok(objects.remove(key).unwrap_or_default()),
            ("PUT", None) if expected.is_none() => String::from_utf8_lossy(&request.body).into(),
            (_, None) => return error("404 Not Found", "NoSuchKey"),
            ("PUT", Some(old)) if expected.is_some_and(|it| matches(it, old)) => {
                String::from_utf8_lossy(&request.body).into()
            }
            ("PUT", _) => return error("412 Failed", "PreconditionFailed"),
            (_, Some(content)) => content.clone(),
        };
        objects.insert(key.to_owned(), content.clone());
        (format!("200 OK\r\nETag: \"{content}\""), content)
    }
}

fn method_and_key(request: &Request) -> (&str, &str) {
    let target = request.line.split('?').next().unwrap();
    target.split_once(' ').unwrap()
}

#[test]
fn swaps_use_the_form_of_etags_that_the_store_compares() {
    let ceph: fn(&str, &str) -> bool = |sent, etag| sent == etag;
    let strict: fn(&str, &str) -> bool = |sent, etag| sent == format!("\"{etag}\"");
    let ignores_unquoted: fn(&str, &str) -> bool =
        |sent, etag| !sent.starts_with('"') || sent.trim_matches('"') == etag;
    for matches in [ceph, strict, ignores_unquoted] {
        for is_checked_first in [true, false] {
            let store = Mock::start(bucket(matches)).store();
            if is_checked_first {
                store.check_conditional_writes().unwrap();
            }
            let first = store.swap("m", None, b"a").unwrap();
            let second = store.swap("m", Some(&first), b"b").unwrap();
            assert_fails(store.swap("m", Some(&first), b"c"), "Conflict");
            assert_eq!(store.load("m").unwrap().unwrap(), (b"b".to_vec(), second));
        }
    }
    let accepts_any_unquoted = Mock::start(bucket(|sent, _| !sent.starts_with('"'))).store();
    assert_fails(accepts_any_unquoted.check_conditional_writes(), "If-Match");
}

#[test]
fn probes_do_not_accumulate_if_they_cannot_be_deleted() {
    // Object Lock rejects only the deletion of an object that exists.
    for (is_locked, probes) in [(false, 0), (true, 1)] {
        let (mut bucket, mut has_object) = (bucket(|sent, etag| sent == etag), false);
        let server = Mock::start(move |request| {
            has_object |= request.line.starts_with("PUT");
            if request.line.starts_with("DELETE") && (has_object || !is_locked) {
                error("403 Forbidden", "AccessDenied")
            } else {
                bucket(request)
            }
        });
        let store = server.store();
        for _ in 0..3 {
            assert_fails(store.check_conditional_writes(), "s3:DeleteObject");
        }
        let requests = server.requests();
        let written = requests.iter().map(method_and_key);
        let written = BTreeSet::from_iter(written.filter(|it| it.0 == "PUT"));
        assert_eq!(written.len(), probes);
    }
}

#[test]
fn the_parts_of_a_large_object_have_one_size_that_fits_its_estimate() {
    let server = Mock::start(|request| match method_and_key(request).0 {
        "HEAD" => error("404 Not Found", ""),
        "POST" if request.body.is_empty() => ok("<InitiateMultipartUploadResult>\
            <UploadId>u</UploadId></InitiateMultipartUploadResult>"),
        "POST" => ok("<CompleteMultipartUploadResult><ETag>1</ETag>\
            </CompleteMultipartUploadResult>"),
        _ => ok(""),
    });
    let (store, part) = (server.store(), PART_BYTES + 5);
    let write = |to: &mut dyn std::io::Write| to.write_all(&vec![0; 2 * part + 1]);
    (store.create_large("a", SystemTime::now(), 8_000 * part as u64, write)).unwrap();
    let requests = server.requests();
    let parts = requests.iter().filter(|it| it.line.starts_with("PUT"));
    assert_eq!(
        Vec::from_iter(parts.map(|it| it.body.len())),
        [part, part, 1]
    );
}

#[test]
fn an_archived_object_is_named_as_such() {
    let store = Mock::start(|_| error("403 Forbidden", "InvalidObjectState")).store();
    assert_fails(store.read("a"), "it is in an archive storage class");
}

#[test]
fn signatures_follow_the_clock_of_the_store() {
    for (date, day, code) in [
        ("Tue, 01 Jan 2075 00:00:00 GMT", "20750101", "AccessDenied"),
        (
            "Sat, 01 Jan 2000 00:00:00 GMT",
            "20000101",
            "RequestTimeTooSkewed",
        ),
    ] {
        let server = Mock::start(move |it| {
            if it.line.contains(&format!("Date={day}T")) {
                ok("")
            } else {
                error(&format!("403 Forbidden\r\nDate: {date}"), code)
            }
        });
        let store = server.store();
        store.swap("a", None, b"1").unwrap();
        store.delete("a").unwrap();
        assert_eq!(server.requests().len(), 3);

        let without_date = Mock::start(move |_| error("403 Forbidden", code));
        assert_fails(without_date.store().load("a"), "this machine's clock");
    }
}

//! Responses that MinIO does not produce, from a server that follows a script.

use ringlite_object_store::Store;
use ringlite_object_store::testing::open_with_variables;

use crate::mock::{KEYS, Mock};
use crate::{PART_BYTES, assert_fails, create, keys};

/// Runs `client` against a server with these statuses and bodies, and returns the request lines.
fn run(script: &[(&str, &str)], client: impl FnOnce(&Store)) -> Vec<String> {
    let responses = script.iter();
    let responses = responses.map(|it| (format!("{}\r\nETag: \"1\"", it.0), it.1.to_owned()));
    let mut responses = Vec::from_iter(responses).into_iter();
    let server = Mock::start(move |_| responses.next().unwrap());
    let variables = [KEYS[0], KEYS[1], ("AWS_SESSION_TOKEN", "HIDDEN")];
    let store = open_with_variables(&server.location(), &variables).unwrap();
    client(&store);
    assert_eq!(store.counts().requests, script.len() as u64);
    let requests = server.requests();
    for request in &requests {
        let has = |name| request.header(name).is_some();
        assert!(!has("expect") && has("content-length") == has("content-md5"));
    }
    requests.into_iter().map(|request| request.line).collect()
}

#[test]
fn ignored_conditions_are_detected_and_the_probe_is_removed() {
    let (accepted, rejected) = (("200 OK", ""), ("412 Precondition Failed", ""));
    for (script, header) in [
        (&[accepted; 4][..], "If-None-Match"),
        (
            &[accepted, accepted, rejected, accepted, accepted, accepted],
            "If-Match",
        ),
    ] {
        let requests = run(script, |store| {
            assert_fails(store.check_conditional_writes(), header);
        });
        assert!(requests.last().unwrap().starts_with("DELETE /b/p/.~probe-"));
    }
}

#[test]
fn an_error_after_status_200_fails_the_upload() {
    let started = "<InitiateMultipartUploadResult><UploadId>u</UploadId>\
                   </InitiateMultipartUploadResult>";
    let failed = " \n<?xml version=\"1.0\"?><Error><Code>InvalidPart</Code></Error>";
    let (ok, missing) = (("200 OK", ""), ("404 Not Found", ""));
    let script = [("200 OK", started), ok, ok, missing, ("200 OK", failed), ok];
    let requests = run(&script, |store| {
        assert_fails(create(store, "a", &vec![0; PART_BYTES + 1]), "InvalidPart");
    });
    assert!(requests[5].starts_with("DELETE ") && requests[5].contains("uploadId=u"));
}

#[test]
fn listings_follow_continuation_tokens() {
    let page = |key, rest| {
        let object = format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
        format!("<ListBucketResult xmlns=\"s3\">{object}{rest}</ListBucketResult>")
    };
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t+</NextContinuationToken>";
    let (first, last) = (page("p/a", more), page("p/b", ""));
    let script = [("200 OK", &*first), ("429 Slow", ""), ("200 OK", &last)];
    let requests = run(&script, |store| assert_eq!(keys(store, ""), ["a", "b"]));
    assert!(requests[2].contains("continuation-token=t%2B"));
    run(&[("200 OK", &*first); 2], |store| {
        assert_fails(store.list(""), "valid listing");
    });
}

#[test]
fn other_servers_are_not_mistaken_for_an_empty_bucket() {
    let nested = "<a>".repeat(100_000);
    for status in ["200 OK", "404 Not Found"] {
        run(&[(status, &nested)], |it| assert_fails(it.list(""), "S3"));
    }
    run(&[("404 Not Found", "<html/>")], |store| {
        assert_fails(store.load("a"), "an S3 API");
    });
}

#[test]
fn redirects_are_not_followed_and_urls_are_not_quoted() {
    let moved = "301 Moved\r\nLocation: /elsewhere\r\nx-amz-bucket-region: eu-west-1";
    run(&[(moved, "")], |store| {
        assert_fails(store.read("a"), "add region=eu-west-1");
    });
    let echo = "<Error><Code>X</Code><Message>no /a?X-Amz-Security-Token=HIDDEN</Message></Error>";
    run(&[("403 Forbidden", echo)], |store| {
        assert_fails(store.read("a"), "s3:GetObject");
    });
}

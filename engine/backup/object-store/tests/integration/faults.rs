//! MinIO behind a proxy that injects faults.

use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::thread;
use std::time::SystemTime;

use ringlite_object_store::testing::{Fault, FaultProxy, Minio};
use ringlite_object_store::{Store, generate_key};

use crate::{PART_BYTES, assert_fails, content, create, keys, open, read};

const LOSE: Fault = Fault::LoseResponses(1.0);

fn start() -> (Minio, FaultProxy, Store) {
    let minio = Minio::start();
    let proxy = minio.proxy();
    let store = open(&minio.url_at(proxy.address(), "p"), None);
    (minio, proxy, store)
}

#[test]
fn retries_recognise_their_own_success_only() {
    let (_minio, proxy, store) = start();
    proxy.once("PUT ", LOSE);
    create(&store, "a", &content(300_000)).unwrap();
    assert_eq!(proxy.requests(), 3);
    proxy.once("PUT ", LOSE);
    assert_fails(create(&store, "a", &content(300_000)), "Exists");

    proxy.once("PUT ", LOSE);
    let first = store.swap("m", None, b"1").unwrap();
    proxy.once("PUT ", LOSE);
    let second = store.swap("m", Some(&first), b"2").unwrap();
    assert_eq!(store.load("m").unwrap().unwrap().1, second);
    proxy.once("PUT ", LOSE);
    assert_fails(store.swap("m", Some(&first), b"2"), "Conflict");

    let mut requests = store.counts().requests;
    for (key, fault) in [
        ("b", Fault::ServerErrors(0.3)),
        ("c", Fault::LoseResponses(0.3)),
    ] {
        proxy.set(fault);
        let store = open(&store.location().to_string(), None);
        store.check_conditional_writes().unwrap();
        create(&store, key, b"x").unwrap();
        assert_eq!(read(&store, key), b"x");
        store.delete(key).unwrap();
        assert_eq!(keys(&store, ""), ["a", "m"]);
        requests += store.counts().requests;
    }
    assert_eq!(requests, proxy.requests());
}

#[test]
fn multipart_uploads_are_create_only_and_aborted_on_failure() {
    let (minio, proxy, store) = start();
    let bytes = content(PART_BYTES + 1);
    proxy.once("partNumber=1", Fault::ServerErrors(1.0));
    proxy.once("partNumber=2", LOSE);
    proxy.once("POST ", Fault::None);
    proxy.once("POST ", LOSE);
    assert_eq!(create(&store, "a", &bytes).unwrap(), bytes.len() as u64);
    assert!(read(&store, "a") == bytes);
    let time = minio.header("p/a", "x-amz-meta-litestream-timestamp");
    assert!(time.is_some());
    assert_fails(create(&store, "a", &bytes), "Exists");
    assert_fails(create(&store, "a", &bytes[1..]), "Exists");

    let result = store.create("b", SystemTime::now(), |to| {
        to.write_all(&bytes)?;
        assert_eq!(minio.open_uploads(), 1);
        store.cancel();
        // The store reports its own failure even if the caller ignores it.
        assert!(to.write_all(b"x").is_err());
        Ok(())
    });
    assert_fails(result, "cancelled");
    assert_eq!(minio.open_uploads(), 0);
    assert_eq!(keys(&open(&minio.url("p"), None), ""), ["a"]);
}

#[test]
fn downloads_resume_at_the_same_version() {
    let (minio, proxy, plain) = start();
    let directory = tempfile::tempdir().unwrap();
    let key_file = directory.path().join("key");
    fs::write(&key_file, generate_key()).unwrap();
    let encrypted = open(&minio.url_at(proxy.address(), "e"), Some(&key_file));
    let bytes = content(200_000);
    for store in [&plain, &encrypted] {
        create(store, "a", &bytes).unwrap();
        proxy.once("GET ", Fault::CutResponses(30));
        proxy.set(Fault::CutResponses(25_000));
        assert!(read(store, "a") == bytes);

        let mut reader = store.read("a").unwrap();
        store.delete("a").unwrap();
        create(store, "a", &vec![1; bytes.len()]).unwrap();
        let error = reader.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Other);
        assert!(error.to_string().contains("replaced or deleted"), "{error}");
    }
    let mut reader = encrypted.read("a").unwrap();
    proxy.set(Fault::CutResponses(0));
    let error = io::copy(&mut reader, &mut io::sink()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Other);
}

#[test]
fn retries_are_bounded_and_cancellation_interrupts_a_request() {
    let (_minio, proxy, store) = start();
    proxy.set(Fault::ServerErrors(1.0));
    assert_fails(create(&store, "a", b""), "returned 500");
    proxy.set(Fault::Refuse);
    assert_fails(store.load("a"), "cannot read s3://backups/p/a");
    assert_eq!(proxy.requests(), 12);
    proxy.set(Fault::Hang);
    thread::scope(|scope| {
        let listing = scope.spawn(|| store.list(""));
        proxy.wait_for_requests(13);
        store.cancel();
        assert_fails(listing.join().unwrap(), "cancelled");
    });
}

#[test]
fn configuration_errors_have_remedies() {
    let minio = Minio::start();
    let store = open(&minio.url("p"), None);
    let version = store.swap("a", None, b"").unwrap();
    let absent = open(&minio.url("p").replacen("backups", "absent", 1), None);
    assert_fails(absent.read("a"), "NoBucket");
    assert_fails(absent.load("a"), "NoBucket");
    assert_fails(absent.list(""), "NoBucket");
    assert_fails(absent.delete("a"), "NoBucket");
    assert_fails(absent.swap("a", Some(&version), b""), "NoBucket");
    assert_fails(create(&absent, "a", b""), "NoBucket");

    let file = minio.credentials_file();
    let valid = fs::read_to_string(&file).unwrap();
    let location = store.location();
    let no_scratch = Store::open(location, None, &file).unwrap();
    assert_fails(create(&no_scratch, "b", &content(300_000)), "buffer it in");
    fs::write(&file, valid.replace("key+1", "HIDDEN")).unwrap();
    let large = content(PART_BYTES);
    assert_fails(create(&store, "b", &large), "check the credentials");
    fs::write(&file, valid).unwrap();
    create(&store, "b", b"").unwrap();
    fs::remove_file(&file).unwrap();
    assert_fails(Store::open(location, None, &file), "no S3 credentials");
}

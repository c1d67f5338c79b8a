//! Responses that MinIO does not produce, from a server that follows a script.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::thread;

use ringlite_store::Store;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::{PART_BYTES, assert_fails, create, keys, open};

/// Reads a request, sends a response, and returns the request's first line.
fn respond(stream: impl Read + Write, status: &str, body: &str) -> io::Result<String> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
    assert!(!head.contains("100-continue"));
    let mut lines = head.lines();
    let line = lines.next().unwrap_or_default().to_owned();
    let length = lines.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    assert!(length.is_none() || head.contains("content-md5: "));
    io::copy(
        &mut (&mut stream).take(length.unwrap_or(0)),
        &mut io::sink(),
    )?;
    let response = format!(
        "HTTP/1.1 {status}\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.get_mut().write_all(response.as_bytes())?;
    Ok(line)
}

/// Runs `client` against a server with these statuses and bodies, and returns the request lines.
fn run(script: &[(&str, &str)], client: impl FnOnce(&Store)) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "[default]\naws_access_key_id=a\naws_secret_access_key=b\naws_session_token=HIDDEN";
    fs::write(&file, text).unwrap();
    let file = file.path().display();
    let location = format!("s3://b/p?endpoint={endpoint}&region=r&credentials={file}");
    let script = Vec::from_iter(script.iter().map(|it| (it.0.to_owned(), it.1.to_owned())));
    let length = script.len() as u64;
    let server = thread::spawn(move || {
        let serve = |(status, body): &(String, String)| respond(listener.accept()?.0, status, body);
        script.iter().map(serve).collect::<io::Result<_>>().unwrap()
    });
    let store = open(&location, None);
    client(&store);
    assert_eq!(store.counts().requests, length);
    server.join().unwrap()
}

#[test]
fn ignored_conditions_are_detected_and_the_probe_is_removed() {
    let (accepted, rejected) = (("200 OK", ""), ("412 Precondition Failed", ""));
    for (script, header) in [
        (&[accepted; 3][..], "If-None-Match"),
        (
            &[accepted, rejected, accepted, accepted, accepted],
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

/// The client is a child process, because it is configured by environment variables.
#[test]
#[allow(deprecated, reason = "the alternative, aws-lc-rs, is slow to build")]
fn https_verifies_the_server_against_ssl_cert_file() {
    if let Ok(endpoint) = std::env::var("STORE_TEST_ENDPOINT") {
        let store = open(&format!("s3://b?endpoint={endpoint}"), None);
        return println!("{:?}", store.load("a"));
    }
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (trusted, other) = (generate(), generate());
    let key = PrivateKeyDer::Pkcs8(trusted.signing_key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![trusted.cert.der().clone()], key);
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = ServerConnection::new(config.clone()).unwrap();
            let _ = respond(StreamOwned::new(connection, socket), "200 OK", "A");
        }
    });
    for (root, expected) in [(trusted, "Ok(Some(([65]"), (other, "SSL_CERT_FILE")] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, root.cert.pem()).unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--nocapture", "scripted::https_verifies"])
            .env_clear()
            .env("STORE_TEST_ENDPOINT", &endpoint)
            .env("SSL_CERT_FILE", file.path())
            .envs([("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")])
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains(expected), "{output:?}");
    }
}

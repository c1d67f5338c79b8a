//! TLS and proxies.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::{fs, thread};

use ringlite_object_store::testing::open_with_variables;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tempfile::NamedTempFile;

use crate::mock::{KEYS, Mock, Request, ok};
use crate::{assert_fails, open};

/// An HTTPS server with a certificate for these years, and a file with that certificate.
#[allow(deprecated, reason = "the alternative, aws-lc-rs, is slow to build")]
fn https(from_year: i32, to_year: i32) -> (Mock, NamedTempFile) {
    let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.not_before = rcgen::date_time_ymd(from_year, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(to_year, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth().with_single_cert(
        vec![certificate.der().clone()],
        PrivateKeyDer::Pkcs8(key.serialize_der().into()),
    );
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, certificate.pem()).unwrap();
    let server = Mock::with_tls(Some(Arc::new(config.unwrap())), |_| ok("A"));
    (server, file)
}

fn trusting(bundle: &NamedTempFile) -> Vec<(&str, &str)> {
    let bundle = ("AWS_CA_BUNDLE", bundle.path().to_str().unwrap());
    vec![KEYS[0], KEYS[1], bundle]
}

/// The client is a child process, because a library reads the variable.
#[test]
fn the_system_trusts_ssl_cert_file() {
    if let Ok(location) = std::env::var("STORE_TEST_LOCATION") {
        return println!("{:?}", open(&location, None).load("a"));
    }
    let (server, root) = https(2000, 2200);
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--nocapture", "network::the_system_trusts"])
        .env_clear()
        .env("STORE_TEST_LOCATION", server.location())
        .env("SSL_CERT_FILE", root.path())
        .envs(KEYS)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("Ok(Some(([65]"), "{output:?}");
}

#[test]
fn a_private_ca_is_trusted_through_aws_ca_bundle() {
    let ((server, root), (_, other)) = (https(2000, 2200), https(2000, 2200));
    let open = |bundle| open_with_variables(&server.location(), &trusting(bundle));
    assert_fails(open(&other).unwrap().load("a"), "set AWS_CA_BUNDLE");
    let pem = fs::read_to_string(&root).unwrap();
    fs::write(&root, format!("\u{feff}{pem}\n").replace('\n', "\r\n")).unwrap();
    open(&root).unwrap().load("a").unwrap();
    fs::write(&root, "not PEM").unwrap();
    assert_fails(open(&root), "no certificate in PEM format");
}

#[test]
fn errors_about_the_dates_of_a_certificate_name_the_clock() {
    thread::scope(|scope| {
        for (from_year, to_year) in [(2000, 2001), (2199, 2200)] {
            scope.spawn(move || {
                let (server, root) = https(from_year, to_year);
                let store = open_with_variables(&server.location(), &trusting(&root));
                assert_fails(store.unwrap().load("a"), "this machine's clock");
            });
        }
    });
}

/// A proxy that requires `user:HIDDEN` and tunnels to `upstream` only. It reports each target.
fn proxy(upstream: &Mock) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = upstream.url.split("//").nth(1).unwrap().to_owned();
    let (report, targets) = mpsc::channel();
    let tunnel = move |mut client: &TcpStream| {
        let request = Request::read(client)?;
        if request.header("proxy-authorization") != Some("Basic dXNlcjpISURERU4=") {
            return client.write_all(b"HTTP/1.1 407 Authenticate\r\n\r\n");
        }
        report.send(request.line).unwrap();
        let server = &TcpStream::connect(&upstream)?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut { client }, &mut { server }));
            io::copy(&mut { server }, &mut { client })?;
            client.shutdown(Shutdown::Both)
        })
    };
    thread::spawn(move || (listener.incoming().flatten()).for_each(|it| drop(tunnel(&it))));
    (address, targets)
}

#[test]
fn only_the_proxy_that_the_location_names_is_used() {
    let (server, root) = https(2000, 2200);
    let (address, targets) = proxy(&server);
    let with_password = format!("http://user:HIDDEN@{address}");
    let variables = [trusting(&root), vec![("HTTPS_PROXY", &with_password)]].concat();
    let direct = open_with_variables(&server.location(), &variables).unwrap();
    direct.load("a").unwrap();
    assert!(targets.try_recv().is_err());

    // Nothing listens at this endpoint, and the proxy does not connect to it.
    let location = format!("s3://b?endpoint=https://127.0.0.1:1&proxy={address}");
    let proxied = open_with_variables(&location, &variables).unwrap();
    proxied.load("a").unwrap();
    assert_eq!(targets.recv().unwrap(), "CONNECT 127.0.0.1:1 HTTP/1.1");

    let anonymous = open_with_variables(&location, &trusting(&root)).unwrap();
    assert_fails(anonymous.load("a"), "set HTTPS_PROXY");
}

#[test]
fn the_credentials_of_a_container_bypass_the_proxy() {
    let agent = Mock::start(|_| ("404 Not Found".into(), String::new()));
    let proxy = Mock::start(|_| ok(""));
    let location = format!("{}&proxy={}", proxy.location(), proxy.url);
    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url)];
    let store = open_with_variables(&location, &variables).unwrap();
    assert_fails(store.load("a"), "credentials of the container");
    assert_eq!((agent.requests().len(), proxy.requests().len()), (1, 0));
}

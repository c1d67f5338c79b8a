//! Credentials from files and services. The stores see no variable of the process, and every
//! service's address is replaced with that of a mock.

use std::fs;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use ringlite_object_store::testing::open_with_variables;

use crate::assert_fails;
use crate::mock::{Mock, Request, Response, error, ok};

const NEVER: &str = "2200-01-01T00:00:00Z";

/// The credentials of a container or an instance.
fn json(key: &str, expiration: &str) -> Response {
    ok(format!(
        r#"{{"Code": "Success", "AccessKeyId": "{key}", "SecretAccessKey": "HIDDEN",
            "Token": "HIDDEN-{key}", "Expiration": "{expiration}"}}"#
    ))
}

fn is_signed_by(request: &Request, key: &str) -> bool {
    request.line.contains(&format!("Credential={key}%2F"))
        && request.line.contains(&format!("Token=HIDDEN-{key}&"))
}

/// A store that accepts only these temporary credentials.
fn accepting(key: &'static str) -> Mock {
    Mock::start(move |request| {
        if is_signed_by(request, key) {
            ok("")
        } else {
            error("400 Bad Request", "ExpiredToken")
        }
    })
}

#[test]
fn a_web_identity_is_exchanged_with_its_current_token() {
    let sts = Mock::start(|request| {
        let form = String::from_utf8_lossy(&request.body);
        if !form.contains("RoleArn=role&WebIdentityToken=HIDDEN-2&") {
            let cause = "<Code>InvalidIdentityToken</Code><Message>HIDDEN-1</Message>";
            let body = format!("<ErrorResponse><Error>{cause}</Error></ErrorResponse>");
            return ("400 Bad Request".into(), body);
        }
        ok(format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>web</AccessKeyId><SecretAccessKey>HIDDEN</SecretAccessKey>\
             <SessionToken>HIDDEN-web</SessionToken><Expiration>{NEVER}</Expiration></Credentials>\
             </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        ))
    });
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    let variables = [
        ("AWS_ENDPOINT_URL_STS", &*sts.url),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.to_str().unwrap()),
    ];
    let store = open_with_variables(&accepting("web").location(), &variables).unwrap();
    assert_fails(store.load("a"), "No such file");
    fs::write(&token, "HIDDEN-1").unwrap();
    assert_fails(store.load("a"), "InvalidIdentityToken");
    fs::write(&token, "\u{feff}HIDDEN-2\r\n").unwrap();
    store.load("a").unwrap();
    store.load("a").unwrap();
    assert_eq!(sts.requests().len(), 2);
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn rejected_container_credentials_are_renewed_and_never_logged() {
    use tracing_subscriber::util::SubscriberInitExt as _;
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
    let _logging = (subscriber.with_max_level(tracing::Level::TRACE).finish()).set_default();

    let mut keys = ["first", "second"].into_iter();
    let agent = Mock::start(move |_| json(keys.next().unwrap(), NEVER));
    let url = format!("{}/HIDDEN", agent.url);
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "HIDDEN"),
    ];
    let store = open_with_variables(&accepting("second").location(), &variables).unwrap();
    assert!(agent.requests().is_empty());
    store.load("a").unwrap();
    assert_eq!(agent.requests()[1].header("authorization"), Some("HIDDEN"));
    assert_eq!(String::from_utf8_lossy(&log.0.lock().unwrap()), "");
}

#[test]
fn credentials_are_renewed_before_they_expire_and_outlast_a_failed_renewal() {
    // By this machine's clock they have expired, so a renewal follows soon. By the store's they
    // are valid for another hour.
    let mut responses = [
        json("first", "2000-01-01T01:00:00Z"),
        error("500 Failed", ""),
    ]
    .into_iter();
    let agent = Mock::start(move |_| responses.next().unwrap());
    let server = Mock::start(|request| {
        if request.line.contains("Date=20000101T") {
            ok("")
        } else {
            error("403 Forbidden\r\nDate: Sat, 01 Jan 2000 00:00:00 GMT", "")
        }
    });
    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent.url)];
    let store = open_with_variables(&server.location(), &variables).unwrap();
    while agent.requests().len() < 2 {
        store.load("a").unwrap();
    }
    assert!(is_signed_by(server.requests().last().unwrap(), "first"));
}

#[test]
fn the_instance_metadata_service_is_used_only_if_the_location_says_so() {
    let metadata = Mock::start(|request| {
        let has_token = request.header("x-aws-ec2-metadata-token") == Some("session");
        match request.line.split(' ').nth(1).unwrap() {
            "/latest/api/token" => ok("session"),
            "/latest/meta-data/iam/security-credentials/" if has_token => ok("role"),
            "/latest/meta-data/iam/security-credentials/role" if has_token => json("ec2", NEVER),
            _ => error("401 Unauthorized", ""),
        }
    });
    let location = accepting("ec2").location();
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*metadata.url)];
    for parameter in ["", "&instance-role=false"] {
        let opened = open_with_variables(&format!("{location}{parameter}"), &variables);
        assert_fails(opened, "instance-role=true");
    }
    assert!(metadata.requests().is_empty());
    let store = open_with_variables(&format!("{location}&instance-role=true"), &variables);
    store.unwrap().load("a").unwrap();
}

#[test]
fn the_configuration_file_gives_keys_and_a_rejection_names_its_problem() {
    let (server, file) = (accepting("new"), tempfile::NamedTempFile::new().unwrap());
    let profile = |key: &str| {
        let keys = format!("aws_access_key_id={key}\naws_secret_access_key=HIDDEN");
        format!("[profile p]\nregion=r1\n{keys}\naws_session_token=HIDDEN-{key}")
    };
    fs::write(&file, profile("old")).unwrap();
    let variables = [
        ("AWS_CONFIG_FILE", file.path().to_str().unwrap()),
        ("AWS_PROFILE", "p"),
    ];
    let store = open_with_variables(&server.location(), &variables).unwrap();
    fs::write(&file, profile("new").replace("[profile p]", "")).unwrap();
    assert_fails(store.load("a"), "has no keys in a section [p]");
    fs::write(&file, profile("new")).unwrap();
    store.load("a").unwrap();
    assert!(server.requests()[1].line.contains("%2Fr1%2Fs3"));
}

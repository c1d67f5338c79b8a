//! Logs, help texts and errors show no secret.

use std::io::Read as _;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::process;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

#[test]
fn the_most_verbose_log_has_no_token_or_signature() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let servers = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [receiver, store] = servers.each_ref().map(|it| it.local_addr().unwrap());
    let command = [
        "env",
        "RINGLITE_LOG=trace,ureq::run=trace",
        &format!("RINGLITE_WEBHOOK=http://user:HIDDEN@{receiver}/HIDDEN?token=HIDDEN"),
        &format!("RINGLITE_BACKUP_TO=s3://bucket?endpoint=http://{store}"),
        "AWS_ACCESS_KEY_ID=key",
        "AWS_SECRET_ACCESS_KEY=HIDDEN",
        "AWS_SESSION_TOKEN=HIDDEN",
        PROGRAM,
        "serve",
    ];
    let mut node = LoneNode::spawn(&command, &directory.path().join("data"), 0);
    let mut client = node.wait_until_it_serves().unwrap();
    client.open("main.db").unwrap();
    for sql in [
        "CREATE TABLE t (v)",
        "PRAGMA capture_changes = '*'",
        "INSERT INTO t VALUES (1)",
    ] {
        client.execute(sql, &[]).unwrap();
    }
    for server in &servers {
        server.accept().unwrap().0.read_exact(&mut [0]).unwrap();
    }
    let shown = client.status().unwrap().to_string() + &node.words();
    assert!(shown.contains("DEBUG"), "{shown}");
    for secret in ["HIDDEN", "X-Amz-Signature", "ureq"] {
        assert!(!shown.contains(secret), "{shown}");
    }
}

#[test]
fn help_and_errors_do_not_quote_a_misplaced_key() {
    let (age, pem) = (
        "AGE-SECRET-KEY-1HIDDEN",
        "-----BEGIN PRIVATE KEY-----\nHIDDEN",
    );
    let variables = [
        ("RINGLITE_BACKUP_KEY", age),
        ("RINGLITE_TLS_KEY", pem),
        ("RINGLITE_USER", "user:HIDDEN"),
        ("RINGLITE_PASSWORD_FILE", "HIDDEN"),
    ];
    let option = format!("--tls-key={pem}");
    for (arguments, variables, expected) in [
        (&["archive", "list", "--help"][..], &variables[..], "_KEY]"),
        (&["serve"], &variables[..1], "RINGLITE_BACKUP_KEY contains"),
        (&["shell"], &variables[1..2], "RINGLITE_TLS_KEY contains"),
        (&["shell", &option], &[], "--tls-key contains a private key"),
        (&["shell", "--tls-key", pem], &[], "contains a private key"),
    ] {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).envs(variables.iter().copied());
        let finished = process::run(&mut command, b"", Duration::from_secs(60));
        let shown = finished.stdout + &finished.stderr;
        assert!(shown.contains(expected), "{shown}");
        assert!(!shown.contains("HIDDEN"), "{shown}");
    }
}

//! Changed passwords, and password files as people save them.

use super::*;

fn log_in(guarded: &Guarded, password: &str) -> Result<Client, ClientError> {
    let files = TlsFiles::trusting(guarded.path().join("ca.pem")).with_password("ada", password);
    Client::connect_with_tls(&guarded.nodes.addresses(), BRIEFLY, &files)
}

#[test]
fn a_changed_password_ends_the_sessions_that_used_the_old_one() {
    let guarded = Guarded::start(1, &["ada"], &[]);
    let old = guarded.user(&["add", "ada", "--token", "--grant", "all"]);
    let mut session = log_in(&guarded, old.succeeded().trim()).unwrap();
    session.open("app").unwrap();
    session.execute("CREATE TABLE t (a)", &[]).unwrap();
    let select = session.prepare("SELECT a FROM t").unwrap();
    let begin = "BEGIN; INSERT INTO t VALUES (1)";
    session.execute(begin, &[]).unwrap();
    let mut certified = guarded.client_of("ada", "app").unwrap();

    let new = guarded.user(&["password", "ada", "--token"]).succeeded();
    for error in [
        session.execute("COMMIT", &[]).unwrap_err(),
        session.query_prepared(&select, &[]).unwrap_err(),
        session.status().unwrap_err(),
    ] {
        assert!(error.to_string().contains("has changed"), "{error}");
    }
    certified.execute("INSERT INTO t VALUES (2)", &[]).unwrap();
    let mut session = log_in(&guarded, new.trim()).unwrap();
    session.open("app").unwrap();
    let rows = session.query("SELECT a FROM t", &[]).unwrap().rows;
    assert_eq!(rows, [[Value::Integer(2)]]);
}

#[test]
fn a_password_file_sets_the_password_as_it_is_typed() {
    let guarded = Guarded::start(1, &[], &[]);
    guarded
        .user(&["add", "ada", "--grant", "Read, WRITE"])
        .succeeded();
    let file = guarded.path().join("password");
    let set = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        guarded.user(&["password", "ada", "--password-from", file.to_str().unwrap()])
    };
    let log_in_with_file = || {
        let mut command = Command::new(PROGRAM);
        command.current_dir(guarded.path());
        command.args(["cluster", "status", &guarded.nodes.addresses()[0]]);
        command.args(["--tls-ca=ca.pem", "--user=ada", "--password-file=password"]);
        process::run(&mut command, b"", Duration::from_secs(60)).succeeded();
    };
    let utf16 = "\u{feff}Löwe 7\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    let marked = "\u{feff}Löwe 7\r\n\r\n".as_bytes();
    for bytes in [&Vec::from_iter(utf16)[..], marked] {
        set(bytes).succeeded();
        log_in(&guarded, "Löwe 7").unwrap();
        log_in_with_file();
    }

    // Earlier versions stored all of this file but its last line ending.
    let hash = ringlite::internals::hash_password("\u{feff}Löwe 7\r\n").unwrap();
    let mut root = guarded.client_of("root", "ringlite.users").unwrap();
    let update = "UPDATE users SET password = ? WHERE name = 'ada'";
    root.execute(update, &[Value::Text(hash)]).unwrap();
    log_in_with_file();

    assert!(set(b"ada\nsecret\n").refusal().contains("several lines"));
    assert!(set(b"L\xf6we").refusal().contains("UTF-8"));
}

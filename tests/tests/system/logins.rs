//! Password logins under load, the import of users, and client text in the log.

use std::process::Command;
use std::sync::Barrier;
use std::time::Duration;

use ringlite::{Client, ClientError, ClientOptions, TlsFiles};
use ringlite_tests::certificates;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, Finished};
use ringlite_tests::trace;
use rustix::process::Signal;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const PATIENT: ClientOptions = ClientOptions {
    find_leader_timeout: Duration::from_secs(120),
    connect_timeout: Duration::from_secs(120),
    request_timeout: Duration::from_secs(120),
};
const USERS: &str = r#"[
    {"username": "reader", "password": "secret-1", "perms": ["query"]},
    {"username": "admin", "password": "secret-2", "perms": ["all"]},
    {"username": "nobody", "password": "secret-3"}]"#;

/// A node with TLS.
struct Server {
    nodes: Nodes,
    directory: TempDir,
}

impl Server {
    fn start() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        certificates::make(PROGRAM, directory.path(), &["--host", "127.0.0.1"]);
        let options = certificates::options(directory.path(), "127.0.0.1");
        let options: Vec<_> = options.iter().map(String::as_str).collect();
        let nodes = Nodes::start(PROGRAM, directory.path(), &options);
        Self { nodes, directory }
    }

    fn with_users() -> Self {
        let server = Self::start();
        server.import(USERS).succeeded();
        server
    }

    /// Imports users without credentials.
    fn import(&self, users: &str) -> Finished {
        std::fs::write(self.directory.path().join("auth.json"), users).unwrap();
        let mut command = Command::new(PROGRAM);
        command.current_dir(self.directory.path());
        command.args(["user", "import", &self.nodes.nodes[0].address]);
        command.args(["auth.json", "--tls-ca", "ca.pem"]);
        process::run(&mut command, b"", PATIENT.request_timeout)
    }

    fn log_in(&self, user: &str, password: &str) -> Result<Client, ClientError> {
        let files = TlsFiles::trusting(self.directory.path().join("ca.pem"));
        let files = files.with_password(user, password);
        Client::connect_to_with_tls(&self.nodes.nodes[0].address, PATIENT, &files)
    }

    /// Logs in as `reader` with all these passwords at once.
    fn log_in_concurrently(&self, passwords: &[&str]) -> Vec<Result<(), String>> {
        let barrier = Barrier::new(passwords.len());
        let log_in = |password| {
            barrier.wait();
            let client = self.log_in("reader", password);
            client.map(drop).map_err(|error| error.to_string())
        };
        std::thread::scope(|scope| {
            let threads = passwords.iter().map(|it| scope.spawn(|| log_in(it)));
            let threads: Vec<_> = threads.collect();
            threads.into_iter().map(|it| it.join().unwrap()).collect()
        })
    }
}

#[test]
fn an_import_adds_all_users_or_none() {
    let server = Server::start();
    let too_long = USERS.replace("secret-3", &"x".repeat(2_000));
    assert!(server.import(&too_long).refusal().contains("1024 bytes"));
    let no_administrator = USERS.replace("\"password\": \"secret-2\",", "");
    assert!(server.import(&no_administrator).refusal().contains("`all`"));
    let twice = USERS.replace("nobody", "reader");
    assert!(server.import(&twice).refusal().contains("more than one"));

    server.import(USERS).succeeded();
    for (number, user) in (1..).zip(["reader", "admin", "nobody"]) {
        server.log_in(user, &format!("secret-{number}")).unwrap();
    }
    assert!(server.log_in("admin", "secret-1").is_err());
}

/// On a busy machine, such a thread would delay the end of the process, even after a kill.
#[test]
fn the_thread_of_idle_priority_ends_after_its_checks() {
    let server = Server::with_users();
    for (user, password) in [("reader", "secret-1"), ("admin", "secret-2")] {
        server.log_in(user, password).unwrap();
        wait_until("the thread has ended", || {
            let threads = trace::threads(server.nodes.process_of(0));
            if threads.iter().any(|(_, name)| name == "ringlite-argon2") {
                Err(format!("{threads:?}"))
            } else {
                Ok(())
            }
        });
    }
}

#[test]
fn a_large_pool_logs_in_at_once() {
    let server = Server::with_users();
    for outcome in server.log_in_concurrently(&["secret-1"; 150]) {
        outcome.unwrap();
    }
}

#[test]
fn a_client_with_an_old_password_does_not_lock_out_its_address() {
    let server = Server::with_users();
    for outcome in server.log_in_concurrently(&["outdated"; 4]) {
        assert!(outcome.unwrap_err().contains("wrong user name or password"));
    }
    for outcome in server.log_in_concurrently(&["secret-1"; 30]) {
        outcome.unwrap();
    }
}

/// A login that had to queue would be rejected here, because the queue for the user is full.
#[test]
fn a_password_that_has_succeeded_before_bypasses_the_queue_of_guesses() {
    let server = Server::with_users();
    server.log_in("reader", "secret-1").unwrap();
    for guess in ["a", "b"] {
        assert!(server.log_in("reader", guess).is_err());
    }
    let (outcome, outcomes) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for guess in 0..16 {
            let (server, outcome) = (&server, outcome.clone());
            scope.spawn(move || outcome.send(server.log_in("reader", &guess.to_string()).err()));
        }
        drop(outcome);
        let mut errors = outcomes.iter().flatten();
        assert!(errors.any(|error| error.to_string().contains("too many different wrong")));
        let login = server.log_in("reader", "secret-1");
        // The queue takes 40 seconds to drain, so the login has overtaken these guesses.
        server.nodes.signal(0, Signal::KILL);
        login.unwrap();
        assert!(errors.any(|error| !error.to_string().contains("wrong")));
    });
}

/// Otherwise the quick response would reveal the correct one among any number of guesses.
#[test]
fn a_password_in_use_is_throttled_at_another_address() {
    let server = Server::with_users();
    let status = |from: &str, password: &str| {
        let mut curl = Command::new("curl");
        curl.current_dir(server.directory.path())
            .args(["--silent", "--noproxy", "*", "--interface", from])
            .args(["--output", "/dev/null", "--write-out", "%{http_code}"])
            .args([
                "--cacert",
                "ca.pem",
                "--user",
                &format!("reader:{password}"),
            ])
            .arg(format!("https://{}/status", server.nodes.nodes[0].address));
        process::run(&mut curl, b"", PATIENT.request_timeout).succeeded()
    };
    assert_eq!(status("127.0.0.1", "secret-1"), "200");
    let begun = std::time::Instant::now();
    for guess in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(status("127.0.0.2", guess), "401");
    }
    assert_eq!(status("127.0.0.2", "secret-1"), "200");
    assert!(begun.elapsed() >= Duration::from_millis(250 + 500 + 1_000 + 2_000 + 4_000));
}

/// The pauses are lower bounds, which a slow machine cannot violate.
#[test]
fn guesses_are_slowed_down_and_the_correct_password_waits_for_its_turn() {
    let server = Server::with_users();
    let begun = std::time::Instant::now();
    for guess in ["a", "b", "c", "d"] {
        assert!(server.log_in("reader", guess).is_err());
    }
    for outcome in server.log_in_concurrently(&["secret-1"; 30]) {
        outcome.unwrap();
    }
    assert!(begun.elapsed() >= Duration::from_millis(250 + 500 + 1_000));
}

#[test]
fn names_from_clients_are_escaped_and_shortened_in_the_log() {
    let server = Server::with_users();
    let name = format!("\nforged\u{1b}[2J{}", "y".repeat(10_000));
    assert!(server.log_in(&name, "secret").is_err());
    let mut client = server.log_in("nobody", "secret-3").unwrap();
    assert!(client.open(&name.repeat(100)).is_err());

    let log = server.nodes.words(0);
    assert_eq!(log.lines().filter(|it| it.contains("forged")).count(), 2);
    for line in log.lines() {
        assert!(line.len() < 1_000 && !line.contains('\u{1b}'), "{line}");
        assert!(!line.starts_with("forged"), "{line}");
    }
}

#[test]
fn an_error_that_quotes_a_client_stays_one_line_in_the_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--header", "Content-Type: application/json"]);
    curl.args(["--data", r#"["INSERT INTO \"x\nforged\" VALUES (1)"]"#]);
    let url = format!("http://{}/db/execute?queue&wait", nodes.nodes[0].address);
    process::run(curl.arg(url), b"", PATIENT.request_timeout).succeeded();
    let log = wait_until("the error in the log", || match nodes.words(0) {
        log if log.contains("forged") => Ok(log),
        log => Err(log),
    });
    assert!(log.contains(r"x\nforged"), "{log}");
}

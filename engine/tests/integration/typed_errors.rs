//! Typed errors on the wire, and their compatibility with releases that have only texts.

use std::io::{Read, Write};
use std::net::TcpStream;

use proptest::prelude::*;
use ringlite::rusqlite::ffi;
use ringlite::{Client, Error};
use ringlite_protocol::{BODY_BYTES_MAX, FrameHeader, PROTOCOL_VERSION, Request, Response};
use ringlite_raft::NodeId;
use ringlite_replica::{BusyReason, ErrorKind, NodeAddress};

use crate::embedded_cluster::Cluster;

fn sqlite(code: i32, message: &str) -> Error {
    let message = message.into();
    Error::Sqlite { code, message }
}

fn led_by(id: u64, address: &str) -> Error {
    let (id, address) = (NodeId(id), address.into());
    let leader = Some(NodeAddress { id, address });
    Error::NotLeader { leader }
}

fn stale(age_ms: u64, limit_ms: u64) -> Error {
    Error::TooStale { age_ms, limit_ms }
}

/// An error of each kind, and one for each reason to be busy.
fn examples() -> Vec<Error> {
    let mut errors = vec![
        sqlite(ffi::SQLITE_CONSTRAINT_UNIQUE, "UNIQUE constraint failed"),
        sqlite(ffi::SQLITE_CONSTRAINT_TRIGGER, "not leader"),
        Error::misuse(ffi::SQLITE_MISUSE, "the transaction has ended"),
        Error::NotLeader { leader: None },
        led_by(u64::MAX, "[::1]:9001"),
        Error::Removed,
        Error::Stopped,
        Error::OutcomeUnknown,
        Error::ResultLost,
        Error::LeaderRequired,
        stale(20, 10),
        stale(u64::MAX, 0),
        Error::snapshot_too_old(),
        Error::statement_timeout(1),
        Error::cursor_expired("it is too old"),
        Error::NoDatabaseOpened,
        Error::AlreadyOpen,
        Error::database_dropped("app"),
        Error::database_replaced("app"),
    ];
    errors.extend(BusyReason::ALL.iter().copied().map(Error::busy));
    errors
}

fn encoded(error: &Error) -> Vec<u8> {
    let mut bytes = Vec::new();
    Response::from(error.clone()).encode(&mut bytes).unwrap();
    bytes
}

fn decoded(bytes: &[u8]) -> Error {
    match Response::decode(bytes[4], bytes[5], &bytes[8..]) {
        Ok(Response::TypedFailure { error, .. }) => *error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_kind_of_error_survives_the_wire() {
    let errors = examples();
    for kind in ErrorKind::ALL {
        assert!(errors.iter().any(|at| at.kind() == *kind), "{kind:?}");
    }
    for error in errors {
        assert_eq!(decoded(&encoded(&error)), error);
    }
}

#[test]
fn the_reference_page_lists_every_kind() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/errors.md");
    let page = std::fs::read_to_string(page).unwrap();
    for error in examples() {
        let (code, retry) = match (error.kind(), error.is_retryable()) {
            (ErrorKind::Sqlite | ErrorKind::Misuse, _) => ("varies".into(), "by code"),
            (_, true) => (error.code().to_string(), "yes"),
            (_, false) => (error.code().to_string(), "no"),
        };
        let (number, name) = (error.kind().number(), error.kind().name());
        let row = format!("| {number} | `{name}` | {code} | {retry} |");
        assert!(page.contains(&row), "missing: {row}");
    }
    let is_kind = |row: &&str| row.starts_with(|at: char| at.is_ascii_digit());
    assert_eq!(
        page.split("\n| ").filter(is_kind).count(),
        ErrorKind::ALL.len()
    );
}

#[test]
fn the_layout_of_a_typed_failure_is_stable() {
    let mut expected = vec![8, 0, 0, 0, 0, 0x80, 0, 0];
    expected.extend(5_u64.to_le_bytes());
    expected.extend(b"database is locked\0\0\0\0\0\0");
    expected.extend([1, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend([5, 0, 0].map(u64::to_le_bytes).concat());
    assert_eq!(encoded(&sqlite(5, "database is locked")), expected);
}

#[test]
fn kinds_and_reasons_of_later_versions_are_tolerated() {
    let error = Error::busy(BusyReason::Memory);
    let mut bytes = encoded(&error);
    let kind_at = bytes.len() - 32;
    bytes[kind_at + 4] = 0xff;
    assert_eq!(decoded(&bytes), Error::busy(BusyReason::Other));
    bytes[kind_at] = 0xff;
    assert_eq!(decoded(&bytes), sqlite(5, &error.to_string()));
}

/// A connection that announces nothing, as that of a dqlite client or an older node.
struct Untyped(TcpStream);

impl Untyped {
    fn ask(&mut self, request: &Request) -> Response {
        let mut bytes = Vec::new();
        request.encode(&mut bytes).unwrap();
        self.0.write_all(&bytes).unwrap();
        let mut header = [0; 8];
        self.0.read_exact(&mut header).unwrap();
        let header = FrameHeader::parse(header);
        let mut body = vec![0; header.body_bytes(BODY_BYTES_MAX).unwrap()];
        self.0.read_exact(&mut body).unwrap();
        Response::decode(header.kind, header.schema, &body).unwrap()
    }
}

#[test]
fn only_a_client_that_announces_typed_errors_gets_them() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let address = leader.listens_at().unwrap().to_string();
    let mut typed = Client::connect_to(&address).unwrap();
    typed.open("app").unwrap();
    let mut untyped = Untyped(TcpStream::connect(&address).unwrap());
    untyped
        .0
        .write_all(&PROTOCOL_VERSION.to_le_bytes())
        .unwrap();
    let (name, vfs) = ("app".into(), "volatile".into());
    untyped.ask(&Request::Open {
        name,
        flags: 0,
        vfs,
    });

    leader.drop_database("app").unwrap();
    let error = typed.execute("CREATE TABLE t (a)", &[]).unwrap_err();
    // Only a typed failure has the current wording.
    assert!(error.to_string().contains("to continue"), "{error}");
    assert_eq!(typed.typed_error(error), Error::database_dropped("app"));
    let failure = untyped.ask(&Request::ExecuteSql {
        database: 0,
        sql: "CREATE TABLE t (a)".into(),
        parameters: Vec::new(),
    });
    let message = "the database \"app\" was dropped; open it again to go on".into();
    assert_eq!(failure, Response::Failure { code: 14, message });

    // This also works before a database is open.
    let follower = cluster.followers()[0].listens_at().unwrap().to_string();
    let mut client = Client::connect_to(&follower).unwrap();
    let error = client.create_database("other", 4096).unwrap_err();
    let error = client.typed_error(error);
    assert!(matches!(error, Error::NotLeader { .. }), "{error:?}");
}

#[test]
fn older_nodes_get_the_texts_that_they_match() {
    for error in examples() {
        let text = error.released_text();
        match error {
            Error::Busy { .. } => {
                let what = text.strip_prefix("busy: ").unwrap();
                assert!(what.strip_suffix("; retry later").unwrap().len() <= 256);
            }
            Error::NoDatabaseOpened => assert_eq!(text, "no database opened"),
            Error::NotLeader { .. } | Error::Removed => assert!(text.starts_with("not leader")),
            // No release has them.
            Error::ResultLost | Error::LeaderRequired => continue,
            _ => {}
        }
        assert_eq!(Error::from_released_text(Some(error.code()), text), error);
    }
}

#[test]
fn busy_texts_of_1d1f9ef_give_the_same_errors() {
    use BusyReason as Busy;
    #[rustfmt::skip]
    let texts = [
        (Busy::ResultTooLarge, "the result is larger than may be given at once: read it in a \
            transaction, or less of it"),
        (Busy::WriteLock, "another transaction has held the database's write lock all the time"),
        (Busy::LongCreateIndex, "a long CREATE INDEX has held the database's write lock all the \
            time (`ringlite cluster status` shows its progress, `ringlite cluster stop` ends it)"),
        (Busy::WriterQueueFull, "too many writers wait for this database"),
        (Busy::SessionQueueFull, "too many requests wait for what the session runs"),
        (Busy::PreparedStatements, "the session holds too many prepared statements: finalize some"),
        (Busy::ReaderQueueFull, "too many reads wait for a thread"),
        (Busy::IndexQueueFull, "too many reads wait for what this node has not applied"),
        (Busy::IndexNotApplied, "this node has not applied the index that was asked for"),
        (Busy::DatabaseIncomplete, "this node has not got all that belongs to the file of the \
            database yet"),
        (Busy::DigestsPending, "as many digests as may be wait for what they ask for to be \
            applied"),
        (Busy::DigestsRunning, "as many digests as may be at once are being taken"),
        (Busy::Restores, "as many files as may be at once are being restored"),
        (Busy::MemberChangesPending, "as many changes of members as may wait are waiting"),
        (Busy::LeadershipTransfer, "leadership is being handed over already"),
        (Busy::QuorumAtRisk, "without it, those of the voters that answer would be no majority: \
            bring the others back, or remove one of them first"),
        (Busy::MemberUnreachable, "the member is not there: it will vote when its node runs and \
            has caught up"),
        (Busy::MemberLagging, "the member has not caught up yet"),
        (Busy::AddressInUse, "the node that has this address answers"),
        (Busy::ShardsLagging, "the first shard has done it, and others have not followed yet: \
            leave the node running until `ringlite cluster status ADDR` says that all shards \
            follow"),
        (Busy::WrongPasswords, "too many passwords from there were wrong, or are being checked"),
    ];
    for (reason, what) in texts {
        for code in [Some(5), None] {
            let error = Error::from_released_text(code, format!("busy: {what}; retry later"));
            assert_eq!(error, Error::busy(reason));
        }
    }
}

#[test]
fn other_texts_of_1d1f9ef_give_the_same_errors() {
    let parse = |code, text: &str| Error::from_released_text(Some(code), text.into());
    #[rustfmt::skip]
    let texts = [
        (led_by(2, "db2:9001"), "not leader (the leader is node 2 at db2:9001)"),
        (Error::Removed, "not leader: this node was removed from the cluster; ask one of its \
            members, or start it with an empty data directory and --join to make it a new one"),
        (Error::Stopped, "the node has stopped"),
        (Error::OutcomeUnknown, "the outcome is unknown: leadership was lost, or the request was \
            ended, after something of it had been committed"),
        (stale(20, 10), "this node has not heard of a leader for 20 ms, and at most 10 ms was \
            asked for: read elsewhere"),
        (stale(u64::MAX, 10), "this node has not heard of a leader yet, and at most 10 ms was \
            asked for: read elsewhere"),
        (Error::AlreadyOpen, "a database for this connection is already open"),
        (Error::database_replaced("a"), "the database \"a\" was replaced by a restored file; open \
            it again to go on"),
    ];
    for (error, text) in texts {
        assert_eq!(parse(error.code(), text), error);
    }
    #[rustfmt::skip]
    let kinds = [
        (ErrorKind::SnapshotTooOld, 516, "snapshot too old: this read has held its snapshot for \
            longer than the limit that --read-time sets"),
        (ErrorKind::StatementTimeout, 9, "the statement ran for longer than 5 ms"),
        (ErrorKind::Sqlite, 516, "abort due to ROLLBACK"),
        (ErrorKind::Sqlite, 14, "unable to open database file"),
        (ErrorKind::Sqlite, 1, "no such table: t"),
        (ErrorKind::Sqlite, 8, "attempt to write a readonly database"),
        (ErrorKind::Misuse, 8, "a read at this level cannot write: use execute, or a transaction"),
        (ErrorKind::Misuse, 1, "nonempty statement tail"),
        (ErrorKind::Misuse, 516, "the transaction was rolled back"),
    ];
    for (kind, code, text) in kinds {
        assert_eq!(parse(code, text).kind(), kind, "{text}");
    }
}

proptest! {
    #[test]
    fn a_corrupt_typed_failure_is_rejected_or_stable(
        error in proptest::sample::select(examples()),
        at: proptest::sample::Index,
        byte: u8,
    ) {
        let mut bytes = encoded(&error);
        let at = 8 + at.index(bytes.len() - 8);
        bytes[at] = byte;
        if let Ok(Response::TypedFailure { error, .. }) = Response::decode(0, 0x80, &bytes[8..]) {
            prop_assert_eq!(decoded(&encoded(&error)), *error);
        }
    }

    #[test]
    fn any_text_of_an_older_node_keeps_its_code(
        error in proptest::sample::select(examples()),
        length in 0..120_usize,
        tail in "[ -~ä]{0,12}",
    ) {
        let text: String = error.released_text().chars().take(length).collect();
        let parsed = Error::from_released_text(Some(error.code()), text + &tail);
        prop_assert_eq!(parsed.code(), error.code());
        prop_assert_eq!(decoded(&encoded(&parsed)), parsed);
    }
}

//! Typed errors on the wire, and the untyped ones of dqlite's protocol.

use std::io::{Read, Write};
use std::net::TcpStream;

use proptest::prelude::*;
use ringlite::rusqlite::ffi;
use ringlite::{Client, Error};
use ringlite_protocol::{BODY_BYTES_MAX, FrameHeader, PROTOCOL_VERSION, Request, Response};
use ringlite_raft::NodeId;
use ringlite_types::{BusyReason, ErrorKind, NodeAddress};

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

/// A connection that announces nothing, as that of a dqlite client.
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
    assert_eq!(typed.typed_error(error), Error::database_dropped("app"));
    let failure = untyped.ask(&Request::ExecuteSql {
        database: 0,
        sql: "CREATE TABLE t (a)".into(),
        parameters: Vec::new(),
    });
    let message = "the database \"app\" was dropped; open it again to continue".into();
    assert_eq!(failure, Response::Failure { code: 14, message });

    // This also works before a database is open.
    let follower = cluster.followers()[0].listens_at().unwrap().to_string();
    let mut client = Client::connect_to(&follower).unwrap();
    let error = client.create_database("other", 4096).unwrap_err();
    let error = client.typed_error(error);
    assert!(matches!(error, Error::NotLeader { .. }), "{error:?}");
}

#[test]
fn an_untyped_failure_keeps_its_code_and_its_message() {
    for (kind, code, text) in [
        (ErrorKind::NoDatabaseOpened, 12, "no database opened"),
        // A trigger can raise any message.
        (ErrorKind::Sqlite, 1811, "no database opened"),
        (ErrorKind::Misuse, 12, "no such statement is running"),
        (ErrorKind::Sqlite, 5, "too many clients"),
    ] {
        let error = Error::of_untyped(code, text.into());
        assert_eq!((error.kind(), error.code()), (kind, code));
        assert_eq!(error.to_string(), text);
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
}

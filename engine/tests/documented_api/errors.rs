//! The kinds of errors.

use ringlite::{Error, ErrorKind};

#[test]
fn each_kind_keeps_its_number_and_name() {
    let kinds = [
        (ErrorKind::Sqlite, "sqlite"),
        (ErrorKind::Misuse, "misuse"),
        (ErrorKind::NotLeader, "not_leader"),
        (ErrorKind::Removed, "removed"),
        (ErrorKind::Stopped, "stopped"),
        (ErrorKind::OutcomeUnknown, "outcome_unknown"),
        (ErrorKind::ResultLost, "result_lost"),
        (ErrorKind::Busy, "busy"),
        (ErrorKind::WriteLockTimeout, "write_lock_timeout"),
        (ErrorKind::ResultTooLarge, "result_too_large"),
        (ErrorKind::TooStale, "too_stale"),
        (ErrorKind::SnapshotTooOld, "snapshot_too_old"),
        (ErrorKind::StatementTimeout, "statement_timeout"),
        (ErrorKind::NoDatabaseOpened, "no_database_opened"),
        (ErrorKind::AlreadyOpen, "already_open"),
        (ErrorKind::DatabaseDropped, "database_dropped"),
        (ErrorKind::DatabaseReplaced, "database_replaced"),
        (ErrorKind::LeaderRequired, "leader_required"),
        (ErrorKind::CursorExpired, "cursor_expired"),
    ];
    for (number, (kind, name)) in (1_u32..).zip(kinds) {
        assert_eq!((kind.number(), kind.name()), (number, name));
        assert_eq!(ErrorKind::from_number(number), Some(kind));
    }
}

#[test]
fn an_error_has_its_kind_and_code() {
    for (error, kind, code) in [
        (Error::ResultLost, ErrorKind::ResultLost, 10756),
        (Error::LeaderRequired, ErrorKind::LeaderRequired, 21),
    ] {
        assert_eq!((error.kind(), error.code()), (kind, code));
        assert!(!error.is_retryable());
    }
}

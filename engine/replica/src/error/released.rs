//! Error texts of the releases that have no typed errors. No other code parses error messages from
//! another node.

use ringlite_raft::NodeId;
use rusqlite::ffi;

use super::{BusyReason, DROPPED, Error, REPLACED, SNAPSHOT_TOO_OLD};
use crate::member::NodeAddress;

const RESULT_TOO_LARGE: &str = "busy: the result is larger than may be given at once: read it in a \
                                transaction, or less of it; retry later";
const GONE_SUFFIX: &str = "; open it again to go on";

/// The prefixes of the reasons for [`Error::Busy`] that have been reworded since.
#[rustfmt::skip]
const BUSY_PREFIXES: [(&str, BusyReason); 19] = [
    ("the result is larger", BusyReason::ResultTooLarge),
    ("another transaction has held", BusyReason::WriteLock),
    ("too many requests wait", BusyReason::SessionQueueFull),
    ("the prepared statements of", BusyReason::PreparedStatements),
    ("too many reads wait for a thread", BusyReason::ReaderQueueFull),
    ("too many reads wait for what", BusyReason::IndexQueueFull),
    ("this node has not applied", BusyReason::IndexNotApplied),
    ("this node has not got all", BusyReason::DatabaseIncomplete),
    ("as many digests as may be wait", BusyReason::DigestsPending),
    ("as many digests as may be at once", BusyReason::DigestsRunning),
    ("as many files", BusyReason::Restores),
    ("as many changes", BusyReason::MemberChangesPending),
    ("leadership is being handed", BusyReason::LeadershipTransfer),
    ("without it,", BusyReason::QuorumAtRisk),
    ("the member is not there", BusyReason::MemberUnreachable),
    ("the node that has this address", BusyReason::AddressInUse),
    ("the first shard has done it", BusyReason::ShardsLagging),
    ("too many passwords", BusyReason::WrongPasswords),
    ("too many writers", BusyReason::WriterQueueFull),
];

/// The prefixes by which those releases distinguish an [`Error::Misuse`] with the code
/// `SQLITE_ERROR` from an error of SQLite. The messages must keep them.
const MISUSE_PREFIXES: [&str; 8] = [
    "cannot ATTACH ",
    "cannot DETACH a database",
    "empty statement",
    "nonempty statement tail",
    "PRAGMA delete_database ",
    "rows yielded when none expected",
    "there are ",
    "what is called \"optimize\"",
];

#[doc(hidden)]
impl Error {
    /// The message for a peer that has not announced typed errors.
    pub fn released_text(&self) -> String {
        match self {
            Self::DatabaseGone { name, how } => {
                format!("the database {name:?} was {how}{GONE_SUFFIX}")
            }
            _ if *self == Self::result_too_large() => RESULT_TOO_LARGE.into(),
            _ => self.to_string(),
        }
    }

    /// Reconstructs the error from an untyped failure. An HTTP response may lack the `code`.
    pub fn from_released_text(code: Option<i32>, message: String) -> Self {
        // A trigger can raise any message, but not with these codes. After the first rows of a
        // result, `SQLITE_ABORT` replaces the codes that would end the connection.
        let has_code = |error: &Self| {
            code.is_none_or(|code| code == error.code() || code == ffi::SQLITE_ABORT)
        };
        if let Some(error) = parse(&message).filter(has_code) {
            return error;
        }
        let code = code.unwrap_or(ffi::SQLITE_ERROR);
        let is_misuse = match code {
            ffi::SQLITE_ERROR => MISUSE_PREFIXES.iter().any(|own| message.starts_with(own)),
            ffi::SQLITE_MISUSE | ffi::SQLITE_NOTFOUND | ffi::SQLITE_RANGE => true,
            ffi::SQLITE_ABORT_ROLLBACK => {
                message != "abort due to ROLLBACK" && !message.starts_with(SNAPSHOT_TOO_OLD)
            }
            ffi::SQLITE_READONLY => !message.starts_with("attempt to write"),
            ffi::SQLITE_CANTOPEN => !message.starts_with("unable to open"),
            _ => false,
        };
        match is_misuse {
            true => Self::misuse(code, message),
            false => Self::Sqlite { code, message },
        }
    }
}

fn parse(message: &str) -> Option<Error> {
    let after = |prefix| message.strip_prefix(prefix);
    if let Some(what) = after("busy: ") {
        let what = what.strip_suffix("; retry later").unwrap_or(what);
        Some(Error::busy(busy_reason(what)))
    } else if after("not leader: this node was removed").is_some() {
        Some(Error::Removed)
    } else if let Some(rest) = after("not leader") {
        let leader = leader(rest);
        Some(Error::NotLeader { leader })
    } else if after("the outcome is unknown").is_some() {
        Some(Error::OutcomeUnknown)
    } else if after("this was done, but").is_some() {
        Some(Error::ResultLost)
    } else if let Some(rest) = after("this node has not ") {
        let mut numbers = rest.rsplit(' ').filter_map(|word| word.parse().ok());
        let (limit_ms, age_ms) = (numbers.next()?, numbers.next().unwrap_or(u64::MAX));
        Some(Error::TooStale { age_ms, limit_ms })
    } else if let Some(rest) = after("the database \"") {
        let (name, how) = rest.strip_suffix(GONE_SUFFIX)?.rsplit_once("\" was ")?;
        let how = [DROPPED, REPLACED].into_iter().find(|at| *at == how)?;
        let name = name.to_owned();
        Some(Error::DatabaseGone { name, how })
    } else {
        let fixed = [Error::NoDatabaseOpened, Error::AlreadyOpen, Error::Stopped];
        fixed.into_iter().find(|at| at.to_string() == message)
    }
}

fn busy_reason(what: &str) -> BusyReason {
    // Of a write lock timeout, only the words before these are unchanged.
    fn subject(text: &str) -> Option<&str> {
        text.split(" has held").next()
    }
    let mut all = BusyReason::ALL.iter().copied();
    let mut reworded = BUSY_PREFIXES.into_iter();
    all.find(|at| subject(at.text()) == subject(what))
        .or_else(|| reworded.find_map(|(prefix, at)| what.starts_with(prefix).then_some(at)))
        .unwrap_or(BusyReason::Other)
}

fn leader(text: &str) -> Option<NodeAddress> {
    let leader = text.strip_prefix(" (the leader is node ")?;
    let (id, address) = leader.strip_suffix(')')?.split_once(" at ")?;
    let (id, address) = (NodeId(id.parse().ok()?), address.to_owned());
    (!address.is_empty()).then_some(NodeAddress { id, address })
}

//! Converts between the replica's replies and responses.

use ringlite_types::{Error, Executed, Reply, StatementId};

use super::Response;
use crate::session_request::{CODE_EXPIRED, CODE_NOT_COMMITTED};

#[doc(hidden)]
impl Response {
    /// The response that reports a reply.
    pub fn of_reply(reply: Result<Reply, Error>) -> Self {
        match reply {
            Ok(Reply::Opened) => Self::Database { id: 0 },
            Ok(Reply::Prepared {
                statement,
                parameters,
                tail,
            }) => Self::Statement {
                database: 0,
                id: statement.0,
                parameters: parameters.into(),
                tail: Some(tail as u64),
            },
            Ok(Reply::Executed(executed)) => Self::Result {
                last_insert_rowid: executed.last_insert_rowid,
                changes: executed.changes,
            },
            Ok(Reply::Rows(batch)) => Self::Rows(batch),
            Ok(Reply::Digest(digest)) => Self::Digest {
                applied: digest.applied.0,
                page_count: u64::from(digest.page_count),
                page_size: u64::from(digest.page_size),
                digest: digest.digest,
            },
            Ok(Reply::Joined { .. } | Reply::Batch { .. } | Reply::Results(_) | Reply::Done) => {
                Self::Empty
            }
            Ok(Reply::NotCommitted) => Self::Failure {
                code: CODE_NOT_COMMITTED,
                message: "the write was not committed".into(),
            },
            Ok(Reply::Expired) => Self::Failure {
                code: CODE_EXPIRED,
                message: "the write id has expired".into(),
            },
            Err(error) => Self::from(error),
        }
    }

    /// The reply that a response in a session reports. Returns `None` for other responses.
    pub(crate) fn into_reply(self) -> Option<Result<Reply, Error>> {
        Some(Ok(match self {
            Self::Database { .. } => Reply::Opened,
            Self::Statement {
                id,
                parameters,
                tail,
                ..
            } => Reply::Prepared {
                statement: StatementId(id),
                parameters: parameters.try_into().ok()?,
                tail: tail?.try_into().ok()?,
            },
            Self::Result {
                last_insert_rowid,
                changes,
            } => Reply::Executed(Executed {
                last_insert_rowid,
                changes,
            }),
            Self::Rows(batch) => Reply::Rows(batch),
            Self::Empty => Reply::Done,
            Self::Failure { code, .. } if code == CODE_NOT_COMMITTED => Reply::NotCommitted,
            Self::Failure { code, .. } if code == CODE_EXPIRED => Reply::Expired,
            Self::Failure { code, message } => {
                let code = i32::try_from(code).unwrap_or(1);
                return Some(Err(Error::Sqlite { code, message }));
            }
            Self::TypedFailure { error, .. } => return Some(Err(*error)),
            _ => return None,
        }))
    }
}

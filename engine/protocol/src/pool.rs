//! The requests by which a follower runs many sessions over a pool of connections.
//!
//! A *control connection* opens the pool, and owns its sessions: they end when it closes. Any other
//! connection can serve one request of any session, by naming it first. A session with an open
//! transaction also ends with the connection that served its last request.
//!
//! The same message type also opens links, and gives write ids to a client's own session.

use ringlite_replica::request::WriteTag;

use super::body::{BodyReader, put_blob, put_u64};
use super::error::WireError;

/// The failure code for a retry that only asked for the outcome, if the earlier attempt did not
/// commit.
pub const CODE_NOT_COMMITTED: u64 = 4 | (60 << 8);
/// The failure code for a retry whose write id has expired.
pub const CODE_EXPIRED: u64 = 4 | (61 << 8);

const OPEN: u64 = 1;
const USE_SESSION: u64 = 2;
const CLOSE_SESSION: u64 = 3;
const OPEN_LINK: u64 = 4;
const OPEN_CLIENT_LINK: u64 = 5;
const LOG_POSITION: u64 = 6;
const TAG: u64 = 7;

/// Identifies a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PoolId {
    /// The shard of all its sessions.
    pub shard: u32,
    /// A random number, known only to the two nodes.
    pub secret: u128,
}

/// The body of a POOL request.
#[derive(Clone, Debug, PartialEq)]
pub enum PoolRequest {
    /// Makes this the control connection of a new pool. The response is EMPTY.
    Open(PoolId),
    /// The next request belongs to this session, which is created if necessary. No response.
    UseSession {
        /// The session's pool.
        pool: PoolId,
        /// The session's number in the pool.
        session: u64,
        /// The flags of the session's OPEN.
        flags: u64,
        /// Makes the next request run at most once.
        tag: Option<WriteTag>,
    },
    /// Ends a session. It is sent on the control connection, and has no response.
    CloseSession(u64),
    /// Makes the connection a [link](crate::link). The response is EMPTY. Releases without links
    /// reject it as unknown.
    OpenLink {
        /// The shard of all its calls.
        shard: u32,
        /// The follower's id.
        node: u64,
    },
    /// Makes a client's connection a link to the leader of this database. The response is RESULT,
    /// with the leader's term and commit index.
    OpenClientLink {
        /// It selects the shard.
        database: String,
    },
    /// Asks the leader of the connection's open database what write ids need. The response is that
    /// of [`PoolRequest::OpenClientLink`]. Version 0.3.0 and earlier ones reject it as unknown.
    LogPosition,
    /// Makes the next statement of the connection's own session run at most once. No response.
    Tag(WriteTag),
}

impl PoolId {
    fn put(self, out: &mut Vec<u8>) {
        put_u64(out, u64::from(self.shard));
        out.extend_from_slice(&self.secret.to_le_bytes());
    }

    fn read(body: &mut BodyReader<'_>) -> Result<Self, WireError> {
        const SECRET: &str = "the id of the pool";
        Ok(Self {
            shard: u32::try_from(body.u64("the shard")?).unwrap_or(u32::MAX),
            secret: u128::from(body.u64(SECRET)?) | u128::from(body.u64(SECRET)?) << 64,
        })
    }
}

impl PoolRequest {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open(pool) => {
                put_u64(out, OPEN);
                pool.put(out);
            }
            Self::UseSession {
                pool,
                session,
                flags,
                tag,
            } => {
                put_u64(out, USE_SESSION);
                pool.put(out);
                put_u64(out, *session);
                put_u64(out, *flags);
                if let Some(tag) = tag {
                    put_blob(out, &tag.to_bytes());
                }
            }
            Self::CloseSession(session) => {
                put_u64(out, CLOSE_SESSION);
                put_u64(out, *session);
            }
            Self::OpenLink { shard, node } => {
                for word in [OPEN_LINK, u64::from(*shard), *node] {
                    put_u64(out, word);
                }
            }
            Self::OpenClientLink { database } => {
                put_u64(out, OPEN_CLIENT_LINK);
                put_blob(out, database.as_bytes());
            }
            Self::LogPosition => put_u64(out, LOG_POSITION),
            Self::Tag(tag) => {
                put_u64(out, TAG);
                put_blob(out, &tag.to_bytes());
            }
        }
    }

    pub(super) fn read(kind: u8, body: &mut BodyReader<'_>) -> Result<Self, WireError> {
        let unknown = || WireError::UnknownRequest { kind };
        Ok(match body.u64("the action")? {
            OPEN => Self::Open(PoolId::read(body)?),
            USE_SESSION => Self::UseSession {
                pool: PoolId::read(body)?,
                session: body.u64("the session")?,
                flags: body.u64("the flags")?,
                tag: match body.left() {
                    0 => None,
                    _ => Some(WriteTag::from_bytes(body.blob("the tag")?).ok_or_else(unknown)?),
                },
            },
            CLOSE_SESSION => Self::CloseSession(body.u64("the session")?),
            OPEN_LINK => Self::OpenLink {
                shard: u32::try_from(body.u64("the shard")?).unwrap_or(u32::MAX),
                node: body.u64("the node")?,
            },
            OPEN_CLIENT_LINK => Self::OpenClientLink {
                database: body.counted_text("the database")?.to_owned(),
            },
            LOG_POSITION => Self::LogPosition,
            TAG => Self::Tag(WriteTag::from_bytes(body.blob("the tag")?).ok_or_else(unknown)?),
            _ => return Err(unknown()),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringlite_replica::request::Attempt;
    use ringlite_replica::writes::WriteIds;

    use super::*;

    proptest! {
        #[test]
        fn requests_round_trip(shard: u32, secret: u128, session: u64, flags: u64, noise: Vec<u8>) {
            let (pool, tag) = (PoolId { shard, secret }, WriteTag::from_bytes(&noise));
            for request in [
                PoolRequest::Open(pool),
                PoolRequest::UseSession { pool, session, flags, tag },
                PoolRequest::CloseSession(session),
                PoolRequest::OpenLink { shard, node: session },
                PoolRequest::OpenClientLink { database: session.to_string() },
                PoolRequest::LogPosition,
                PoolRequest::Tag(WriteIds::new(session).begin().tag(Attempt::Retry)),
            ] {
                let mut body = Vec::new();
                request.put(&mut body);
                let read = PoolRequest::read(0, &mut BodyReader::new(&body));
                prop_assert_eq!(read, Ok(request));
                body.extend_from_slice(&noise);
                for end in 0..=body.len() {
                    drop(PoolRequest::read(0, &mut BodyReader::new(&body[..end])));
                }
            }
        }
    }
}

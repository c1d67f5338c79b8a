//! The requests that open links, and give write ids to a client's own session.

use ringlite_types::WriteTag;

use super::body::{BodyReader, put_blob, put_u64};
use super::error::WireError;

/// The failure code for a retry that only asked for the outcome, if the earlier attempt did not
/// commit.
pub(crate) const CODE_NOT_COMMITTED: u64 = 4 | (60 << 8);
/// The failure code for a retry whose write id has expired.
pub(crate) const CODE_EXPIRED: u64 = 4 | (61 << 8);

// The actions 1 to 3 must not be reused.
const OPEN_LINK: u64 = 4;
const OPEN_CLIENT_LINK: u64 = 5;
const LOG_POSITION: u64 = 6;
const TAG: u64 = 7;

/// The body of a SESSION request.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionRequest {
    /// Makes the connection a [link](crate::link). The response is EMPTY.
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
    /// of [`SessionRequest::OpenClientLink`].
    LogPosition,
    /// Makes the next statement of the connection's own session run at most once. No response.
    Tag(WriteTag),
}

impl SessionRequest {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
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
    use ringlite_types::{Attempt, WriteIds};

    use super::*;

    proptest! {
        #[test]
        fn requests_round_trip(shard: u32, number: u64, noise: Vec<u8>) {
            for request in [
                SessionRequest::OpenLink { shard, node: number },
                SessionRequest::OpenClientLink { database: number.to_string() },
                SessionRequest::LogPosition,
                SessionRequest::Tag(WriteIds::new(number).begin().tag(Attempt::Retry)),
            ] {
                let mut body = Vec::new();
                request.put(&mut body);
                let read = SessionRequest::read(0, &mut BodyReader::new(&body));
                prop_assert_eq!(read, Ok(request));
                body.extend_from_slice(&noise);
                for end in 0..=body.len() {
                    drop(SessionRequest::read(0, &mut BodyReader::new(&body[..end])));
                }
            }
        }
    }
}

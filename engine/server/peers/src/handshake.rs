//! The handshake in which two nodes identify themselves and accept or reject the connection.
//!
//! The connecting node sends a [`Hello`], and the other responds with one that has a [`Verdict`].
//! The magic number differs from every version word of the client protocol, so one port serves
//! both.

use ringlite_log::cluster_id::have_common_origin;
use ringlite_raft::{FormatLevel, NodeId};
use ringlite_types::ADDRESS_BYTES_MAX;

/// The first bytes of every connection between nodes.
pub const PEER_MAGIC: [u8; 8] = *b"RNGLPEER";
/// The size of a hello, including the magic number.
pub const HELLO_BYTES: usize = 352;

/// The peer protocol version that corresponds to a format level. A node supports the versions from
/// the level that its cluster has reached, at least the oldest that it serves, to the highest level
/// that it understands. So a node that is too old finds no common version, whichever side connects.
pub(crate) const fn version_at(level: FormatLevel) -> u16 {
    level.0.saturating_add(1)
}

const AT_VERSION_MIN: usize = 8;
const AT_VERSION_MAX: usize = AT_VERSION_MIN + 2;
const AT_PURPOSE: usize = AT_VERSION_MAX + 2;
const AT_VERDICT: usize = AT_PURPOSE + 2;
const AT_CLUSTER: usize = AT_VERDICT + 2;
const AT_SENDER: usize = AT_CLUSTER + 16;
const AT_INCARNATION: usize = AT_SENDER + 8;
const AT_TARGET: usize = AT_INCARNATION + 8;
const AT_TARGET_INCARNATION: usize = AT_TARGET + 8;
const AT_HOME: usize = AT_TARGET_INCARNATION + 8;
const AT_SHARD: usize = AT_HOME + 4;
const AT_SHARDS: usize = AT_SHARD + 2;
const AT_EXTENSIONS: usize = AT_SHARDS + 2;
const AT_ADDRESS_BYTES: usize = AT_EXTENSIONS + 8;
const AT_ADDRESS: usize = AT_ADDRESS_BYTES + 2;
const AT_LEASE_PROMISE: usize = AT_CRC - 4;
const AT_CRC: usize = HELLO_BYTES - 4;
const _: () = assert!(AT_ADDRESS + ADDRESS_BYTES_MAX <= AT_LEASE_PROMISE);
/// Set in the purpose field.
const FLAG_LACKS_CAPTURE: u16 = 1 << 15;

/// Why a node connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Purpose {
    /// To send consensus messages.
    Link = 1,
    /// To find out, at a node's first start, which other nodes are also starting for the first
    /// time.
    Formation = 2,
    /// To send a snapshot.
    Snapshot = 3,
    /// To request pages of a database.
    Pages = 4,
    /// To compare logs after a recovery to a list of members, or an import.
    Comparison = 6,
}

/// The responding node's decision on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Verdict {
    /// The value in a request.
    None = 0,
    /// The connection is accepted.
    Accepted = 1,
    /// The responding node has not formed its cluster yet; the other should retry.
    NotFormed = 2,
    /// The connecting node belongs to another cluster.
    OtherCluster = 3,
    /// The responding node is not the intended target.
    NotMe = 4,
    /// The connecting node is not a member, or has another list of initial members.
    NotMember = 5,
    /// The connecting node's directory is not the one that belongs to its id.
    OtherIncarnation = 6,
    /// The two nodes have no version of the protocol in common.
    NoCommonVersion = 7,
    /// The two nodes load different SQLite extensions.
    OtherExtensions = 8,
    /// Only one of the two nodes serves reads under leases, or their election timeouts differ.
    OtherLeases = 9,
    /// The two nodes have different numbers of shards.
    OtherShards = 10,
}

/// Completes "node 2 refuses this node: ...".
impl std::fmt::Display for Verdict {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::None => "no reason given",
            Self::Accepted => "the connection was accepted",
            Self::NotFormed => "it is still starting",
            Self::OtherCluster => {
                "the two nodes belong to different clusters, perhaps because `ringlite recover` \
                 was run on one of them (to join the other's cluster, save a node's data, and \
                 start it with an empty data directory and --join)"
            }
            Self::NotMe => {
                "a different node, or one with a different data directory, listens at this address"
            }
            Self::NotMember => "it has another list of members (--cluster)",
            Self::OtherIncarnation => {
                "it knows this node with a different data directory (start a new node with an \
                 empty directory and --join)"
            }
            Self::NoCommonVersion => {
                "the two nodes have no protocol version in common (upgrade the older one)"
            }
            Self::OtherExtensions => {
                "it was started with a different list of --extension (the names, entry points and \
                 contents of the files must be equal, in order)"
            }
            Self::OtherLeases => {
                "only one of the two nodes was started with --lease, or their --election-timeout \
                 differs (use the same values on all nodes)"
            }
            Self::OtherShards => {
                "the two nodes have different numbers of shards (start a new node with the \
                 --shards of its cluster, in an empty data directory)"
            }
        })
    }
}

/// A handshake message, which describes its sender and the intended receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest protocol version that the sender supports. A version is a format level plus one.
    pub version_min: u16,
    /// The newest protocol version that the sender supports.
    pub version_max: u16,
    /// Why the connection is opened.
    pub purpose: Purpose,
    /// The decision, in a response.
    pub verdict: Verdict,
    /// The cluster that the sender belongs to; 0 while it has none.
    pub cluster: u128,
    /// The sender's id.
    pub sender: NodeId,
    /// Chosen at random when the sender's directory was created.
    pub incarnation: u64,
    /// The id that the sender expects the receiver to have.
    pub target: NodeId,
    /// The receiver's incarnation as the sender knows it; 0 if unknown.
    pub target_incarnation: u64,
    /// Identifies a node's machine and directory: the sender's in a response, and otherwise the
    /// receiver's as the sender knows them; 0 if unknown. A request in a managed cluster has the
    /// term of the sender's last entry instead, and a bootstrap query a digest of its list.
    pub home: u32,
    /// The number of the shard that the connection is for, on both nodes.
    pub shard: u16,
    /// The sender's number of shards; 0 if it does not know that yet.
    pub shards: u16,
    /// The digest of the SQLite extensions that the sender loads; 0 if there are none.
    pub extensions: u64,
    /// For how many milliseconds after a leader's message the sender rejects votes for another
    /// node; 0 without leases.
    pub lease_promise_ms: u32,
    /// The sender was built without change capture. Set only in a response.
    pub lacks_capture: bool,
    /// The sender's `HOST:PORT`, of at most [`ADDRESS_BYTES_MAX`] bytes, or empty. Messages for the
    /// sender go there, even if the log has another address.
    pub address: String,
}

/// Why a hello cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum HelloError {
    #[error("it does not start with a node's magic number")]
    Magic,
    #[error("checksum mismatch")]
    Checksum,
    #[error("its {0} is unknown")]
    Unknown(&'static str),
}

impl Hello {
    /// The bytes on the wire.
    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut out = [0; HELLO_BYTES];
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &PEER_MAGIC);
        put(AT_VERSION_MIN, &self.version_min.to_le_bytes());
        put(AT_VERSION_MAX, &self.version_max.to_le_bytes());
        let flags = u16::from(self.lacks_capture) * FLAG_LACKS_CAPTURE;
        put(AT_PURPOSE, &(self.purpose as u16 | flags).to_le_bytes());
        put(AT_VERDICT, &(self.verdict as u16).to_le_bytes());
        put(AT_CLUSTER, &self.cluster.to_le_bytes());
        put(AT_SENDER, &self.sender.0.to_le_bytes());
        put(AT_INCARNATION, &self.incarnation.to_le_bytes());
        put(AT_TARGET, &self.target.0.to_le_bytes());
        put(
            AT_TARGET_INCARNATION,
            &self.target_incarnation.to_le_bytes(),
        );
        put(AT_HOME, &self.home.to_le_bytes());
        put(AT_SHARD, &self.shard.to_le_bytes());
        put(AT_SHARDS, &self.shards.to_le_bytes());
        put(AT_EXTENSIONS, &self.extensions.to_le_bytes());
        put(AT_LEASE_PROMISE, &self.lease_promise_ms.to_le_bytes());
        let address = self.address.as_bytes();
        put(AT_ADDRESS_BYTES, &(address.len() as u16).to_le_bytes());
        put(AT_ADDRESS, address);
        let crc = crc32fast::hash(&out[..AT_CRC]);
        out[AT_CRC..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the output of [`Hello::encode`].
    pub fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, HelloError> {
        fn field<const N: usize>(bytes: &[u8; HELLO_BYTES], at: usize) -> [u8; N] {
            let mut out = [0; N];
            out.copy_from_slice(&bytes[at..at + N]);
            out
        }
        let u16_at = |at| u16::from_le_bytes(field(bytes, at));
        let u64_at = |at| u64::from_le_bytes(field(bytes, at));
        if bytes[..8] != PEER_MAGIC {
            return Err(HelloError::Magic);
        }
        if u32::from_le_bytes(field(bytes, AT_CRC)) != crc32fast::hash(&bytes[..AT_CRC]) {
            return Err(HelloError::Checksum);
        }
        let purpose = match u16_at(AT_PURPOSE) & !FLAG_LACKS_CAPTURE {
            1 => Purpose::Link,
            2 => Purpose::Formation,
            3 => Purpose::Snapshot,
            4 => Purpose::Pages,
            6 => Purpose::Comparison,
            _ => return Err(HelloError::Unknown("purpose")),
        };
        let verdict = match u16_at(AT_VERDICT) {
            0 => Verdict::None,
            1 => Verdict::Accepted,
            2 => Verdict::NotFormed,
            3 => Verdict::OtherCluster,
            4 => Verdict::NotMe,
            5 => Verdict::NotMember,
            6 => Verdict::OtherIncarnation,
            7 => Verdict::NoCommonVersion,
            8 => Verdict::OtherExtensions,
            9 => Verdict::OtherLeases,
            10 => Verdict::OtherShards,
            _ => return Err(HelloError::Unknown("verdict")),
        };
        let address_bytes = usize::from(u16_at(AT_ADDRESS_BYTES)).min(ADDRESS_BYTES_MAX);
        let address = bytes[AT_ADDRESS..AT_ADDRESS + address_bytes].to_vec();
        let address = String::from_utf8(address).map_err(|_| HelloError::Unknown("address"))?;
        Ok(Self {
            version_min: u16_at(AT_VERSION_MIN),
            version_max: u16_at(AT_VERSION_MAX),
            purpose,
            verdict,
            cluster: u128::from_le_bytes(field(bytes, AT_CLUSTER)),
            sender: NodeId(u64_at(AT_SENDER)),
            incarnation: u64_at(AT_INCARNATION),
            target: NodeId(u64_at(AT_TARGET)),
            target_incarnation: u64_at(AT_TARGET_INCARNATION),
            home: u32::from_le_bytes(field(bytes, AT_HOME)),
            shard: u16_at(AT_SHARD),
            shards: u16_at(AT_SHARDS),
            extensions: u64_at(AT_EXTENSIONS),
            lease_promise_ms: u32::from_le_bytes(field(bytes, AT_LEASE_PROMISE)),
            lacks_capture: u16_at(AT_PURPOSE) & FLAG_LACKS_CAPTURE != 0,
            address,
        })
    }

    /// Whether the senders of two hellos have a version in common.
    pub(crate) fn has_common_version(&self, other: &Self) -> bool {
        self.version_min <= other.version_max && other.version_min <= self.version_max
    }

    /// The highest format level that the sender understands.
    pub fn format_level_max(&self) -> FormatLevel {
        FormatLevel(self.version_max.saturating_sub(1))
    }

    /// Why the sender rejects the node that sent `request`. Completes the same sentence as
    /// [`Verdict`].
    pub(crate) fn reason(&self, request: &Self) -> String {
        if self.verdict == Verdict::OtherCluster
            && have_common_origin(self.cluster, request.cluster)
        {
            return "the two nodes belong to different clusters, because one of them runs on an \
                    image or a copy of a directory from before the cluster had other members (to \
                    join the other's cluster, save a node's data, and start it with an empty data \
                    directory and --join)"
                .to_owned();
        }
        if self.verdict != Verdict::NoCommonVersion {
            return self.verdict.to_string();
        }
        let (whose, outdated, version_min) = if self.version_max < request.version_min {
            ("its", "it", request.version_min)
        } else {
            ("this node's", "this node", self.version_min)
        };
        let level = version_min.saturating_sub(1);
        format!(
            "{whose} version of Ringlite does not support format level {level}, which the other \
             needs (upgrade {outdated}, and omit --format-level-max)"
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            version_min: 1,
            version_max: 3,
            purpose: Purpose::Formation,
            verdict: Verdict::OtherIncarnation,
            cluster: 0x1122_3344_5566_7788_99aa_bbcc_ddee_ff00,
            sender: NodeId(2),
            incarnation: 77,
            target: NodeId(3),
            target_incarnation: 78,
            home: 12,
            shard: 3,
            shards: 4,
            extensions: 79,
            lease_promise_ms: 80,
            lacks_capture: true,
            address: "[::1]:9001".into(),
        }
    }

    #[test]
    fn a_hello_round_trips() {
        assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));
    }

    #[test]
    fn both_sides_name_the_node_that_is_too_old() {
        let of_levels = |reached, understood| Hello {
            version_min: version_at(FormatLevel(reached)),
            version_max: version_at(FormatLevel(understood)),
            verdict: Verdict::NoCommonVersion,
            ..hello()
        };
        let (older, newer) = (of_levels(0, 0), of_levels(1, 1));
        assert!(!older.has_common_version(&newer) && !newer.has_common_version(&older));
        assert!(of_levels(0, 1).has_common_version(&older));
        assert!(of_levels(0, 1).has_common_version(&newer));
        assert_eq!(newer.format_level_max(), FormatLevel(1));
        let reason = older.reason(&newer);
        assert!(
            reason.starts_with("its version") && reason.contains("(upgrade it,"),
            "{reason}"
        );
        let reason = newer.reason(&older);
        assert!(
            reason.starts_with("this node's") && reason.contains("(upgrade this node,"),
            "{reason}"
        );
        assert!(reason.contains("format level 1"), "{reason}");
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for bit in 0..HELLO_BYTES * 8 {
            let mut bytes = hello().encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Hello::decode(&bytes).is_err(), "bit {bit}");
        }
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), HELLO_BYTES)) {
            let mut array = [0; HELLO_BYTES];
            array.copy_from_slice(&bytes);
            let _ = Hello::decode(&array);
            array[..8].copy_from_slice(&PEER_MAGIC);
            let crc = crc32fast::hash(&array[..AT_CRC]);
            array[AT_CRC..].copy_from_slice(&crc.to_le_bytes());
            let _ = Hello::decode(&array);
        }
    }
}

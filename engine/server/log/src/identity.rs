//! The identity file of a data directory. It is written at creation, and completed when the cluster
//! forms.
//!
//! It has one line of JSON and one line with its CRC. It is replaced atomically (temporary file,
//! fsync, rename, fsync of the directory), so a crash leaves either the old or the new version.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use ringlite_raft::formation::discovery::{Newcomer, Pledge, Proposal};
use ringlite_raft::{FormatLevel, NodeId, RecordIdentity};
use serde::{Deserialize, Serialize};

use super::age::{self, Uptime};
use super::cluster_id::have_common_origin;
use super::lineage::Lineage;
use super::pending_recovery::PendingRecovery;
use super::{StorageError, shard_directory};

pub(super) const FILE: &str = "identity";
const FORMAT: u32 = 1;

/// A cluster member and its address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    /// Its node id.
    pub id: u64,
    /// `HOST:PORT` as configured.
    pub address: String,
    /// The incarnation of its data directory, or 0 if that is not known yet.
    pub incarnation: u64,
}

impl KnownMember {
    /// The host part of its address.
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':');
        host.map_or(&self.address, |(host, _)| host)
    }
}

impl From<&ringlite_entries::Member> for KnownMember {
    fn from(member: &ringlite_entries::Member) -> Self {
        Self {
            id: member.id.0,
            address: member.address.clone(),
            incarnation: member.incarnation,
        }
    }
}

/// Why a node leaves its cluster for another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClaimReason {
    /// The other cluster's members consider this node's address to be one of theirs.
    #[default]
    Duplicate,
    /// `--join` names the other cluster, and this node has never been used.
    Join,
    /// The other cluster was recovered from this node's, and has this node as a member.
    Recovery,
}

/// Records that this node has left its cluster for another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Why it has.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reason: ClaimReason,
    /// The `HOST:PORT` of one of that cluster's members.
    pub member: String,
    /// Whether their member at this address used the same machine and directory.
    pub is_of_this_directory: bool,
    /// The incarnation that has yielded. It is 0 from older versions, in which only a node that had
    /// bootstrapped could yield.
    #[serde(default)]
    pub incarnation: u64,
}

/// The stored form of a [`Pledge`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPledge {
    view: u64,
    attempt: u64,
    /// The initial members of the proposed cluster.
    pub founders: Vec<KnownMember>,
}

impl From<&Pledge> for StoredPledge {
    fn from(pledge: &Pledge) -> Self {
        let member = |(id, founder): (u64, &Newcomer)| KnownMember {
            id,
            address: founder.address.clone(),
            incarnation: founder.incarnation,
        };
        Self {
            view: pledge.proposal.view,
            attempt: pledge.proposal.attempt,
            founders: (1..).zip(&pledge.founders).map(member).collect(),
        }
    }
}

impl From<&StoredPledge> for Pledge {
    fn from(kept: &StoredPledge) -> Self {
        let founder = |member: &KnownMember| Newcomer {
            address: member.address.clone(),
            incarnation: member.incarnation,
        };
        Self {
            proposal: Proposal {
                view: kept.view,
                attempt: kept.attempt,
            },
            founders: kept.founders.iter().map(founder).collect(),
        }
    }
}

/// A node's *home*: a hash of its host name and directory path. Both outlast the directory's
/// contents.
pub(crate) fn home(data: &Path) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(rustix::system::uname().nodename().to_bytes());
    hash.update(&[0]);
    hash.update(data.as_os_str().as_encoded_bytes());
    // 0 means that it is unknown.
    hash.finalize().max(1)
}

/// The field that every format of the identity has.
#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    /// The node's id, or 0 until it gets one by joining.
    pub node: u64,
    /// A random number, chosen when the directory is created. A wiped directory gets a new one, so
    /// it cannot be mistaken for the node that voted earlier.
    pub incarnation: u64,
    /// The cluster's id, or `None` until it has formed. It is stored in hexadecimal, because JSON
    /// has no 128-bit numbers.
    #[serde(with = "hexadecimal")]
    pub cluster: Option<u128>,
    /// The cluster id in the shards' files, if forced recovery or a branch has since given the node
    /// another one.
    #[serde(default, with = "hexadecimal", skip_serializing_if = "Option::is_none")]
    former_cluster: Option<u128>,
    /// The initial members, or the members when this node joined. The log records later changes.
    /// Empty until the node has joined.
    pub members: Vec<KnownMember>,
    /// Whether the node has joined a running cluster, or intends to. It then learns the members
    /// from its log. Otherwise its cluster was bootstrapped with `members`.
    #[serde(default)]
    pub joins: bool,
    /// How long after a leader's message this node votes for no other leader, in ms; 0 without
    /// leases. The promise still holds after a restart.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lease_promise_ms: u32,
    /// When this node bootstrapped a single-node cluster in an empty directory, in seconds since
    /// 1970; 0 if it did not.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub begun: u64,
    /// When the directory was initialised, in seconds since 1970; 0 if unknown, and once an
    /// operator has decided to keep its data.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub created: u64,
    /// The machine's uptime at `created`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) created_uptime: Option<Uptime>,
    /// Set if the node has yielded its address to another cluster, which used it earlier. It must
    /// not continue alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gave_way: Option<Claim>,
    /// The node's pledge during cluster discovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pledge: Option<StoredPledge>,
    /// Set until the members have chosen the source of a recovery or an import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_recovery: Option<PendingRecovery>,
    /// The logs from which a managed cluster descends.
    #[serde(default, skip_serializing_if = "Lineage::is_empty")]
    pub lineage: Lineage,
    /// A forced recovery has started but not finished, so the node must not start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_half_forced: bool,
    /// The number of shards, which is fixed when the cluster forms. It is 0 for a node that has not
    /// joined yet and has no `--shards`.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub shards: u32,
    /// The file is lost, and forced recovery has reconstructed this value from the other files.
    #[serde(skip)]
    pub(super) is_reconstructed: bool,
    /// A hash of the running node's host name and directory path. It is not stored.
    #[serde(skip)]
    pub home: u32,
    /// Whether the running node's application manages the members. It is not stored.
    #[serde(skip)]
    pub is_managed: bool,
    /// The digest of the extensions that the running node loads. It is not stored.
    #[serde(skip)]
    pub extensions: u64,
    /// The highest format level that the running node supports. It is not stored.
    #[serde(skip, default = "newest_format_level")]
    pub format_level_max: FormatLevel,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires this signature"
)]
fn is_one(number: &u32) -> bool {
    *number == 1
}

fn one() -> u32 {
    1
}

fn newest_format_level() -> FormatLevel {
    FormatLevel::NEWEST
}

mod hexadecimal {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    #[expect(clippy::ref_option, reason = "serde requires this signature")]
    pub(super) fn serialize<S: Serializer>(id: &Option<u128>, to: S) -> Result<S::Ok, S::Error> {
        match id {
            Some(id) => to.serialize_some(&format!("{id:032x}")),
            None => to.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<u128>, D::Error> {
        Option::<String>::deserialize(from)?
            .map(|text| u128::from_str_radix(&text, 16).map_err(D::Error::custom))
            .transpose()
    }
}

impl Identity {
    /// The identity of a node with one shard, whose cluster has not formed yet.
    pub fn new(node: NodeId, incarnation: u64, members: Vec<KnownMember>) -> Self {
        Self {
            format: FORMAT,
            node: node.0,
            incarnation,
            cluster: None,
            former_cluster: None,
            members,
            joins: false,
            lease_promise_ms: 0,
            begun: 0,
            created: 0,
            created_uptime: None,
            gave_way: None,
            pledge: None,
            pending_recovery: None,
            lineage: Lineage::default(),
            is_half_forced: false,
            shards: 1,
            is_reconstructed: false,
            home: 0,
            is_managed: false,
            extensions: 0,
            format_level_max: FormatLevel::NEWEST,
        }
    }

    /// The identity of the same running node with an empty directory, which waits to join.
    pub(super) fn emptied(&self, incarnation: u64) -> Self {
        Self {
            joins: true,
            lease_promise_ms: self.lease_promise_ms,
            home: self.home,
            is_managed: self.is_managed,
            extensions: self.extensions,
            format_level_max: self.format_level_max,
            ..Self::new(NodeId(self.node), incarnation, Vec::new())
        }
    }

    /// Whether the node has yet to find a cluster, and has made no pledge.
    pub(super) fn is_unbound(&self) -> bool {
        self.joins && self.cluster.is_none() && self.pledge.is_none()
    }

    /// The claim for which this incarnation's data has to be set aside. The next incarnation keeps
    /// the claim, only to know where to join.
    pub(super) fn pending_claim(&self) -> Option<&Claim> {
        let is_pending = |claim: &&Claim| !self.joins || claim.incarnation == self.incarnation;
        self.gave_way.as_ref().filter(is_pending)
    }

    /// The owner that a shard's files record.
    pub(super) fn owner_of_files(&self, shard: u32) -> RecordIdentity {
        RecordIdentity {
            cluster: self.former_cluster.or(self.cluster).unwrap_or(0),
            shard,
            incarnation: self.incarnation,
        }
    }

    /// Makes the node the only member of a new cluster. Members of the former cluster may still be
    /// running, with any term, so the two sides must not accept each other's messages.
    pub(super) fn secede(&mut self, new_cluster: u128) {
        self.change_cluster(new_cluster);
        (self.begun, self.created) = (0, 0);
        (self.gave_way, self.pending_recovery) = (None, None);
        let node = self.node;
        self.members.retain(|member| member.id == node);
    }

    /// Changes the cluster id, but not the owner of the shards' files.
    pub(super) fn change_cluster(&mut self, cluster: u128) {
        self.former_cluster = self.former_cluster.or(self.cluster);
        self.cluster = Some(cluster);
    }

    /// Whether the node has neither started a branch nor been recovered.
    pub fn has_first_cluster_id(&self) -> bool {
        self.former_cluster.is_none()
    }

    /// Whether this node has bootstrapped its cluster alone, and has never been recovered.
    pub fn has_bootstrapped_alone(&self) -> bool {
        let ids = self.former_cluster.zip(self.cluster);
        let is_recovered = ids.is_some_and(|(former, now)| !have_common_origin(former, now));
        !self.joins && self.members.len() == 1 && !is_recovered
    }

    /// The current time, to compare with `created` and `begun`.
    pub fn now(&self) -> u64 {
        let then = (self.created.max(self.begun), self.created_uptime.as_ref());
        age::continued(then, (age::wall_clock(), &Uptime::now()))
    }

    /// The incarnation with which `node` formed the cluster, or 0 if unknown.
    pub fn incarnation_of(&self, node: NodeId) -> u64 {
        let member = self.members.iter().find(|member| member.id == node.0);
        member.map_or(0, |member| member.incarnation)
    }

    /// Reads the identity. Returns `None` if the directory has none, and has never been used.
    pub(super) fn load(data: &Path) -> Result<Option<Self>, StorageError> {
        let path = data.join(FILE);
        let lost = |what| StorageError::IdentityLost {
            path: path.clone(),
            what,
            data: data.to_owned(),
        };
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return if shard_directory::has_been_used(data) {
                    Err(lost("it is missing"))
                } else {
                    Ok(None)
                };
            }
            Err(source) => return Err(StorageError::io("read", &path, source)),
        };
        let text = String::from_utf8_lossy(&bytes);
        let bad = |what: String| StorageError::Identity {
            path: path.clone(),
            what,
        };
        let (json, crc) = text
            .split_once('\n')
            .ok_or_else(|| lost("it is truncated"))?;
        if crc.trim() != format!("{:08x}", crc32fast::hash(json.as_bytes())) {
            return Err(lost("checksum mismatch"));
        }
        let unreadable = |error| bad(format!("it cannot be read: {error}"));
        // Check the format first, since the other fields of a newer one are unknown.
        match serde_json::from_str(json).map_err(unreadable)? {
            Versioned { format: FORMAT } => {
                serde_json::from_str(json).map(Some).map_err(unreadable)
            }
            Versioned { format } => Err(StorageError::Newer {
                path,
                found: format,
                known: FORMAT,
            }),
        }
    }

    /// Writes the identity durably.
    pub(crate) fn save(&self, data: &Path) -> Result<(), StorageError> {
        let path = data.join(FILE);
        let temporary = data.join("identity.new");
        let json = serde_json::to_string(self)
            .map_err(|error| StorageError::io("write", &path, error.into()))?;
        let crc = crc32fast::hash(json.as_bytes());
        let write = || -> std::io::Result<()> {
            let mut file = File::create(&temporary)?;
            writeln!(file, "{json}\n{crc:08x}")?;
            file.sync_all()?;
            std::fs::rename(&temporary, &path)?;
            File::open(data)?.sync_all()
        };
        write().map_err(|source| StorageError::io("write", &path, source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_and_corruption_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Identity::load(directory.path()).unwrap(), None);
        let mut identity = Identity::new(
            NodeId(2),
            9,
            vec![KnownMember {
                id: 2,
                address: "h:1".into(),
                incarnation: 9,
            }],
        );
        identity.cluster = Some(7);
        identity.secede(8);
        identity.lease_promise_ms = 250;
        identity.shards = 3;
        identity.save(directory.path()).unwrap();
        assert_eq!(Identity::load(directory.path()).unwrap(), Some(identity));

        let path = directory.path().join(FILE);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[12] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(Identity::load(directory.path()).is_err());
    }
}

//! The identity file of a data directory. It is written at creation, and completed when the cluster
//! forms.
//!
//! One line of JSON and one line with its CRC. It is replaced as a whole (temporary name, fsync,
//! rename, fsync of the directory), so that a crash leaves the old one or the new one.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use ringlite_raft::{FormatLevel, NodeId, RecordIdentity};
use ringlite_replica::discovery::{Newcomer, Pledge, Proposal};
use serde::{Deserialize, Serialize};

use super::age::{self, Uptime};
use super::{StorageError, shard_directory};

const FILE: &str = "identity";
const FORMAT: u32 = 1;

/// A member of a cluster, as it is found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMember {
    pub id: u64,
    /// `HOST:PORT` as configured.
    pub address: String,
    /// The incarnation of its directory; 0 while it is not known.
    pub(crate) incarnation: u64,
}

impl KnownMember {
    /// The machine in its address.
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':');
        host.map_or(&self.address, |(host, _)| host)
    }
}

impl From<&ringlite_replica::member::Member> for KnownMember {
    fn from(member: &ringlite_replica::member::Member) -> Self {
        Self {
            id: member.id.0,
            address: member.address.clone(),
            incarnation: member.incarnation,
        }
    }
}

/// Members of another cluster take the node for one of theirs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// One of them, `HOST:PORT`.
    pub(crate) member: String,
    /// Whether they have known a node in this very directory of this machine.
    pub(crate) is_of_this_directory: bool,
    /// The incarnation that has given way; 0 from versions in which only founders did.
    #[serde(default)]
    pub(crate) incarnation: u64,
}

/// A [`Pledge`], as it is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptPledge {
    view: u64,
    attempt: u64,
    pub(crate) founders: Vec<KnownMember>,
}

impl From<&Pledge> for KeptPledge {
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

impl From<&KeptPledge> for Pledge {
    fn from(kept: &KeptPledge) -> Self {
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

/// Where a node lives: its machine and its data directory, which outlast what is in it.
pub(crate) fn home(data: &Path) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(rustix::system::uname().nodename().to_bytes());
    hash.update(&[0]);
    hash.update(data.as_os_str().as_encoded_bytes());
    // 0 means that it is unknown.
    hash.finalize().max(1)
}

/// What all formats of an identity have.
#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    format: u32,
    /// 0 for a node that gets its id when it joins.
    pub node: u64,
    /// Chosen at random when the directory was made: a wiped directory gets another one, and
    /// cannot pass for the node that has voted before.
    pub(crate) incarnation: u64,
    /// The cluster; `None` until it has formed. In hexadecimal, as JSON has no such number.
    #[serde(with = "hexadecimal")]
    pub cluster: Option<u128>,
    /// The cluster that the files name, if an operator's decree (see
    /// `forced_recovery.rs`) has made this node a cluster of its own since.
    #[serde(default, with = "hexadecimal", skip_serializing_if = "Option::is_none")]
    former_cluster: Option<u128>,
    /// The members of a fixed start, or those that there were when this node joined; the log tells
    /// what became of them. Empty for a node that has still to join.
    pub members: Vec<KnownMember>,
    /// Whether the node has joined a running cluster, or wants to; its log has to tell it who the
    /// members are then. Otherwise its cluster began with `members`.
    #[serde(default)]
    pub(crate) joins: bool,
    /// For how long this node refuses to elect another leader after it has heard of one, in ms; 0
    /// without leases. What one life has promised binds the next.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) lease_promise_ms: u32,
    /// When this node has begun a cluster by itself, in an empty directory: the seconds since 1970;
    /// 0 if it has not.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub begun: u64,
    /// When the directory was initialised, in seconds since 1970; 0 if unknown, and once an
    /// operator has decided to keep its data.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) created: u64,
    /// The machine's uptime at `created`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) created_uptime: Option<Uptime>,
    /// The node has given way to members of another cluster, which were at its address before, and
    /// must not go on alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gave_way: Option<Claim>,
    /// What the node stands by while it discovers its cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pledge: Option<KeptPledge>,
    /// An operator's decree (see `forced_recovery.rs`) is carried out in part: no node
    /// may start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_half_forced: bool,
    /// How many shards the node has, fixed when its cluster forms; 0 for a node that has still to
    /// join, and was not told.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub shards: u32,
    /// The file is lost, and this is what the others tell (see `forced_recovery.rs`).
    #[serde(skip)]
    pub(super) is_concluded: bool,
    /// Where this life of the node takes place; see [`home`].
    #[serde(skip)]
    pub(crate) home: u32,
    /// The digest of the extensions that this life of the node loads; it is not kept.
    #[serde(skip)]
    pub extensions: u64,
    /// The highest format level that this life of the node understands; it is not kept.
    #[serde(skip, default = "newest_format_level")]
    pub format_level_max: FormatLevel,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the shape that serde calls"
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
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    #[expect(clippy::ref_option, reason = "the shape that serde calls")]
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
            is_half_forced: false,
            shards: 1,
            is_concluded: false,
            home: 0,
            extensions: 0,
            format_level_max: FormatLevel::NEWEST,
        }
    }

    /// Whether it has still to find a cluster, and has promised nobody anything.
    pub(super) fn is_unbound(&self) -> bool {
        self.joins && self.cluster.is_none() && self.pledge.is_none()
    }

    /// The claim for which this incarnation's data has to be set aside. The next incarnation keeps
    /// the claim, only to know where to join.
    pub(super) fn pending_claim(&self) -> Option<&Claim> {
        let is_pending = |claim: &&Claim| !self.joins || claim.incarnation == self.incarnation;
        self.gave_way.as_ref().filter(is_pending)
    }

    /// What the files of a shard name as their owner.
    pub(super) fn owner_of_files(&self, shard: u32) -> RecordIdentity {
        RecordIdentity {
            cluster: self.former_cluster.or(self.cluster).unwrap_or(0),
            shard,
            incarnation: self.incarnation,
        }
    }

    /// The node is the only member of a new cluster. The others of the former one may still run,
    /// with any term: neither side may take the other one for its own.
    pub(super) fn secede(&mut self, new_cluster: u128) {
        self.former_cluster = self.former_cluster.or(self.cluster);
        (self.begun, self.created) = (0, 0);
        self.gave_way = None;
        self.cluster = Some(new_cluster);
        let node = self.node;
        self.members.retain(|member| member.id == node);
    }

    /// The current time, to compare with `created` and `begun`.
    pub(crate) fn now(&self) -> u64 {
        let then = (self.created.max(self.begun), self.created_uptime.as_ref());
        age::continued(then, (age::wall_clock(), &Uptime::now()))
    }

    /// The incarnation that the cluster was formed with; 0 if unknown.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> u64 {
        let member = self.members.iter().find(|member| member.id == node.0);
        member.map_or(0, |member| member.incarnation)
    }

    /// Reads the identity; `None` if the directory has none and holds nothing.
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
                return match shard_directory::has_hard_state(data) {
                    true => Err(lost("it is missing")),
                    false => Ok(None),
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
        // Of a newer one nothing else is known.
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
    fn it_is_read_as_it_was_saved_and_a_changed_byte_is_noticed() {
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

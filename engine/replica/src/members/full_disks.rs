//! Reacts to members whose disks are nearly full.
//!
//! Each node reports its [`DiskSpace`] in its responses to the leader. A nearly full leader
//! transfers leadership if a quorum has space. Otherwise it rejects the writes that would cost it
//! the quorum: those that enlarge a database, or all of them once the logs are exhausted.

use ringlite_raft::{FormatLevel, Input as ToRaft, LogIndex, MemberRole, NodeId};
use ringlite_vfs::GrowthLimit;

use crate::{DatabaseEffect, DiskSpace, Error, Replica};

#[derive(Debug, Default)]
pub(super) struct Disks {
    own: DiskSpace,
    limit: Option<WriteLimit>,
}

/// The writes that this leader rejects.
#[derive(Debug, PartialEq, Eq)]
struct WriteLimit {
    /// The voters whose disks are the cause.
    full: Vec<NodeId>,
    /// Otherwise only writes that enlarge a database are rejected.
    rejects_all: bool,
    /// What the logs of those voters can take at once.
    transaction_bytes_max: u64,
}

impl WriteLimit {
    fn reason(&self) -> String {
        let nodes = self.full.iter().map(|id| format!("node {}", id.0));
        let consequence = match self.rejects_all {
            true => {
                "writes are rejected until it has free space again, but databases can be dropped"
            }
            false => {
                "no database can grow until it has free space again, but deleting rows or \
                      dropping tables makes space within a database"
            }
        };
        let nodes = Vec::from_iter(nodes).join(" and ");
        format!("the disk is nearly full on {nodes}: {consequence}")
    }
}

impl Replica {
    pub(crate) fn disk_measured(&mut self, space: DiskSpace) {
        self.members.disks.own = space;
        let reported = match space {
            // An older leader would take it for free space.
            DiskSpace::Reserve(_) if self.format_level() < FormatLevel::UNATTENDED => {
                DiskSpace::Exhausted
            }
            space => space,
        };
        let bytes = reported.encode();
        self.raft.step(ToRaft::Room { bytes });
    }

    pub(crate) fn own_space(&self) -> DiskSpace {
        self.members.disks.own
    }

    /// See [`DiskSpace::log_budget_bytes`].
    pub(crate) fn log_budget_bytes(&self) -> u64 {
        self.own_space().log_budget_bytes(self.config.shard.count)
    }

    /// The state of a member's disk, as far as this leader knows.
    pub(super) fn space_on(&self, member: NodeId) -> DiskSpace {
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == member);
        peer.map_or(self.own_space(), |peer| DiskSpace::decode(peer.room_bytes))
    }

    /// The members in touch that hold the log.
    fn holders_in_touch(&self) -> impl Iterator<Item = &ringlite_raft::Member> {
        let members = self.raft.configuration().members().iter();
        members.filter(|member| member.role.replicates() && !self.is_silent(member.id))
    }

    /// The entry up to which the log may be compacted to free space, although members lack it.
    ///
    /// Such a member then needs a snapshot, for which a disk like this one has no space. So the
    /// leader keeps the entries for those that respond and can still catch up from the log.
    pub(crate) fn given_up_for_space(&self) -> LogIndex {
        let start = match self.own_space() {
            DiskSpace::Exhausted => self.raft.last(),
            space => {
                (self.log_window).start_of_last(space.retention_bytes(self.config.shard.count))
            }
        };
        let base = self.raft.status().base;
        if start <= base {
            return LogIndex::ZERO;
        }
        let peers = self.raft.peers();
        let catching_up = peers.filter(|peer| peer.role.replicates() && !self.is_silent(peer.id));
        let matched = catching_up.map(|peer| peer.matched);
        // A new leader does not know yet how far its followers are.
        let matched = matched.filter(|matched| *matched >= base || !self.has_settled());
        matched.fold(start, LogIndex::min)
    }

    /// With each tick: limits writes or lifts the limit, and transfers leadership to a voter with
    /// space.
    pub(crate) fn react_to_full_disks(&mut self) {
        if !self.serving {
            return self.set_write_limit(None);
        }
        if self.is_handing_over() {
            return;
        }
        let voters = self.holders_in_touch();
        let voters = voters.filter(|member| member.role == MemberRole::Voter);
        let (others, full): (Vec<_>, Vec<_>) = voters
            .map(|voter| voter.id)
            .partition(|id| self.space_on(*id).is_free());
        let quorum = self.raft.configuration().voter_count() / 2 + 1;
        let has_quorum = others.len() >= quorum;
        let is_full_here = full.contains(&self.raft.id());
        if has_quorum && is_full_here && !self.is_flushing() {
            let can_lead = others.iter().copied().find(|id| self.can_take_over(*id));
            if let Some(to) = self.successor().or(can_lead) {
                self.move_leadership(Some(to));
                if self.is_handing_over() {
                    return;
                }
            }
        }
        // A new leader does not transfer leadership immediately, and writes into its reserve until
        // then. That would not last until a second attempt, should the first one fail.
        if full.is_empty() || has_quorum && (!is_full_here || !self.has_settled()) {
            return self.set_write_limit(None);
        }
        let is_exhausted = |id: &NodeId| self.space_on(*id) == DiskSpace::Exhausted;
        let exhausted = full.iter().filter(|id| is_exhausted(id)).count();
        let can_append = others.len() + full.len() - exhausted >= quorum;
        let rejects_all = is_exhausted(&self.raft.id()) || exhausted > 0 && !can_append;
        let capacities = full
            .iter()
            .map(|id| self.space_on(*id).transaction_bytes_max());
        let transaction_bytes_max = capacities.min().unwrap_or(u64::MAX);
        self.set_write_limit(Some(WriteLimit {
            full,
            rejects_all,
            transaction_bytes_max,
        }));
    }

    fn set_write_limit(&mut self, limit: Option<WriteLimit>) {
        if self.members.disks.limit != limit {
            let growth = limit.as_ref().map(|limit| GrowthLimit {
                reason: limit.reason(),
                transaction_bytes_max: limit.transaction_bytes_max,
            });
            self.effects
                .push_back(DatabaseEffect::LimitGrowth(growth).into());
            self.members.disks.limit = limit;
        }
    }

    /// Whether the disk has had an operation of the log under way for too long: then others take
    /// this node's place, if there are any.
    pub fn disk_hangs(&self) -> bool {
        self.raft.status().disk_stalled
    }

    /// Checks that a transaction may begin to write.
    ///
    /// # Errors
    /// The logs are exhausted, or this node is [superseded](Replica::check_not_superseded).
    pub fn check_writes(&self) -> Result<(), Error> {
        self.check_not_superseded()?;
        match &self.members.disks.limit {
            Some(limit) if limit.rejects_all => Err(no_room(limit.reason())),
            _ => Ok(()),
        }
    }

    /// Describes the writes that are rejected because of full disks.
    pub fn write_limit(&self) -> Option<String> {
        self.members.disks.limit.as_ref().map(WriteLimit::reason)
    }

    /// Checks that a database may be created.
    pub(crate) fn check_creation(&self) -> Result<(), Error> {
        self.check_not_superseded()?;
        // A new leader has set no limit yet, but could not write the database's files.
        let own = (!self.own_space().is_free()).then(|| WriteLimit {
            full: vec![self.raft.id()],
            rejects_all: false,
            transaction_bytes_max: 0,
        });
        let limit = self.members.disks.limit.as_ref().or(own.as_ref());
        limit.map_or(Ok(()), |limit| Err(no_room(limit.reason())))
    }

    /// Whether the disk of each member has room for a large transaction of so many bytes, by which
    /// its database grows by `growth_bytes`; why not, if one has not.
    pub(crate) fn check_room_for_large(&self, bytes: u64, growth_bytes: u64) -> Result<(), String> {
        for member in self.holders_in_touch() {
            // The log has it, and until the database's file has it, a file of its own. The leader
            // has that already.
            let copies = if member.id == self.raft.id() { 1 } else { 2 };
            let needed = copies * bytes + growth_bytes;
            let room = self.space_on(member.id).free_bytes();
            if room <= needed {
                return Err(format!(
                    "the disk of node {} has {room} bytes available, which is too little for this \
                     transaction, and it was rolled back: each node temporarily needs twice its \
                     size, plus the growth of its database. Free some space, or make it smaller",
                    member.id.0
                ));
            }
        }
        Ok(())
    }

    /// Whether the disk of each member has so much room for files that are restored.
    pub(crate) fn check_room_for_restores(&self, needed_bytes: u64) -> Result<(), Error> {
        let rooms = self.holders_in_touch();
        let rooms = rooms.map(|member| (self.space_on(member.id).free_bytes(), member.id.0));
        match rooms.min() {
            Some((room_bytes, node)) if room_bytes < needed_bytes => Err(no_room(format!(
                "the file cannot be restored: each node needs free space of twice the file's size, \
                 and the disk of node {node} has {room_bytes} bytes available"
            ))),
            _ => Ok(()),
        }
    }
}

fn no_room(what: String) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_FULL, what)
}

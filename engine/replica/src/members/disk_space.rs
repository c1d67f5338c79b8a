//! Reacts to members whose disks are nearly full.
//!
//! A node that cannot append to its log stops, and cannot restart. A nearly full node therefore
//! reports its state in each response to the leader. The leader rejects writes that would cost it
//! the quorum, and transfers leadership if its own disk is the full one.

use ringlite_raft::{MemberRole, NodeId};

use crate::{Error, Replica};

impl Replica {
    /// How many bytes the disk of a member still takes, as far as this leader knows; 0 if what is
    /// left is for what is under way.
    pub(super) fn room_on(&self, member: NodeId) -> u64 {
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == member);
        peer.map_or_else(|| self.raft.status().room_bytes, |peer| peer.room_bytes)
    }

    /// The members in touch that hold the log.
    fn holders_in_touch(&self) -> impl Iterator<Item = &ringlite_raft::Member> {
        let members = self.raft.configuration().members().iter();
        members.filter(|member| member.role.replicates() && !self.is_silent(member.id))
    }

    /// With each tick: refuses writes, or takes them again, and hands leadership to a voter with
    /// room.
    pub(crate) fn look_for_room(&mut self) {
        if !self.serving {
            self.members.full_disks.clear();
            return;
        }
        if self.is_handing_over() {
            return;
        }
        let voters = self.holders_in_touch();
        let voters = voters.filter(|member| member.role == MemberRole::Voter);
        let (full, others): (Vec<_>, Vec<_>) = voters
            .map(|voter| voter.id)
            .partition(|id| self.room_on(*id) == 0);
        let is_majority = others.len() > self.raft.configuration().voter_count() / 2;
        let is_full_here = full.contains(&self.raft.id());
        if is_majority && is_full_here && !self.is_flushing() {
            let can_lead = others.into_iter().find(|id| self.is_caught_up(*id));
            if let Some(to) = self.successor().or(can_lead) {
                self.move_leadership(Some(to));
                if self.is_handing_over() {
                    return;
                }
            }
        }
        // A new leader does not hand over at once. Until then the reserve of its disk takes what is
        // written. It would not last until another attempt, should the first one fail.
        self.members.full_disks = match is_majority && (!is_full_here || !self.has_settled()) {
            true => Vec::new(),
            false => full,
        };
    }

    /// Whether the disk has had an operation of the log under way for too long: then others take
    /// this node's place, if there are any.
    pub fn disk_hangs(&self) -> bool {
        self.raft.status().disk_stalled
    }

    /// Whether nobody may begin to write.
    pub fn refuses_writes(&self) -> bool {
        !self.members.full_disks.is_empty()
    }

    /// Whether anything may be written, or a database be made, whose file each node would have to
    /// have.
    ///
    /// # Errors
    /// The disks of these nodes are nearly full.
    pub fn check_disks(&self) -> Result<(), Error> {
        if !self.refuses_writes() {
            return Ok(());
        }
        let nodes = self
            .members
            .full_disks
            .iter()
            .map(|id| format!("node {}", id.0));
        Err(no_room(format!(
            "the disk is nearly full on {}: writes are rejected until it has free space again, but \
             databases can be dropped",
            nodes.collect::<Vec<_>>().join(" and ")
        )))
    }

    /// Whether the disk of each member has room for a large transaction of so many bytes, by which
    /// its database grows by `growth_bytes`; why not, if one has not.
    pub(crate) fn check_room_for_large(&self, bytes: u64, growth_bytes: u64) -> Result<(), String> {
        for member in self.holders_in_touch() {
            // The log has it, and until the database's file has it, a file of its own. The leader
            // has that already.
            let copies = if member.id == self.raft.id() { 1 } else { 2 };
            let (needed, room) = (copies * bytes + growth_bytes, self.room_on(member.id));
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
        let rooms = rooms.map(|member| (self.room_on(member.id), member.id.0));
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

//! Page deltas: entries travel as the differences to the previous images of their pages.
//!
//! The leader encodes each entry once. A follower rebuilds the payload from its own images and
//! verifies a checksum before Raft sees the entry. So logs hold whole pages, and nothing here is
//! needed for safety except that checksum: after any failure the leader sends whole pages.
//! `docs/internals/deltas.md` has the design.

mod entry;
mod fields;
mod matching;
mod message;
mod operations;
mod receiving;
mod sending;
mod store;
#[cfg(test)]
mod tests;
mod unapplied;

use ringlite_raft::{Input as ToRaft, Message, NodeId};

use crate::Replica;
pub use crate::bases::{BasePage, Bases, Reader};
pub use entry::{Delta, encode};
pub use fields::DeltaError;
pub(crate) use message::commit_of;
pub use message::{DeltaAppend, DeltaMessage};
use receiving::Receiving;
use sending::Sending;
use store::Store;

/// The state of a replica's delta encoding.
#[derive(Debug, Default)]
pub(crate) struct Deltas {
    store: Store,
    sending: Sending,
    receiving: Receiving,
    counts: DeltaCounts,
}

/// What a replica has done with deltas since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeltaCounts {
    /// Entries that it has rebuilt from deltas.
    pub expanded: u64,
    /// Deltas that waited for bases from its disk.
    pub cold: u64,
    /// Deltas that it could not expand, so that the leader had to send whole pages.
    pub failed: u64,
}

impl Replica {
    /// What this replica has done with deltas.
    pub fn delta_counts(&self) -> DeltaCounts {
        self.deltas.counts
    }

    /// Takes a peer's message. Raft gets appends with their deltas expanded.
    pub(crate) fn receive(&mut self, from: NodeId, message: Message) {
        if let Message::Heartbeat { matched_by_all, .. } = &message {
            self.reported_commit = self.reported_commit.max(*matched_by_all);
        }
        match message {
            Message::Application { term, body } => match DeltaMessage::decode(term, &body) {
                Ok(DeltaMessage::Append(append)) => self.receive_append(from, append),
                Ok(DeltaMessage::WholePages { up_to, resend_from }) => {
                    self.send_whole_pages(from, term, up_to, resend_from);
                }
                // Raft counts it as dropped.
                Err(_) => self.pass_to_raft(from, Message::Application { term, body }),
            },
            // A plain append must not overtake those that wait for bases.
            message if self.deltas.receiving.is_waiting() => match DeltaAppend::from_plain(message)
            {
                Ok(append) => self.receive_append(from, append),
                Err(other) => self.pass_to_raft(from, other),
            },
            message => self.pass_to_raft(from, message),
        }
    }

    fn pass_to_raft(&mut self, from: NodeId, message: Message) {
        self.raft.step(ToRaft::Receive { from, message });
    }

    /// The runtime has read what it could of these bases.
    pub(crate) fn bases_read(&mut self, bases: Bases) {
        match bases.reader {
            Reader::Leader => self.encode_delta(&bases),
            Reader::Follower | Reader::ColdFollower { .. } => self.resume_expansion(bases),
        }
    }

    /// With each tick: frees what is no longer needed, and gives up on a disk that does not answer.
    pub(crate) fn expire_deltas(&mut self) {
        if !self.deltas.store.is_empty() {
            let matched_by_all = self.raft.status().matched_by_all;
            self.deltas.store.forget_up_to(matched_by_all);
        }
        self.expire_expansion();
    }
}

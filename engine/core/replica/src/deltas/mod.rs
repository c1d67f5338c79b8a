//! Page deltas: entries travel as the differences to the previous images of their pages.
//!
//! The leader encodes each entry once. A follower rebuilds the payload from its own images and
//! verifies a checksum before Raft sees the entry. So nothing here is needed for safety except
//! that checksum: after any failure the leader sends entries as they are logged, which the code
//! calls *whole pages*, although they may have patches.
//! `docs/internals/patches.md` has the design.

mod message;
mod receiving;
mod sending;
mod store;
#[cfg(test)]
mod tests;
mod unapplied;

pub use ringlite_entries::delta::{Delta, DeltaError, encode};
use ringlite_raft::{Input as ToRaft, Message, NodeId};

pub use crate::bases::{BasePage, Bases, Reader};
use crate::context::Context;
use crate::databases::Databases;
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

/// A replica's delta counters since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeltaCounts {
    /// Entries that it has rebuilt from deltas.
    pub expanded: u64,
    /// Deltas that waited for bases from its disk.
    pub cold: u64,
    /// Deltas that it could not expand, so that the leader had to send whole pages.
    pub failed: u64,
}

impl Deltas {
    pub(crate) fn delta_counts(&self) -> DeltaCounts {
        self.counts
    }

    /// Handles a peer's message. Raft gets appends with their deltas expanded.
    pub(crate) fn receive(
        &mut self,
        context: &mut Context,
        databases: &Databases,
        from: NodeId,
        message: Message,
    ) {
        match message {
            Message::Application { term, body } => match DeltaMessage::decode(term, &body) {
                Ok(DeltaMessage::Append(append)) => {
                    self.receive_append(context, databases, from, append);
                }
                Ok(DeltaMessage::WholePages { up_to, resend_from }) => {
                    self.send_whole_pages(context, from, term, up_to, resend_from);
                }
                // Raft counts it as dropped.
                Err(_) => context.raft.step(ToRaft::Receive {
                    from,
                    message: Message::Application { term, body },
                }),
            },
            // A plain append must not overtake those that wait for bases or a checkpoint.
            message if self.receiving.is_waiting() || databases.are_appends_throttled(context) => {
                match DeltaAppend::from_plain(message) {
                    Ok(append) => self.receive_append(context, databases, from, append),
                    Err(other) => context.raft.step(ToRaft::Receive {
                        from,
                        message: other,
                    }),
                }
            }
            message => context.raft.step(ToRaft::Receive { from, message }),
        }
    }

    /// Continues with the bases that the runtime has found.
    pub(crate) fn bases_read(
        &mut self,
        context: &mut Context,
        databases: &Databases,
        bases: Bases,
    ) {
        match bases.reader {
            Reader::Leader => self.encode_delta(context, &bases),
            Reader::Follower | Reader::ColdFollower { .. } => {
                self.resume_expansion(context, databases, bases);
            }
        }
    }

    /// On each tick: frees obsolete deltas, and times out a disk read that hangs.
    pub(crate) fn expire_deltas(&mut self, context: &mut Context, databases: &Databases) {
        if !self.store.is_empty() {
            let matched_by_all = context.raft.status().matched_by_all;
            self.store.forget_up_to(matched_by_all);
        }
        self.expire_expansion(context, databases);
    }
}

//! The inputs and effects of the Raft state machine.

use crate::config::HardState;
use crate::entry::Entry;
use crate::membership::Configuration;
use crate::message::Message;
use crate::status::Role;
use crate::types::{IoId, ReadId};
use crate::{EntryId, LogIndex, NodeId, Term};

/// An external event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// One tick of the clock has elapsed. With leases, the ticks that have elapsed at the start of
    /// an iteration must precede its other inputs; see
    /// [`Config::lease_ticks`](crate::Config::lease_ticks).
    Tick,
    /// A peer sent a message. Messages may be lost, delayed, duplicated and reordered.
    Receive {
        /// The peer, as identified by its connection.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// Everything with an id up to and including `io` is on stable storage. Out-of-order
    /// completions must be held back until the gap closes.
    Persisted {
        /// The end of the contiguous prefix of completed operations.
        io: IoId,
    },
    /// A linearizable read requests the index that it must see (thesis, 6.4). The response is
    /// [`Effect::ReadReady`]. A replica that is not the leader drops the request.
    ReadIndex {
        /// The request.
        id: ReadId,
    },
    /// The connection with a peer was reset, as happens when its process is killed.
    PeerLost {
        /// The peer.
        peer: NodeId,
    },
    /// Reports this node's free disk space. The leader exposes it in
    /// [`PeerStatus`](crate::PeerStatus) for its caller to act on; Raft itself does not use it.
    Room {
        /// The free space, in bytes.
        bytes: u64,
    },
    /// This node is about to stop. It still votes and acknowledges, but does not campaign: if it
    /// won, the cluster would soon be without a leader again.
    Retire,
    /// Whether this node could not serve clients as the leader. It still votes and acknowledges,
    /// but declines transfers, and campaigns only if no other node is elected for a while. It may
    /// have entries that the others need before one of them can lead.
    Unfit(bool),
    /// A leader steps down, and makes another voter campaign immediately.
    Resign,
    /// Log compaction: neither the caller nor a restart needs the entries up to `up_to` any more,
    /// so the log now starts after it. They must be applied and durable on this node. A member that
    /// lacks some of them will need a snapshot.
    Cut {
        /// The new base.
        up_to: LogIndex,
    },
    /// The response of storage to an [`Effect::ReadEntries`], possibly with only a prefix of the
    /// entries. An empty response means that nothing could be read now; the request is retried
    /// after a tick.
    EntriesRead {
        /// The peer that the entries are for.
        peer: NodeId,
        /// Contiguous, starting at the requested index.
        entries: Vec<Entry>,
    },
    /// A follower could not use the entries that were sent to it, starting at this index. A leader
    /// sends them again, without probing.
    Resend {
        /// The follower.
        peer: NodeId,
        /// The first entry that it has dropped.
        from: LogIndex,
    },
    /// The transfer that [`Effect::SendSnapshot`] requested has ended.
    SnapshotSent {
        /// The peer.
        peer: NodeId,
        /// The outcome.
        result: SnapshotResult,
    },
    /// A snapshot has durably replaced this node's files, manifest and log, after
    /// [`Raft::begin_install`](crate::Raft::begin_install) permitted it. The log is now empty after
    /// `base`, and everything up to `base` is committed and applied. The hard state is unchanged.
    Installed {
        /// The last entry that the snapshot covers, the same as when the installation began.
        base: EntryId,
        /// The members as of that entry.
        configuration: Configuration,
    },
}

/// The outcome of sending a snapshot to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotResult {
    /// The peer has installed it, or already has all entries that it covers. The leader continues
    /// with the entries after it.
    Installed {
        /// The last index that the snapshot covers.
        base: LogIndex,
    },
    /// The transfer failed. The peer is probed again after a heartbeat, and if it still needs a
    /// snapshot, another one is requested.
    Failed,
}

/// The outcome of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransferOutcome {
    /// This replica is no longer the leader. [`Effect::RoleChanged`] reports the new one, which is
    /// most likely the target.
    SteppedDown,
    /// This replica is still the leader after one election timeout, and accepts proposals again.
    Abandoned,
}

/// Work that the runtime must perform.
///
/// The effects of one iteration are in execution order: messages that can be sent immediately, disk
/// operations in the order of their ids, messages that wait for a disk operation, and then all
/// others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make the hard state durable, in one write.
    SaveHardState {
        /// The operation.
        io: IoId,
        /// The state to save.
        hard_state: HardState,
    },
    /// Make entries durable.
    Append {
        /// The operation.
        io: IoId,
        /// The log is truncated at this index, inclusive, before the append.
        truncate_from: Option<LogIndex>,
        /// Contiguous, and following the last entry that remains in the log.
        entries: Vec<Entry>,
    },
    /// Send a message to a peer. It may be lost.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
        /// The message must not be sent until all operations up to this one are durable, so a crash
        /// discards it. `None` means that it can be sent immediately.
        after: Option<IoId>,
    },
    /// Entries up to this index are committed: they will never change and may be applied.
    ///
    /// They need not be durable in this node's own log yet, see
    /// [`Status::durable`](crate::Status::durable).
    Committed {
        /// The new commit index. It never decreases.
        up_to: LogIndex,
    },
    /// A quorum confirmed this node's leadership after the read arrived. The read may be served as
    /// soon as everything up to `index` is applied.
    ReadReady {
        /// The request.
        id: ReadId,
        /// At least every index whose commit was acknowledged before the request.
        index: LogIndex,
    },
    /// The leader has responded to [`Raft::request_read_index`](crate::Raft::request_read_index).
    /// Reads that arrived before the request may run as soon as `index` is applied.
    LeaderIndex {
        /// The request. The index holds for all earlier ones too.
        request: u64,
        /// At least every index whose commit was acknowledged before the request.
        index: LogIndex,
    },
    /// A peer needs entries that are no longer in memory. Read them from the log, and respond with
    /// [`Input::EntriesRead`]. At most one request per peer is outstanding.
    ReadEntries {
        /// The peer that needs them.
        peer: NodeId,
        /// The first index to read.
        from: LogIndex,
        /// The highest index that is needed.
        up_to: LogIndex,
        /// The approximate number of payload bytes to read. Read at least one entry.
        bytes_max: usize,
    },
    /// The role, the term or the known leader changed.
    ///
    /// A replica that is no longer the leader has dropped its outstanding read requests. The caller
    /// must fail them.
    RoleChanged {
        /// The new role.
        role: Role,
        /// The new term.
        term: Term,
        /// The leader of that term, if known.
        leader: Option<NodeId>,
    },
    /// A peer needs entries that the log no longer has. Stream a snapshot to it, and respond with
    /// [`Input::SnapshotSent`]. Until then Raft does not repeat the request for this peer, unless
    /// it loses and regains leadership. If a stream to the peer is still in flight then, continue
    /// that one.
    SendSnapshot {
        /// The peer.
        peer: NodeId,
    },
    /// The members changed, or a log truncation reverted a change: see
    /// [`Raft::configuration`](crate::Raft::configuration). The configuration takes effect
    /// immediately, although its entry need not be committed yet.
    ConfigurationChanged {
        /// The index of the configuration's entry, or of the log's base.
        index: LogIndex,
    },
    /// A leadership transfer that [`Raft::transfer`](crate::Raft::transfer) started has ended.
    TransferEnded {
        /// The target of the transfer.
        to: NodeId,
        /// The outcome.
        outcome: TransferOutcome,
    },
}

//! The state that all parts of a replica share: configuration, Raft, time and the effect queue.
//!
//! A function that takes `&Context` only reads them. With `&mut Context` it may also propose
//! entries and queue effects. Neither gives access to clients, databases, members or deltas.

mod free_space;
mod membership;

use std::collections::VecDeque;

use bytes::Bytes;
use ringlite_raft::{EntryKind, FormatLevel, LogIndex, Raft, Role, Term};

use crate::log_window::LogWindow;
use crate::{Config, DiskSpace, Effect};

/// The environment in which the parts of a replica work.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) raft: Raft,
    pub(crate) log_window: LogWindow,
    /// The time in ticks.
    pub(crate) now: u64,
    pub(crate) applied: LogIndex,
    /// No applied or proposed entry after this index changes any data.
    pub(crate) last_write: LogIndex,
    /// Whether this node is the leader, has applied its no-op entry, and has the right files.
    pub(crate) serving: bool,
    /// The term whose leader has reported that it cannot serve, and the tick at which that expires.
    pub(crate) impaired_leader: Option<(Term, u64)>,
    /// Whether the node is stopping: it accepts no new work, and checkpoints everything.
    pub(crate) is_flushing: bool,
    /// Until this tick, a membership change waits for the verification of this node's files.
    pub(crate) verification_wanted_until: u64,
    /// Until this tick, the files of all its shards count as intact.
    pub(crate) verified_until: u64,
    /// The state of this node's disk.
    pub(crate) disk_space: DiskSpace,
    /// What is left of the last [`Input::SpaceForDatabases`](crate::Input::SpaceForDatabases).
    pub(crate) space_for_databases: u64,
    /// No entry of the log after this index creates a database.
    pub(crate) last_creation: LogIndex,
    /// The last entry for which there was an [`Effect::ProbeSpace`].
    pub(crate) probed: LogIndex,
    /// The effects that the runtime has yet to perform, in order.
    pub(crate) effects: VecDeque<Effect>,
}

impl Context {
    pub(crate) fn new(config: Config, raft: Raft, applied: LogIndex) -> Self {
        Self {
            log_window: LogWindow::new(config.log_window_bytes, config.log_held_bytes_max),
            last_creation: free_space::last_uncommitted_creation(&raft),
            probed: LogIndex::ZERO,
            config,
            raft,
            now: 0,
            applied,
            last_write: applied,
            serving: false,
            impaired_leader: None,
            is_flushing: false,
            verification_wanted_until: 0,
            verified_until: 0,
            disk_space: DiskSpace::default(),
            space_for_databases: u64::MAX,
            effects: VecDeque::new(),
        }
    }

    /// The format level that applies to new entries of this shard.
    pub(crate) fn format_level(&self) -> FormatLevel {
        self.raft.configuration().format_level()
    }

    /// The longest election timeout.
    pub(crate) fn election_ticks(&self) -> u64 {
        u64::from(self.config.raft.election_timeout_ticks_max)
    }

    /// Whether this node can propose entries now. Raft may already have stepped down in this
    /// iteration. Its effects will then report that, and all waiting work is abandoned.
    pub(crate) fn takes_proposals(&self) -> bool {
        let raft = self.raft.status();
        self.serving && raft.role == Role::Leader && raft.transferring_to.is_none()
    }

    pub(crate) fn propose_all(&mut self, parts: Vec<(EntryKind, Bytes)>) -> Option<LogIndex> {
        let mut last = None;
        for (kind, payload) in parts {
            self.last_write = self.raft.propose(kind, payload).ok()?;
            last = Some(self.last_write);
        }
        last
    }
}

//! The configuration of a Raft node: its id, timeouts and limits.

use crate::entry::{Entry, PAYLOAD_BYTES_MAX, TermRun};
use crate::membership::{Configuration, ConfigurationError};
use crate::{EntryId, FormatLevel, LogIndex, MemberRole, NodeId, Term};

/// The settings of one replica. They do not change while it runs.
///
/// Times are in ticks of the caller's clock. The defaults assume a tick of 10 ms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node.
    pub id: NodeId,
    /// The initial members of the cluster, which apply until the log has a configuration. It must
    /// be the same on all nodes that bootstrap a cluster together, and empty on a node that waits
    /// to be added to one.
    pub bootstrap: Configuration,
    /// Distinguishes this node from earlier ones that had its id. While it catches up, its log has
    /// their configurations, on whose authority it must not campaign. `None` if ids are never
    /// reused.
    pub own_context: Option<ContextMark>,
    /// The highest format level that this node supports. It rejects a log that has reached a higher
    /// one.
    pub format_level_max: FormatLevel,
    /// The shortest election timeout, in ticks. For this long after a message from its leader, a
    /// follower rejects votes for another node.
    pub election_timeout_ticks_min: u32,
    /// The longest election timeout, in ticks. A leader that has not reached a quorum for this long
    /// steps down.
    pub election_timeout_ticks_max: u32,
    /// Ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// The maximum size of the entries in one `Append` message, in bytes. A larger entry is sent
    /// alone.
    pub append_bytes_max: usize,
    /// The maximum size of the unacknowledged entries in flight to one peer, in bytes. The last
    /// message may exceed it, so that one large entry always fits.
    pub window_bytes_max: usize,
    /// How many bytes of applied entries stay in memory for peers that are a little behind.
    pub log_cache_bytes_max: usize,
    /// How many entries a member may lag behind the leader's log and still become a voter or the
    /// leader.
    pub lag_entries_max: u64,
    /// A node's disk is *stalled* once its oldest pending operation is this many ticks old. A
    /// leader of several voters then steps down, and the node does not campaign, vote or respond to
    /// heartbeats until the operation completes. 0 disables the check.
    pub disk_stall_ticks: u32,
    /// How many ticks a leader may serve reads without a heartbeat round, counted from when it sent
    /// a heartbeat that a quorum then acknowledged. The default, 0, disables leases. It must be
    /// less than 0.9 × (`election_timeout_ticks_min` - 1), because each voter that responded
    /// rejects other candidates only for that timeout.
    ///
    /// **Leases assume bounded clock drift**, unlike reads without leases: in any interval, each
    /// node ticks at 0.95 to 1.05 times the true rate. Ticks must therefore come from a monotonic
    /// clock that keeps running while the process or machine is suspended (`CLOCK_BOOTTIME` on
    /// Linux), and all ticks that have elapsed at the start of an iteration must precede its other
    /// inputs. The setting must be the same on all nodes. To change it, stop all of them.
    pub lease_ticks: u32,
    /// The election timeout of a node that has never seen a leader; `None` for the usual random
    /// one. If it differs for each voter of a new cluster, no two of them campaign at the same
    /// time. It has no effect with leases.
    pub first_timeout_ticks: Option<u32>,
    /// The seed of election timeouts and of the numbers of read index requests. Each node and each
    /// start must have a different one.
    pub seed: u64,
}

/// Bytes in the [context](crate::Member::context) of a member that identify one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContextMark {
    /// Where they are in the context.
    pub offset: usize,
    /// The bytes.
    pub bytes: [u8; 8],
}

impl Config {
    /// This node's role in a configuration; `None` if it is not a member.
    pub(crate) fn own_role(&self, configuration: &Configuration) -> Option<MemberRole> {
        let member = configuration.member(self.id)?;
        let has_mark = |mark: ContextMark| {
            let rest = member.context.get(mark.offset..);
            rest.is_some_and(|rest| rest.starts_with(&mark.bytes))
        };
        self.own_context.is_none_or(has_mark).then_some(member.role)
    }

    /// The default timeouts and limits, for a cluster that starts with these voters. Duplicate ids
    /// count once.
    ///
    /// # Panics
    /// If there are more than [`MEMBERS_MAX`](crate::MEMBERS_MAX) of them.
    pub fn new(id: NodeId, mut voters: Vec<NodeId>, seed: u64) -> Config {
        voters.sort_unstable();
        voters.dedup();
        Config {
            id,
            bootstrap: Configuration::of_voters(voters).unwrap_or_else(|error| {
                panic!("the voters are not a valid configuration: {error}")
            }),
            own_context: None,
            format_level_max: FormatLevel::NEWEST,
            election_timeout_ticks_min: 25,
            election_timeout_ticks_max: 50,
            heartbeat_ticks: 5,
            append_bytes_max: 1024 * 1024,
            window_bytes_max: 16 * 1024 * 1024,
            log_cache_bytes_max: 32 * 1024 * 1024,
            lag_entries_max: 1024,
            disk_stall_ticks: 200,
            lease_ticks: 0,
            first_timeout_ticks: None,
            seed,
        }
    }

    /// Checks that the settings are usable.
    ///
    /// # Errors
    /// Returns the first rule that is violated.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let (min, max) = (
            self.election_timeout_ticks_min,
            self.election_timeout_ticks_max,
        );
        if self.heartbeat_ticks == 0 || self.heartbeat_ticks >= min || min >= max {
            return Err(ConfigError::Timeouts {
                heartbeat: self.heartbeat_ticks,
                min,
                max,
            });
        }
        // A voter that responded just before a tick counts one tick too many.
        if u64::from(self.lease_ticks) * 10 >= u64::from(min.saturating_sub(1)) * 9 {
            return Err(ConfigError::Lease {
                lease: self.lease_ticks,
                min,
            });
        }
        // A message of append_bytes_max must fit in a frame together with its entry headers.
        if self.append_bytes_max == 0 || self.append_bytes_max > PAYLOAD_BYTES_MAX {
            return Err(ConfigError::AppendBytes {
                append_bytes_max: self.append_bytes_max,
                limit: PAYLOAD_BYTES_MAX,
            });
        }
        if self.window_bytes_max == 0 {
            return Err(ConfigError::NoWindow);
        }
        Ok(())
    }
}

/// The state that must survive a crash besides the log (Raft paper, figure 2).
///
/// It is written as one record, and is durable before any message that depends on it is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The newest term that this node has seen.
    pub term: Term,
    /// The node that it voted for in that term.
    pub vote: Option<NodeId>,
}

/// The log as storage recovered it after a restart. All of it must be durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredLog {
    /// The entry after which the log starts. Entries up to it have been compacted, because they are
    /// in the database files. The default is a log that was never compacted.
    pub base: EntryId,
    /// The terms of all entries. The first run starts right after the base, and terms strictly
    /// increase.
    pub runs: Vec<TermRun>,
    /// The last index; that of the base for an empty log.
    pub last: LogIndex,
    /// The last known commit index, a lower bound of the actual one. Not below the base.
    pub commit: LogIndex,
    /// The newest entries: contiguous, ending at `last`, at least all those above `commit`.
    pub tail: Vec<Entry>,
    /// The last entry that this node may have acknowledged, if it has lost entries to log
    /// corruption.
    pub debt: Option<EntryId>,
    /// The members as of the base. Empty for a log that was never compacted, where
    /// [`Config::bootstrap`] applies. Also empty on a joining node that compacted its log before
    /// the first configuration arrived, and is therefore not a member yet.
    pub configuration: Configuration,
    /// Every entry of kind [`Configuration`](crate::EntryKind::Configuration) in the log, in order
    /// of index; those in the tail may be left out.
    pub configurations: Vec<Entry>,
}

/// Why a replica cannot start with the given settings and state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The timeouts are not 0 < heartbeat < min < max.
    #[error(
        "the heartbeat ({heartbeat} ticks) must be positive and below the election timeouts, \
             and the shortest of these ({min}) below the longest ({max})"
    )]
    Timeouts {
        /// The heartbeat interval, in ticks.
        heartbeat: u32,
        /// The shortest election timeout, in ticks.
        min: u32,
        /// The longest election timeout, in ticks.
        max: u32,
    },
    /// The log may contain entries that this node does not support.
    #[error(
        "the log is at format level {reached}, but this node supports levels up to {understood}: \
         use a newer version, or raise --format-level-max if it is set"
    )]
    FormatLevel {
        /// The level of the log.
        reached: FormatLevel,
        /// The highest level that this node supports.
        understood: FormatLevel,
    },
    /// A lease would not expire safely before the voters can elect another leader.
    #[error(
        "a lease of {lease} ticks is not below 0.9 times one less than the shortest election \
         timeout ({min})"
    )]
    Lease {
        /// The lease, in ticks.
        lease: u32,
        /// The shortest election timeout, in ticks.
        min: u32,
    },
    /// An append message would carry nothing, or more than a frame holds.
    #[error("append_bytes_max is {append_bytes_max}, but must be from 1 to {limit}")]
    AppendBytes {
        /// The configured value.
        append_bytes_max: usize,
        /// The highest valid value.
        limit: usize,
    },
    /// The window is empty, so nothing could ever be sent.
    #[error("window_bytes_max is 0, so no entry could ever be sent")]
    NoWindow,
    /// The term runs of the restored log do not describe a log.
    #[error("the restored term runs are invalid: the run at {first} with {term} is out of order")]
    TermRuns {
        /// Where the first invalid run starts.
        first: LogIndex,
        /// Its term.
        term: Term,
    },
    /// The log has an entry with a higher term than the hard state, so a vote may have been lost.
    #[error(
        "the log ends with an entry of {log}, but the hard state is only at {hard_state}: \
             it is older than the log, and votes may have been forgotten"
    )]
    HardStateBehindLog {
        /// The term of the last entry.
        log: Term,
        /// The term of the hard state.
        hard_state: Term,
    },
    /// The base is invalid: only one of its index and term is zero, or it is above the last index
    /// or the commit index.
    #[error("a log that starts after {base} cannot end at {last} with commit index {commit}")]
    Base {
        /// The base.
        base: EntryId,
        /// The restored last index.
        last: LogIndex,
        /// The restored commit index.
        commit: LogIndex,
    },
    /// The commit index is beyond the end of the log.
    #[error("the restored commit index {commit} is above the last index {last}")]
    CommitAboveLast {
        /// The restored commit index.
        commit: LogIndex,
        /// The restored last index.
        last: LogIndex,
    },
    /// The restored entries are not the contiguous end of the restored log.
    #[error("the restored tail is not the end of the log above {commit}: it breaks at {index}")]
    Tail {
        /// The first index that is missing or wrong.
        index: LogIndex,
        /// The restored commit index.
        commit: LogIndex,
    },
    /// A configuration entry cannot be decoded.
    #[error("the configuration at {index} cannot be restored: {source}")]
    Configuration {
        /// The index of the entry.
        index: LogIndex,
        /// The decoding error.
        source: ConfigurationError,
    },
    /// An entry that was passed as a configuration has another kind, is out of order, or is not in
    /// the log.
    #[error("the entry at {index} is not a configuration of this log")]
    NotAConfiguration {
        /// The index of the entry.
        index: LogIndex,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Config {
        Config::new(NodeId(1), vec![NodeId(1), NodeId(2), NodeId(3)], 7)
    }

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(good().validate(), Ok(()));
        let mut with_leases = good();
        with_leases.lease_ticks = 21;
        assert_eq!(with_leases.validate(), Ok(()));
    }

    #[test]
    fn each_violated_rule_is_reported() {
        let check = |change: fn(&mut Config), text: &str| {
            let mut config = good();
            change(&mut config);
            let error = config.validate().expect_err(text);
            assert!(error.to_string().contains(text), "{error}");
        };
        check(|config| config.heartbeat_ticks = 0, "must be positive");
        check(
            |config| config.heartbeat_ticks = 25,
            "below the election timeouts",
        );
        check(
            |config| config.election_timeout_ticks_max = 25,
            "below the longest",
        );
        check(|config| config.lease_ticks = 22, "a lease of 22 ticks");
        check(
            |config| config.append_bytes_max = 0,
            "append_bytes_max is 0",
        );
        check(
            |config| config.append_bytes_max = usize::MAX,
            "must be from 1 to",
        );
        check(
            |config| config.window_bytes_max = 0,
            "window_bytes_max is 0",
        );
    }
}

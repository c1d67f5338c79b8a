//! What must be true at every moment of every run, a file for each. Promises are those of
//! `docs/concepts/consistency.md`, paper and thesis those of Raft.
//!
//! | property | source | file |
//! |---|---|---|
//! | at most one leader per term; one vote per node and term | paper, 5.2 | `election_safety` |
//! | equal index and term: equal entry, and equal before | paper, 5.3 | `log_matching` |
//! | a leader holds all that was committed | paper, 5.4 | `leader_completeness` |
//! | nodes commit the same entries | paper, 5.4.3 | `state_machine_safety` |
//! | what is committed is durable on a majority | promise 1 | `durable_quorum` |
//! | terms never fall, nor does a commit index within one life | paper, figure 2 | `monotone` |
//! | an acknowledgement of entries speaks of what is durable | promise 1 | `acknowledged_entries` |
//! | a log is cut where all have it, or before its window | `internals/storage.md` | `kept_log` |
//! | a damaged node keeps what it promised with its whole log | promise 5 | `kept_promises` |
//! | who holds an entry can read all before it | `internals/membership.md` | `format_level` |
//! | equal applied index: equal bytes | promise 4 | `identical_databases` |
//! | a database has the digest that the log says | `internals/corruption.md` | `logged_digests` |
//! | what was acknowledged to a client stays | promise 1 | `acknowledged_writes` |
//! | what was refused, or never sent, is never seen | promise 2 | `no_phantom` |
//! | aborted writes are never seen, and others once | promise 2 | `atomic_transactions` |
//! | a read sees all that was told to anybody before it was asked | promise 2 | `fresh_reads` |
//! | who reads without asking has all that is committed | promise 2 | `lone_leader` |
//! | short histories of registers are linearizable | promise 2 | `linearizable` |

pub(crate) mod acknowledged_entries;
pub(crate) mod acknowledged_writes;
pub(crate) mod atomic_transactions;
pub(crate) mod durable_quorum;
pub(crate) mod election_safety;
pub(crate) mod format_level;
pub(crate) mod fresh_reads;
pub(crate) mod identical_databases;
pub(crate) mod kept_log;
pub(crate) mod kept_promises;
pub(crate) mod leader_completeness;
pub(crate) mod linearizable;
pub(crate) mod log_matching;
pub(crate) mod logged_digests;
pub(crate) mod lone_leader;
pub(crate) mod monotone;
pub(crate) mod no_phantom;
pub(crate) mod state_machine_safety;

/// All that the checkers of the log remember about a run.
#[derive(Default)]
pub(crate) struct Invariants {
    pub(crate) elections: election_safety::Elections,
    pub(crate) candidacies: kept_promises::Candidacies,
    pub(crate) entries: log_matching::Entries,
    pub(crate) committed: state_machine_safety::Committed,
    pub(crate) seen: monotone::Seen,
}

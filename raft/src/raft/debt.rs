//! Voting restrictions for a node that has lost acknowledged entries to log corruption.
//!
//! A cluster member that finds a durable entry corrupt truncates its log before that entry and
//! continues. It may have acknowledged that entry and later ones, and leaders may have counted
//! those acknowledgements to commit them. Its *debt* is the former end of its log, or an upper
//! bound of it. While its log ends below the debt, the node does not campaign, and does not vote
//! for a candidate whose log ends below the debt.
//!
//! If the end of the log is gone without a trace, only the node's term bounds it. The node then
//! moves to the next term, and its debt is the first entry that this term could have. That deposes
//! a leader of the old term. The others elect one without this node, whose no-op clears the debt.
//!
//! No acknowledged entry can be lost, as long as only a minority of the logs is corrupt:
//!
//! 1. The node grants no vote that it would have rejected with its intact log, because it compares
//!    the candidate's log with the end of that log, or with a higher bound. So every quorum of
//!    voters that had a committed entry still rejects each candidate that lacks it, whether or not
//!    their logs are corrupt. A leader that counts an acknowledgement from before the corruption
//!    therefore commits nothing that a later election could undo.
//! 2. A node with a debt is not a candidate. So every elected leader has an intact log, and by the
//!    argument of the Raft paper (5.4.3) it has every committed entry.
//! 3. Of the quorum that had an entry, at least one node is not corrupt. So the entry still exists,
//!    and a node that has it can be elected and replicate it.
//! 4. Once the node's own durable log ends at or above the debt, the normal voting rule is at least
//!    as strict as the debt, and remains so: if the log is truncated later, it then ends in a
//!    higher term.
//!
//! Valid entries after the corrupt one are truncated too. That does not affect the proof, because
//! the debt refers to the end of the log, not to the corrupt entry. If more than a minority is
//! corrupt, the nodes with a debt reject the candidates, and no leader is elected until an operator
//! intervenes (`ringlite recover`).

use super::Raft;
use crate::EntryId;

impl Raft {
    /// Whether this node may have acknowledged entries after `end`, the last entry of some log.
    pub(super) fn has_debt_beyond(&self, end: EntryId) -> bool {
        Some(end) < self.debt && !mutation!(DebtorVotes)
    }

    /// Clears the debt once the durable log ends at or above it. The normal voting rule then
    /// suffices.
    pub(super) fn clear_settled_debt(&mut self) {
        if self.log.id(self.io.durable()) >= self.debt {
            self.debt = None;
        }
    }
}

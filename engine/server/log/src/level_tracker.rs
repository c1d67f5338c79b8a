//! Tracks what the hard state records about the configurations in the log: whether their format
//! level allows compressed records, and the number of voters.

use ringlite_raft::{Configuration, Entry, EntryKind, FormatLevel, LogIndex};

use super::hard_state::HardStateRecord;

/// Tracks the number of voters, and whether the log has permanently reached
/// [`FormatLevel::COMPRESSION`]: the configuration that sets the level is both durable and
/// committed, so no truncation can remove it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LevelTracker {
    /// The first configuration with that level; 0 if it precedes the log.
    raised_at: Option<LogIndex>,
    commit: LogIndex,
    /// The index of the newest configuration, and its number of voters.
    voters: (LogIndex, u32),
    /// The number of voters before that. Only the newest configuration can be truncated.
    former_voter_count: u32,
}

impl LevelTracker {
    /// For an empty log whose base has this configuration.
    pub fn new(base: &Configuration) -> Self {
        Self {
            raised_at: allows_compression(base).then_some(LogIndex::ZERO),
            voters: (LogIndex::ZERO, base.voter_count() as u32),
            ..Self::default()
        }
    }

    /// Records an appended entry, and the commit index at that time.
    pub fn append(&mut self, entry: &Entry, commit: LogIndex) {
        self.commit = self.commit.max(commit);
        if entry.kind == EntryKind::Configuration
            && let Ok(configuration) = Configuration::decode(entry.payload.clone())
        {
            if self.raised_at.is_none() && allows_compression(&configuration) {
                self.raised_at = Some(entry.index);
            }
            self.former_voter_count = self.voters.1;
            self.voters = (entry.index, configuration.voter_count() as u32);
        }
    }

    /// Records that the entries from this index on are removed.
    pub fn truncate(&mut self, from: LogIndex) {
        self.raised_at = self.raised_at.filter(|index| *index < from);
        if self.voters.0 >= from {
            self.voters = (LogIndex::ZERO, self.former_voter_count);
        }
    }

    /// The number of voters that `saved` must record. A repair passes outdated configurations.
    pub fn voter_count(&self, saved: &HardStateRecord) -> u32 {
        match saved.debt {
            Some(_) => saved.voter_count,
            None => self.voters.1,
        }
    }

    /// Whether a log that is durable up to this index may have compressed records.
    pub fn is_reached(&self, durable: LogIndex) -> bool {
        self.raised_at
            .is_some_and(|index| index <= durable.min(self.commit))
    }
}

fn allows_compression(configuration: &Configuration) -> bool {
    configuration.format_level() >= FormatLevel::COMPRESSION
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringlite_raft::{Member, MemberRole, NodeId, Term};

    use super::*;

    fn voters(count: u64) -> Configuration {
        let voter = |id| Member {
            id: NodeId(id),
            role: MemberRole::Voter,
            context: Bytes::new(),
        };
        Configuration::new((1..=count).map(voter).collect()).unwrap()
    }

    #[test]
    fn a_truncated_configuration_no_longer_counts() {
        let (mut tracker, saved) = (LevelTracker::new(&voters(2)), HardStateRecord::default());
        let entry = Entry {
            term: Term(1),
            index: LogIndex(5),
            kind: EntryKind::Configuration,
            payload: voters(3).encode(),
        };
        tracker.append(&entry, LogIndex(4));
        tracker.truncate(LogIndex(6));
        assert_eq!(tracker.voter_count(&saved), 3);
        tracker.truncate(LogIndex(5));
        assert_eq!(tracker.voter_count(&saved), 2);
    }
}

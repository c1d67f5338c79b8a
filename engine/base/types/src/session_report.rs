//! What a client needs to continue its session under another leader.

/// The start of the statement that stands for [`Work::Resume`](crate::Work::Resume). As
/// SQL it needs no negotiation: it passes through every proxy, and has no effect in version 0.4.0.
const RESUME: &str = "SELECT 'ringlite_resume', ";

/// The counters that SQLite keeps for a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// `last_insert_rowid()`.
    pub last_insert_rowid: i64,
    /// `changes()` and `total_changes()`.
    pub changes: (i64, i64),
}

impl SessionCounts {
    /// The query that makes a new session continue from these counts.
    pub fn resume_statement(self) -> String {
        let (rowid, (changes, total)) = (self.last_insert_rowid, self.changes);
        format!("{RESUME}{rowid}, {changes}, {total}")
    }

    /// The counts in a [`SessionCounts::resume_statement`]. `None` for any other text.
    pub(crate) fn of_resume_statement(sql: &str) -> Option<Self> {
        let mut numbers = sql.strip_prefix(RESUME)?.splitn(3, ", ");
        let mut next = || numbers.next()?.parse::<i64>().ok();
        let (last_insert_rowid, changes) = (next()?, (next()?, next()?));
        // Later changes are added to them, and must not overflow.
        let is_count = |count| (0..i64::MAX / 2).contains(&count);
        (is_count(changes.0) && is_count(changes.1)).then_some(Self {
            last_insert_rowid,
            changes,
        })
    }
}

/// The state of a session after a request, as its leader reports it.
///
/// *Private state* is what no other session can be given: temporary objects, and the databases that
/// were attached after the session's setup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionReport {
    /// Increases with each run of the session, since its replies may be received in any order.
    /// It is 0 in a reply that does not come from a run, which reports nothing.
    pub serial: u64,
    /// Its counts.
    pub counts: SessionCounts,
    /// Whether it has private state that may outlast a rollback of its open transaction.
    pub has_private_state: bool,
    /// Whether it has private state if that transaction commits.
    pub commits_private_state: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_statement_resumes_a_session() {
        let counts = SessionCounts {
            last_insert_rowid: i64::MIN,
            changes: (2, 3),
        };
        let sql = counts.resume_statement();
        assert_eq!(sql, "SELECT 'ringlite_resume', -9223372036854775808, 2, 3");
        assert_eq!(SessionCounts::of_resume_statement(&sql), Some(counts));
        for rest in [
            "1, 2",
            "1, 2, 3, 4",
            "1, 2, 3 FROM t",
            "1, -2, 3",
            "1, 2, 9223372036854775807",
        ] {
            let sql = format!("{RESUME}{rest}");
            assert_eq!(SessionCounts::of_resume_statement(&sql), None, "{sql}");
        }
    }
}

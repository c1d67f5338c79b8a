//! Leader changes, and the state that each front end keeps across them.

use super::cluster::{EMBEDDED_NODE, NODES};
use super::handles::FrontEnd;
use super::response::{has_failed, rejection};
use super::scenario::{Checked, Scenario, Session};
use super::statements::Statement;

impl Scenario<'_> {
    pub(super) fn change_leader(&mut self) -> Checked {
        let old = self.cluster.leader;
        let new = (old - 1 + self.random.usize(1..NODES)) % NODES + 1;
        if old != EMBEDDED_NODE && self.one_in(3) {
            self.note(format_args!("node {old} is killed"));
            self.cluster.restart_leader();
        }
        self.cluster.make_leader(new);
        self.note(format_args!("node {new} leads"));
        for mut session in std::mem::take(&mut self.sessions) {
            let continues = match session.front_end {
                FrontEnd::Dqlite => false,
                FrontEnd::Hrana => self.continue_stream(&mut session)?,
                _ => self.continue_handle(&mut session)?,
            };
            if !continues {
                session = self.open(session.front_end)?;
            }
            self.sessions.push(session);
        }
        Ok(())
    }

    /// A stream keeps its counters, and expires if it has any other state.
    fn continue_stream(&mut self, session: &mut Session) -> Result<bool, String> {
        let model = &mut session.model;
        let has_state = model.in_transaction() || model.has_private_state();
        if !has_state && !model.may_have_state {
            return Ok(true);
        }
        // It may also expire for former state. If not, later steps show what it has kept.
        let probe = Statement::plain("SELECT 1");
        let found = session.handle.run(self.cluster, &probe, false);
        if has_state || has_failed(&found) {
            self.check(
                &session.name,
                &probe,
                &found,
                &rejection("stream has ended"),
            )?;
        }
        Ok(!has_failed(&found))
    }

    /// A handle keeps its settings and counters. One call reports a lost transaction, and all calls
    /// report lost private state.
    fn continue_handle(&mut self, session: &mut Session) -> Result<bool, String> {
        let model = &mut session.model;
        let had_state = model.has_private_state();
        let had_transaction = model.in_transaction();
        if had_transaction {
            model.run(&Statement::plain("ROLLBACK"));
        }
        let has_state = model.has_private_state();
        let errors = match (had_state, has_state) {
            (true, true) => &["", "temporary", "temporary"][..],
            (false, false) if had_transaction => &["not leader"],
            (false, false) => &[],
            // The lost transaction has created or dropped temporary objects.
            _ => &[""],
        };
        for words in errors {
            let statement = self.generator.next(|_| true);
            let found = (session.handle).run(self.cluster, &statement, self.random.bool());
            self.check(&session.name, &statement, &found, &rejection(words))?;
        }
        Ok(!had_state && !has_state)
    }
}

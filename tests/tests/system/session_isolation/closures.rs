//! Transactions of an embedded node as closures. Each is a new session with its handle's settings.

use ringlite::{Error, ReadLevel, Statements as _, Tx};
use serde_json::json;

use super::cluster::EMBEDDED_NODE;
use super::handles::{Handle, of_error};
use super::model::Model;
use super::response::{self, Response, has_failed};
use super::scenario::{Checked, Scenario, Session};
use super::statements::Statement;

/// The statements of a closure with their responses. The last response is that of the whole call.
#[derive(Default)]
struct Plan {
    statements: Vec<Statement>,
    expected: Vec<Response>,
    /// Whether the closure returns the error of its last statement. It ignores all others.
    fails: bool,
}

impl Scenario<'_> {
    pub(super) fn closure(&mut self, session: &mut Session, may_write: bool) -> Checked {
        let Handle::Embedded(database) = &session.handle else {
            unreachable!()
        };
        let level = match self.random.u8(..4) {
            0 | 1 if may_write => None,
            2 => Some(self.weak_level(EMBEDDED_NODE)?),
            _ => Some(ReadLevel::Linearizable),
        };
        let mut plan = self.plan_closure(session.model.fork(), level.is_none());
        let mut found = Vec::new();
        let work = |transaction: &Tx<'_>| {
            let results = Vec::from_iter(plan.statements.iter().map(|it| run(transaction, it)));
            let convert = |it: &Result<_, _>| it.clone().unwrap_or_else(|error| of_error(&error));
            found = results.iter().map(convert).collect();
            match results.last() {
                Some(Err(error)) if plan.fails => Err(error.clone()),
                _ => Ok(()),
            }
        };
        let result = match level {
            None => database.write(work),
            Some(level) => database.read(level, work),
        };
        found.push(result.map_or_else(|error| of_error(&error), |()| response::done()));
        plan.statements.push(Statement::plain("-- the end"));
        let kind = level.map_or("write".to_owned(), |level| format!("read at {level:?}"));
        let caller = format!("{}, closure to {kind}", session.name);
        self.check_all(&caller, &plan.statements, &found, &plan.expected)
    }

    fn plan_closure(&mut self, mut model: Model, writes: bool) -> Plan {
        let mut plan = Plan::default();
        let begin = if writes { "BEGIN IMMEDIATE" } else { "BEGIN" };
        let mut end = model.run(&Statement::plain(begin));
        let mut remaining = self.random.usize(1..5);
        while remaining > 0 && !has_failed(&end) {
            // A setting that no statement uses would fail the commit.
            let statement = if plan.statements.last().is_some_and(Statement::is_setting) {
                Statement::plain("SELECT 1")
            } else {
                self.generator.next(|it| writes || it.is_query())
            };
            let response = model.run(&statement);
            if has_failed(&response) && (self.random.bool() || !model.in_transaction()) {
                (plan.fails, end) = (true, response.clone());
            }
            remaining -= usize::from(!statement.is_setting());
            plan.statements.push(statement);
            plan.expected.push(response);
        }
        if !has_failed(&end) {
            end = model.run(&Statement::plain("COMMIT"));
        }
        plan.expected.push(end);
        plan
    }
}

fn run(transaction: &Tx<'_>, statement: &Statement) -> Result<Response, Error> {
    let (sql, values) = (&statement.sql, statement.parameters.as_slice());
    if statement.is_script() {
        transaction.execute_batch(sql).map(|()| response::done())
    } else if statement.returns_rows() {
        let rows = transaction.query_map(sql, values, |row| Ok(row.values().to_vec()))?;
        Ok(json!({"rows": response::json_rows(&rows)}))
    } else {
        transaction.execute(sql, values).map(response::executed)
    }
}

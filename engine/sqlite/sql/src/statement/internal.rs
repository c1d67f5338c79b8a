//! Internal statements: those that the node itself runs on a session's connection.

use std::rc::Rc;

use ringlite_changes::tables::Queries;
use ringlite_types::{Result, Value};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::{Statement, Step};
use crate::authorizer::{self, Call};
use crate::depth::GuardedDrop;

/// Runs statements that need no permissions, and that bypass the session's bookkeeping.
#[derive(Clone)]
pub(crate) struct InternalStatements(GuardedDrop<Rc<Connection>>);

impl InternalStatements {
    pub(crate) fn new(connection: Rc<Connection>) -> Self {
        Self(connection.into())
    }

    pub(crate) fn connection(&self) -> &Rc<Connection> {
        &self.0
    }

    pub(crate) fn prepare(&self, sql: &str) -> Result<Statement> {
        let (statement, _) = Statement::prepare_as(Call::Internal, &self.0, sql)?;
        Ok(statement.expect("the text is a statement"))
    }

    /// Runs a statement, and discards its rows.
    pub(crate) fn run(&self, sql: &str) -> Result<()> {
        self.prepare(sql)?.run_to_end()
    }

    /// As [`InternalStatements::run`], with parameters.
    pub(crate) fn execute(&self, sql: &str, parameters: &[Value]) -> Result<()> {
        let mut statement = self.prepare(sql)?;
        statement.bind(parameters)?;
        statement.run_to_end()
    }

    /// Runs `write` as if `PRAGMA query_only` were off. A transaction may switch that on after its
    /// writes, and still commit them.
    pub(crate) fn despite_query_only(&self, write: impl FnOnce() -> Result<()>) -> Result<()> {
        if !authorizer::settings(&self.0).is_query_only() {
            return write();
        }
        let written = self.run("PRAGMA query_only = 0").and_then(|()| write());
        self.run("PRAGMA query_only = 1").and(written)
    }

    /// The result of a query for one integer. Any other result counts as 0.
    pub(crate) fn number(&self, sql: &str) -> Result<i64> {
        Ok(self.numbers(sql)?.map_or(0, |[number]| number))
    }

    /// The first row of a query. NULL counts as 0.
    pub(crate) fn numbers<const COUNT: usize>(&self, sql: &str) -> Result<Option<[i64; COUNT]>> {
        let number = |value: &Value| ValueRef::from(value).as_i64().unwrap_or(0);
        let numbers = |row: &Vec<Value>| std::array::from_fn(|column| number(&row[column]));
        Ok(self.rows(sql)?.first().map(numbers))
    }

    /// The rows of a query as strings. Values other than TEXT and INTEGER are empty.
    pub(crate) fn texts(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        let text = |value| match value {
            Value::Text(text) => text,
            Value::Integer(number) => number.to_string(),
            _ => String::new(),
        };
        let texts = |row: Vec<Value>| row.into_iter().map(text).collect();
        Ok(self.rows(sql)?.into_iter().map(texts).collect())
    }
}

impl Queries for InternalStatements {
    fn for_each(
        &self,
        sql: &str,
        parameters: &[Value],
        each: &mut dyn FnMut(Vec<Value>) -> Result<()>,
    ) -> Result<()> {
        let mut statement = self.prepare(sql)?;
        statement.bind(parameters)?;
        while statement.step()? == Step::Row {
            each(statement.row()?.0)?;
        }
        Ok(())
    }
}

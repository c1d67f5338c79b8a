//! Statements that the node itself runs on a session's connection.

use ringlite_replica::{Error, rows::Value};
use ringlite_syntax::literal::quoted;

use super::super::authorizer::Call;
use super::super::statement::{Statement, Step};
use super::super::subject::TableName;
use super::{SqlSession, empty_statement};

impl SqlSession {
    /// How many views there are in all that this session has.
    pub(super) fn count_views(&self) -> Result<i64, Error> {
        let databases = self.databases();
        let schemas = databases
            .iter()
            .map(|at| at.schema.to_string_lossy().replace('"', "\"\""));
        let mut views = 0;
        for schema in schemas.chain(["temp".to_owned()]) {
            let count =
                format!("SELECT count(*) FROM \"{schema}\".sqlite_schema WHERE type = 'view'");
            views += self.own_number(&count)?;
        }
        Ok(views)
    }

    /// The number that a statement of the node's own gives.
    pub(super) fn own_number(&self, sql: &str) -> Result<i64, Error> {
        let (statement, _) = Statement::prepare_as(Call::Own, &self.connection, sql)?;
        let mut statement = statement.ok_or_else(empty_statement)?;
        statement.step()?;
        Ok(match statement.row()?.0[..] {
            [Value::Integer(number)] => number,
            _ => 0,
        })
    }

    /// Runs a statement of the node's own.
    pub(super) fn run_own(&self, sql: &str) -> Result<(), Error> {
        let (statement, _) = Statement::prepare_as(Call::Own, &self.connection, sql)?;
        run_to_end(statement)
    }

    /// The rows of a statement of the node's own. Values other than TEXT and INTEGER are empty.
    pub(super) fn own_texts(&self, sql: &str) -> Result<Vec<Vec<String>>, Error> {
        let (statement, _) = Statement::prepare_as(Call::Own, &self.connection, sql)?;
        let mut statement = statement.ok_or_else(empty_statement)?;
        let text = |value| match value {
            Value::Text(text) => text,
            Value::Integer(number) => number.to_string(),
            _ => String::new(),
        };
        let mut rows = Vec::new();
        while statement.step()? == Step::Row {
            rows.push(statement.row()?.0.into_iter().map(text).collect());
        }
        Ok(rows)
    }
}

/// Runs a statement and discards its rows. With `count_changes`, even a DROP returns one.
pub(super) fn run_to_end(statement: Option<Statement>) -> Result<(), Error> {
    let mut statement = statement.ok_or_else(empty_statement)?;
    while statement.step()? == Step::Row {}
    Ok(())
}

pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(super) fn qualified(table: &TableName) -> String {
    format!("{}.{}", quoted(&table.schema), quoted(&table.name))
}

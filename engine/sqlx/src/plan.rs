//! Splits the SQL of a query into statements, and assigns the arguments to their parameters.

use std::sync::Arc;

use ringlite_syntax::statement_kind::{StatementKind, StatementText};
use ringlite_syntax::statement_text::{controls_transaction, first_keyword};
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use ringlite_types::Value;
use sqlx_core::Error;

use crate::error::database_error;

/// The statements of a query.
pub(crate) type Plan = Arc<[Step]>;

/// One statement.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) sql: Arc<str>,
    pub(crate) kind: StepKind,
    /// For each parameter, the position of its argument, or the name that has none.
    parameters: Vec<Result<usize, String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepKind {
    Select,
    Write,
    WriteReturning,
    /// It begins or ends a transaction or a savepoint.
    Control,
    /// It may have rows, as a PRAGMA does.
    Other,
}

/// Parameters are numbered as in the SQLite driver: `?N` and `$N` take the Nth argument in every
/// statement, and each `?` of the whole query takes the next one.
pub(crate) fn plan(sql: &str) -> Result<Plan, Error> {
    if i32::try_from(sql.len()).is_err() {
        return Err(Error::Protocol("a query must be smaller than 2 GiB".into()));
    }
    let mut anonymous = 0..;
    let steps = StatementText::all(sql).map(|text| {
        let text = text.map_err(database_error)?;
        let parameters = text.parameters().iter().map(|name| match name {
            None => Ok(anonymous.next().unwrap_or(0)),
            Some(name) => position_of(name).ok_or_else(|| name.clone()),
        });
        let kind = match text.kind() {
            StatementKind::Select => StepKind::Select,
            _ if text.has_returning() => StepKind::WriteReturning,
            StatementKind::Insert | StatementKind::Change => StepKind::Write,
            _ if controls_transaction(text.sql()) => StepKind::Control,
            _ => StepKind::Other,
        };
        Ok(Step {
            sql: text.sql().into(),
            kind,
            parameters: parameters.collect(),
        })
    });
    steps.collect()
}

fn position_of(name: &str) -> Option<usize> {
    // `$1::text`, which is a cast in PostgreSQL, is one name in SQLite.
    let digits = name.strip_prefix(['?', '$'])?.split("::").next()?;
    digits.parse::<usize>().ok()?.checked_sub(1)
}

impl Step {
    /// Whether it is `PRAGMA query_only` with a value. SQLite applies that even after `EXPLAIN`.
    pub(crate) fn sets_query_only(&self) -> bool {
        let has =
            |words: &[&str]| tokens(&self.sql).any(|token| is_one_of(&unquoted(token), words));
        is_one_of(first_keyword(&self.sql), &["PRAGMA", "EXPLAIN"])
            && has(&["PRAGMA"])
            && has(&["query_only"])
            && has(&["=", "("])
    }

    pub(crate) fn parameter_count(&self) -> usize {
        self.parameters.len()
    }

    /// The values of its parameters; NULL for those without an argument. The last statement may
    /// take the arguments instead of copying them.
    pub(crate) fn bind(
        &self,
        arguments: &mut Vec<Value>,
        is_last: bool,
    ) -> Result<Vec<Value>, Error> {
        let positions = self.parameters.iter().map(|it| it.as_ref().ok().copied());
        if is_last && positions.eq((0..arguments.len()).map(Some)) {
            return Ok(std::mem::take(arguments));
        }
        let value = |parameter: &Result<usize, String>| match parameter {
            Ok(position) => Ok(arguments.get(*position).cloned().unwrap_or(Value::Null)),
            Err(name) => Err(Error::InvalidArgument(format!(
                "sqlx cannot bind the parameter {name}: write ?, ?1 or $1"
            ))),
        };
        self.parameters.iter().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(sql: &str) -> Result<Vec<Vec<i64>>, Error> {
        let (steps, mut arguments) = (plan(sql)?, Vec::from([10, 20].map(Value::Integer)));
        let number = |value| match value {
            Value::Integer(number) => number,
            _ => 0,
        };
        let values = steps.iter().enumerate().map(|(place, step)| {
            let values = step.bind(&mut arguments, place + 1 == steps.len())?;
            Ok(values.into_iter().map(number).collect())
        });
        values.collect()
    }

    #[test]
    fn numbered_parameters_repeat_and_anonymous_ones_continue() {
        assert_eq!(bound("SELECT ?, ?").unwrap(), [[10, 20]]);
        assert_eq!(bound("SELECT $2, $1, $2").unwrap(), [[20, 10]]);
        assert_eq!(bound("SELECT $2::text").unwrap(), [[20]]);
        assert_eq!(bound("SELECT ?1; SELECT ?1").unwrap(), [[10], [10]]);
        assert_eq!(
            bound("SELECT ?; SELECT ?; SELECT ?").unwrap(),
            [[10], [20], [0]]
        );
        assert!(bound(" -- nothing\n;").unwrap().is_empty());
        for sql in ["SELECT :a", "SELECT $0", "SELECT $a"] {
            assert!(
                matches!(bound(sql), Err(Error::InvalidArgument(_))),
                "{sql}"
            );
        }
    }
}

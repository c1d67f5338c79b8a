//! Splits a script at its transaction control statements.
//!
//! A stream has to see each of those to know whether its transaction is read-only, and whether an
//! error has aborted it. The statements between them go to the shard together.

use std::sync::Arc;

use ringlite_runtime::executor;
use ringlite_syntax::statement_text::{
    controls_transaction, first_keyword, may_commit, statement_starts,
};
use ringlite_syntax::tokens::is_one_of;

use super::errors::Problem;
use super::prepared::{LONG_SQL_BYTES, Prepared};
use super::request::Statement;

enum Part {
    /// One statement that begins or ends a transaction or savepoint.
    Control(Arc<str>),
    /// Consecutive statements that do not.
    Other(Arc<str>),
}

/// Whether statements that have run may have committed something other than a PRAGMA.
pub(super) fn is_unsafe_to_repeat(sql: &str, was_in_transaction: bool) -> bool {
    may_commit(sql, was_in_transaction)
        && !statement_starts(sql).all(|it| is_one_of(first_keyword(it), &["PRAGMA"]))
}

/// Whether a part may have committed a statement before the one that has failed.
pub(super) fn commits_in_steps(sql: &str, was_in_transaction: bool) -> bool {
    statement_starts(sql).nth(1).is_some() && is_unsafe_to_repeat(sql, was_in_transaction)
}

/// The first part from the offset `from`, and the offset of its end.
pub(super) async fn next_part(
    script: &Arc<str>,
    from: usize,
) -> Option<(Result<Prepared, Problem>, usize)> {
    let (is_long, script) = (script.len() - from > LONG_SQL_BYTES, Arc::clone(script));
    let split = move || {
        let mut starts = statement_starts(&script[from..]);
        let first = starts.next()?;
        let is_control = controls_transaction(first);
        let next = starts.find(|start| is_control || controls_transaction(start));
        let rest_bytes = next.map_or(0, str::len);
        let sql = first[..first.len() - rest_bytes].into();
        let part = if is_control {
            Part::Control(sql)
        } else {
            Part::Other(sql)
        };
        Some((part, script.len() - rest_bytes))
    };
    let (part, end) = if is_long {
        executor::unblock(split).await
    } else {
        split()
    }?;
    let prepared = match part {
        Part::Control(sql) => Prepared::new(&sql, &Statement::default()).await,
        Part::Other(sql) => Ok(Prepared::script(sql)),
    };
    Some((prepared, end))
}

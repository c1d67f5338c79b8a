//! Recognises a `BEGIN IMMEDIATE` whose reply may leave before its snapshot is committed.
//!
//! The previous holder's commit is usually still being replicated when the write lock passes on.
//! The reply to a lone `BEGIN IMMEDIATE` reveals nothing of that commit, so its round trip can
//! overlap with the replication. It confirms nothing either: the transaction's next reply has the
//! same snapshot, and passes the gate as if it were the first.

use ringlite_types::{Error, Reply, Source, StatementResult, Work};

/// Whether `work` is that statement alone. Any other spelling, such as one with a comment, only
/// waits for the gate as usual.
pub(super) fn is_lone_begin(work: &Work) -> bool {
    const TEXT_BYTES_MAX: usize = 40;
    let sql: &str = match work {
        Work::Execute(Source::Text { sql, .. })
        | Work::Query {
            source: Source::Text { sql, .. },
            ..
        } => sql,
        Work::Batch(batch) if batch.statements.len() == 1 => &batch.statements[0].sql,
        _ => return false,
    };
    if sql.len() > TEXT_BYTES_MAX {
        return false;
    }
    let mut words = (sql.trim_ascii_end().trim_end_matches(';')).split_ascii_whitespace();
    let mut next_is = |wanted| words.next().map(|word| word.eq_ignore_ascii_case(wanted));
    next_is("BEGIN") == Some(true)
        && next_is("IMMEDIATE") == Some(true)
        && next_is("TRANSACTION") != Some(false)
        && words.next().is_none()
}

/// Whether a reply has no error, which could reveal data.
pub(super) fn is_success(reply: &Result<Reply, Error>) -> bool {
    let has_failed = |(result, _): &(_, _)| matches!(result, StatementResult::Failed(_));
    match reply {
        Ok(Reply::Batch { answers, .. }) => !answers.iter().any(has_failed),
        reply => reply.is_ok(),
    }
}

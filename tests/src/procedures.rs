//! The procedures of the binary `procedure-node`, and the errors that their callers may get.

use std::time::Instant;

use ringlite::internals::machine::LEADER_TIMEOUT;
use ringlite::{Error, NodeBuilder, Procedure, ProcedureError, Statements as _};
use ringlite_types::OUTPUT_BYTES_MAX;

/// The first value of each statement, if it returns a row.
pub type Texts = Vec<Option<String>>;

/// Runs statements, and commits them if the flag is set. Otherwise their results are its error.
pub const RUN: Procedure<(Vec<String>, bool), Texts, Texts> = Procedure::new("run");

/// Inserts its input and a random token into `tokens (call, token)`, and returns [`expand`] of it.
pub const DRAW: Procedure<i64, String> = Procedure::new("draw");

/// An output that just fits into the limit, once it is encoded.
pub fn expand(token: i64) -> String {
    let digits = format!("{token:016x}");
    digits.repeat(OUTPUT_BYTES_MAX / digits.len() - 1)
}

/// Registers all procedures.
pub fn register(builder: NodeBuilder) -> NodeBuilder {
    let builder = builder.procedure(RUN, |tx, (statements, commits)| {
        let run = |sql: &String| tx.query_row(sql, (), |row| row.get(0));
        let texts = statements.iter().map(run).collect::<Result<_, _>>()?;
        if commits {
            Ok(texts)
        } else {
            Err(ProcedureError::Application(texts))
        }
    });
    builder.procedure(DRAW, |tx, call| {
        let sql = "INSERT INTO tokens VALUES (?, random()) RETURNING token";
        let token = tx.query_row(sql, [call], |row| row.get(0))?;
        Ok(expand(token.expect("an inserted row")))
    })
}

/// Whether a call or a batch that has failed with this error may have committed.
///
/// # Panics
/// If neither a busy database, a cancellation nor a long time without a leader explains the error.
pub fn may_have_committed(error: &Error, started_at: Instant) -> bool {
    let time = started_at.elapsed();
    let is_explained = match error {
        Error::OutcomeUnknown | Error::NotLeader { .. } => time >= LEADER_TIMEOUT,
        _ => error.is_retryable() || *error == Error::stopped_by_operator(),
    };
    assert!(is_explained, "{error:?} after {time:?}");
    *error == Error::OutcomeUnknown
}

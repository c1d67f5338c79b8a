//! The procedures of each simulated node. Their input is SQL text, and their output is the BLOB
//! that its last statement returns.

use ringlite::internals::sql::{BorrowedConnection, Direct, Output};
use ringlite::{Result, Value};
use ringlite_types::Work;

/// Commits its statements.
pub(super) const COMMIT: &str = "commit";
/// Runs them, and then returns an error of the application.
pub(super) const REJECT: &str = "reject";

/// Runs a call on the connection that was lent for it, as the shard's thread does.
pub(super) fn call(work: &Work, lent: BorrowedConnection) {
    let (Work::Recorded(recorded), Work::Call { name, input }) = (work, work.unrecorded()) else {
        panic!("a tagged call was expected: {work:?}");
    };
    let sql = std::str::from_utf8(input).expect("SQL text");
    lent.call(Some(recorded.id), |transaction| {
        let (bytes, commits) = (run(transaction, sql)?, &**name == COMMIT);
        Ok(Output { bytes, commits })
    });
}

fn run(transaction: &Direct, sql: &str) -> Result<Vec<u8>> {
    let (script, query) = sql.rsplit_once(';').expect("several statements");
    transaction.execute_batch(script)?;
    let mut rows = transaction.query(query, |_| Ok(Vec::new()))?;
    let value = rows.next_row()?.and_then(|mut row| row.pop());
    rows.end()?;
    match value {
        Some(Value::Blob(bytes)) => Ok(bytes),
        other => panic!("a BLOB was expected: {other:?}"),
    }
}

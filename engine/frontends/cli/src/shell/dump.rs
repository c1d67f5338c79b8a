//! `.dump`: the open database as SQL text.

use std::io::{self, Write};

use ringlite_syntax::dump::{self, Snapshot};
use ringlite_types::RowBatch;

use super::session::Session;
use crate::shell::statement_error::StatementError;

/// The transaction that all of it is read in.
const SAVEPOINT: &str = "ringlite_dump";

/// Writes the open database to `out`, or its tables that are like one of the patterns.
pub(super) fn dump(
    session: &mut Session,
    patterns: &[String],
    out: &mut impl Write,
) -> Result<(), StatementError> {
    session.execute(&format!("SAVEPOINT {SAVEPOINT}"))?;
    let dumped = dump::dump(session, patterns, out);
    let release = format!("RELEASE {SAVEPOINT}");
    let released = session.execute(&release);
    match released {
        Err(loss @ StatementError::RolledBack(_)) => Err(loss),
        released => dumped.and(released),
    }
}

impl Snapshot for Session {
    type Error = StatementError;

    fn is_lost(error: &StatementError) -> bool {
        !error.is_of_statement()
    }

    fn query(&mut self, sql: &str) -> Result<RowBatch, StatementError> {
        self.rows(sql)
    }

    fn query_each(
        &mut self,
        sql: &str,
        take: &mut dyn FnMut(&RowBatch) -> io::Result<()>,
    ) -> Result<(), StatementError> {
        let stop = self.stop.clone();
        Session::query_each(self, sql, &[], |batch| {
            stop.check().and_then(|()| Ok(take(&batch)?))
        })
    }
}

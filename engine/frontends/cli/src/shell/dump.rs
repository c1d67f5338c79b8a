//! `.dump`: the open database as SQL text.

use std::io::{self, Write};
use std::ops::ControlFlow;

use ringlite_syntax::dump::{self, Snapshot};
use ringlite_types::RowBatch;

use super::session::{Session, StatementError};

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
    let released = session.ask_once(|client| client.execute(&release, &[]));
    match released {
        Err(loss @ StatementError::RolledBack(_)) => Err(loss),
        released => dumped.and(released.map(drop)),
    }
}

impl From<io::Error> for StatementError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl Snapshot for Session {
    type Error = StatementError;

    fn is_lost(error: &StatementError) -> bool {
        !error.is_of_statement()
    }

    fn query(&mut self, sql: &str) -> Result<RowBatch, StatementError> {
        self.ask_once(|client| client.query(sql, &[]))
    }

    fn query_each(
        &mut self,
        sql: &str,
        take: &mut dyn FnMut(&RowBatch) -> io::Result<()>,
    ) -> Result<(), StatementError> {
        let (mut taken, stop) = (Ok(()), self.stop.clone());
        self.ask_once(|client| {
            client.query_each(sql, &[], |batch| {
                taken = stop.check().and_then(|()| Ok(take(&batch)?));
                match taken {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            })
        })?;
        taken
    }
}

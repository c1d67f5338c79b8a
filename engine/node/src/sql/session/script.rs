//! Execution of a prepared statement, or of a script whose statements return no rows.

use ringlite_replica::{
    Error,
    request::{Outcome, Reply, Source, Work},
};

use super::{SqlSession, Stop};

impl SqlSession {
    pub(super) fn execute(&mut self, source: Source) -> Outcome {
        match source {
            Source::Prepared {
                statement: id,
                parameters,
            } => {
                let ran = self
                    .take_prepared(id)
                    .map_err(Stop::Failed)
                    .and_then(|ready| self.execute_one(ready, &parameters));
                self.executed(ran, || Source::Prepared {
                    statement: id,
                    parameters,
                })
            }
            Source::Text {
                sql,
                mut from,
                parameters,
                mut parameters_used,
            } => {
                let ran = loop {
                    let ready = match self.take_text(&sql, from) {
                        Ok(Some(ready)) => ready,
                        Ok(None) => break Ok(()),
                        Err(error) => break Err(Stop::Failed(error)),
                    };
                    let end = ready.end;
                    let takes = ready.statement.parameters() as usize;
                    let given = &parameters[parameters_used.min(parameters.len())..];
                    let given = &given[..takes.min(given.len())];
                    if let Err(stop) = self.execute_one(ready, given) {
                        break Err(stop);
                    }
                    self.was_outside |= !self.in_transaction();
                    parameters_used += given.len();
                    from = end;
                    // A script is long although each of its statements is short.
                    let has_more = !sql[from..].trim_ascii_start().is_empty();
                    if has_more {
                        self.record_script(from, parameters_used);
                    }
                    if has_more && self.stopper.watch.must_stop() {
                        break Err(Stop::Failed(Error::interrupted()));
                    }
                };
                self.executed(ran, || Source::Text {
                    sql,
                    from,
                    parameters,
                    parameters_used,
                })
            }
        }
    }

    fn executed(&self, ran: Result<(), Stop>, rest: impl FnOnce() -> Source) -> Outcome {
        match ran {
            Ok(()) => Outcome::Reply(Reply::Executed(self.executed_counts())),
            Err(Stop::NeedsWriteLock) => Outcome::NeedsWriteLock(Work::Execute(rest())),
            Err(Stop::Failed(error)) => Outcome::Failed(error),
        }
    }
}

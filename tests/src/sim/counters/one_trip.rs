//! Checks the results of procedures and atomic batches.
//!
//! Each run stores and returns other random bytes. A caller must get those of the run that has
//! committed, whichever attempt the response belongs to.

use ringlite::{Result, Value};
use ringlite_types::{CODE_CHANGES_DIFFER, CODE_NO_PROCEDURE, Executed, Reply};

use super::Call;
use super::writes::{DATABASES, Shape, Write, may_fail};
use crate::sim::cluster::Cluster;
use crate::sim::operation::{query, rows_of};
use crate::sim::tally::Kind;

impl Cluster {
    /// Checks the final response to a call or a batch.
    pub(super) fn check_one_trip(&mut self, call: &Call, reply: Result<Reply>) {
        let write = call.write;
        let result = match (write.shape, reply) {
            (_, Err(error)) => Err(error),
            (Shape::Call | Shape::RejectedCall, Ok(reply @ Reply::Rows(_))) => {
                Ok(reply.into_output())
            }
            (Shape::AtomicBatch | Shape::UnmetBatch, Ok(reply)) => output_of_batch(&write, reply),
            (_, reply) => panic!("{write:?} got {reply:?} instead of its output"),
        };
        let (kind, output) = match (write.shape, result) {
            (Shape::Call, Ok(output)) => (Kind::ProcedureCommitted, Some(output)),
            (Shape::AtomicBatch, Ok(output)) => (Kind::AtomicBatchCommitted, Some(output)),
            (Shape::RejectedCall, Ok(_)) => (Kind::ProcedureRejected, None),
            (Shape::UnmetBatch, Err(error)) if error.code() == CODE_CHANGES_DIFFER => {
                (Kind::AtomicBatchUnmet, None)
            }
            (_, Err(error)) if error.code() == CODE_NO_PROCEDURE && !call.has_procedures => {
                (Kind::LevelTooLow, None)
            }
            (_, Err(error)) if may_fail(&error) => (Kind::Refused, None),
            (_, result) => panic!("{write:?} got {result:?}"),
        };
        self.tally.count(kind);
        self.counters.expect(&write, output.is_some().into());
        let id = write.counters().start;
        (self.counters.outputs).extend(output.map(|output| (id, output)));
    }

    /// Each output that a caller has received is the one that its transaction has stored.
    pub(super) fn check_outputs(&mut self) {
        let mut received = std::mem::take(&mut self.counters.outputs);
        let all = self.ask_until_answered(DATABASES[0], &query("SELECT id, data FROM output"));
        for row in rows_of(all).rows {
            let [Value::Integer(id), Value::Blob(stored)] = &row[..] else {
                panic!("an output was expected: {row:?}");
            };
            assert!(
                received.remove(id).is_none_or(|output| output == *stored),
                "write {id} has returned the output of a run that has not committed"
            );
        }
        let lost = received.keys();
        assert!(received.is_empty(), "outputs are lost: {lost:?}");
    }
}

/// The output of a batch that has committed, or the error that has rolled it back.
fn output_of_batch(write: &Write, reply: Reply) -> Result<Vec<u8>> {
    let results = reply.into_results();
    let is_inserted = |executed: &Executed, step| {
        (executed.last_insert_rowid, executed.changes) == (write.counters().start + step, 1)
    };
    match &results[..] {
        [
            Ok(Reply::Executed(a)),
            Ok(output @ Reply::Rows(_)),
            Ok(Reply::Executed(b)),
            Ok(Reply::Executed(c)),
        ] if is_inserted(a, 0) && is_inserted(b, 1) && is_inserted(c, 2) => {
            Ok(output.clone().into_output())
        }
        [Ok(_), Ok(_), Ok(_), Err(error)] => Err(error.clone()),
        [.., Err(error)] if may_fail(error) => Err(error.clone()),
        _ => panic!("{write:?} got {results:?}"),
    }
}

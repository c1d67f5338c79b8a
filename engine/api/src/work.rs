//! Converts between the API's arguments and results and the session layer's.

use ringlite_replica::request::{Executed, Reply, RowLimit, Source, Work};
use ringlite_replica::rows::Value;

use crate::rows::Rows;

pub(crate) fn execute(sql: &str, values: Vec<Value>) -> Work {
    Work::Execute(Source::text(sql, values))
}

/// A query in a transaction, whose result is bounded only by memory.
pub(crate) fn query(sql: &str, values: Vec<Value>) -> Work {
    Work::Query {
        source: Source::text(sql, values),
        limit: RowLimit::Whole {
            bytes_max: usize::MAX,
        },
    }
}

pub(crate) fn executed(reply: Reply) -> Executed {
    match reply {
        Reply::Executed(executed) => executed,
        other => unreachable!("unexpected reply to a statement: {other:?}"),
    }
}

pub(crate) fn rows(reply: Reply) -> Rows {
    match reply {
        Reply::Rows(batch) => Rows::new(batch),
        other => unreachable!("unexpected reply to a query: {other:?}"),
    }
}

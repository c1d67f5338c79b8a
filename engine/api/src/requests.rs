//! Makes requests of calls, and of answers what the calls return.

use ringlite_replica::{
    Error, Result,
    request::{Executed, Reply, Request, RowLimit, Source, Work},
    rows::Value,
};

use super::parameters::Parameters;
use super::rows::Rows;

pub(super) fn execute_request(sql: &str, parameters: impl Parameters) -> Request {
    Request::Sql(Work::Execute(Source::text(sql, parameters.into_values())))
}

pub(super) fn query_request(sql: &str, parameters: impl Parameters, limit: RowLimit) -> Request {
    query_values(sql, parameters.into_values(), limit)
}

pub(super) fn query_values(sql: &str, parameters: Vec<Value>, limit: RowLimit) -> Request {
    Request::Sql(Work::Query {
        source: Source::text(sql, parameters),
        limit,
    })
}

pub(super) fn executed(reply: Reply) -> Result<Executed> {
    match reply {
        Reply::Executed(executed) => Ok(executed),
        other => Err(unexpected(&other)),
    }
}

pub(super) fn rows(reply: Reply) -> Result<Rows> {
    match reply {
        Reply::Rows(batch) => Ok(Rows::new(batch.columns, batch.rows)),
        other => Err(unexpected(&other)),
    }
}

/// Whether a text begins as one that only reads does. Others may change a session by being
/// compiled.
pub(super) fn begins_read(sql: &str) -> bool {
    let sql = sql.trim_ascii_start().as_bytes();
    let words: [&[u8]; 3] = [b"SELECT", b"VALUES", b"WITH"];
    words.iter().any(|word| {
        let start = sql.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word))
    })
}

/// The statement that attaches a database under its own name.
pub(super) fn attach(name: &str) -> String {
    let quoted = name.replace('"', "\"\"");
    format!("ATTACH \"{quoted}\" AS \"{quoted}\"")
}

fn unexpected(reply: &Reply) -> Error {
    Error::misuse(
        rusqlite::ffi::SQLITE_INTERNAL,
        format!("an answer of another kind came back: {reply:?}"),
    )
}

//! rqlite: three nodes, statements over its HTTP API.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use futures_lite::future::block_on;
use serde::Deserialize;

use crate::error::LoadError;
use crate::load::Client;
use crate::operation::{Operation, Parameter, Statement};
use crate::systems::http::Http;
use crate::systems::remote::Replicated;

pub(super) const PROGRAM: &str = "rqlited";
pub(super) const SETTINGS: &str = "the defaults: the log is synced before a commit is \
     acknowledged; statements as JSON over HTTP/1.1 to the leader, connections kept open, without \
     queued writes; reads at the level linearizable";

/// The table of [`Replicated::write_marker`].
pub(crate) const MARKER_TABLE: &str =
    "CREATE TABLE marker (id INTEGER PRIMARY KEY, number INTEGER)";
const WRITE_MARKER: &str = "INSERT OR REPLACE INTO marker VALUES (1, ?)";
const FIND_MARKER: &str = "SELECT id FROM marker WHERE number = ?";

/// The arguments of node `id`, given the HTTP and Raft addresses of all nodes.
pub(super) fn arguments(
    directory: &Path,
    clients: &[String],
    peers: &[String],
    id: usize,
) -> Vec<String> {
    let data = directory.join(format!("node-{id}"));
    let words = [
        "-node-id",
        &id.to_string(),
        "-http-addr",
        &clients[id - 1],
        "-raft-addr",
        &peers[id - 1],
        "-bootstrap-expect",
        &peers.len().to_string(),
        "-join",
        &peers.join(","),
        &data.to_string_lossy(),
    ];
    words.map(str::to_owned).into()
}

/// A connection to the leader.
pub(crate) struct Rqlite {
    pub(super) http: Http,
}

#[derive(Deserialize)]
struct Leader {
    #[serde(default)]
    api_addr: String,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    results: Vec<Answered>,
    error: Option<String>,
}

impl Answer {
    fn check(&self) -> Result<(), LoadError> {
        let failures = self.results.iter().map(|answered| &answered.error);
        match failures.chain([&self.error]).flatten().next() {
            Some(error) => Err(LoadError::Refused(error.clone())),
            None => Ok(()),
        }
    }

    fn rows(&self) -> usize {
        let rows = |answered: &Answered| answered.values.as_ref().map_or(0, Vec::len);
        self.results.iter().map(rows).sum()
    }
}

#[derive(Deserialize)]
struct Answered {
    error: Option<String>,
    values: Option<Vec<serde_json::Value>>,
}

impl Client for Rqlite {
    async fn to_leader_by(address: SocketAddr) -> Result<Option<Self>, LoadError> {
        let mut http = Http::dial(address).await?;
        let leader: Leader = http.get("/leader").await?;
        let named = leader.api_addr.strip_prefix("http://");
        let Some(leader) = named.and_then(|named| named.parse().ok()) else {
            return Ok(None);
        };
        if leader != address {
            http = Http::dial(leader).await?;
        }
        Ok(Some(Self { http }))
    }

    async fn to_follower(address: SocketAddr) -> Result<Self, LoadError> {
        let http = Http::dial(address).await?;
        Ok(Self { http })
    }

    fn leader(&self) -> SocketAddr {
        self.http.host()
    }

    async fn perform(&mut self, operation: Operation) -> Result<(), LoadError> {
        let reads = operation.reads();
        let statements = operation.into_statements();
        let has_rows = statements.iter().any(Statement::has_rows);
        let path = match (reads, statements.len()) {
            (true, _) => "/db/query?level=linearizable",
            (false, 1) if has_rows => "/db/request",
            (false, 1) => "/db/execute",
            (false, _) => "/db/execute?transaction",
        };
        let answer: Answer = self.http.post(path, &as_json(&statements)).await?;
        answer.check()?;
        if has_rows && answer.rows() == 0 {
            return Err(LoadError::Answer("no row has the key".to_owned()));
        }
        Ok(())
    }
}

impl Replicated for Rqlite {
    fn write_marker(number: i64) -> Operation {
        Operation::Execute(Statement {
            sql: WRITE_MARKER,
            parameters: vec![Parameter::Integer(number)],
        })
    }

    async fn has_marker(address: SocketAddr, number: i64) -> Result<bool, LoadError> {
        let body = as_json(&[Statement {
            sql: FIND_MARKER,
            parameters: vec![Parameter::Integer(number)],
        }]);
        let mut http = Http::dial(address).await?;
        let answer: Answer = http.post("/db/query?level=none", &body).await?;
        Ok(answer.rows() > 0)
    }

    async fn term(address: SocketAddr) -> Result<u64, LoadError> {
        let status: serde_json::Value = Http::dial(address).await?.get("/status").await?;
        let term = status["store"]["raft"]["term"].as_u64();
        term.ok_or_else(|| LoadError::Answer("the status has no term".to_owned()))
    }
}

/// Sends requests concurrently with a load. It uses blocking sockets, because a second thread on
/// the load generator's reactor would delay the generator.
pub(crate) struct BlockingClient(pub(crate) SocketAddr);

impl BlockingClient {
    /// Runs a statement that reads.
    pub(crate) fn query(&self, sql: &'static str) -> Result<(), LoadError> {
        self.post("/db/query", sql)
    }

    /// Runs a statement that writes.
    pub(crate) fn execute(&self, sql: &'static str) -> Result<(), LoadError> {
        self.post("/db/execute", sql)
    }

    /// Downloads a backup, and discards it.
    pub(crate) fn backup(&self) -> Result<(), LoadError> {
        block_on(Http::dial_blocking(self.0)?.download("/db/backup"))
    }

    /// Replaces the database by a SQLite file.
    pub(crate) fn load(&self, path: &Path) -> Result<(), LoadError> {
        let file = std::fs::File::open(path)?;
        block_on(Http::dial_blocking(self.0)?.upload::<Answer>("/db/load", file))?.check()
    }

    fn post(&self, path: &str, sql: &'static str) -> Result<(), LoadError> {
        let parameters = Vec::new();
        let body = as_json(&[Statement { sql, parameters }]);
        block_on(Http::dial_blocking(self.0)?.post::<Answer>(path, &body))?.check()
    }
}

/// The statements as the body of a request: each an array of its text and its parameters, blobs as
/// hexadecimal literals.
fn as_json(statements: &[Statement]) -> String {
    let mut json = String::with_capacity(512);
    json.push('[');
    for (position, statement) in statements.iter().enumerate() {
        if position > 0 {
            json.push(',');
        }
        json.push('[');
        json.push_str(&serde_json::Value::from(statement.sql).to_string());
        for parameter in &statement.parameters {
            json.push(',');
            match parameter {
                Parameter::Integer(integer) => {
                    let _ = write!(json, "{integer}");
                }
                Parameter::Real(real) => {
                    let _ = write!(json, "{real:?}");
                }
                Parameter::Text(text) => {
                    json.push_str(&serde_json::Value::from(text.as_str()).to_string());
                }
                Parameter::Blob(bytes) => {
                    json.push_str("\"x'");
                    data_encoding::HEXLOWER.encode_append(bytes, &mut json);
                    json.push_str("'\"");
                }
            }
        }
        json.push(']');
    }
    json.push(']');
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_said_in_json() {
        let statement = |sql, parameters| Statement { sql, parameters };
        let json = as_json(&[
            statement("SELECT \"a\"", Vec::new()),
            statement(
                "?, ?",
                vec![Parameter::Real(2.0), Parameter::Text("\"".into())],
            ),
            statement(
                "INSERT INTO t VALUES (?, ?)",
                vec![Parameter::Integer(-7), Parameter::Blob(vec![0, 255])],
            ),
        ]);
        let expected =
            r#"[["SELECT \"a\""],["?, ?",2.0,"\""],["INSERT INTO t VALUES (?, ?)",-7,"x'00ff'"]]"#;
        assert_eq!(json, expected);
    }
}

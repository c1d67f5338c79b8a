//! rqlite with its defaults, and a client of its HTTP API, which is also Ringlite's.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Result, bail};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::http::Http;
use super::remote::{Client, Remote, check_rows};
use super::site::list;
use super::{NODES, Site};
use crate::workload::{Parameter, Statement, only_reads};

pub(super) fn start(site: &Site<'_>) -> Result<Remote<Rqlite>> {
    let members = list(|id| site.peers[id - 1].to_string());
    let nodes = site.spawn_all(|id, command| {
        command.args(["-node-id", &id.to_string(), "-join", &members]);
        command.args(["-http-addr", &site.clients[id - 1].to_string()]);
        command.args(["-raft-addr", &site.peers[id - 1].to_string()]);
        command
            .args(["-bootstrap-expect", &NODES.to_string()])
            .arg(site.data(id))
    })?;
    Remote::new(nodes, &site.clients)
}

pub(super) struct Rqlite(pub(super) Http);

#[derive(Deserialize)]
struct Leader {
    #[serde(default)]
    api_addr: String,
}

/// A response, or the result of one statement in it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    error: Option<String>,
    results: Vec<Response>,
    values: Vec<IgnoredAny>,
}

impl Client for Rqlite {
    async fn connect(address: SocketAddr) -> Result<Self> {
        Http::connect(address).await.map(Self)
    }

    async fn leads(&mut self, address: SocketAddr) -> Result<bool> {
        let leader: Leader = self.0.exchange("GET", "/leader", &[]).await?;
        Ok(leader.api_addr == format!("http://{address}"))
    }

    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        let path = match (statements.iter().any(Statement::has_rows), statements.len()) {
            _ if only_reads(statements) => "/db/query?level=linearizable",
            (true, 1) => "/db/request",
            (true, _) => "/db/request?transaction",
            (false, 1) => "/db/execute",
            (false, _) => "/db/execute?transaction",
        };
        let response: Response = self.0.exchange("POST", path, &body(statements)?).await?;
        let mut all = response.results.iter().chain([&response]);
        if let Some(error) = all.find_map(|result| result.error.as_ref()) {
            bail!("{error}");
        }
        check_rows(
            statements,
            response.results.iter().map(|it| it.values.len()).sum(),
        )
    }
}

/// Each statement is an array of its SQL and its parameters. BLOBs are hexadecimal literals.
fn body(statements: &[Statement]) -> Result<Vec<u8>> {
    let mut json = Vec::with_capacity(512);
    for statement in statements {
        json.extend(if json.is_empty() { b"[[" } else { b",[" });
        serde_json::to_writer(&mut json, &statement.sql)?;
        for parameter in &statement.parameters {
            json.push(b',');
            match parameter {
                Parameter::Integer(integer) => serde_json::to_writer(&mut json, integer)?,
                Parameter::Real(real) => serde_json::to_writer(&mut json, real)?,
                Parameter::Text(text) => serde_json::to_writer(&mut json, text)?,
                Parameter::Blob(bytes) => {
                    write!(json, "\"x'{}'\"", data_encoding::HEXLOWER.encode(bytes))?;
                }
            }
        }
        json.push(b']');
    }
    json.push(b']');
    Ok(json)
}

//! dqlite: three processes of `dqlite-demo`, with its defaults.

use std::net::SocketAddr;
use std::slice;

use anyhow::{Result, ensure};
use ringlite_protocol::Role;

use super::dqlite_wire::Connection;
use super::remote::{Client, Remote, begin_and_commit};
use super::{NODES, Site};
use crate::process::retry;
use crate::workload::Statement;

pub(super) fn start(site: &Site<'_>) -> Result<Remote<Dqlite>> {
    let first = site.clients[0].to_string();
    let nodes = site.spawn_all(|id, command| {
        command.args(["--db", &site.clients[id - 1].to_string()]);
        // The demo's own HTTP API is not used.
        command.args(["--api", &site.peers[id - 1].to_string()]);
        command.args((id > 1).then(|| format!("--join={first}")));
        command.arg("--dir").arg(site.data(id))
    })?;
    let remote = Remote::new(nodes, &site.clients)?;
    retry(|| {
        let members = ringlite::Client::connect_to(&first)?.cluster()?;
        let voters = members.iter().filter(|it| it.role == Role::Voter).count();
        ensure!(voters == NODES, "dqlite has only {voters} voters");
        Ok(())
    })?;
    Ok(remote)
}

/// dqlite 1.18.1 rejects a script with parameters, so each statement is a request.
pub(super) struct Dqlite(Connection);

impl Client for Dqlite {
    async fn connect(address: SocketAddr) -> Result<Self> {
        Connection::connect(address).await.map(Self)
    }

    async fn leads(&mut self, address: SocketAddr) -> Result<bool> {
        self.0.leads(address).await
    }

    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        if statements.len() == 1 {
            return self.0.request(statements).await;
        }
        let [begin, commit] = begin_and_commit();
        for statement in [&begin].into_iter().chain(statements).chain([&commit]) {
            self.0.request(slice::from_ref(statement)).await?;
        }
        Ok(())
    }
}

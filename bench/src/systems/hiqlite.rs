//! hiqlite: three processes of `bench/hiqlite`, of which the leader's also generates the load.

use std::io::{BufRead as _, BufReader, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::process::Signal;

use super::{NODES, Site, System};
use crate::generator::{Load, Outcome};
use crate::process::{Process, retry};
use crate::workload::Operation;

pub(super) struct Hiqlite {
    nodes: Vec<Process>,
    leader: usize,
}

pub(super) fn start(site: &Site<'_>) -> Result<Hiqlite> {
    let members = site.peers.iter().zip(&site.clients);
    let members = Vec::from_iter(members.map(|(raft, api)| format!("{raft},{api}")));
    let nodes = site.spawn_all(|id, command| {
        command
            .arg(id.to_string())
            .arg(site.data(id))
            .args(&members)
    })?;
    let mut hiqlite = Hiqlite { nodes, leader: 0 };
    hiqlite.leader = retry(|| {
        let leader = (0..NODES).find(|node| hiqlite.call(*node, "check_leader", ()).is_ok());
        leader.context("no node is the leader")
    })?;
    Ok(hiqlite)
}

impl Hiqlite {
    /// Sends a node one `Request` of `bench/hiqlite`. Each message is a line of JSON.
    fn call(&mut self, node: usize, name: &str, body: impl serde::Serialize) -> Result<Outcome> {
        let node = &mut self.nodes[node];
        node.check()?;
        let pipes = node.child.stdin.as_mut().zip(node.child.stdout.as_mut());
        let (input, output) = pipes.context("the node has no pipes")?;
        input.write_all(format!("{}\n", serde_json::json!({ name: body })).as_bytes())?;
        let mut line = String::new();
        ensure!(
            BufReader::new(output).read_line(&mut line)? > 0,
            "the node has ended"
        );
        serde_json::from_str::<Result<Outcome, String>>(&line)?.map_err(|error| anyhow!(error))
    }
}

impl System for Hiqlite {
    fn execute(&mut self, operations: Vec<Operation>) -> Result<()> {
        if !operations.is_empty() {
            self.call(self.leader, "execute", operations)?;
        }
        Ok(())
    }

    fn load(&mut self, load: Load, _: Duration) -> Result<Outcome> {
        self.call(self.leader, "load", load)
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.child.id()).collect()
    }

    fn fail_over(&mut self, signal: Signal) -> Result<Duration> {
        let follower = (self.leader + 1) % NODES;
        self.call(follower, "append", ())?;
        self.nodes[self.leader].signal(signal)?;
        let stopped = Instant::now();
        self.call(follower, "append", ())?;
        Ok(stopped.elapsed())
    }
}

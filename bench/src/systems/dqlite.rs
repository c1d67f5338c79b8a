//! dqlite: three processes of `dqlite-demo`, whose nodes listen for clients of the wire protocol.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringlite::Client;
use ringlite_protocol::Role;

use crate::error::MeasureError;
use crate::network::Network;
use crate::process;
use crate::systems::Server;
use crate::systems::dqlite_wire::Connection;
use crate::systems::remote::Remote;

pub(super) const PROGRAM: &str = "dqlite-demo";
pub(super) const SETTINGS: &str = "dqlite-demo with its defaults: the log is written with \
     O_DIRECT and O_DSYNC before a commit is acknowledged, the databases are in memory; statements \
     over its own wire protocol; reads by the leader without asking the others";

/// In dqlite 1.11, filling the indexed table fails with an IO error unless it fits into the cache.
const LARGE_CACHE: &str = "PRAGMA cache_size = -1000000";

const NODES: usize = 3;
const START_PATIENCE: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_millis(100);

/// Starts the nodes, the first of which begins the cluster, and waits until all of them vote.
pub(super) fn start(
    program: PathBuf,
    directory: &Path,
    network: Option<Network>,
) -> Result<Remote<Connection>, MeasureError> {
    for id in 1..=NODES {
        let data = directory.join(format!("node-{id}"));
        std::fs::create_dir(data).map_err(MeasureError::Directory)?;
    }
    let mut remote = Remote::start(&Server::Dqlite(program), directory, NODES, network)?;
    remote.fill_setting = Some(LARGE_CACHE);
    for first in remote.addresses().take(1) {
        wait_for_voters(&first.to_string())?;
    }
    Ok(remote)
}

/// The arguments of node `id`. The demo's own HTTP API, which is not used, gets the second address.
pub(super) fn arguments(
    directory: &Path,
    clients: &[String],
    others: &[String],
    id: usize,
) -> Vec<String> {
    let data = directory.join(format!("node-{id}"));
    let data = data.to_string_lossy();
    let mut words = vec![
        "--db",
        &clients[id - 1],
        "--api",
        &others[id - 1],
        "--dir",
        &data,
    ];
    if id > 1 {
        words.extend(["--join", &clients[0]]);
    }
    words.into_iter().map(str::to_owned).collect()
}

fn wait_for_voters(address: &str) -> Result<(), MeasureError> {
    let start = Instant::now();
    loop {
        let members = Client::connect_to(address).and_then(|mut client| client.cluster());
        let words = match members {
            Ok(members) => {
                let voters = members.iter().filter(|node| node.role == Role::Voter);
                let voters = voters.count();
                if voters == NODES {
                    return Ok(());
                }
                format!("{voters} nodes vote")
            }
            Err(error) => error.to_string(),
        };
        let waited = start.elapsed();
        if waited > START_PATIENCE {
            return Err(MeasureError::NotReady {
                system: "dqlite",
                waited,
                words,
            });
        }
        std::thread::sleep(START_PAUSE);
    }
}

/// The program does not report its version. It is taken from a file next to it, or from Debian's
/// package manager.
pub(super) fn version(program: &Path) -> Option<String> {
    if let Ok(text) = std::fs::read_to_string(program.with_extension("version")) {
        return Some(text.trim().to_owned());
    }
    let query = ["-W", "-f=${Package} ${Version} ", "libdqlite0"];
    process::first_line(Path::new("dpkg-query"), &query)
}

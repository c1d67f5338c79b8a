//! Ringlite's nodes as processes of their own, as in production. They are this same program.

use std::path::Path;

use crate::error::MeasureError;
use crate::load::Client;
use crate::network::Network;
use crate::operation::Operation;
use crate::systems::Server;
use crate::systems::dqlite_wire::Connection;
use crate::systems::remote::Remote;

/// The first argument that makes this program a node. The others are those of `ringlite serve`.
pub(crate) const SERVE: &str = "serve";
pub(super) const SETTINGS: &str = "the defaults";
pub(super) const LEASE: &str = "--lease";
pub(super) const SETTINGS_LEASED: &str =
    "--lease: its leader answers reads without asking the others";
pub(super) const SETTINGS_BACKED_UP: &str = "--backup-to a directory on the nodes' disk";
pub(super) const CAPTURE: &str = "PRAGMA capture_changes = '*'";

/// Starts `nodes` nodes, with `more` arguments than they need.
pub(super) fn start<C: Client>(
    directory: &Path,
    nodes: usize,
    more: &[&str],
    network: Option<Network>,
) -> Result<Remote<C>, MeasureError> {
    let program = std::env::current_exe().map_err(MeasureError::Processes)?;
    let server = Server::Ringlite(program, more.iter().map(|&word| word.to_owned()).collect());
    Remote::start(&server, directory, nodes, network)
}

/// Starts three nodes with the continuous backup.
pub(super) fn start_backed_up(
    directory: &Path,
    network: Option<Network>,
) -> Result<Remote<Connection>, MeasureError> {
    let backup = directory.join("backup");
    start(
        directory,
        3,
        &["--backup-to", &backup.to_string_lossy()],
        network,
    )
}

/// Starts three nodes that capture the changes of all tables, also of those created later.
pub(super) fn start_captured(
    directory: &Path,
    network: Option<Network>,
) -> Result<Remote<Connection>, MeasureError> {
    let mut remote = start(directory, 3, &[], network)?;
    remote.execute(vec![Operation::Define(CAPTURE)])?;
    Ok(remote)
}

/// What makes this program node `id` of those at `addresses`.
pub(super) fn arguments(directory: &Path, addresses: &[String], id: usize) -> Vec<String> {
    let members: Vec<String> = (1..)
        .zip(addresses)
        .map(|(id, address)| format!("{id}={address}"))
        .collect();
    let data = directory.join(format!("node-{id}"));
    let words = [
        SERVE,
        "--id",
        &id.to_string(),
        "--cluster",
        &members.join(","),
        &data.to_string_lossy(),
    ];
    // Other addresses are those of a private network.
    let insecure = (!addresses[0].starts_with("127.")).then_some("--insecure");
    words
        .into_iter()
        .chain(insecure)
        .map(str::to_owned)
        .collect()
}

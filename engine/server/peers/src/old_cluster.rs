//! Keeps a node out of a running cluster whose format level is below the oldest that it serves.
//!
//! A rolling upgrade from such a level would take the node from its cluster, and stop the cluster
//! with the next one. So the node does not start, and its old version can still run.

use std::time::Duration;

use ringlite_log::Identity;
use ringlite_os::transport::Transport;
use ringlite_raft::{FormatLevel, NodeId};
use ringlite_runtime::executor;

use super::handshake::{Hello, Purpose};
use super::seeds::Seed;
use super::{hello, link};

/// An application's function for connections has no timeout of its own.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Asks other `members` for their levels. It passes if none responds, or if one of them is
/// upgraded or has a level that this version serves.
///
/// # Errors
/// All that respond are below that level. The message names one, and the remedy.
pub async fn check(
    identity: &Identity,
    own_address: &str,
    members: impl IntoIterator<Item = String>,
    transport: &Transport,
) -> Result<(), String> {
    // Any node rejects the target 0, but states its versions in its response.
    let request = Hello {
        address: own_address.to_owned(),
        ..hello(identity, NodeId(0), Purpose::Link)
    };
    let probes = Vec::from_iter(members.into_iter().map(|address| {
        let (request, transport) = (request.clone(), transport.clone());
        executor::spawn(async move {
            let seed = Seed::at(&address);
            let dialling = link::dial_at(&seed, &request, &transport);
            let (_, response) = executor::with_timeout(TIMEOUT, dialling).await.ok()?;
            let is_member = [0, response.cluster].contains(&request.cluster);
            is_member.then_some((address, response.version_min))
        })
    }));
    let mut result = Ok(());
    for probe in probes {
        match probe.await {
            Some((_, version)) if version >= request.version_min => return Ok(()),
            Some((address, _)) => result = Err(too_old(&address)),
            None => {}
        }
    }
    result
}

fn too_old(address: &str) -> String {
    format!(
        "the cluster of the node at {address} is below format level {level}, from which a rolling \
         upgrade starts: stop all its nodes and then start them with this version, or first run \
         them with version 0.4.0, without --format-level-max, until the status shows level {level}",
        level = FormatLevel::OLDEST_SERVED
    )
}

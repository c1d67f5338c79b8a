//! Warns if other members lack functions or collations of this node's application.

use std::time::Duration;

use ringlite_os::transport::Transport;
use ringlite_protocol::status::NodeStatus;
use ringlite_runtime::executor;
use ringlite_wire::{Client, ClientOptions};

use crate::shard::handles::Shards;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Compares the members' functions until the node stops. Each member reports the functions that the
/// others lack, so a node without functions has nothing to do.
pub(super) async fn watch(shards: Shards, own_address: String, transport: Transport) {
    let own = shards.functions().signatures();
    while !own.is_empty() {
        executor::sleep(CHECK_INTERVAL).await;
        let mut warnings = Vec::new();
        for address in shards.members().iter().filter(|at| **at != own_address) {
            let (address, transport) = (address.clone(), transport.clone());
            let status = executor::unblock(move || probe(&address, transport)).await;
            warnings.extend(status.and_then(|status| warning(&own, &status)));
        }
        shards.set_warnings("functions", warnings);
    }
}

fn probe(address: &str, transport: Transport) -> Option<NodeStatus> {
    let options = ClientOptions {
        connect_timeout: PROBE_TIMEOUT,
        request_timeout: PROBE_TIMEOUT,
        ..ClientOptions::default()
    };
    Client::dial_to(address, options, transport)
        .ok()?
        .node_status()
        .ok()
}

fn warning(own: &[String], other: &NodeStatus) -> Option<String> {
    let missing = own.iter().filter(|name| !other.functions.contains(name));
    let missing: Vec<_> = missing.map(String::as_str).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "node {} lacks {}, so SQL that needs it fails there: register the same functions on \
             all nodes",
            other.first.id,
            missing.join(", ")
        )
    })
}

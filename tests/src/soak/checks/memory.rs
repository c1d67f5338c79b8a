//! Greedy clients take no node beyond its memory setting, and leave nothing behind.

use std::time::Duration;

use serde_json::json;

use crate::soak::workloads::greedy;
use crate::soak::world::World;
use crate::soak::world::access::Request;

const INTERVAL: Duration = Duration::from_millis(10);

/// No transaction is so large that the amount per GB would matter.
pub(super) fn observe(world: &World<'_>, limit_bytes: u64) {
    let mut peak_bytes = 0;
    while world.is_quiet.stays_down(INTERVAL) {
        for machine in &world.machines {
            let bytes = machine.anonymous_bytes().unwrap_or(0);
            if bytes > limit_bytes.max(peak_bytes + (1 << 20)) {
                let what = format_args!("node {} takes {} MiB", machine.number, bytes >> 20);
                world.journal.finding("memory", what);
            }
            peak_bytes = peak_bytes.max(bytes);
        }
    }
    let event = format_args!("the peak memory of a node was {} MiB", peak_bytes >> 20);
    world.journal.note(event);
}

/// On a cluster at rest, a small request succeeds at each node. Only a change of leaders, which
/// leader priorities may still cause, excuses a failure.
pub(super) fn check_small_requests(world: &World<'_>) {
    world.expect("small requests", || {
        greedy::open(world, greedy::DATABASE).map_err(|error| error.to_string())?;
        let path = format!("/db/request?database={}", greedy::DATABASE);
        let body = json!([
            "REPLACE INTO t VALUES (9, 'small')",
            "SELECT count(*) FROM t"
        ]);
        for node in 0..world.machines.len() {
            let response = world.access.http(Request::post(node, &path, &body))?;
            let text = format!("node {node} responds with {response:?}");
            if text.contains("leader") {
                return Err(text);
            } else if response.status != 200 || response.body.to_string().contains("error") {
                world.journal.finding("small requests", text);
            }
        }
        Ok(())
    });
}

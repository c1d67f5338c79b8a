//! The cluster recovers without a manual step.

use std::fs;

use ringlite::Node;

use super::backup;
use crate::soak::ledger::DATABASES;
use crate::soak::workloads;
use crate::soak::world::World;

/// Waits until the backup and the consumers work too, and returns whether that has happened.
pub(crate) fn await_start(world: &World<'_>) -> bool {
    let has_started = || {
        for stream in &world.streams {
            backup::latest(world, stream.database)?;
            stream.has_cursor().then_some(()).ok_or("no copy")?;
        }
        Ok(())
    };
    await_members(world) && world.expect("start", has_started).is_some()
}

/// Waits until each node is a member that has caught up, and returns whether that has happened.
pub(crate) fn await_members(world: &World<'_>) -> bool {
    let recovered = world.expect("recovery", || {
        stop_embedded(world, Node::has_stopped);
        for machine in &world.machines {
            world.access.probe(machine.number, "/readyz?sync")?;
        }
        let overview = world.access.overview(0)?;
        let members = &overview["status"]["members"];
        let list = members.as_array().ok_or("no members")?;
        let voters = list.iter().filter(|it| it["role"] == "voter").count();
        let expected = world.setup.nodes + usize::from(world.setup.embedded);
        let mut shards = overview["status"]["shards"]
            .as_array()
            .into_iter()
            .flatten();
        let has_converged = shards.all(|shard| shard["follows"] != false);
        if (list.len(), voters) == (expected, 3) && has_converged {
            Ok(())
        } else {
            Err(format!("the members are {members}"))
        }
    });
    recovered.is_some()
}

/// Reports the cause if the embedded node has failed.
fn stop_embedded(world: &World<'_>, condition: impl FnOnce(&Node) -> bool) {
    let node = world.embedded.write().unwrap().take_if(|it| condition(it));
    if let Some(Err(error)) = node.map(Node::stop) {
        world.journal.finding("embedded node", error);
    }
}

/// Each client writes to each database again.
pub(super) fn check_writes(world: &World<'_>) {
    let healed = world.journal.now();
    world.expect("writes resume", || {
        for client in workloads::writers(world) {
            for database in DATABASES {
                let found = world.history.first_write(|call| {
                    call.start > healed && (call.client, call.database) == (client, database)
                });
                found.ok_or(format!("{client} cannot write to {database}"))?;
            }
        }
        Ok(())
    });
}

/// All nodes have the same bytes.
pub(super) fn check_replicas(world: &World<'_>, database: &str) {
    world.expect("identical replicas", || {
        let digests = world.access.addresses.iter().map(|address| {
            let client = world.access.connect_to(address);
            let digest = client.and_then(|mut client| client.digest(database, 0));
            digest.map(|it| it.digest).map_err(|it| it.to_string())
        });
        let digests: Vec<_> = digests.collect::<Result<_, _>>()?;
        if digests.iter().all(|digest| *digest == digests[0]) {
            Ok(())
        } else {
            Err(format!("the digests of {database} are {digests:?}"))
        }
    });
}

/// All nodes stop cleanly, and none has ever panicked.
pub(super) fn stop(world: &World<'_>) {
    world.streams.iter().for_each(|stream| stream.pause());
    stop_embedded(world, |_| true);
    for machine in &world.machines {
        let (number, code) = (machine.number, machine.stop(world));
        if code != Some(0) {
            let cause = machine.last_log_line();
            let what = format_args!("node {number} stops with {code:?}: {cause}");
            world.journal.finding("stop", what);
        }
        let log = fs::read_to_string(&machine.log).unwrap_or_default();
        if let Some(at) = log.find("panicked at") {
            let what = format_args!("node {number} {:.300}", &log[at..]);
            world.journal.finding("panic", what);
        }
    }
}

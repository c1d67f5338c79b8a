//! Ensures that a consumer's permission is at least as recent as the changes that it receives.

use std::time::{Duration, Instant};

use ringlite_node::shard::handles::Shards;
use ringlite_runtime::executor;
use ringlite_types::{Error, Result, shard_of};
use ringlite_users::USERS_DATABASE;

use super::super::requests::POLL_INTERVAL;

const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until this node knows each change of the users that preceded the changes that it has read
/// from a database. Within one shard, the order of the log ensures that.
pub(super) async fn catch_up(shards: &Shards, database: &str) -> Result<()> {
    let count = shards.all().map_or(1, <[_]>::len) as u32;
    let is_apart = shard_of(database, count) != shard_of(USERS_DATABASE, count);
    let users = shards.of(USERS_DATABASE);
    let Some(users) = users.filter(|_| is_apart && shards.users().is_protected()) else {
        return Ok(());
    };
    let started = Instant::now();
    while let Err(error) = users.catch_up(None).await {
        if error == Error::Stopped || started.elapsed() > LEADER_TIMEOUT {
            return Err(error);
        }
        executor::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

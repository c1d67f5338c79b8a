//! Requests from the leader what a node cannot find in its own log: the users, and the format level
//! for its status. A spare gets no log, or has only an outdated one.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::FutureExt as _;
use ringlite_protocol::status::{MemberRole, ShardStatus};
use ringlite_raft::FormatLevel;
use ringlite_replica::{ClusterEvent, Input, Replica};
use ringlite_runtime::executor;
use ringlite_users::USERS_DATABASE;
use ringlite_wire::{Client, ClientOptions};

use super::Shard;
use super::users::{LeaderCopy, read_table};

const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// When a node copies the leader's users.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UserCopy {
    /// The users are in another shard, or there can be none.
    Never,
    IfSpare,
    /// It has been promoted, and is still catching up.
    Always,
}

/// A leader's response.
struct Report {
    format_level: Option<FormatLevel>,
    users: Option<LeaderCopy>,
}

impl Shard {
    /// Runs until the shard halts.
    pub(crate) async fn follow_without_log(self: Rc<Self>) {
        let identity = self.peers.identity().clone();
        let has_users = self.place().owns(USERS_DATABASE) && self.shards.users().is_protected();
        while !self.halted.is_raised() {
            let changed = self.readers.leadership().next_change();
            let level = self.with_replica(Replica::format_levels).reached;
            let copy = match (has_users, self.users.uses_copy()) {
                (false, _) => UserCopy::Never,
                (true, false) => UserCopy::IfSpare,
                (true, true) => UserCopy::Always,
            };
            if self.readers.lags()
                && (level < identity.format_level_max || has_users)
                && let Some(report) = self.request_report(identity.node, copy).await
            {
                if let Some(level) = report.format_level.filter(|reported| *reported > level) {
                    self.replica
                        .push(Input::Cluster(ClusterEvent::FormatLevel(level)));
                }
                if let Some(users) = report.users {
                    self.users.adopt(users);
                }
            }
            changed.or(executor::sleep(REQUEST_INTERVAL)).await;
        }
    }

    /// `None` if the leader is unknown or does not respond.
    async fn request_report(&self, own: u64, copy: UserCopy) -> Option<Report> {
        let leader = self.replica.leader(&self.peers)?;
        let (transport, number) = (self.peers.transport().clone(), self.place().number as usize);
        let request = executor::unblock(move || {
            let options = ClientOptions {
                connect_timeout: LEADER_TIMEOUT,
                request_timeout: LEADER_TIMEOUT,
                ..ClientOptions::default()
            };
            let mut client = Client::dial_to(&leader.address, options, transport).ok()?;
            let status = status_of_leader(&mut client, number)?;
            let is_spare = status.member(own)?.role == MemberRole::Spare;
            let copies = copy == UserCopy::Always || copy == UserCopy::IfSpare && is_spare;
            Some(Report {
                format_level: status.format_level.map(FormatLevel),
                users: copies.then(|| copy_users(&mut client, number)).flatten(),
            })
        });
        request.await
    }
}

fn status_of_leader(client: &mut Client, shard: usize) -> Option<ShardStatus> {
    let status = client.node_status().ok()?;
    status
        .shard(shard)
        .filter(|it| it.is_serving_leader())
        .cloned()
}

fn copy_users(client: &mut Client, shard: usize) -> Option<LeaderCopy> {
    let table = if client.open_existing(USERS_DATABASE).ok()? {
        read_table(|sql| client.query(sql, &[])).ok()?
    } else {
        None
    };
    let committed = status_of_leader(client, shard)?.commit_index;
    Some(LeaderCopy { table, committed })
}

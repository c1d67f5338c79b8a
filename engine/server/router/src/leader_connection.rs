//! Blocking connections to the leader of one shard, for bulk transfers and administration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_node::shard::leadership::FORMER_LEADER_TIME_MAX;
use ringlite_node::shard::readers::Readers;
use ringlite_os::transport::Transport;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_wire::{Client, ClientError, ClientOptions};

/// How often to check whether a silent node is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leader may be silent beyond the statement timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(10);
/// The same if there is no statement timeout.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(24 * 3_600);

pub(crate) struct LeaderDialer {
    pub(crate) readers: Arc<Readers>,
    pub(crate) transport: Transport,
}

impl LeaderDialer {
    /// A connection to the leader, if that is another node, for a request that needs no session.
    pub(crate) fn connect(&self) -> Attempted<Client> {
        let leader = self.readers.leadership().leader();
        let leader = leader.filter(|_| !self.readers.leadership().is_serving());
        let address = leader.ok_or(Failure::NotExecuted)?.address;
        let options = ClientOptions {
            request_timeout: match self.readers.statement_time() {
                Duration::ZERO => RESPONSE_TIME_MAX,
                time => time.min(RESPONSE_TIME_MAX) + RESPONSE_GRACE,
            },
            ..ClientOptions::default()
        };
        let connected = Client::dial_to(&address, options, self.transport.clone());
        let mut client = connected.map_err(unreachable_leader)?;
        let (readers, mut deposed_at) = (Arc::clone(&self.readers), None);
        let is_lost = move || {
            if (readers.leadership().leader()).is_some_and(|leader| leader.address == address) {
                deposed_at = None;
                return false;
            }
            deposed_at.get_or_insert_with(Instant::now).elapsed() >= FORMER_LEADER_TIME_MAX
        };
        let watched = client.watch_server(LEADER_CHECK_INTERVAL, is_lost);
        watched.map_err(unreachable_leader)?;
        Ok(client)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn unreachable_leader(error: ClientError) -> Failure {
    debug!("cannot reach the leader: {error}");
    Failure::NotExecuted
}

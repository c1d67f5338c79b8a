//! Joins a running cluster, and reports changes of this node's details.
//!
//! The node finds the leader through any member, as a client does. The leader adds it as a spare,
//! and chooses its role from then on. The request is idempotent: the leader identifies the node by
//! the incarnation of its directory.

use std::time::Duration;

use ringlite_entries::ClusterSettings;
use ringlite_log::{Identity, KnownMember};
use ringlite_os::transport::Transport;
use ringlite_protocol::Request;
use ringlite_raft::NodeId;
use ringlite_replica::request::MemberRequest;
use ringlite_runtime::executor;
use ringlite_types::SHARDS_MAX;
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::old_cluster;

const SQLITE_ERROR: u64 = 1;
const SQLITE_CONSTRAINT: u64 = 19;
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long one search for the leader may take.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader may first have to remove the member that this node replaces.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the wait is logged, in rounds.
const LOG_EVERY_ROUNDS: u32 = 20;

/// The details that a node reports to the leader.
#[derive(Clone, Debug, Default)]
pub struct Introduction {
    /// The address at which others reach the node.
    pub address: String,
    /// `None` keeps the value that the cluster has.
    pub failure_domain: Option<u64>,
    /// `None` keeps the value that the cluster has.
    pub weight: Option<u64>,
    /// The number of databases for which the node has file descriptors. `None` keeps the value that
    /// the cluster has.
    pub databases_max: Option<u16>,
    /// `None` keeps the value that the cluster has.
    pub is_read_replica: Option<bool>,
    /// Cluster-wide settings for the leader to record.
    pub options: ClusterSettings,
}

impl Introduction {
    /// The address to report. An empty one keeps the address that the application has given to the
    /// cluster.
    fn reported_address(&self, identity: &Identity) -> String {
        if identity.is_managed {
            String::new()
        } else {
            self.address.clone()
        }
    }

    fn request(&self, identity: &Identity) -> Request {
        let join = Request::Join {
            id: identity.node,
            incarnation: identity.incarnation,
            failure_domain: self.failure_domain.unwrap_or(u64::MAX),
            weight: self.weight.unwrap_or(u64::MAX),
            shards: identity.shards.into(),
            address: self.reported_address(identity),
            was_member: identity.cluster.is_some(),
            databases_max: self.databases_max.unwrap_or(0).into(),
            format_level_max: identity.format_level_max.0.into(),
        };
        Request::JoinWith {
            join: Box::new(join),
            settings: self.options.encode().to_vec(),
            is_read_replica: self.is_read_replica,
        }
    }

    /// The same request, for the replica of a node that is itself the leader.
    pub fn member_request(&self, identity: &Identity) -> MemberRequest {
        MemberRequest::Join {
            id: Some(NodeId(identity.node)),
            incarnation: identity.incarnation,
            address: self.reported_address(identity),
            failure_domain: self.failure_domain,
            weight: self.weight,
            databases_max: self.databases_max,
            was_member: identity.cluster.is_some(),
            format_level_max: identity.format_level_max,
            is_read_replica: self.is_read_replica,
        }
    }
}

/// Retries until this node is a member, and returns the completed identity.
///
/// # Errors
/// The leader rejects the node.
pub async fn join(
    identity: &Identity,
    introduction: &Introduction,
    seeds: &[String],
    transport: &Transport,
) -> Result<Identity, ClientError> {
    let mut round = 0;
    loop {
        match introduce(identity, introduction, seeds, transport).await {
            Ok(joined) => return Ok(joined),
            Err(error) if !is_retryable(&error) => return Err(error),
            Err(error) if round % LOG_EVERY_ROUNDS == 0 => {
                info!("waiting to join the cluster: {error}");
            }
            Err(_) => {}
        }
        round += 1;
        executor::sleep(RETRY_AFTER).await;
    }
}

/// Finds the leader through `nodes`, and sends it one request.
pub async fn introduce(
    identity: &Identity,
    introduction: &Introduction,
    nodes: &[String],
    transport: &Transport,
) -> Result<Identity, ClientError> {
    let request = introduction.request(identity);
    let mut leader = find_leader(nodes.to_vec(), transport.clone()).await?;
    if identity.cluster.is_none() {
        let members = [leader.address().to_owned()];
        let checked = old_cluster::check(identity, &introduction.address, members, transport).await;
        checked.map_err(|message| ClientError::Failure {
            code: SQLITE_ERROR,
            message,
        })?;
    }
    let joined = executor::unblock(move || leader.join(&request)).await?;
    let mut identity = identity.clone();
    identity.node = joined.id;
    identity.cluster = Some(joined.cluster);
    identity.pledge = None;
    identity.shards = u32::try_from(joined.shards)
        .unwrap_or(0)
        .clamp(1, SHARDS_MAX);
    let members = joined.members.into_iter().map(|member| KnownMember {
        id: member.id,
        address: member.address,
        incarnation: member.incarnation,
    });
    identity.members = members.collect();
    Ok(identity)
}

async fn find_leader(nodes: Vec<String>, transport: Transport) -> Result<Client, ClientError> {
    let options = ClientOptions {
        find_leader_timeout: FIND_LEADER_TIMEOUT,
        connect_timeout: FIND_LEADER_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
    };
    let search = executor::unblock(move || {
        // A leader at its limit of clients rejects the usual greeting, but accepts a join.
        let direct =
            |address: &str| Client::dial_to(address, options.clone(), transport.clone()).ok();
        let named_by = |node: &String| direct(&direct(node)?.leader().ok()??.address);
        Client::dial(&nodes, options.clone(), transport.clone())
            .or_else(|error| nodes.iter().find_map(named_by).ok_or(error))
    });
    search.await
}

/// Whether another node has joined with this directory's incarnation. A new one can succeed.
pub fn is_incarnation_taken(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Failure {
            code: SQLITE_CONSTRAINT,
            ..
        }
    )
}

/// Whether a retry can succeed.
pub fn is_retryable(error: &ClientError) -> bool {
    let is_busy = matches!(error, ClientError::Failure { code: 5, .. });
    let is_no_leader = matches!(error, ClientError::NoLeader { .. });
    is_busy
        || is_no_leader
        || error.is_not_leader()
        || error.is_outcome_unknown()
        || error.is_connection_lost()
}

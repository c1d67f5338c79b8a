//! Client requests that read or change the cluster's membership.

use super::{Client, ClientError};
use ringlite_protocol::status::NodeStatus;
use ringlite_protocol::{FailureCode, MemberEntry, Request, Response, Role};

/// The leader's response to a node that has joined.
#[derive(Debug)]
pub struct Joined {
    pub cluster: u128,
    pub id: u64,
    pub shards: u64,
    pub members: Vec<MemberEntry>,
}

impl Client {
    /// [`Client::status`] as a typed value.
    #[doc(hidden)]
    pub fn node_status(&mut self) -> Result<NodeStatus, ClientError> {
        self.typed_status(&Request::Status)
    }

    /// [`Client::node_status`] with the totals of the node's statements.
    #[doc(hidden)]
    pub fn node_status_with_totals(&mut self) -> Result<NodeStatus, ClientError> {
        self.typed_status(&Request::StatusWithTotals)
    }

    fn typed_status(&mut self, request: &Request) -> Result<NodeStatus, ClientError> {
        let status = self.request_status(request)?;
        serde_json::from_value(status).map_err(|source| ClientError::StatusJson {
            address: self.address().to_owned(),
            source,
        })
    }

    /// Cancels a statement or a lock holder from the status. Returns false if this node has none
    /// with the id.
    #[doc(hidden)]
    pub fn stop_statement(&mut self, id: u64) -> Result<bool, ClientError> {
        match self.request(&Request::StopStatement { id }) {
            Ok(Response::Empty) => Ok(true),
            Ok(other) => Err(self.unexpected("EMPTY", &other)),
            Err(ClientError::Failure { code, .. }) if code == FailureCode::NotFound as u64 => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Adds a member as a spare, before its node is started with `--join` and this id or address.
    /// With an id of 0, the leader assigns one.
    ///
    /// # Errors
    /// Fails if the member exists or this node is not the leader. After a lost connection the
    /// outcome is unknown, and it is safe to retry.
    pub fn add_member(&mut self, id: u64, address: &str) -> Result<(), ClientError> {
        let address = address.to_owned();
        self.request_empty(&Request::Add { id, address })
    }

    /// Assigns a role that persists across leader changes. `None` lets the leader choose the role
    /// again. The call waits for a lagging member to catch up before it becomes a voter.
    ///
    /// # Errors
    /// Fails if the member does not exist, no voter would remain, or the member does not catch up
    /// in time. See also [`Client::add_member`].
    pub fn assign_role(
        &mut self,
        id: u64,
        role: impl Into<Option<Role>>,
    ) -> Result<(), ClientError> {
        let role = role.into();
        self.request_empty(&Request::Assign { id, role })
    }

    /// Removes a member permanently. Its node is notified and stops serving requests.
    ///
    /// # Errors
    /// Fails if the member does not exist or no voter would remain. See also
    /// [`Client::add_member`].
    pub fn remove_member(&mut self, id: u64) -> Result<(), ClientError> {
        self.request_empty(&Request::Remove { id })
    }

    /// Transfers leadership to the voter `to`, or for 0 to the voter that the leader prefers.
    ///
    /// # Errors
    /// Fails if this node is not the leader. Also fails if the target cannot lead or does not take
    /// over within an election timeout; the current leader then continues.
    pub fn transfer_leadership(&mut self, to: u64) -> Result<(), ClientError> {
        self.request_empty(&Request::Transfer { id: to })
    }

    /// Returns the node's failure domain and weight.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn describe(&mut self) -> Result<(u64, u64), ClientError> {
        match self.request(&Request::Describe)? {
            Response::Metadata {
                failure_domain,
                weight,
            } => Ok((failure_domain, weight)),
            other => Err(self.unexpected("METADATA", &other)),
        }
    }

    /// Sets the node's weight. Nodes with a lower weight are preferred as voters.
    ///
    /// # Errors
    /// See [`Client::add_member`].
    pub fn set_weight(&mut self, weight: u64) -> Result<(), ClientError> {
        self.request_empty(&Request::Weight { weight })
    }

    /// Stores a member's leader priority.
    ///
    /// # Errors
    /// The node is not the leader.
    #[doc(hidden)]
    pub fn set_leader_priority(&mut self, id: u64, priority: u64) -> Result<(), ClientError> {
        self.request_empty(&Request::Prioritize { id, priority })
    }

    /// Sends a JOIN, which makes the caller's node a member or updates its details.
    #[doc(hidden)]
    pub fn join(&mut self, request: &Request) -> Result<Joined, ClientError> {
        match self.request(request)? {
            Response::Joined {
                cluster,
                id,
                shards,
                members,
            } => Ok(Joined {
                cluster,
                id,
                shards,
                members,
            }),
            other => Err(self.unexpected("JOINED", &other)),
        }
    }
}

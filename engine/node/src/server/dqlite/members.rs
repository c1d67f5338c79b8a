//! Requests about the cluster: the leader, the node's status, the members and membership changes.

use std::time::{Duration, Instant};

use ringlite_raft::{FormatLevel, MemberRole, NodeId, Role as RaftRole};
use ringlite_replica::{
    ClusterSettings, Error, Replica,
    request::{MemberRequest, Reply},
};

use super::{Ask, ClientConnection, response_to};
use crate::client::{Client, ClientError, ClientOptions};
use crate::executor;
use crate::machine::requirements;
use crate::peers::joining::Introduction;
use crate::shard::commands::ShardCommand;
use crate::status::{NodeStatus, ShardStatus, SnapshotProgress};
use crate::tls::certificate_days_left;
use crate::wire::{FailureCode, MemberEntry, Request, Response, Role, ServerEntry};

/// How long a node that is elected and does not serve yet lets a client wait that asks who leads:
/// it takes a commit.
const ELECTED_TIMEOUT: Duration = Duration::from_millis(100);

impl ClientConnection {
    /// Answers a request about the cluster, and hands any other back.
    pub(super) async fn handle_members(
        &mut self,
        request: Request,
    ) -> std::io::Result<Option<Request>> {
        if let Some(response) = self.about_members(&request).await {
            self.write(response).await?;
            return Ok(None);
        }
        let wanted = match request {
            Request::Join { .. } | Request::JoinWith { .. } => {
                let response = self.join(request).await?;
                self.write(response).await?;
                return Ok(None);
            }
            Request::Add { id, address } => MemberRequest::Add {
                id: node(id),
                address,
            },
            Request::Assign { id, role } => MemberRequest::Assign {
                id: NodeId(id),
                role: role.map(MemberRole::from),
            },
            Request::Remove { id } => MemberRequest::Remove { id: NodeId(id) },
            Request::Transfer { id } => MemberRequest::Transfer { to: node(id) },
            other => return Ok(Some(other)),
        };
        self.change_members(wanted).await?;
        Ok(None)
    }

    /// Adds a node or updates what is known about it, and records the settings that it brings.
    async fn join(&mut self, request: Request) -> std::io::Result<Response> {
        let (request, settings, is_read_replica) = match request {
            Request::JoinWith {
                join,
                settings,
                is_read_replica,
            } => (*join, settings, is_read_replica),
            join => (join, Vec::new(), None),
        };
        let Request::Join {
            id,
            incarnation,
            failure_domain,
            weight,
            shards,
            address,
            was_member,
            databases_max,
            format_level_max,
        } = request
        else {
            unreachable!("only called for JOIN");
        };
        let count = self.shard.place().count;
        if ![0, u64::from(count)].contains(&shards) {
            let refusal = format!(
                "the cluster has {count} shard(s), but the node was started with --shards \
                 {shards}: omit the option, and use an empty data directory"
            );
            return Ok(Response::failure(FailureCode::Error, refusal));
        }
        let Some(options) = ClusterSettings::decode(&settings) else {
            let refusal = "the leader does not support these cluster settings: upgrade it first";
            return Ok(Response::failure(FailureCode::Error, refusal));
        };
        let databases_max = u16::try_from(databases_max).ok().filter(|max| *max > 0);
        if !was_member && let Err(error) = self.check_descriptors(databases_max).await {
            return Ok(response_to(Err(error)));
        }
        let told = |number: u64| (number != u64::MAX).then_some(number);
        let wanted = MemberRequest::Join {
            id: node(id),
            incarnation,
            address,
            failure_domain: told(failure_domain),
            weight: told(weight),
            databases_max,
            was_member,
            format_level_max: FormatLevel(u16::try_from(format_level_max).unwrap_or(u16::MAX)),
            is_read_replica,
        };
        let mut reply = self.ask(Ask::Members(wanted)).await?.reply;
        if reply.is_ok() && !options.is_empty() {
            let recorded = self.ask(Ask::Members(MemberRequest::Configure { options }));
            reply = recorded.await?.reply.and(reply);
        }
        Ok(match reply {
            Ok(Reply::Joined { id }) => self.joined(id),
            reply => response_to(reply),
        })
    }

    /// Checks that a new node has file descriptors for the databases of every shard.
    async fn check_descriptors(&self, databases_max: Option<u16>) -> Result<(), Error> {
        let check = |reply| ShardCommand::CheckNewcomer {
            databases_max,
            reply,
        };
        self.gateway.shards.query(check).await.into_iter().collect()
    }

    /// The answer to a question about the cluster, or about this node as a member; `None` to any
    /// other request.
    async fn about_members(&self, request: &Request) -> Option<Response> {
        Some(match request {
            // A connection that asks for a database's leader has come to the database's shard by
            // now.
            Request::Leader | Request::LeaderOf { .. } => self.leader().await,
            Request::Cluster { format } => {
                let members = self.shard.with_replica(Replica::members);
                let servers = members.into_iter().map(|member| ServerEntry {
                    id: member.id.0,
                    address: member.address,
                    role: Role::from(member.role),
                });
                Response::Servers {
                    format: *format,
                    servers: servers.collect(),
                }
            }
            Request::Describe => {
                let own = self.shard.own_member();
                Response::Metadata {
                    failure_domain: own.as_ref().map_or(0, |own| own.failure_domain),
                    weight: own.as_ref().map_or(0, |own| own.weight),
                }
            }
            Request::Weight { weight } => {
                let introduction = Introduction {
                    weight: Some(*weight),
                    ..Introduction::default()
                };
                match self.shard.introduce(&introduction).await {
                    Ok(()) => Response::Empty,
                    Err(error) => Response::failure(FailureCode::Error, error.to_string()),
                }
            }
            _ => return None,
        })
    }

    /// Has the members changed, and answers when all shards have followed.
    async fn change_members(&mut self, wanted: MemberRequest) -> std::io::Result<()> {
        let mut has_to_follow = matches!(
            wanted,
            MemberRequest::Assign { .. } | MemberRequest::Remove { .. }
        );
        let own = NodeId(self.shard.peers().identity().node);
        let is_own_removal = wanted == MemberRequest::Remove { id: own };
        let mut answer = self.ask(Ask::Members(wanted)).await?;
        if is_own_removal && matches!(answer.reply, Err(Error::NotLeader { .. })) {
            answer.reply = self.removed_by_successor(own).await.map(|()| Reply::Done);
            // It has waited for the other shards, of which this node hears no more.
            has_to_follow = false;
        }
        if has_to_follow && answer.reply.is_ok() && self.shard.place().count > 1 {
            let aligned = self.gateway.shards.wait_until_aligned().await;
            answer.reply = aligned.map(|()| Reply::Done);
        }
        self.write(response_to(answer.reply)).await?;
        if answer.is_interrupted {
            self.write(Response::Empty).await?;
        }
        Ok(())
    }

    /// A leader that is to be removed has handed over. Whoever leads now removes it, so that this
    /// is one request for the client.
    async fn removed_by_successor(&self, own: NodeId) -> Result<(), Error> {
        let members = self.shard.with_replica(Replica::members).into_iter();
        let others = members.filter(|member| member.id != own);
        let others: Vec<_> = others.map(|member| member.address).collect();
        let tls = self.gateway.tls.clone();
        let removed = executor::unblock(move || {
            Client::dial(&others, ClientOptions::default(), tls)?.remove_member(own.0)
        });
        removed.await.map_err(|error| match error {
            ClientError::Failure { code, message } => {
                Error::misuse(i32::try_from(code).unwrap_or(1), message)
            }
            _ => Error::NotLeader {
                leader: self.shard.leader(),
            },
        })
    }

    /// Who leads; a node that has just been elected names itself as soon as it serves.
    async fn leader(&self) -> Response {
        let deadline = Instant::now() + ELECTED_TIMEOUT;
        let leader = loop {
            let leader = self.shard.leader();
            let is_elected = self.shard.with_replica(Replica::role) == RaftRole::Leader;
            if leader.is_some() || !is_elected || Instant::now() >= deadline {
                break leader;
            }
            executor::sleep(Duration::from_millis(1)).await;
        };
        let (id, address) = leader.map_or((0, String::new()), |at| (at.id.0, at.address));
        if self.legacy {
            Response::LegacyServer { address }
        } else {
            Response::Server { id, address }
        }
    }

    /// The response to STATUS. It omits the databases in which the caller has no permission.
    pub(super) async fn status_json(&self) -> String {
        let (shards, users) = (&self.gateway.shards, self.gateway.shards.users());
        let levels = self.shard.with_replica(Replica::format_levels);
        let first = ShardStatus::from(&self.shard.status());
        let first = first.with_details(&levels, self.shard.stages(), executor::longest_hold());
        let (all, long_work) = match self.shard.place().count {
            1 => (Vec::new(), self.shard.long_work()),
            _ => (
                shards.statuses().await,
                shards.query(ShardCommand::LongWork).await.concat(),
            ),
        };
        let mut status = NodeStatus {
            first,
            shards: all,
            settings: Some(self.shard.with_replica(Replica::settings).into()),
            long_work: Some(long_work),
            users: Some(users.has_any()),
            refusals: Some(users.refusals()),
            slow_io: requirements::no_ring().map(str::to_owned),
            certificate_days_left: certificate_days_left(self.gateway.tls.clone()).await,
            losses_survived: None,
            functions: shards.functions().signatures(),
            backup: shards.backup(self.caller.account),
            webhook: shards.webhook(self.caller.account),
            warnings: shards.warnings(),
        };
        shards.restrict(&mut status, self.caller.account);
        let snapshots = self.shard.snapshots_sent();
        for member in &mut status.first.members {
            let sent = snapshots.get(&NodeId(member.id));
            member.snapshot = sent.map(|sent| SnapshotProgress {
                sent_bytes: sent.bytes,
                bytes: sent.of,
            });
        }
        serde_json::json!(status).to_string()
    }

    fn joined(&self, id: NodeId) -> Response {
        let members = self.shard.with_replica(Replica::members);
        let members = members.into_iter().map(|member| MemberEntry {
            id: member.id.0,
            incarnation: member.incarnation,
            address: member.address,
        });
        Response::Joined {
            cluster: self.shard.peers().identity().cluster.unwrap_or(0),
            id: id.0,
            shards: self.shard.place().count.into(),
            members: members.collect(),
        }
    }
}

/// The node that an id names; 0 names none.
fn node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

impl From<MemberRole> for Role {
    fn from(role: MemberRole) -> Self {
        match role {
            MemberRole::Voter => Self::Voter,
            MemberRole::Standby => Self::Standby,
            MemberRole::Spare => Self::Spare,
        }
    }
}

impl From<Role> for MemberRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Voter => Self::Voter,
            Role::Standby => Self::Standby,
            Role::Spare => Self::Spare,
        }
    }
}

//! Requests about the cluster: the leader, the node's status, the members and membership changes.

use std::time::{Duration, Instant};

use ringlite_entries::ClusterSettings;
use ringlite_peers::joining::Introduction;
use ringlite_protocol::status::{NodeStatus, SnapshotProgress};
use ringlite_protocol::{FailureCode, MemberEntry, Request, Response, Role, ServerEntry};
use ringlite_raft::{FormatLevel, MemberRole, NodeId, Role as RaftRole};
use ringlite_replica::Replica;
use ringlite_replica::request::MemberRequest;
use ringlite_runtime::executor;
use ringlite_runtime::machine::requirements;
use ringlite_types::{Error, Reply};
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::{ClientConnection, ShardRequest};
use crate::certificate_expiry::certificate_days_left;
use crate::replica_status;
use crate::shard::commands::ShardCommand;

/// How long a newly elected node delays its response to LEADER. It serves after one commit.
const ELECTED_TIMEOUT: Duration = Duration::from_millis(100);

/// A change that may cost this node its vote.
enum OwnChange {
    Remove,
    Assign(Option<Role>),
}

impl ClientConnection {
    /// Serves a request about the cluster. Returns any other request.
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
            Request::Prioritize { id, priority } => MemberRequest::Prioritize {
                id: NodeId(id),
                priority,
            },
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
        if !was_member && let Err(error) = self.prepare_for_newcomer(databases_max).await {
            return Ok(Response::of_reply(Err(error)));
        }
        let given = |number: u64| (number != u64::MAX).then_some(number);
        let wanted = MemberRequest::Join {
            id: node(id),
            incarnation,
            address,
            failure_domain: given(failure_domain),
            weight: given(weight),
            databases_max,
            was_member,
            format_level_max: FormatLevel(u16::try_from(format_level_max).unwrap_or(u16::MAX)),
            is_read_replica,
        };
        let mut reply = self
            .submit_and_wait(ShardRequest::Members(wanted))
            .await?
            .reply;
        if reply.is_ok() && !options.is_empty() {
            let recorded =
                self.submit_and_wait(ShardRequest::Members(MemberRequest::Configure { options }));
            reply = recorded.await?.reply.and(reply);
        }
        Ok(match reply {
            Ok(Reply::Joined { id }) => self.joined(id),
            reply => Response::of_reply(reply),
        })
    }

    /// Checks that a new node has file descriptors for the databases of every shard, and before the
    /// first one joins, records this node's address and starts a branch.
    async fn prepare_for_newcomer(&self, databases_max: Option<u16>) -> Result<(), Error> {
        let check = |reply| ShardCommand::CheckNewcomer {
            databases_max,
            reply,
        };
        let checks = self.gateway.shards.query(check).await;
        checks.into_iter().collect::<Result<(), Error>>()?;
        let is_first_join = self.shard.peers().has_always_been_alone();
        if is_first_join && let Err(error) = self.shard.record_own_address().await {
            // For example, this node has just started. The new one retries.
            debug!("cannot record this node's address before another joins: {error}");
            return Err(Error::NotLeader { leader: None });
        }
        let prepared = self.shard.peers().prepare_for_newcomer().await;
        prepared.map_err(|error| {
            let what = format!("the leader {error}: correct that, and start this node again");
            Error::misuse(rusqlite::ffi::SQLITE_IOERR, what)
        })
    }

    /// The response to a query about the cluster or about this member. `None` for other requests.
    async fn about_members(&self, request: &Request) -> Option<Response> {
        let managed = self.gateway.managed.as_ref();
        if let Some(response) = managed.and_then(|node| node.respond(request)) {
            return Some(response);
        }
        Some(match request {
            // For LEADER_OF, the connection has already moved to the database's shard.
            Request::Leader | Request::LeaderOf { .. } => self.leader().await,
            Request::Cluster { format } => {
                let members = self.shard.with_replica(Replica::ordered_members);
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
                let own = self.shard.with_replica(Replica::own_member);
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

    /// Changes the membership, and responds once all shards have adopted the change.
    async fn change_members(&mut self, wanted: MemberRequest) -> std::io::Result<()> {
        let mut has_to_follow = matches!(
            wanted,
            MemberRequest::Assign { .. } | MemberRequest::Remove { .. }
        );
        let own = NodeId(self.shard.peers().identity().node);
        let for_successor = match wanted {
            MemberRequest::Remove { id } if id == own => Some(OwnChange::Remove),
            MemberRequest::Assign { id, role } if id == own && self.gateway.managed.is_some() => {
                Some(OwnChange::Assign(role.map(Role::from)))
            }
            _ => None,
        };
        let mut outcome = self.submit_and_wait(ShardRequest::Members(wanted)).await?;
        if let (Some(change), Err(Error::NotLeader { .. })) = (for_successor, &outcome.reply) {
            let changed = self.changed_by_successor(own, change).await;
            outcome.reply = changed.map(|()| Reply::Done);
            // The successor has waited for the other shards, which no longer send anything to this
            // node.
            has_to_follow = false;
        }
        if has_to_follow && outcome.reply.is_ok() && self.shard.place().count > 1 {
            let aligned = self.gateway.shards.wait_until_aligned().await;
            outcome.reply = aligned.map(|()| Reply::Done);
        }
        self.write(Response::of_reply(outcome.reply)).await?;
        if outcome.is_interrupted {
            self.write(Response::Empty).await?;
        }
        Ok(())
    }

    /// Asks the new leader to remove or demote this node, which has transferred leadership for that
    /// purpose. The client then needs only one request.
    async fn changed_by_successor(&self, own: NodeId, change: OwnChange) -> Result<(), Error> {
        let members = self.shard.with_replica(Replica::members).into_iter();
        let others = members.filter(|member| member.id != own);
        let others: Vec<_> = others.map(|member| member.address).collect();
        let transport = self.gateway.transport.clone();
        let changed = executor::unblock(move || {
            let mut leader = Client::dial(&others, ClientOptions::default(), transport)?;
            match change {
                OwnChange::Remove => leader.remove_member(own.0),
                OwnChange::Assign(role) => leader.assign_role(own.0, role),
            }
        });
        changed.await.map_err(|error| match error {
            ClientError::Failure { code, message } => {
                Error::misuse(i32::try_from(code).unwrap_or(1), message)
            }
            _ => Error::NotLeader {
                leader: self.shard.leader(),
            },
        })
    }

    /// The leader. A newly elected node names itself as soon as it serves.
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
    pub(super) async fn status_json(&self, with_totals: bool) -> String {
        let (shards, users) = (&self.gateway.shards, self.gateway.shards.users());
        let levels = self.shard.with_replica(Replica::format_levels);
        let mut first = (self.shard.handle())
            .with_impairments(replica_status::shard_status(&self.shard.status()));
        for member in &mut first.members {
            let priority = (self.shard).with_replica(|it| it.leader_priority_of(NodeId(member.id)));
            member.leader_priority = (priority > 0).then_some(priority);
        }
        let (stages, slow_commits) = (self.shard.stages(), self.shard.slow_commits());
        let first = replica_status::with_details(
            first,
            &levels,
            stages,
            slow_commits,
            executor::longest_stall(),
        );
        let (all, long_work, running_statements) = match self.shard.place().count {
            1 => (
                Vec::new(),
                self.shard.long_work(),
                self.shard.running_statements(),
            ),
            _ => (
                shards.statuses().await,
                shards.query(ShardCommand::LongWork).await.concat(),
                shards.running_statements().await,
            ),
        };
        let mut status = NodeStatus {
            first,
            shards: all,
            build: Some(crate::version::build()),
            settings: Some(replica_status::stored_settings(
                self.shard.with_replica(Replica::settings),
            )),
            long_work: Some(long_work),
            running_statements,
            statement_totals: if with_totals {
                shards.report_statement_totals().await
            } else {
                Vec::new()
            },
            users: Some(users.has_any()),
            refusals: Some(users.denials()),
            slow_io: requirements::io_uring_problem().map(str::to_owned),
            certificate_days_left: certificate_days_left(self.gateway.transport.tls().cloned())
                .await,
            losses_survived: None,
            cluster: shards.cluster(),
            functions: shards.functions().signatures(),
            backup: shards.backup(self.caller.account),
            webhook: shards.webhook(self.caller.account),
            memory: Some(shards.memory()),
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
            cluster: self.shard.peers().cluster(),
            id: id.0,
            shards: self.shard.place().count.into(),
            members: members.collect(),
        }
    }
}

/// Converts an id, where 0 means no node.
fn node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

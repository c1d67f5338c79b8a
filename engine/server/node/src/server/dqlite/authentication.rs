//! Authenticates a connection, and checks the permissions of its requests.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use ringlite_os::tls::host_of;
use ringlite_protocol::{BODY_BYTES_MAX, Principal, Request, Response};
use ringlite_replica::Replica;
use ringlite_runtime::stream::Stream;
use ringlite_types::{Account, Error, Reply};
use ringlite_users::{Permissions, Refused, Users};

use super::ClientConnection;
use crate::server::logins::Login;
use crate::shard::Shard;

/// The longest request of an unauthenticated client.
pub(super) const UNAUTHENTICATED_BODY_BYTES_MAX: u64 = 16 << 10;

/// The identity of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The account of its requests.
    pub(super) account: Account,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Client,
    /// It has a member's certificate, but has not sent ACT_FOR.
    WithNodeCertificate,
    /// A member of the cluster.
    Member,
    /// A node that has not joined yet.
    Newcomer,
}

/// The permission that a request needs.
enum Needed<'a> {
    /// Any authenticated user.
    Known,
    /// Any permission in this database.
    Any(&'a str),
    /// These permissions in a database, or in the cluster.
    Permissions(Permissions, Option<&'a str>),
    /// The certificate of the node at this address.
    Node(&'a str),
}

fn needed(request: &Request) -> Needed<'_> {
    match request {
        Request::Open { name, .. } => Needed::Any(name),
        Request::Add { .. }
        | Request::Assign { .. }
        | Request::Remove { .. }
        | Request::Transfer { .. }
        | Request::Weight { .. }
        | Request::StopStatement { .. }
        | Request::RestoreChunk { .. }
        | Request::FinishRestore => Needed::Permissions(Permissions::OPERATE, None),
        Request::BeginRestore { database, .. }
        | Request::DropDatabase { name: database }
        | Request::StopWriter { name: database } => {
            Needed::Permissions(Permissions::OPERATE, Some(database))
        }
        Request::Dump { name: database } | Request::Backup { database, .. } => {
            Needed::Permissions(Permissions::BACKUP, Some(database))
        }
        Request::Digest { database, .. } | Request::Read { database, .. } => {
            Needed::Permissions(Permissions::READ, Some(database))
        }
        Request::CreateDatabase { name, .. } => {
            Needed::Permissions(Permissions::CREATE, Some(name))
        }
        Request::Join { address, .. } => Needed::Node(address),
        Request::JoinWith { join, .. } => needed(join),
        // SQL is checked when it runs.
        Request::Prepare { .. }
        | Request::Execute { .. }
        | Request::Query { .. }
        | Request::ExecuteSql { .. }
        | Request::QuerySql { .. }
        | Request::Finalize { .. }
        | Request::Interrupt { .. }
        | Request::Leader
        | Request::LeaderOf { .. }
        | Request::Client { .. }
        | Request::Connect { .. }
        | Request::Cluster { .. }
        | Request::Describe
        | Request::Status
        | Request::StatusWithTotals
        | Request::Databases
        | Request::Session(_)
        | Request::LogIn { .. }
        | Request::ActFor { .. } => Needed::Known,
        // A new request is denied to most users until it is listed here.
        _ => Needed::Permissions(Permissions::OPERATE, None),
    }
}

/// Whether a connection has presented a member's certificate.
fn has_member_certificate(stream: &Stream, shard: &Shard) -> bool {
    let Some(subject) = stream.subject() else {
        return false;
    };
    let members = shard.with_replica(Replica::members);
    let mut members = members.iter();
    members.any(|member| subject.serves_at(host_of(&member.address)))
}

impl Caller {
    /// The identity that the connection's certificate gives.
    pub(super) fn of(stream: &Stream, shard: &Shard, users: &Users) -> Self {
        let principal = match stream.subject() {
            None => Principal::Stranger,
            Some(subject) => Principal::Certificate {
                name: subject.name.clone(),
            },
        };
        let kind = if has_member_certificate(stream, shard) {
            Kind::WithNodeCertificate
        } else {
            Kind::Client
        };
        let account = users.account(&principal);
        Self { account, kind }
    }

    /// Whether it may open a follower's link, whose write ids reveal other users' results.
    pub(super) fn may_link_as_member(self, users: &Users) -> bool {
        self.kind == Kind::Member || !users.has_any()
    }

    /// `None` for a member, which names the account of each request.
    pub(super) fn own_account(self) -> Option<Account> {
        (self.kind != Kind::Member).then_some(self.account)
    }

    /// Whether a request may be served.
    fn check(self, request: &Request, stream: &Stream, users: &Users) -> Result<(), Refused> {
        let because = |reason: &str| Err(Refused::Because(reason.into()));
        match (self.kind, needed(request)) {
            (Kind::WithNodeCertificate, _) if users.has_any() => because(
                "the certificate is that of a node: a client needs its own (ringlite certificates \
                 DIR --client NAME)",
            ),
            (Kind::Member | Kind::Newcomer, Needed::Node(address)) => {
                let subject = stream.subject();
                if address.is_empty()
                    || subject.is_some_and(|subject| subject.serves_at(host_of(address)))
                {
                    Ok(())
                } else {
                    because("the certificate of the node is for other names")
                }
            }
            (Kind::Client, Needed::Node(_)) if stream.is_protected() || users.has_any() => {
                because("only a node with its own certificate can be a member")
            }
            (Kind::Newcomer, _) => match request {
                Request::Leader
                | Request::LeaderOf { .. }
                | Request::Client { .. }
                | Request::Cluster { .. }
                // A read replica checks the format level before it joins.
                | Request::Status => Ok(()),
                _ => because("the node is not a member of the cluster yet"),
            },
            (_, Needed::Known | Needed::Node(_)) => users.check_known(self.account),
            (_, Needed::Permissions(permissions, database)) => {
                users.check(self.account, permissions, database)
            }
            (_, Needed::Any(database)) => match users.permissions(self.account, Some(database)) {
                Permissions::NONE => {
                    Err(users.refused(self.account, Permissions::NONE, Some(database)))
                }
                _ => Ok(()),
            },
        }
    }
}

impl ClientConnection {
    /// Serves the requests that authenticate the caller, and rejects those that it may not make.
    /// Returns all others.
    pub(super) async fn admit(&mut self, request: Request) -> std::io::Result<Option<Request>> {
        match request {
            Request::LogIn { user, password } => {
                let response = self.log_in(user, password.0).await;
                self.write(response).await?;
                return Ok(None);
            }
            Request::ActFor { principal } => {
                let response = self.act_for(&principal);
                self.write(response).await?;
                return Ok(None);
            }
            _ => {}
        }
        let users = Rc::clone(&self.gateway);
        let users = users.shards.users();
        let Err(refused) = self.caller.check(&request, &self.stream, users) else {
            return Ok(Some(request));
        };
        let response = self.deny(refused);
        self.write(response).await?;
        Ok(None)
    }

    /// Logs a statement that was denied.
    pub(super) fn log_denial(&self, reply: &Result<Reply, Error>) {
        if let Err(error) = reply {
            self.gateway
                .log_denial(self.caller.account, self.address(), error);
        }
    }

    /// How long the next request may be.
    pub(super) fn body_bytes_max(&self) -> u64 {
        match self.gateway.shards.users().check_known(self.caller.account) {
            Err(Refused::Because(_)) => UNAUTHENTICATED_BODY_BYTES_MAX,
            _ => BODY_BYTES_MAX,
        }
    }

    pub(super) fn address(&self) -> IpAddr {
        let address = self.stream.peer_address();
        address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
    }

    fn deny(&self, refused: Refused) -> Response {
        if let Refused::Because(reason) = &refused {
            let users = self.gateway.shards.users();
            let who = format!(
                "{} from {}",
                users.name(self.caller.account),
                self.address()
            );
            self.gateway.logins.denials.record(&who, reason);
        }
        Response::of_reply(Err(Error::from(refused)))
    }

    /// Sets the user on whose behalf a node sends requests.
    fn act_for(&mut self, principal: &Principal) -> Response {
        let is_member = has_member_certificate(&self.stream, &self.shard);
        let serves = |stream: &Stream| stream.subject().is_some_and(|subject| subject.serves());
        self.caller = match (is_member, serves(&self.stream)) {
            (true, _) => Caller {
                account: self.gateway.shards.users().account(principal),
                kind: Kind::Member,
            },
            (false, true) => Caller {
                kind: Kind::Newcomer,
                ..self.caller
            },
            (false, false) => {
                let reason = "its certificate is not that of a node".to_owned();
                return self.deny(Refused::Because(reason));
            }
        };
        Response::Empty
    }

    async fn log_in(&mut self, user: String, password: String) -> Response {
        if !self.stream.is_protected() {
            let reason = "password authentication requires TLS (--tls-ca)".to_owned();
            return self.deny(Refused::Because(reason));
        }
        let gateway = Rc::clone(&self.gateway);
        let users = gateway.shards.users();
        let login = Login {
            address: self.address(),
            user,
            password,
        };
        match gateway.logins.log_in(login).await {
            Ok(principal) => {
                if let Some(principal) = principal {
                    self.caller.account = users.account(&principal);
                }
                Response::Empty
            }
            Err(error) => Response::of_reply(Err(error)),
        }
    }
}

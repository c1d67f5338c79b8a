//! Who is at the other end of a connection, and what he may ask for.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use ringlite_replica::{
    Error, Replica,
    request::{Account, Reply},
};

use super::{ClientConnection, response_to};
use crate::server::logins::Login;
use crate::shard::Shard;
use crate::tls::{Stream, host_of};
use crate::users::{Refused, Rights, Users};
use crate::wire::{BODY_BYTES_MAX, Principal, Request, Response};

/// The longest request of somebody who is no user, in bytes.
const STRANGERS_BODY_BYTES_MAX: u64 = 16 << 10;

/// Who is at the other end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// In whose name he asks.
    pub(super) account: Account,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Client,
    /// He shows the certificate of a member, and has not said that he is one.
    WithNodeCertificate,
    /// A member of the cluster.
    Member,
    /// A node that is no member yet.
    Newcomer,
}

/// What a request needs.
enum Needed<'a> {
    /// To be a user.
    Known,
    /// Any right in this database.
    Any(&'a str),
    /// These rights in a database, or of the cluster.
    Rights(Rights, Option<&'a str>),
    /// To be the node at this address.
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
        | Request::RestoreChunk { .. }
        | Request::FinishRestore => Needed::Rights(Rights::OPERATE, None),
        Request::BeginRestore { database, .. }
        | Request::DropDatabase { name: database }
        | Request::StopWriter { name: database } => Needed::Rights(Rights::OPERATE, Some(database)),
        Request::Dump { name: database } | Request::Backup { database, .. } => {
            Needed::Rights(Rights::BACKUP, Some(database))
        }
        Request::Digest { database, .. } | Request::Read { database, .. } => {
            Needed::Rights(Rights::READ, Some(database))
        }
        Request::CreateDatabase { name, .. } => Needed::Rights(Rights::CREATE, Some(name)),
        Request::Join { address, .. } => Needed::Node(address),
        Request::JoinWith { join, .. } => needed(join),
        // SQL is looked at where it runs.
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
        | Request::Databases
        | Request::Pool(_)
        | Request::LogIn { .. }
        | Request::ActFor { .. } => Needed::Known,
    }
}

/// Whether a connection shows the certificate of a member.
fn is_members(stream: &Stream, shard: &Shard) -> bool {
    let Some(subject) = stream.subject() else {
        return false;
    };
    let members = shard.with_replica(Replica::members);
    let mut members = members.iter();
    members.any(|member| subject.serves_at(host_of(&member.address)))
}

impl Caller {
    /// By what he shows.
    pub(super) fn of(stream: &Stream, shard: &Shard, users: &Users) -> Self {
        let principal = match stream.subject() {
            None => Principal::Stranger,
            Some(subject) => Principal::Certificate {
                name: subject.name.clone(),
            },
        };
        let kind = match is_members(stream, shard) {
            true => Kind::WithNodeCertificate,
            false => Kind::Client,
        };
        let account = users.account(&principal);
        Self { account, kind }
    }

    /// Whether it may pool sessions. Their write ids reveal the results of other users' writes.
    pub(super) fn may_pool(self, users: &Users) -> bool {
        self.kind == Kind::Member || !users.has_any()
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
                match address.is_empty()
                    || subject.is_some_and(|subject| subject.serves_at(host_of(address)))
                {
                    true => Ok(()),
                    false => because("the certificate of the node is for other names"),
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
            (_, Needed::Rights(rights, database)) => users.check(self.account, rights, database),
            (_, Needed::Any(database)) => match users.rights(self.account, Some(database)) {
                Rights::NONE => Err(users.refused(self.account, Rights::NONE, Some(database))),
                _ => Ok(()),
            },
        }
    }
}

impl ClientConnection {
    /// Answers what says who the caller is, and whatever he may not ask for; hands other requests
    /// back.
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
        let response = self.refuse_caller(refused);
        self.write(response).await?;
        Ok(None)
    }

    /// Takes note of a statement that the caller may not run.
    pub(super) fn note_refusal(&self, reply: &Result<Reply, Error>) {
        let users = self.gateway.shards.users();
        if let Err(Error::Sqlite {
            code: rusqlite::ffi::SQLITE_AUTH,
            message,
        }) = reply
            && users.has_any()
        {
            let who = format!(
                "{} from {}",
                users.name(self.caller.account),
                self.address()
            );
            self.gateway.logins.refusals.tell(&who, message);
        }
    }

    /// How long the next request may be.
    pub(super) fn body_bytes_max(&self) -> u64 {
        match self.gateway.shards.users().check_known(self.caller.account) {
            Err(Refused::Because(_)) => STRANGERS_BODY_BYTES_MAX,
            _ => BODY_BYTES_MAX,
        }
    }

    fn address(&self) -> IpAddr {
        let address = self.stream.peer_address();
        address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
    }

    fn refuse_caller(&self, refused: Refused) -> Response {
        if let Refused::Because(reason) = &refused {
            let users = self.gateway.shards.users();
            let who = format!(
                "{} from {}",
                users.name(self.caller.account),
                self.address()
            );
            self.gateway.logins.refusals.tell(&who, reason);
        }
        response_to(Err(Error::from(refused)))
    }

    /// A node says for whom it asks.
    fn act_for(&mut self, principal: &Principal) -> Response {
        let is_member = is_members(&self.stream, &self.shard);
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
                return self.refuse_caller(Refused::Because(reason));
            }
        };
        Response::Empty
    }

    async fn log_in(&mut self, user: String, password: String) -> Response {
        if !self.stream.is_protected() {
            let reason = "password authentication requires TLS (--tls-ca)".to_owned();
            return self.refuse_caller(Refused::Because(reason));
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
            Err(error) => response_to(Err(error)),
        }
    }
}

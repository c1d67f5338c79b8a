//! Dispatches client requests to the parts that serve them.

use std::collections::BTreeSet;

use ringlite_entries::payload::DatabaseAct;
use ringlite_types::{DatabaseId, Error, Reply, RequestId, SessionId, SessionOptions, Work};
use ringlite_vfs::PageSize;

use super::Replica;
use crate::clients::{Admission, internal_request};
use crate::databases::{check_name, no_database};
use crate::request::{Admin, Ran, Request, Until};

impl Replica {
    pub(super) fn handle_request(
        &mut self,
        id: RequestId,
        options: SessionOptions,
        request: Request,
    ) {
        match request {
            Request::CatchUp { index: Some(index) } if index <= self.context.applied => {
                return self.respond(id, Ok(Reply::Done), Until::Now);
            }
            Request::CatchUp { index } if !self.context.serving => {
                if !self
                    .clients
                    .follower_reads
                    .add_read(&self.context, id, index)
                {
                    self.reject(id, self.context.not_leader());
                }
                return;
            }
            _ => {}
        }
        let is_awaited = !matches!(&request, Request::Sql(work) if !work.is_awaited());
        if is_awaited && let Some(error) = self.clients.take_close_reason(id.session) {
            self.reject(id, error);
            return;
        }
        let continues_transaction = self.members.transfer.awaits_transactions()
            && self.clients.is_in_transaction(id.session)
            && !self.members.held.has_session(id.session);
        if self.members.transfer.is_transferring_leadership() && !continues_transaction {
            return self.members.held.push(id, options, request);
        }
        if !self.context.serving {
            self.reject(id, self.context.not_leader());
            return;
        }
        if self.context.is_flushing {
            self.reject(id, Error::Stopped);
            return;
        }
        let admission = Admission::new(&self.databases, &self.members, &self.speculation);
        match request {
            Request::Open { database, create } => self.open(id, options, database, create),
            Request::CatchUp { .. } => self.administer(id, Admin::Confirm),
            Request::Admin(admin) => self.administer(id, admin),
            Request::Members(wanted) => self.change_members(id, wanted),
            Request::Sql(Work::Abandon(request)) => {
                self.clients.abandon(&mut self.context, &admission, request);
            }
            Request::Sql(work) => self.clients.run(&mut self.context, &admission, id, work),
            Request::InTransaction { work, tag } => {
                match self.clients.rejection_in_transaction(id.session) {
                    Some(error) => self.reject(id, error),
                    None => self.handle_request(id, options, Request::run(work, tag, false)),
                }
            }
            Request::Write { work, tag } => {
                self.clients
                    .write_once(&mut self.context, &admission, &self.writes, id, work, tag);
            }
        }
    }

    pub(super) fn check_creation(&self) -> Result<(), Error> {
        let pending = self.databases.catalogue.pending_creations();
        self.members.check_creation(&self.context, pending)
    }

    fn open(&mut self, id: RequestId, options: SessionOptions, name: String, create: bool) {
        if self.clients.is_open(id.session) {
            self.reject(id, Error::AlreadyOpen);
        } else if let Some(database) = self.databases.catalogue.find_live(&name) {
            self.clients
                .connect(&mut self.context, id, options, database);
        } else if let Err(error) = check_name(&self.context, &name) {
            self.reject(id, error);
        } else if self.databases.catalogue.is_creating(&name) {
            self.clients.await_creation(id, options, name);
        } else if !create {
            self.respond(id, Err(no_database(&name)), Until::AllOfTheLog);
        } else if let Err(error) = self
            .databases
            .catalogue
            .check_one_more(&self.context)
            .and_then(|()| self.check_creation())
        {
            self.respond(id, Err(error), Until::AllOfTheLog);
        } else {
            // If the proposal fails, the request is rejected when the loss of leadership takes
            // effect.
            self.databases.catalogue.propose_act(
                &mut self.context,
                DatabaseAct::Create {
                    name: name.clone(),
                    page_size: PageSize::DEFAULT,
                },
            );
            self.clients.await_creation(id, options, name);
        }
    }

    /// Resumes the open requests that have waited for the creation of this database.
    pub(super) fn resume_opening(&mut self, name: &str) {
        for (request, options) in self.clients.take_opening(name) {
            self.open(request, options, name.to_owned(), true);
        }
    }

    /// Handles the end of a run: its request is complete, or has to wait for the write lock.
    pub(super) fn ran(&mut self, ran: Ran) {
        let Ran {
            request,
            outcome,
            connection_state,
            captures,
            ahead,
        } = ran;
        let has_committed = !captures.is_empty();
        let Some(run) = self.clients.record_run(
            &self.context,
            request,
            &outcome,
            connection_state,
            has_committed,
        ) else {
            // Dropping the captures would leave this node with changes that no other node has.
            let id = request.session;
            assert!(!has_committed, "{id:?} has committed after it was closed");
            return;
        };
        // The captures must be in the batch before the reply, which has seen them, reaches the
        // gate.
        self.all_captured(captures, Some(request));
        if let Some((database, reply)) = self.clients.finish_run(
            &mut self.context,
            &self.databases.catalogue,
            &self.speculation,
            run,
            outcome,
            ahead,
        ) {
            self.record_deletion(request);
            self.delete_database(request, database, reply);
        }
    }

    pub(super) fn abandon(&mut self, request: RequestId) {
        // The request may still begin a transaction, so this has to follow it.
        if self.members.held.contains(request) {
            let (id, work) = (internal_request(request.session), Work::Abandon(request));
            return self.handle_request(id, SessionOptions::default(), Request::Sql(work));
        }
        let admission = Admission::new(&self.databases, &self.members, &self.speculation);
        self.clients.abandon(&mut self.context, &admission, request);
    }

    pub(super) fn expire_clients(&mut self) {
        let admission = Admission::new(&self.databases, &self.members, &self.speculation);
        self.clients.expire(&mut self.context, &admission);
    }

    /// Handles a client that has closed its session or disconnected.
    pub(super) fn close_session(&mut self, id: SessionId) {
        let held_back = self.members.held.remove_session(id);
        self.clients
            .reject_pending(&mut self.context, id, held_back);
        self.databases
            .restores
            .abort_upload(&mut self.context, &mut self.databases.catalogue, id);
        self.clients.abandon_session(&mut self.context, id);
    }

    /// Ends every request, with `rejection` if no part of it is in the log. Returns the databases
    /// that may have changes beyond the entries in flight.
    pub(super) fn forget_clients(&mut self, rejection: &Error) -> BTreeSet<DatabaseId> {
        // The batch is in no entry, so none of it can ever commit.
        let mut changed = self.speculation.abandon();
        let goals = self.members.take_goals();
        let of_goals = goals.into_iter().map(|goal| goal.request());
        changed.extend(
            self.clients
                .reject_all(&mut self.context, of_goals, rejection),
        );
        changed
    }

    pub(super) fn admission(&self) -> Admission<'_> {
        Admission::new(&self.databases, &self.members, &self.speculation)
    }

    /// Resumes one waiting request; returns false if none can resume. Call it until then before
    /// handling a new request, which would otherwise overtake them.
    pub(crate) fn resume(&mut self) -> bool {
        let admission = Admission::new(&self.databases, &self.members, &self.speculation);
        if self.clients.resume_session(&mut self.context, &admission) {
            return true;
        }
        if let Some((id, options, request)) = self.members.release_request() {
            self.handle_request(id, options, request);
            return true;
        }
        let admission = Admission::new(&self.databases, &self.members, &self.speculation);
        self.clients
            .resume_write(&mut self.context, &admission, &self.writes)
    }

    /// Whether [`Replica::resume`] has work to do.
    pub(super) fn can_resume(&self) -> bool {
        self.members.can_release_request()
            || self.clients.has_resumable(&self.context, &self.admission())
    }

    /// Rejects follower reads with "not leader", which makes their callers forward them.
    pub(super) fn forward_reads(&mut self, reads: Vec<RequestId>) {
        for read in reads {
            self.reject(read, self.context.not_leader());
        }
    }

    pub(super) fn respond(
        &mut self,
        request: RequestId,
        reply: Result<Reply, Error>,
        until: Until,
    ) {
        self.clients
            .respond(&mut self.context, request, reply, until);
    }

    pub(super) fn reject(&mut self, request: RequestId, error: Error) {
        self.clients.reject(&mut self.context, request, error);
    }
}

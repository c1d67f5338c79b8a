//! Connections that a shard lends to application threads, each for one transaction.
//!
//! The replica treats this as a writing statement on another thread: it holds the write lock until
//! the connection is returned, and its commits are captured in the same way.

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::{
    DatabaseId, Error,
    request::{
        Executed, MayWrite, Outcome, Ran, Reply, RequestId, SessionId, SessionOptions, Standing,
        Work, WriteTag,
    },
};
use ringlite_vfs::Capture;

use super::direct::Direct;
use super::run::{Finished, Returned};
use super::session::SqlSession;
use super::settings::Settings;
use super::workers::Back;
use super::{Away, Sql, capture};

/// A connection that is to come back. It does when this is dropped, with its transaction rolled
/// back.
pub struct Lent {
    direct: Arc<Direct>,
    request: RequestId,
    run: u64,
    back: flume::Sender<Back>,
}

impl Lent {
    /// Begins the transaction, with default settings.
    pub fn begin(&self) -> Result<(), Error> {
        self.begin_with(&Settings::NONE)
    }

    /// Begins the transaction, with the settings of the session that it belongs to.
    pub fn begin_with(&self, settings: &Settings) -> Result<(), Error> {
        self.direct.begin(settings)
    }

    /// The connection, for the statements of the transaction.
    pub fn direct(&self) -> &Direct {
        &self.direct
    }

    /// Records this write with the commit of the open transaction, by [`Lent::end`] or
    /// [`Lent::run`].
    pub fn set_tag(&self, tag: WriteTag) {
        self.direct.set_write(tag.id());
    }

    /// Ends the transaction. Another one may begin after it.
    ///
    /// # Errors
    /// It was not committed.
    pub fn end(&self, commits: bool) -> Result<(), Error> {
        self.direct.end_transaction(commits)
    }

    /// Runs a piece of work of a transaction that had begun before. If that has ended it, the
    /// connection goes back with the outcome, which the shard tells when it may.
    pub fn run(&self, work: Work) -> Result<Option<Outcome>, Error> {
        let (outcome, is_open) = self.direct.run_work(work)?;
        if is_open {
            return Ok(Some(outcome));
        }
        self.return_with(outcome);
        Ok(None)
    }

    /// Gives the connection back with its transaction, which goes on at the core.
    pub fn return_open(self) {
        self.return_with(Outcome::Reply(Reply::Done));
    }

    fn return_with(&self, outcome: Outcome) {
        if let Some(session) = self.direct.take() {
            self.send_back(Finished {
                standing: session.standing(),
                session,
                outcome,
            });
        }
    }

    fn send_back(&self, finished: Finished) {
        // A shard that has stopped wants nothing back; the connection ends here.
        drop(self.back.send(Back::Returned(Returned {
            request: self.request,
            run: self.run,
            finished,
            stack: None,
        })));
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some((session, ended)) = self.direct.end(false) {
            self.send_back(finished(session, ended));
        }
    }
}

/// What has been committed in databases.
type Captures = Vec<(DatabaseId, Capture)>;

fn finished(session: Box<SqlSession>, ended: Result<Executed, Error>) -> Finished {
    Finished {
        standing: session.standing(),
        session,
        outcome: match ended {
            Ok(executed) => Outcome::Reply(Reply::Executed(executed)),
            Err(error) => Outcome::Failed(error),
        },
    }
}

impl Sql {
    /// Takes the connection back that a session has lent, if nobody has used it for so long.
    pub fn end_idle(&mut self, session: SessionId, time: Duration, why: Error) -> Option<Ran> {
        let (request, lent) = self.away.get(&session)?.lent.as_ref()?;
        let request = *request;
        let (session, ended) = lent.end_idle(time, why.clone())?;
        let finished = finished(session, ended.and(Err(why)));
        let away = self.away.remove(&request.session)?;
        Some(self.finish(request, finished, &away.databases))
    }

    /// Lends a connection for a session, with what has been committed in its database until now; or
    /// how the run has ended already.
    pub fn lend(
        &mut self,
        request: RequestId,
        may_write: MayWrite,
        back: &flume::Sender<Back>,
    ) -> Result<(Lent, Captures), Box<Ran>> {
        let ended = |outcome, standing| {
            Box::new(Ran {
                request,
                outcome,
                standing,
                captures: Vec::new(),
                ahead: Vec::new(),
            })
        };
        if let Some(Some(old)) = self.sessions.get(&request.session)
            && old.was_exposed()
            && let outcome @ Outcome::Failed(_) =
                self.connect(request.session, old.database_id, SessionOptions::HANDLE)
        {
            return Err(ended(outcome, Standing::default()));
        }
        let Some(place) = self.sessions.get_mut(&request.session) else {
            let outcome = Outcome::Failed(Error::NoDatabaseOpened);
            return Err(ended(outcome, Standing::default()));
        };
        let Some(session) = place.take() else {
            unreachable!("a session runs one request at a time")
        };
        if may_write == MayWrite::No {
            let standing = session.standing();
            *place = Some(session);
            return Err(ended(Outcome::NeedsWriteLock(Work::Lend), standing));
        }
        let lone = session.is_as_new() && !self.has_extensions;
        let writer = lone.then(|| self.writer_of(session.database_id));
        let session = match writer.flatten() {
            Some(mut writer) => {
                writer.run_for(session.access.clone());
                self.sessions.insert(request.session, Some(session));
                writer
            }
            None => session,
        };
        let mut session = session;
        session.end_delegation();
        session.was_lent = true;
        self.runs += 1;
        let databases = session.databases();
        let captures = capture(databases.iter());
        let stopper = Arc::clone(session.stopper());
        let direct = Arc::new(Direct::new(session, self.limits, true));
        let away = Away {
            databases,
            run: self.runs,
            writes: true,
            is_long: true,
            lent: Some((request, Arc::clone(&direct))),
            stopper,
        };
        self.away.insert(request.session, away);
        let lent = Lent {
            direct,
            request,
            run: self.runs,
            back: back.clone(),
        };
        Ok((lent, captures))
    }
}

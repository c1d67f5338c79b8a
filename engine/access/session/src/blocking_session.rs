//! A client's session for a blocking caller. It has no threads, and reconnects in the child of a
//! fork.

mod idle;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use ringlite_protocol::position::Position;
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    Error, RESULT_BYTES_MAX, Reply, Result, RowBatch, SessionOptions, Value, Work,
};
use rusqlite::ffi;

use crate::calls::Calls;
use crate::client::blocking::BlockingDriver;
use crate::client::{self, ClientSession, Cluster, Driver as _};
use crate::connect_error::connect_error;
use crate::exclusive::{ExclusiveSession as _, Replying};
use crate::scope::batched_query;
use crate::target::Target;

/// How often a read runs again, if its leader is lost between two batches.
const RESTARTS_MAX: usize = 3;

/// With two, the leader reads one batch while the one before it travels and is decoded.
const BATCHES_AHEAD: usize = 2;

/// A session that one thread uses at a time. Dropping it rolls back its transaction.
pub struct BlockingSession {
    session: Arc<ClientSession<BlockingDriver>>,
    /// Shared with its successors. Only a link to a target is kept for other sessions.
    lease: Option<Arc<Lease>>,
    /// Whether it comes from [`BlockingSession::connect`], and has run nothing yet.
    is_unused: bool,
    /// The calls for the next rows of the open query, in order. The last may come after its end.
    next_batches: VecDeque<Replying<'static>>,
}

/// Makes a link idle when its last session ends.
struct Lease(Arc<Target>, Arc<BlockingDriver>);

impl Drop for Lease {
    fn drop(&mut self) {
        if self.1.is_connected() {
            idle::keep(&self.0, &self.1);
        }
    }
}

/// Cancels the running statement of a [`BlockingSession`], from any thread.
#[derive(Clone)]
pub struct Interrupter(Weak<ClientSession<BlockingDriver>>);

impl Interrupter {
    /// Does nothing if no statement is running.
    pub fn interrupt(&self) {
        if let Some(session) = self.0.upgrade() {
            session.driver.cancel();
            session.interrupt();
            session.driver.flush();
        }
    }
}

impl BlockingSession {
    /// A session that connects at [`BlockingSession::open`], or at its first request. A call that
    /// waits polls `is_cancelled`, and is interrupted if that is true.
    pub fn new(
        cluster: Cluster,
        options: SessionOptions,
        is_cancelled: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let driver = BlockingDriver::new(cluster, Box::new(is_cancelled));
        Self::with_driver(Arc::new(driver), options)
    }

    fn with_driver(driver: Arc<BlockingDriver>, options: SessionOptions) -> Self {
        Self {
            session: Arc::new(ClientSession::with_driver(driver, options, Settings::NONE)),
            lease: None,
            is_unused: false,
            next_batches: VecDeque::new(),
        }
    }

    /// A session on a database that is created if it does not exist. It uses an idle link of this
    /// process if there is one, so all callers must pass the same `is_cancelled`.
    ///
    /// # Errors
    /// The login is rejected, or no leader is found in time.
    pub fn connect(target: Target, is_cancelled: fn() -> bool) -> Result<Self> {
        let mut this;
        if let Some(driver) = idle::take(&target) {
            this = Self::with_driver(driver, client::OPTIONS);
            this.session.remote.create_on_first_use();
        } else {
            let cluster = target
                .cluster()
                .map_err(|error| connect_error(error.into()))?;
            this = Self::new(cluster, client::OPTIONS, is_cancelled);
            this.open(true)?;
        }
        let driver = Arc::clone(&this.session.driver);
        this.lease = Some(Arc::new(Lease(Arc::new(target), driver)));
        this.is_unused = true;
        Ok(this)
    }

    /// See [`ClientSession::open`].
    ///
    /// # Errors
    /// Those of that method.
    pub fn open(&mut self, create: bool) -> Result<()> {
        self.session.driver.leave_parent();
        self.block_on(self.session.open(create))
    }

    /// A session that takes this one's place, with options that `adjust` may change. It gets the
    /// PRAGMAs and the counts, and fails until a reset if this one has private state.
    #[must_use]
    pub fn successor(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let mut options = self.session.scope.options;
        adjust(&mut options);
        let next = self.session.fork(options, self.calls().settings());
        next.calls.succeed(self.calls());
        if self.session.remote.creates() {
            next.remote.create_on_first_use();
        }
        Self {
            session: Arc::new(next),
            lease: self.lease.clone(),
            is_unused: self.is_unused,
            next_batches: VecDeque::new(),
        }
    }

    /// The state of its calls.
    pub fn calls(&self) -> &Calls {
        &self.session.calls
    }

    /// Its cluster.
    pub fn cluster(&self) -> &Cluster {
        self.session.driver.cluster()
    }

    /// What [`BlockingSession::connect`] was given.
    pub fn target(&self) -> Option<&Arc<Target>> {
        self.lease.as_ref().map(|lease| &lease.0)
    }

    /// A handle that cancels its statements.
    pub fn interrupter(&self) -> Interrupter {
        Interrupter(Arc::downgrade(&self.session))
    }

    /// Whether the caller has a transaction to end.
    pub fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// Whether its private state is known to be lost.
    pub fn has_lost_state(&mut self) -> bool {
        // A transaction of the parent is left for the next call to report.
        if !self.in_transaction() {
            self.session.driver.leave_parent();
        }
        self.session.has_lost_state()
    }

    /// Ends the session on the leader. The next call opens another, as after a leader change.
    pub fn close(&mut self) {
        self.discard_next_batches();
        self.session.side.forget();
        self.session.remote.close();
        self.session.driver.flush();
    }

    /// See [`ClientSession::reset`].
    pub fn reset(&mut self) {
        self.discard_next_batches();
        self.session.reset();
        self.session.driver.flush();
    }

    /// A position that includes everything that the session has committed.
    ///
    /// # Errors
    /// No leader is found in time.
    pub fn position(&mut self) -> Result<Position> {
        if self.session.remote.creates() {
            self.run(&Work::query("SELECT 1", Vec::new()))?;
        }
        self.cluster().position()
    }

    /// Runs SQL text on the leader, exactly once.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub fn run(&mut self, work: &Work) -> Result<Reply> {
        let is_in_parents_transaction = self.session.driver.leave_parent() && self.in_transaction();
        let is_unused = std::mem::take(&mut self.is_unused);
        let reply = match self.next_batches.pop_front_if(|_| *work == Work::Continue) {
            Some(next_batch) => self.block_on(next_batch),
            None => {
                self.discard_next_batches();
                self.block_on(self.session.run(work))
            }
        };
        if matches!(&reply, Ok(Reply::Rows(batch)) if !batch.complete) {
            self.request_next_batches();
        } else {
            self.discard_next_batches();
        }
        match reply {
            Err(Error::NotLeader { .. }) if is_in_parents_transaction => Err(Error::misuse(
                ffi::SQLITE_ABORT_ROLLBACK,
                "the transaction belongs to the process that forked this one: roll it back here, \
                 and begin a new one",
            )),
            // The login of an idle link ends when its password is set again, also to the same one.
            Err(error) if is_unused && error.code() == ffi::SQLITE_AUTH => {
                self.session.driver.disconnect();
                self.run(work)
            }
            // Nothing has depended on the database that was there before.
            Err(Error::DatabaseGone { .. }) if is_unused => {
                self.close();
                self.session.remote.create_on_first_use();
                self.run(work)
            }
            reply => reply,
        }
    }

    /// Runs a statement, and returns all its rows. Those of a read come in batches, so they need
    /// little of the leader's memory, and it produces them while they are decoded here.
    ///
    /// # Errors
    /// Those of [`BlockingSession::run`]. Also fails if the rows exceed [`RESULT_BYTES_MAX`].
    pub fn query(&mut self, sql: &str, parameters: Vec<Value>) -> Result<RowBatch> {
        let work = batched_query(sql, parameters);
        let mut restarts_left = if self.in_transaction() {
            0
        } else {
            RESTARTS_MAX
        };
        loop {
            let first = self.run(&work)?.into_rows();
            match self.gather(first) {
                // The next leader runs it from the start.
                Err(Error::NotLeader { .. }) if restarts_left > 0 => restarts_left -= 1,
                all => return all,
            }
        }
    }

    fn gather(&mut self, mut all: RowBatch) -> Result<RowBatch> {
        if all.complete {
            return Ok(all);
        }
        let mut bytes = all.value_bytes();
        while !all.complete && bytes <= RESULT_BYTES_MAX && !self.session.driver.is_cancelled() {
            let batch = self.run(&Work::Continue)?.into_rows();
            (bytes, all.complete) = (bytes + batch.value_bytes(), batch.complete);
            all.rows.extend(batch.rows);
        }
        if !all.complete {
            // If this fails, the query has ended with its session.
            drop(self.run(&Work::Interrupt));
        }
        if bytes > RESULT_BYTES_MAX {
            return Err(Error::result_too_large());
        }
        all.complete.then_some(all).ok_or_else(Error::interrupted)
    }

    fn request_next_batches(&mut self) {
        // Without a link, a call would fail at once, and the machine would take that for seen.
        while self.next_batches.len() < BATCHES_AHEAD && self.cluster().open_link().is_some() {
            let session = Arc::clone(&self.session);
            let mut call: Replying<'_> =
                Box::pin(async move { session.run(&Work::Continue).await });
            // The first poll queues the request.
            if let Poll::Ready(reply) = call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                call = Box::pin(std::future::ready(reply));
            }
            self.next_batches.push_back(call);
        }
        self.session.driver.flush();
    }

    /// The next call must not wait for rows that nobody wants.
    fn discard_next_batches(&mut self) {
        if !self.next_batches.is_empty() {
            self.next_batches.clear();
            self.session.remote.interrupt();
        }
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.session
            .driver
            .block_on(future, || self.session.interrupt())
    }
}

impl Drop for BlockingSession {
    fn drop(&mut self) {
        self.close();
    }
}

//! Admission of tagged writes: fences, waiting for earlier attempts, and lookup.
//!
//! An attempt is looked up only when no other attempt of its write can still commit:
//!
//! - One of an earlier term runs only in that term, and this leader serves, so it has applied all
//!   that earlier terms will ever commit.
//! - One of this term that has not arrived yet is fenced.
//! - One that has arrived is awaited, and so is the commit of its records.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ringlite_raft::{EntryKind, FormatLevel, LogIndex, Role};

use crate::request::{RecordedWork, Reply, RequestId, SessionId, Standing, Until, Work};
use crate::writes::{Attempt, Lookup, Owner, Records, WriteId, WriteTag};
use crate::{BusyReason, Error, Replica};

/// How many writers can be fenced in one term. Beyond that, retries report an unknown outcome.
const FENCES_MAX: usize = 1 << 16;

/// The tagged requests of this leadership.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The admitted attempts, until their replies leave.
    running: BTreeMap<RequestId, Running>,
    /// Sessions between two batches of rows of a tagged write, which commits when it ends.
    streaming: BTreeMap<SessionId, Owner>,
    waiting: VecDeque<Waiting>,
    /// By writer: attempts below this sequence number and attempt number must not run.
    fences: BTreeMap<u64, (u32, u32)>,
}

#[derive(Debug)]
struct Running {
    id: WriteId,
    /// Whether an earlier attempt has committed a part of it.
    is_resumed: bool,
}

/// An attempt that waits for an earlier one.
#[derive(Debug)]
struct Waiting {
    request: RequestId,
    work: Work,
    tag: WriteTag,
    deadline: u64,
    /// The request that was running the earlier attempt, if one was.
    earlier: Option<RequestId>,
    /// The loan of a connection that may hold the earlier attempt. Its tags are not visible here
    /// before they are captured.
    loan: Option<RequestId>,
}

impl Retries {
    /// The reply to a request leaves.
    pub(super) fn released(&mut self, request: RequestId) {
        self.running.remove(&request);
    }

    pub(super) fn id_of(&self, request: RequestId) -> Option<WriteId> {
        self.running.get(&request).map(|running| running.id)
    }

    pub(super) fn is_resumed(&self, request: RequestId) -> bool {
        self.running.get(&request).is_some_and(|at| at.is_resumed)
    }

    /// A run of this request has ended.
    pub(super) fn ran(&mut self, request: RequestId, standing: &Standing) {
        if !standing.has_write_lock || standing.in_transaction {
            self.streaming.remove(&request.session);
        } else if let Some(id) = self.id_of(request) {
            self.streaming.insert(request.session, id.owner);
        }
    }

    pub(super) fn session_ended(&mut self, session: SessionId) {
        self.streaming.remove(&session);
    }

    /// Removes waiting attempts, by their session and deadline.
    pub(super) fn withdraw(&mut self, is_meant: impl Fn(SessionId, u64) -> bool) -> Vec<RequestId> {
        let mut withdrawn = Vec::new();
        self.waiting.retain(|waiting| {
            let is_meant = is_meant(waiting.request.session, waiting.deadline);
            withdrawn.extend(is_meant.then_some(waiting.request));
            !is_meant
        });
        withdrawn
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    fn is_fenced(&self, tag: &WriteTag) -> bool {
        let fence = self.fences.get(&tag.writer);
        fence.is_some_and(|fence| (tag.sequence, tag.number) < *fence)
    }

    /// Fences the attempts before `tag`. Returns false if there are too many fences.
    fn fence(&mut self, tag: &WriteTag) -> bool {
        if self.fences.len() >= FENCES_MAX && !self.fences.contains_key(&tag.writer) {
            return false;
        }
        let fence = self.fences.entry(tag.writer).or_default();
        *fence = (tag.sequence, tag.number).max(*fence);
        true
    }
}

impl Replica {
    /// Takes an attempt of a write at the serving leader.
    pub(super) fn write_once(&mut self, request: RequestId, work: Work, tag: WriteTag) {
        // Raft may have stepped down in this turn, and then already has the next term.
        let raft = self.raft.status();
        if raft.role != Role::Leader || (tag.term != raft.term && !mutation!(TagOfAnyTermRuns)) {
            return self.refuse(request, Error::NotLeader { leader: None });
        }
        let is_retry = tag.is_retry();
        if self.format_level() < FormatLevel::WRITE_IDS {
            return match (is_retry, tag.key) {
                (true, _) => self.answer(request, Ok(Reply::Expired), Until::Now),
                (false, Some(_)) => self.refuse(request, self.keys_unsupported()),
                (false, None) => self.run(request, work),
            };
        }
        let needs_fence = is_retry && tag.shares_term && !mutation!(RetryDoesNotFence);
        if needs_fence && !self.clients.retries.fence(&tag) {
            return self.answer(request, Ok(Reply::Expired), Until::Now);
        }
        self.admit(Waiting {
            request,
            work,
            tag,
            deadline: self.now + self.config.write_wait_ticks,
            earlier: None,
            loan: needs_fence.then(|| self.loan_beside(request)).flatten(),
        });
    }

    fn keys_unsupported(&self) -> Error {
        if self.common_format_level() >= FormatLevel::WRITE_IDS {
            return Error::busy(BusyReason::FormatLevelRising);
        }
        let what = format!(
            "idempotency keys require format level {}, and the cluster is at level {}: upgrade and \
             start all members, or send the request without a key",
            FormatLevel::WRITE_IDS,
            self.format_level()
        );
        Error::misuse(rusqlite::ffi::SQLITE_ERROR, what)
    }

    /// The request whose lent connection holds the write lock of this request's database.
    fn loan_beside(&self, request: RequestId) -> Option<RequestId> {
        let database = self.clients.sessions.get(&request.session)?.databases[0];
        let holder = self.clients.queues.holder(database)?;
        let holder = self.clients.sessions.get(&holder)?;
        Some(holder.long_run().filter(|_| holder.is_lent())?.request)
    }

    fn admit(&mut self, mut attempt: Waiting) {
        let (request, tag, id) = (attempt.request, attempt.tag, attempt.tag.id());
        if self.clients.retries.is_fenced(&tag) {
            return self.answer(request, Ok(Reply::Expired), Until::Now);
        }
        if tag.attempt == Attempt::First && tag.key.is_none() {
            return self.run_recorded(request, attempt.work, id, None);
        }
        let mut running = self.clients.retries.running.iter();
        attempt.earlier = running.find(|(_, at)| at.id == id).map(|(at, _)| *at);
        if self.must_wait(&attempt) && !mutation!(RetryOvertakes) {
            if self.clients.retries.waiting.len() >= self.config.write_queue_max {
                return self.refuse(request, earlier_attempt_runs());
            }
            return self.clients.retries.waiting.push_back(attempt);
        }
        let progress = match (self.writes.lookup(id, tag.after), tag.attempt) {
            (Lookup::Found(progress), _) => Some(progress.to_vec()),
            // A key that was evicted counts as new.
            (Lookup::Absent, Attempt::Retry) | (_, Attempt::First) => None,
            (Lookup::Absent, _) => {
                return self.answer(request, Ok(Reply::NotCommitted), Until::Confirmed);
            }
            (Lookup::Expired, _) => return self.answer(request, Ok(Reply::Expired), Until::Now),
        };
        self.run_recorded(request, attempt.work, id, progress);
    }

    fn must_wait(&self, attempt: &Waiting) -> bool {
        let (retries, owner) = (&self.clients.retries, attempt.tag.id().owner);
        let is_out = |loan: RequestId| {
            let session = self.clients.sessions.get(&loan.session);
            session.is_some_and(|at| at.long_run().is_some_and(|run| run.request == loan))
        };
        (attempt.earlier).is_some_and(|earlier| retries.running.contains_key(&earlier))
            || attempt.loan.is_some_and(is_out)
            || retries.streaming.values().any(|at| *at == owner)
            || self.speculation.has_record(owner)
    }

    fn run_recorded(
        &mut self,
        request: RequestId,
        work: Work,
        id: WriteId,
        progress: Option<Vec<u8>>,
    ) {
        if !matches!(work, Work::Execute(_) | Work::Query { .. } | Work::Batch(_)) {
            let what = "only statements can have a write id";
            return self.refuse(request, Error::misuse(rusqlite::ffi::SQLITE_MISUSE, what));
        }
        let is_resumed = progress.is_some();
        let running = &mut self.clients.retries.running;
        running.insert(request, Running { id, is_resumed });
        let recorded = RecordedWork {
            work,
            id,
            progress,
            has_changed_session: false,
        };
        self.run(request, Work::Recorded(Box::new(recorded)));
    }

    /// The position of the first waiting attempt whose earlier attempts are settled.
    pub(super) fn next_retry(&self) -> Option<usize> {
        let mut waiting = self.clients.retries.waiting.iter();
        waiting.position(|attempt| !self.must_wait(attempt))
    }

    pub(super) fn resume_retry(&mut self, position: usize) {
        let Some(attempt) = self.clients.retries.waiting.remove(position) else {
            return;
        };
        match self.is_flushing() {
            true => self.refuse(attempt.request, Error::Stopped),
            false => self.admit(attempt),
        }
    }

    /// Ends the waiting attempts of a session.
    pub(super) fn answer_retries(&mut self, session: SessionId, reply: &Result<Reply, Error>) {
        for request in self.clients.retries.withdraw(|at, _| at == session) {
            self.answer(request, reply.clone(), Until::Now);
        }
    }

    /// Rejects the attempts that have waited for too long.
    pub(super) fn expire_retries(&mut self) {
        let now = self.now;
        for request in self.clients.retries.withdraw(|_, deadline| deadline <= now) {
            self.refuse(request, earlier_attempt_runs());
        }
    }

    /// A tagged request is about to drop its database, which commits no pages. A record without
    /// progress keeps a retry from dropping a later database of that name.
    pub(super) fn record_deletion(&mut self, request: RequestId) {
        let id = self.clients.retries.id_of(request);
        let Some(id) = id.filter(|_| self.takes_proposals()) else {
            return;
        };
        self.seal_batch();
        let mut records = Records::default();
        records.add(id, Vec::new());
        let payload = self.with_records(self.raft.last().next(), Bytes::new(), records);
        self.propose_all(vec![(EntryKind::Data, payload)]);
    }

    /// Starts the table of writes if the entry that raised the format level is applied.
    pub(crate) fn start_write_table(&mut self) {
        if self.writes.start_index().is_some() {
            return;
        }
        let is_raised = |index: &LogIndex| {
            let configuration = self.raft.configuration_at(*index);
            configuration.is_some_and(|at| at.format_level() >= FormatLevel::WRITE_IDS)
        };
        let newest_first = (0..=self.applied.0).rev().map(LogIndex);
        if let Some(index) = newest_first.take_while(is_raised).last() {
            self.writes.start(index);
        }
    }
}

fn earlier_attempt_runs() -> Error {
    Error::busy(BusyReason::EarlierAttempt)
}

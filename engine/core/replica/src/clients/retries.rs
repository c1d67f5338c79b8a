//! Admission of tagged writes: fences, waiting for earlier attempts, and lookup.
//!
//! An attempt is looked up only when no other attempt of its write can still commit:
//!
//! - One of an earlier term runs only in that term, and this leader serves, so it has applied all
//!   that earlier terms will ever commit.
//! - One of this term that has not arrived yet is fenced.
//! - One that has arrived is awaited, and so is the commit of its records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringlite_entries::writes::{Lookup, WriteTable};
use ringlite_raft::{FormatLevel, Role};
use ringlite_types::{
    Attempt, BusyReason, Error, Owner, RecordedWork, Reply, RequestId, SessionId, StoredKey,
    TICK_MS, Work, WriteId, WriteTag,
};

use super::{Admission, Clients};
use crate::context::Context;
use crate::request::{ConnectionState, Until};

/// How many writers can be fenced in one term. Beyond that, retries report an unknown outcome.
const FENCES_MAX: usize = 1 << 16;

/// The tagged requests of this leadership.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The admitted attempts, until their replies are released.
    running: BTreeMap<RequestId, Running>,
    /// Sessions between two batches of rows of a tagged write, which commits when it ends.
    streaming: BTreeMap<SessionId, Owner>,
    waiting: VecDeque<Waiting>,
    /// By writer: attempts below this sequence number and attempt number must not run.
    fences: BTreeMap<u64, (u32, u32)>,
}

#[derive(Debug)]
struct Running {
    tag: WriteTag,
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
    /// The request whose borrowed connection may hold the earlier attempt. Its tags are not visible
    /// here before they are captured.
    borrower: Option<RequestId>,
}

impl Retries {
    /// Records that the reply to a request was released.
    pub(super) fn released(&mut self, request: RequestId) {
        self.running.remove(&request);
    }

    pub(super) fn id_of(&self, request: RequestId) -> Option<WriteId> {
        self.running.get(&request).map(|running| running.tag.id())
    }

    pub(super) fn is_resumed(&self, request: RequestId) -> bool {
        self.running.get(&request).is_some_and(|at| at.is_resumed)
    }

    /// A run of this request has ended.
    pub(super) fn ran(&mut self, request: RequestId, connection_state: &ConnectionState) {
        if !connection_state.has_write_lock || connection_state.in_transaction {
            self.streaming.remove(&request.session);
        } else if let Some(id) = self.id_of(request) {
            self.streaming.insert(request.session, id.owner);
        }
    }

    pub(super) fn session_ended(&mut self, session: SessionId) {
        self.streaming.remove(&session);
    }

    /// Removes waiting attempts, by their session.
    pub(super) fn withdraw(&mut self, matches: impl Fn(SessionId) -> bool) -> Vec<RequestId> {
        let mut withdrawn = Vec::new();
        self.waiting.retain(|waiting| {
            let matches = matches(waiting.request.session);
            withdrawn.extend(matches.then_some(waiting.request));
            !matches
        });
        withdrawn
    }

    /// Removes a waiting attempt. Returns whether there was one.
    pub(super) fn withdraw_request(&mut self, request: RequestId) -> bool {
        let position = self.waiting.iter().position(|at| at.request == request);
        position.and_then(|at| self.waiting.remove(at)).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.waiting.is_empty()
    }

    /// Fences all attempts of a cancelled write, since its sender retries if the reply is lost. So
    /// are those of other senders that wait with the same idempotency key. If there are too many
    /// fences, a retry is not admitted either.
    pub(super) fn cancel(&mut self, request: RequestId) {
        let Some(&Running { tag, .. }) = self.running.get(&request) else {
            return;
        };
        let waiting = self.waiting.iter().map(|attempt| attempt.tag);
        let duplicates = Vec::from_iter(waiting.filter(|other| other.id() == tag.id()));
        for tag in duplicates.into_iter().chain([tag]) {
            let number = u32::MAX;
            self.fence(&WriteTag { number, ..tag });
        }
    }

    fn is_full(&self) -> bool {
        self.fences.len() >= FENCES_MAX
    }

    fn is_fenced(&self, tag: &WriteTag) -> bool {
        let fence = self.fences.get(&tag.writer);
        fence.is_some_and(|fence| (tag.sequence, tag.number) < *fence)
    }

    /// Fences the attempts before `tag`. Returns false if there are too many fences.
    fn fence(&mut self, tag: &WriteTag) -> bool {
        if self.is_full() && !self.fences.contains_key(&tag.writer) {
            return false;
        }
        let fence = self.fences.entry(tag.writer).or_default();
        *fence = (tag.sequence, tag.number).max(*fence);
        true
    }
}

impl Clients {
    /// Handles an attempt of a write at the serving leader.
    pub(crate) fn write_once(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        writes: &WriteTable,
        request: RequestId,
        work: Work,
        tag: WriteTag,
    ) {
        // Raft may have stepped down in this iteration, and then already has the next term.
        let raft = context.raft.status();
        if raft.role != Role::Leader || (tag.term != raft.term && !mutation!(TagOfAnyTermRuns)) {
            return self.reject(context, request, Error::NotLeader { leader: None });
        }
        let needs_fence = tag.is_retry() && tag.shares_term && !mutation!(RetryDoesNotFence);
        if needs_fence && !self.retries.fence(&tag) {
            return self.respond(context, request, Ok(Reply::Expired), Until::Now);
        }
        self.admit(
            context,
            admission,
            writes,
            Waiting {
                request,
                work,
                tag,
                deadline: context.now + context.config.write_wait_ticks,
                earlier: None,
                borrower: needs_fence
                    .then(|| self.borrower_of_lock(request))
                    .flatten(),
            },
            self.retries.waiting.len(),
        );
    }

    /// The request whose borrowed connection holds the write lock of this request's database.
    fn borrower_of_lock(&self, request: RequestId) -> Option<RequestId> {
        let database = self.sessions.get(&request.session)?.databases[0];
        let holder = self.queues.holder(database)?;
        let holder = self.sessions.get(&holder)?;
        Some(holder.long_run().filter(|_| holder.is_borrowed())?.request)
    }

    /// Runs or looks up an attempt, unless it has to wait at this position in the queue.
    fn admit(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        writes: &WriteTable,
        mut attempt: Waiting,
        position: usize,
    ) {
        let (request, tag, id) = (attempt.request, attempt.tag, attempt.tag.id());
        if self.retries.is_fenced(&tag) {
            return self.respond(context, request, Ok(Reply::Expired), Until::Now);
        }
        if tag.attempt == Attempt::First && tag.key.is_none() {
            return self.run_recorded(context, admission, request, attempt.work, tag, None);
        }
        let mut running = self.retries.running.iter();
        attempt.earlier = running.find(|(_, at)| at.tag.id() == id).map(|(at, _)| *at);
        let mut ahead = self.retries.waiting.range(..position);
        let is_behind = ahead.any(|at| at.request.session == request.session);
        if (is_behind || self.must_wait(admission, &attempt)) && !mutation!(RetryOvertakes) {
            if self.retries.waiting.len() >= context.config.write_queue_max {
                return self.reject(context, request, earlier_attempt_runs());
            }
            return self.retries.waiting.insert(position, attempt);
        }
        let database = self
            .sessions
            .get(&request.session)
            .map(|it| it.databases[0]);
        let found = if database.is_some_and(|it| writes.is_key_from_before(id, it)) {
            Lookup::Absent
        } else {
            writes.lookup(id, tag.after)
        };
        let progress = match (found, tag.attempt) {
            (Lookup::Found(progress), _) => Some(progress.to_vec()),
            // A key without a record is new, unless its database has it.
            (Lookup::Absent, Attempt::Retry) | (_, Attempt::First) => None,
            (Lookup::Absent, _) => {
                return self.respond(context, request, Ok(Reply::NotCommitted), Until::Confirmed);
            }
            (Lookup::Expired, _) => {
                return self.respond(context, request, Ok(Reply::Expired), Until::Now);
            }
        };
        self.run_recorded(context, admission, request, attempt.work, tag, progress);
    }

    fn must_wait(&self, admission: &Admission<'_>, attempt: &Waiting) -> bool {
        let (retries, owner) = (&self.retries, attempt.tag.id().owner);
        let is_still_borrowed = |borrower: RequestId| {
            let session = self.sessions.get(&borrower.session);
            session.is_some_and(|at| at.long_run().is_some_and(|run| run.request == borrower))
        };
        (attempt.earlier).is_some_and(|earlier| retries.running.contains_key(&earlier))
            || attempt.borrower.is_some_and(is_still_borrowed)
            || retries.streaming.values().any(|at| *at == owner)
            || admission.has_uncommitted_record(owner)
    }

    fn run_recorded(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        request: RequestId,
        work: Work,
        tag: WriteTag,
        progress: Option<Vec<u8>>,
    ) {
        if !work.may_have_write_id() {
            let what = "only statements can have a write id";
            return self.reject(
                context,
                request,
                Error::misuse(rusqlite::ffi::SQLITE_MISUSE, what),
            );
        }
        let is_resumed = progress.is_some();
        let running = &mut self.retries.running;
        running.insert(request, Running { tag, is_resumed });
        let is_stored =
            context.format_level() >= FormatLevel::KEY_TABLES && matches!(work, Work::Batch(_));
        let key = tag.key.filter(|_| is_stored).map(|hash| StoredKey {
            hash,
            clock: context.config.raft.seed,
            clock_ms: context.now * TICK_MS,
        });
        let recorded = RecordedWork {
            work,
            key,
            id: tag.id(),
            progress,
            has_changed_session: false,
            has_committed: false,
        };
        self.run(
            context,
            admission,
            request,
            Work::Recorded(Box::new(recorded)),
        );
    }

    /// The position of the first waiting attempt whose earlier attempts are settled. Those of one
    /// session stay in order.
    pub(super) fn next_retry(&self, admission: &Admission<'_>) -> Option<usize> {
        let mut sessions = BTreeSet::new();
        self.retries.waiting.iter().position(|attempt| {
            sessions.insert(attempt.request.session) && !self.must_wait(admission, attempt)
        })
    }

    pub(super) fn resume_retry(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        writes: &WriteTable,
        position: usize,
    ) {
        let Some(attempt) = self.retries.waiting.remove(position) else {
            return;
        };
        if context.is_flushing {
            self.reject(context, attempt.request, Error::Stopped);
        } else {
            self.admit(context, admission, writes, attempt, position);
        }
    }

    /// Ends the waiting attempts of a session.
    pub(super) fn respond_to_retries(
        &mut self,
        context: &mut Context,
        session: SessionId,
        reply: &Result<Reply, Error>,
    ) {
        for request in self.retries.withdraw(|at| at == session) {
            self.respond(context, request, reply.clone(), Until::Now);
        }
    }

    /// Rejects the attempts that have waited for too long, and those that must not overtake them.
    pub(super) fn expire_retries(&mut self, context: &mut Context) {
        let waiting = self.retries.waiting.iter();
        let expired = waiting.filter(|attempt| attempt.deadline <= context.now);
        let sessions: BTreeSet<_> = expired.map(|attempt| attempt.request.session).collect();
        for request in self.retries.withdraw(|at| sessions.contains(&at)) {
            self.reject(context, request, earlier_attempt_runs());
        }
    }

    pub(crate) fn has_too_many_fences(&self) -> bool {
        self.retries.is_full()
    }

    pub(crate) fn write_id_of(&self, request: RequestId) -> Option<WriteId> {
        self.retries.id_of(request)
    }
}

fn earlier_attempt_runs() -> Error {
    Error::busy(BusyReason::EarlierAttempt)
}

#[cfg(test)]
mod tests {
    use ringlite_types::WriteIds;

    use super::*;

    #[test]
    fn a_full_table_of_fences_is_reported_and_still_serves_its_writers() {
        let (mut retries, tag) = (
            Retries::default(),
            WriteIds::new(0).begin().tag(Attempt::Retry),
        );
        for writer in 0..FENCES_MAX as u64 {
            assert!(!retries.is_full() && retries.fence(&WriteTag { writer, ..tag }));
        }
        assert!(retries.is_full() && retries.fence(&tag));
        assert!(!retries.fence(&WriteTag {
            writer: u64::MAX,
            ..tag
        }));
    }
}

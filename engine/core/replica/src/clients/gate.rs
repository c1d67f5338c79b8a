//! The gate, which holds each response until it is safe to release.
//!
//! A reply is released when (a) the commit index has reached the newest entry in its read snapshot,
//! and (b) leadership was confirmed at or after its request arrived. The commit of an entry that
//! was proposed after the arrival gives both. Otherwise a ReadIndex round gives (b) (Raft thesis,
//! section 6.4). A request that a follower has forwarded counts as that follower's response to such
//! a round, because it reports the follower's term at a time after the call began. The reply to a
//! lone `BEGIN IMMEDIATE` is [exempt](super::early_begin) if it would have to wait for (a).
//!
//! A rejection means that the request had no effect, and is released immediately. But a script
//! commits one statement after another, and may be rejected in between, while it waits for a thread
//! or for the write lock. So the gate tracks each request's writes until its reply is released, and
//! reports an unknown outcome instead of a rejection if there were any.

use std::collections::{BTreeMap, BTreeSet};

use ringlite_raft::{LogIndex, NodeId, ReadId, Role, Term};
use ringlite_types::{
    DatabaseId, Error, ErrorKind, Reply, RequestId, SessionId, SessionReport, StatementResult,
    TransactionState,
};
use ringlite_vfs::WalPosition;

use super::early_begin::is_success;
use super::retries::Retries;
use super::{Clients, INTERNAL_SERIAL};
use crate::Effect;
use crate::context::Context;
use crate::databases::{Catalogue, SnapshotContent};
use crate::positions::Positions;
use crate::request::{Replied, Until};
use crate::speculation::Speculation;

/// The commits of a request.
#[derive(Debug, Default)]
struct Written {
    /// The end of its last commit in each database.
    ends: Positions,
    /// The end of its first commit, which can reach the log before the others.
    first: Option<(DatabaseId, WalPosition)>,
    /// Whether any of them is in the log. If leadership is lost, the next leader may or may not
    /// commit that. Commits that are only in the batch are lost with leadership.
    is_in_log: bool,
}

/// A reply that waits.
#[derive(Debug)]
struct Held {
    request: RequestId,
    reply: Result<Reply, Error>,
    /// The request that began the transaction which holds the reply's snapshot. Once this reply is
    /// released, later statements of that transaction need no confirmation of their own.
    confirms: Option<RequestId>,
    /// The session's transaction when the reply was made.
    transaction: TransactionState,
    /// The rest of its state at that time. Later runs may never commit.
    report: Option<SessionReport>,
}

/// The result of a run, as it reaches the gate.
pub(super) struct RunReply {
    pub(super) request: RequestId,
    pub(super) reply: Result<Reply, Error>,
    /// The databases in which the run has seen a commit that is not captured yet.
    pub(super) ahead: Vec<DatabaseId>,
    pub(super) needs_confirmation: bool,
}

/// The reply of a run, with the positions that it has read.
#[derive(Debug)]
struct Seen {
    held: Held,
    positions: Positions,
    /// The databases in which its position is ahead of the captures.
    ahead: Vec<DatabaseId>,
    needs_confirmation: bool,
}

/// All replies that wait, by the event that they wait for.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The requests that have written something, until their replies are released.
    written: BTreeMap<RequestId, Written>,
    /// Replies that have seen a commit which was not captured yet.
    ahead: Vec<Seen>,
    /// Replies that have seen a commit in the batch.
    by_batch: Vec<Seen>,
    /// Replies that wait for leadership to be confirmed, and then for an entry.
    by_round: BTreeMap<ReadId, Vec<(LogIndex, Held)>>,
    /// Replies by the entry whose commit they await. The number keeps those for one entry in order.
    by_commit: BTreeMap<(LogIndex, u64), Held>,
    held_count: u64,
    /// The last round that was sent. Each has a new id, so that a late response to an earlier one
    /// cannot count.
    last_round: ReadId,
    /// The round that was sent for the requests now being handled, and whether it has confirmed
    /// leadership yet.
    round: Option<(ReadId, bool)>,
    /// Requests whose sender and this node are a quorum in this term, until their replies are
    /// released.
    confirmed_by_sender: BTreeSet<RequestId>,
}

impl Gate {
    /// Whether no reply waits.
    pub(super) fn is_empty(&self) -> bool {
        self.ahead.is_empty()
            && self.by_batch.is_empty()
            && self.by_round.is_empty()
            && self.by_commit.is_empty()
    }

    /// The requests that have written something and whose replies are not released yet.
    pub(super) fn writers(&self) -> impl Iterator<Item = &RequestId> {
        self.written.keys()
    }

    /// Whether this request is one of them.
    pub(super) fn has_written(&self, request: RequestId) -> bool {
        self.written.contains_key(&request)
    }

    /// Records that a commit of this request is in the batch.
    pub(crate) fn captured(&mut self, by: RequestId, database: DatabaseId, end: WalPosition) {
        let written = self.written.entry(by).or_default();
        written.ends.raise(database, end);
        written.first.get_or_insert((database, end));
    }

    /// Records that an entry was proposed for this request.
    pub(super) fn proposed(&mut self, by: RequestId) {
        self.written.entry(by).or_default().is_in_log = true;
    }

    /// Whether replies wait for a round that is not sent yet.
    pub(super) fn needs_round(&self) -> bool {
        self.by_round.contains_key(&self.next_round())
    }

    fn next_round(&self) -> ReadId {
        ReadId(self.last_round.0 + 1)
    }
}

/// Whether a run was stopped. Its earlier statements may have committed.
fn is_stop(error: &Error) -> bool {
    error.is_interrupt() || error.kind() == ErrorKind::SnapshotTooOld
}

/// The reply for an error that means "no effect". If the request did have an effect, the reply
/// reports an unknown outcome instead.
fn rejection_reply(
    retries: &Retries,
    request: RequestId,
    has_written: bool,
    error: Error,
) -> Result<Reply, Error> {
    if !has_written && !retries.is_resumed(request) {
        return Err(error);
    }
    if is_stop(&error) && retries.id_of(request).is_some() {
        // A retry would resume a request that was cancelled or has timed out.
        Ok(Reply::Expired)
    } else {
        Err(Error::OutcomeUnknown)
    }
}

/// The newest content of the snapshots at these positions, all of which are captured.
fn content_of(
    catalogue: &Catalogue,
    speculation: &Speculation,
    positions: &Positions,
) -> SnapshotContent {
    let contents = positions.iter().map(|(database, position)| {
        let is_in_batch = speculation.batch().changes(database);
        let state = catalogue.get(database);
        state.map_or(SnapshotContent::Committed, |state| {
            state.content_of(position, is_in_batch)
        })
    });
    contents.max().unwrap_or(SnapshotContent::Committed)
}

/// The error in a reply whose request an operator has cancelled.
fn cancellation_in(reply: &Result<Reply, Error>) -> Option<&Error> {
    let error = match reply {
        Ok(Reply::Batch { answers, .. }) => match answers.last()? {
            (StatementResult::Failed(error), _) => error,
            _ => return None,
        },
        reply => reply.as_ref().err()?,
    };
    error.is_cancellation().then_some(error)
}

impl Clients {
    /// Responds to a request with a reply that does not come from a run.
    pub(crate) fn respond(
        &mut self,
        context: &mut Context,
        request: RequestId,
        reply: Result<Reply, Error>,
        until: Until,
    ) {
        let (index, needs_confirmation) = match until {
            Until::Now => (LogIndex::ZERO, false),
            Until::Confirmed => (LogIndex::ZERO, true),
            Until::AllOfTheLog => (context.raft.last(), true),
            Until::Committed(index) => (index, false),
        };
        let (mut transaction, mut report) = (TransactionState::None, None);
        if let Some(session) = self.sessions.get_mut(&request.session) {
            session.held += 1;
            transaction = session.transaction_after(request);
            // This reply does not wait for the session's runs, which may never commit.
            report = Some(SessionReport::default());
            if session.unpark(request) {
                self.freed.push_back(request.session);
            }
        }
        let held = Held {
            request,
            reply,
            confirms: None,
            transaction,
            report,
        };
        self.hold(context, held, index, needs_confirmation);
    }

    /// Responds to a request with the result of its run.
    pub(super) fn respond_to_run(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        run: RunReply,
    ) {
        let RunReply {
            request,
            reply,
            ahead,
            needs_confirmation,
        } = run;
        let session = self.sessions.get_mut(&request.session);
        let Some(session) = session.filter(|_| request.serial != INTERNAL_SERIAL) else {
            self.gate.written.remove(&request);
            self.gate.confirmed_by_sender.remove(&request);
            return;
        };
        if cancellation_in(&reply).is_some() {
            self.retries.cancel(request);
        }
        let written = self.gate.written.get(&request);
        let has_written = written.is_some();
        let reply = match reply {
            // SQLite checks for an interrupt once more after it has executed a COMMIT.
            Err(error) if error.denies_request() || is_stop(&error) => {
                rejection_reply(&self.retries, request, has_written, error)
            }
            reply => reply,
        };
        // A batch without statements has read nothing, even if it has begun a transaction.
        let is_empty = matches!(&reply, Ok(Reply::Batch { answers, .. }) if answers.is_empty());
        let may_be_early = session.may_reply_early(request) && !has_written && is_success(&reply);
        session.has_ungated_counts = false;
        session.held += 1;
        let mut positions = session.connection_state.snapshots.clone();
        if let Some(written) = written {
            positions.raise_all(&written.ends);
        }
        let seen = Seen {
            held: Held {
                request,
                reply,
                confirms: session.snapshot_begun_by(),
                transaction: session.transaction_after(request),
                report: Some(session.report),
            },
            positions,
            ahead,
            // The commit of the request's own entry confirms leadership too.
            needs_confirmation: needs_confirmation && !has_written && !is_empty,
        };
        let is_uncommitted = || match content_of(catalogue, speculation, &seen.positions) {
            SnapshotContent::Committed => false,
            SnapshotContent::UpTo(index) => index > context.applied,
            SnapshotContent::Batch => true,
        };
        if !seen.ahead.is_empty() {
            self.gate.ahead.push(seen);
        } else if may_be_early && is_uncommitted() {
            let (held, confirms) = (seen.held, None);
            self.release(context, Held { confirms, ..held });
        } else {
            self.hold_seen(context, catalogue, speculation, seen);
        }
    }

    /// Ends a request early, or before it has begun, with an error that means "no effect". If it
    /// did have an effect, its outcome is reported as unknown.
    pub(crate) fn reject(&mut self, context: &mut Context, request: RequestId, error: Error) {
        if request.serial == INTERNAL_SERIAL {
            self.gate.written.remove(&request);
            return;
        }
        let until = match error {
            // The entry that drops or replaces the database may not be committed yet.
            Error::DatabaseGone { .. } if context.serving => Until::AllOfTheLog,
            _ => Until::Now,
        };
        let has_written = self.gate.has_written(request);
        let reply = rejection_reply(&self.retries, request, has_written, error);
        self.respond(context, request, reply, until);
    }

    /// Rejects the requests whose replies have seen an uncaptured commit in a database that is
    /// being dropped or replaced. Such a commit will never be in an entry.
    pub(super) fn reject_ahead_in(
        &mut self,
        context: &mut Context,
        database: DatabaseId,
        error: &Error,
    ) {
        let ahead = &mut self.gate.ahead;
        let waiting = ahead.extract_if(.., |seen| seen.ahead.contains(&database));
        for seen in waiting.collect::<Vec<_>>() {
            self.reject(context, seen.held.request, error.clone());
        }
    }

    /// Rejects all requests whose replies wait, because the batch will never become an entry.
    pub(super) fn reject_held(&mut self, context: &mut Context, error: &Error) {
        let gate = &mut self.gate;
        let is_lost = |written: &Written| !written.is_in_log || mutation!(UnknownToldAsRefused);
        gate.written.retain(|_, written| !is_lost(written));
        gate.round = None;
        gate.confirmed_by_sender.clear();
        let by_round = std::mem::take(&mut gate.by_round).into_values().flatten();
        let by_batch = std::mem::take(&mut gate.by_batch).into_iter();
        let mut held: Vec<_> = by_batch.map(|seen| seen.held).collect();
        held.extend(std::mem::take(&mut gate.by_commit).into_values());
        held.extend(by_round.map(|(_, held)| held));
        held.extend(gate.ahead.drain(..).map(|seen| seen.held));
        for held in held {
            // After `error`, the next leader would run a cancelled request, or the rest of it.
            if held.reply == Ok(Reply::Expired) {
                self.respond(context, held.request, held.reply, Until::Now);
            } else {
                let error = cancellation_in(&held.reply).unwrap_or(error);
                self.reject(context, held.request, error.clone());
            }
        }
    }

    /// Advances the replies whose snapshots are captured up to `position`. Without a position it
    /// advances all of them, because the run that committed has ended.
    pub(super) fn recheck_ahead(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        database: DatabaseId,
        position: Option<WalPosition>,
    ) {
        let ahead = &mut self.gate.ahead;
        for seen in ahead.iter_mut() {
            if position.is_none() || seen.positions.get(database) <= position {
                seen.ahead.retain(|ahead| *ahead != database);
            }
        }
        let captured = ahead.extract_if(.., |seen| seen.ahead.is_empty());
        for seen in captured.collect::<Vec<_>>() {
            self.hold_seen(context, catalogue, speculation, seen);
        }
    }

    /// Records that the batch's commits up to `ends` are now in the log.
    pub(crate) fn batch_sealed(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        ends: &Positions,
    ) {
        for written in self.gate.written.values_mut() {
            let mut all = written.ends.iter().chain(written.first);
            written.is_in_log |= all.any(|(database, end)| ends.get(database) >= Some(end));
        }
        for seen in std::mem::take(&mut self.gate.by_batch) {
            if mutation!(AnsweredBeforeCommit) {
                self.release(context, seen.held);
            } else {
                self.hold_seen(context, catalogue, speculation, seen);
            }
        }
    }

    /// Releases the replies that wait for entries up to `up_to`.
    pub(crate) fn release_committed(&mut self, context: &mut Context, up_to: LogIndex) {
        while let Some(first) = self.gate.by_commit.first_entry()
            && first.key().0 <= up_to
        {
            let held = first.remove();
            self.release(context, held);
        }
    }

    /// Sends a round of heartbeats for the requests that have arrived, before they run. It covers
    /// the requests that are handled until [`Clients::end_round`]. Returns whether it sent one.
    pub(crate) fn begin_round(&mut self, context: &mut Context) -> bool {
        let needs_no_round =
            context.config.raft.lease_ticks > 0 || context.raft.configuration().voter_count() == 1;
        if needs_no_round || !context.serving || context.raft.role() != Role::Leader {
            return false;
        }
        self.send_round(context);
        self.gate.round = Some((self.gate.last_round, false));
        true
    }

    /// Records that the requests handled from now on arrived after the round was sent.
    pub(crate) fn end_round(&mut self) {
        self.gate.round = None;
    }

    /// Sends the round that replies wait for.
    pub(crate) fn send_round(&mut self, context: &mut Context) {
        let id = self.gate.next_round();
        self.gate.last_round = id;
        context.raft.step(ringlite_raft::Input::ReadIndex { id });
    }

    /// Advances the replies that wait for this round, which has confirmed leadership.
    pub(crate) fn round_confirmed(&mut self, context: &mut Context, id: ReadId) {
        if let Some((round, is_confirmed)) = &mut self.gate.round {
            *is_confirmed |= *round == id;
        }
        for (index, held) in self.gate.by_round.remove(&id).unwrap_or_default() {
            self.hold(context, held, index, false);
        }
    }

    /// Handles an [`Input::Forwarded`](crate::Input::Forwarded).
    pub(crate) fn forwarded(
        &mut self,
        context: &Context,
        request: RequestId,
        by: NodeId,
        term: Term,
    ) {
        if context.serving && context.raft.is_confirmed_by(by, term) {
            self.gate.confirmed_by_sender.insert(request);
        }
    }

    pub(crate) fn is_confirmed_by_sender(&self, request: RequestId) -> bool {
        self.gate.confirmed_by_sender.contains(&request)
    }

    pub(crate) fn awaits_round(&self) -> bool {
        self.gate.by_commit.is_empty() && !self.gate.by_round.is_empty()
    }

    /// Whether the session is in a transaction whose snapshot needs no further confirmation.
    pub(crate) fn is_confirmed(&self, session: SessionId) -> bool {
        let transaction = self.sessions.get(&session).and_then(|at| at.transaction);
        transaction.is_some_and(|at| at.is_confirmed)
    }

    /// Holds the reply of a run that has seen only captured commits.
    fn hold_seen(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        seen: Seen,
    ) {
        let index = match content_of(catalogue, speculation, &seen.positions) {
            SnapshotContent::Committed => LogIndex::ZERO,
            SnapshotContent::UpTo(index) => index,
            SnapshotContent::Batch => {
                assert!(
                    !speculation.batch().is_empty(),
                    "a snapshot holds only known commits"
                );
                // The commit of the entry that it waits for confirms leadership too.
                self.gate.by_batch.push(Seen {
                    needs_confirmation: false,
                    ..seen
                });
                return;
            }
        };
        self.hold(context, seen.held, index, seen.needs_confirmation);
    }

    /// Holds a reply until the entry `index` is committed and, if needed, leadership is confirmed.
    fn hold(
        &mut self,
        context: &mut Context,
        held: Held,
        index: LogIndex,
        needs_confirmation: bool,
    ) {
        let is_committed = index <= context.applied;
        let needs_round = needs_confirmation
            && !self.is_confirmed_by_sender(held.request)
            && !(mutation!(ReadWithoutRound) && is_committed);
        let round = match self.gate.round {
            Some((_, true)) => None,
            Some((sent, false)) => Some(sent),
            None => Some(self.gate.next_round()),
        };
        if let Some(round) = round.filter(|_| needs_round) {
            let index = if mutation!(UncommittedRead) {
                LogIndex::ZERO
            } else {
                index
            };
            let waiting = self.gate.by_round.entry(round).or_default();
            waiting.push((index, held));
        } else if is_committed {
            self.release(context, held);
        } else {
            self.gate.held_count += 1;
            let place = (index, self.gate.held_count);
            self.gate.by_commit.insert(place, held);
        }
    }

    /// Releases a reply whose conditions are met.
    fn release(&mut self, context: &mut Context, held: Held) {
        self.gate.written.remove(&held.request);
        self.gate.confirmed_by_sender.remove(&held.request);
        self.retries.released(held.request);
        let mut session = self.sessions.get_mut(&held.request.session);
        if let Some(session) = &mut session {
            session.released(held.confirms, context.now);
        }
        let transaction = match session {
            Some(session) if !session.phase.is_lost() || mutation!(SuccessReportsLoss) => {
                session.transaction_after(held.request)
            }
            _ if matches!(held.reply, Err(Error::DatabaseGone { .. })) => TransactionState::None,
            // A reply does not report a later loss, which its caller would overlook without an
            // error. The next request gets that error.
            _ => held.transaction,
        };
        context.effects.push_back(Effect::Reply {
            request: held.request,
            replied: Replied {
                reply: held.reply,
                transaction,
                report: held.report,
            },
        });
    }
}

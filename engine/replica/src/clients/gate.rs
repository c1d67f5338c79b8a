//! The gate, which holds each response until it is safe to release.
//!
//! A reply leaves when (a) the commit index has reached the newest entry in the snapshot that it
//! saw, and (b) leadership was confirmed at or after its request arrived. An entry that was
//! proposed after the arrival gives both with its commit; otherwise a ReadIndex round gives (b)
//! (Raft thesis, section 6.4).
//!
//! A refusal says that nothing was done, and waits for nothing. A script commits one statement
//! after the other, and may be refused in between, while it waits for a thread or for the write
//! lock. So the gate knows what each request has written until its reply leaves. Who has written
//! anything hears that the outcome is unknown.

use std::collections::BTreeMap;

use ringlite_raft::{LogIndex, ReadId, Role};
use ringlite_vfs::WalPosition;

use super::INTERNAL_SERIAL;
use super::retries::Retries;
use crate::databases::SnapshotContent;
use crate::positions::Positions;
use crate::request::{Reply, RequestId, SessionId, TransactionState, Until};
use crate::{DatabaseId, Effect, Error, Replica};

/// What a request has written.
#[derive(Debug, Default)]
struct Written {
    /// The ends of the last of its commits.
    ends: Positions,
    /// The end of the first, which can reach the log before them.
    first: Option<(DatabaseId, WalPosition)>,
    /// Whether something of it is in the log: should leadership be lost, the next leader may commit
    /// it or not. What is only in the batch is lost with leadership.
    is_in_log: bool,
}

/// A reply that waits.
#[derive(Debug)]
struct Held {
    request: RequestId,
    reply: Result<Reply, Error>,
    /// Who has begun the transaction that keeps the reply's snapshot in use: its later statements
    /// need no confirmation of their own once this reply has left.
    confirms: Option<RequestId>,
}

/// The reply of a run, with what it has seen.
#[derive(Debug)]
struct Seen {
    held: Held,
    positions: Positions,
    /// The databases whose position there is ahead of the captures.
    ahead: Vec<DatabaseId>,
    needs_confirmation: bool,
}

/// Every reply that waits, and what it waits for.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The requests that have written something, until their replies leave.
    written: BTreeMap<RequestId, Written>,
    /// Replies that have seen a commit which was not captured yet.
    ahead: Vec<Seen>,
    /// Replies that have seen what is in the batch.
    by_batch: Vec<Seen>,
    /// Replies that wait for leadership to be confirmed, and then for an entry.
    by_round: BTreeMap<ReadId, Vec<(LogIndex, Held)>>,
    /// By the entry to be committed; the number keeps replies for one entry in order.
    by_commit: BTreeMap<(LogIndex, u64), Held>,
    held_count: u64,
    /// The last round that was sent. Each has a fresh id, so that no late answer to an earlier one
    /// can count.
    last_round: ReadId,
    /// The round that was sent for the requests that are being taken, and whether it has confirmed
    /// leadership already.
    round: Option<(ReadId, bool)>,
}

impl Gate {
    /// Whether no reply waits.
    pub(super) fn is_empty(&self) -> bool {
        self.ahead.is_empty()
            && self.by_batch.is_empty()
            && self.by_round.is_empty()
            && self.by_commit.is_empty()
    }

    /// The requests that have written something and whose replies have not left.
    pub(super) fn writers(&self) -> impl Iterator<Item = &RequestId> {
        self.written.keys()
    }

    /// Whether this request is one of them.
    pub(super) fn has_written(&self, request: RequestId) -> bool {
        self.written.contains_key(&request)
    }

    /// A commit of this request is in the batch.
    pub(crate) fn captured(&mut self, by: RequestId, database: DatabaseId, end: WalPosition) {
        let written = self.written.entry(by).or_default();
        written.ends.raise(database, end);
        written.first.get_or_insert((database, end));
    }

    /// What this request asks for is in the log.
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

/// The reply for an error which says that nothing was done, unless something was.
fn denial(
    retries: &Retries,
    request: RequestId,
    has_written: bool,
    error: Error,
) -> Result<Reply, Error> {
    if !has_written && !retries.is_resumed(request) {
        return Err(error);
    }
    match error.is_interrupt() && retries.id_of(request).is_some() {
        // A retry would resume what was cancelled or has timed out.
        true => Ok(Reply::Expired),
        false => Err(Error::OutcomeUnknown),
    }
}

/// What the rest of the replica asks of the gate.
impl Replica {
    /// Answers a request with what no run has given.
    pub(crate) fn answer(&mut self, request: RequestId, reply: Result<Reply, Error>, until: Until) {
        let (index, needs_confirmation) = match until {
            Until::Now => (LogIndex::ZERO, false),
            Until::Confirmed => (LogIndex::ZERO, true),
            Until::AllOfTheLog => (self.raft.last(), true),
            Until::Committed(index) => (index, false),
        };
        if let Some(session) = self.clients.sessions.get_mut(&request.session) {
            session.held += 1;
        }
        let held = Held {
            request,
            reply,
            confirms: None,
        };
        self.hold(held, index, needs_confirmation);
    }

    /// Answers a request with what its run has given. In the databases `ahead` the run has seen
    /// more than was captured.
    pub(super) fn answer_run(
        &mut self,
        request: RequestId,
        reply: Result<Reply, Error>,
        ahead: Vec<DatabaseId>,
        needs_confirmation: bool,
    ) {
        let session = self.clients.sessions.get_mut(&request.session);
        let Some(session) = session.filter(|_| request.serial != INTERNAL_SERIAL) else {
            self.clients.gate.written.remove(&request);
            return;
        };
        let written = self.clients.gate.written.get(&request);
        let has_written = written.is_some();
        let reply = match reply {
            // SQLite looks for an interrupt once more when it has carried a COMMIT out.
            Err(error) if error.denies_request() || error.is_interrupt() => {
                denial(&self.clients.retries, request, has_written, error)
            }
            reply => reply,
        };
        session.held += 1;
        let mut positions = session.standing.snapshots.clone();
        if let Some(written) = written {
            positions.raise_all(&written.ends);
        }
        let seen = Seen {
            held: Held {
                request,
                reply,
                confirms: session.snapshot_begun_by(),
            },
            positions,
            ahead,
            // The entry of what the request has written confirms leadership too.
            needs_confirmation: needs_confirmation && !has_written,
        };
        match seen.ahead.is_empty() {
            true => self.hold_seen(seen),
            false => self.clients.gate.ahead.push(seen),
        }
    }

    /// Ends a request early, or before it has begun, with an error that says that nothing was done.
    /// If something was, its outcome is unknown.
    pub(crate) fn refuse(&mut self, request: RequestId, error: Error) {
        if request.serial == INTERNAL_SERIAL {
            self.clients.gate.written.remove(&request);
            return;
        }
        let until = match error {
            // What ends the database may not be committed yet.
            Error::DatabaseGone { .. } if self.serving => Until::AllOfTheLog,
            _ => Until::Now,
        };
        let has_written = self.clients.gate.has_written(request);
        let reply = denial(&self.clients.retries, request, has_written, error);
        self.answer(request, reply, until);
    }

    /// A database ends: a commit in it that was not captured by now will be in no entry. Refuses
    /// the requests whose replies have seen one.
    pub(super) fn refuse_ahead_in(&mut self, database: DatabaseId, error: &Error) {
        let ahead = &mut self.clients.gate.ahead;
        let waiting = ahead.extract_if(.., |seen| seen.ahead.contains(&database));
        for seen in waiting.collect::<Vec<_>>() {
            self.refuse(seen.held.request, error.clone());
        }
    }

    /// The batch will never be an entry, and no reply that waits will leave: refuses their
    /// requests.
    pub(super) fn refuse_held(&mut self, error: &Error) {
        let gate = &mut self.clients.gate;
        let is_lost = |written: &Written| !written.is_in_log || mutation!(UnknownToldAsRefused);
        gate.written.retain(|_, written| !is_lost(written));
        gate.round = None;
        let by_round = std::mem::take(&mut gate.by_round).into_values().flatten();
        let by_batch = std::mem::take(&mut gate.by_batch).into_iter();
        let mut held: Vec<_> = by_batch.map(|seen| seen.held).collect();
        held.extend(std::mem::take(&mut gate.by_commit).into_values());
        held.extend(by_round.map(|(_, held)| held));
        held.extend(gate.ahead.drain(..).map(|seen| seen.held));
        for held in held {
            self.refuse(held.request, error.clone());
        }
    }

    /// Lets replies go on whose snapshots are captured up to `position`; all of them if there is
    /// none, because the run that committed has ended.
    pub(super) fn look_ahead_again(&mut self, database: DatabaseId, position: Option<WalPosition>) {
        let ahead = &mut self.clients.gate.ahead;
        for seen in ahead.iter_mut() {
            if position.is_none() || seen.positions.get(database) <= position {
                seen.ahead.retain(|ahead| *ahead != database);
            }
        }
        let captured = ahead.extract_if(.., |seen| seen.ahead.is_empty());
        for seen in captured.collect::<Vec<_>>() {
            self.hold_seen(seen);
        }
    }

    /// Something of the batch is in the log: what these databases had committed by then.
    pub(crate) fn batch_sealed(&mut self, ends: &Positions) {
        for written in self.clients.gate.written.values_mut() {
            let mut all = written.ends.iter().chain(written.first);
            written.is_in_log |= all.any(|(database, end)| ends.get(database) >= Some(end));
        }
        for seen in std::mem::take(&mut self.clients.gate.by_batch) {
            match mutation!(AnsweredBeforeCommit) {
                true => self.release(seen.held),
                false => self.hold_seen(seen),
            }
        }
    }

    /// The commit index has reached `up_to`.
    pub(crate) fn release_committed(&mut self, up_to: LogIndex) {
        let waiting = self.clients.gate.by_commit.split_off(&(up_to.next(), 0));
        for held in std::mem::replace(&mut self.clients.gate.by_commit, waiting).into_values() {
            self.release(held);
        }
    }

    /// Has leadership confirmed for requests that have arrived and may need it, before they are
    /// run: until [`Replica::end_round`] what is taken are these. Returns whether a round is to be
    /// sent.
    pub(crate) fn begin_round(&mut self) -> bool {
        let answers_alone =
            self.config.raft.lease_ticks > 0 || self.raft.configuration().voter_count() == 1;
        if answers_alone || !self.serving || self.raft.role() != Role::Leader {
            return false;
        }
        self.send_round();
        self.clients.gate.round = Some((self.clients.gate.last_round, false));
        true
    }

    /// What is taken from now on has come after the round was sent.
    pub(crate) fn end_round(&mut self) {
        self.clients.gate.round = None;
    }

    /// Sends the round that replies wait for.
    pub(crate) fn send_round(&mut self) {
        let id = self.clients.gate.next_round();
        self.clients.gate.last_round = id;
        self.raft.step(ringlite_raft::Input::ReadIndex { id });
    }

    /// A round has confirmed leadership.
    pub(crate) fn round_confirmed(&mut self, id: ReadId) {
        if let Some((round, is_confirmed)) = &mut self.clients.gate.round {
            *is_confirmed |= *round == id;
        }
        for (index, held) in self.clients.gate.by_round.remove(&id).unwrap_or_default() {
            self.hold(held, index, false);
        }
    }

    /// Whether clients wait for the answers to a round, and for nothing else.
    pub fn awaits_round(&self) -> bool {
        self.clients.gate.by_commit.is_empty() && !self.clients.gate.by_round.is_empty()
    }

    /// Whether the session is in a transaction whose snapshot needs no other confirmation.
    pub(crate) fn is_confirmed(&self, session: SessionId) -> bool {
        let transaction = self
            .clients
            .sessions
            .get(&session)
            .and_then(|at| at.transaction);
        transaction.is_some_and(|at| at.is_confirmed)
    }
}

/// How a reply gets through.
impl Replica {
    /// Holds the reply of a run that has seen nothing but what was captured.
    fn hold_seen(&mut self, seen: Seen) {
        let contents = seen.positions.iter().map(|(database, position)| {
            let is_in_batch = self.speculation.batch().changes(database);
            let state = self.databases.catalogue().get(database);
            state.map_or(SnapshotContent::Committed, |state| {
                state.content_of(position, is_in_batch)
            })
        });
        let index = match contents.max().unwrap_or(SnapshotContent::Committed) {
            SnapshotContent::Committed => LogIndex::ZERO,
            SnapshotContent::UpTo(index) => index,
            SnapshotContent::Batch => {
                assert!(
                    !self.speculation.batch().is_empty(),
                    "a snapshot is of known commits"
                );
                // The entry that it waits for will confirm leadership, too.
                self.clients.gate.by_batch.push(Seen {
                    needs_confirmation: false,
                    ..seen
                });
                return;
            }
        };
        self.hold(seen.held, index, seen.needs_confirmation);
    }

    /// Holds a reply until the entry `index` is committed, and leadership is confirmed if it needs
    /// that.
    fn hold(&mut self, held: Held, index: LogIndex, needs_confirmation: bool) {
        let is_committed = index <= self.applied;
        let needs_round = needs_confirmation && !(mutation!(ReadWithoutRound) && is_committed);
        let round = match self.clients.gate.round {
            Some((_, true)) => None,
            Some((sent, false)) => Some(sent),
            None => Some(self.clients.gate.next_round()),
        };
        if let Some(round) = round.filter(|_| needs_round) {
            let index = match mutation!(UncommittedRead) {
                true => LogIndex::ZERO,
                false => index,
            };
            let waiting = self.clients.gate.by_round.entry(round).or_default();
            waiting.push((index, held));
        } else if is_committed {
            self.release(held);
        } else {
            self.clients.gate.held_count += 1;
            let place = (index, self.clients.gate.held_count);
            self.clients.gate.by_commit.insert(place, held);
        }
    }

    /// Lets a reply go: what it waited for has happened.
    fn release(&mut self, held: Held) {
        self.clients.gate.written.remove(&held.request);
        self.clients.retries.released(held.request);
        let mut transaction = TransactionState::None;
        if let Some(session) = self.clients.sessions.get_mut(&held.request.session) {
            session.released(held.confirms, self.now);
            transaction = session.transaction_after(held.request);
        }
        self.effects.push_back(Effect::Reply {
            request: held.request,
            reply: held.reply,
            transaction,
        });
    }
}

//! The open streams of this node.
//!
//! All threads share one table: its limit is per node, and a stream's large requests run on the
//! HTTP thread while its others run on its shard.

use std::collections::{HashMap, VecDeque};
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_router::StreamSession;
use ringlite_runtime::executor;
use ringlite_sql::memory::{Charge, Consumer};
use ringlite_types::{Account, SessionCounts};
use ringlite_users::{Permissions, Users};
use rustix::rand::{GetRandomFlags, getrandom};

use super::baton::{Baton, SERIALS, State};
use super::errors::Problem;
use crate::relay::Attempt;

/// Each has a session of about 150 KB.
const STREAMS_MAX: usize = 512;
/// How long a stream is kept that a new one can replace, and one with a transaction or other state.
const REPLACEABLE_IDLE_MAX: Duration = Duration::from_secs(10);
const IDLE_MAX: Duration = Duration::from_secs(60);
/// At the limit, a new stream ends one of its own user that has been idle for this long.
const CROWDED_IDLE_MAX: Duration = Duration::from_secs(5);
const RETIRED_MAX: usize = 4_096;
const RETRIES_MAX: usize = 512;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a stream.
pub(super) struct Stream {
    /// `None` once the session has ended. Later statements fail rather than autocommit.
    pub(super) session: Option<StreamSession>,
    pub(super) texts: HashMap<i32, Arc<str>>,
    /// Their size.
    pub(super) text_memory: Charge,
    /// Whether the open transaction began with `READONLY`.
    pub(super) is_read_only: bool,
    /// Set if an error has rolled back a transaction that the client has not ended yet.
    pub(super) abort: Option<Abort>,
}

/// Where a transaction has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Abort {
    /// The client may retry its `BEGIN` without a rollback.
    AtBegin,
    Later,
}

impl Stream {
    /// As the client sees it.
    pub(super) fn in_transaction(&self) -> bool {
        self.abort.is_some() || (self.session.as_ref()).is_some_and(StreamSession::in_transaction)
    }

    fn state(&self) -> State {
        match &self.session {
            _ if self.in_transaction() => State::InTransaction,
            Some(session) if session.is_replaceable() && self.texts.is_empty() => {
                State::with_counts(session.counts())
            }
            _ => State::Other,
        }
    }
}

struct Slot {
    account: Account,
    database: String,
    /// That of the only valid baton.
    serial: u64,
    /// Its last request, if another node has relayed that.
    relayed: Option<Attempt>,
    /// The stream and the time of its last request; `None` while a request runs.
    idle: Option<(Stream, Instant)>,
}

impl Slot {
    fn has_expired(&self, idle_max: Duration, replaceable_idle_max: Duration) -> bool {
        (self.idle.as_ref()).is_some_and(|(stream, used_at)| match stream.state() {
            State::Replaceable(_) => used_at.elapsed() >= replaceable_idle_max,
            _ => used_at.elapsed() >= idle_max,
        })
    }
}

#[derive(Default)]
pub(crate) struct Streams(Mutex<Table>);

#[derive(Default)]
struct Table {
    slots: HashMap<u64, Slot>,
    /// The ids that were closed or replaced most recently, whose batons must not open a stream.
    retired: VecDeque<u64>,
    /// The most recent retries of relayed requests, whose earlier attempts may still arrive.
    retries: VecDeque<Attempt>,
    /// The version of the users with which the idle streams were last checked.
    users_version: u64,
    /// Whether [`Streams::expire`] is running.
    is_watched: bool,
}

impl Table {
    /// Ends the stream in which an earlier attempt of a relayed request has run. Its response is
    /// lost, so the request's `baton` does not count as used.
    fn end_earlier_attempt(
        &mut self,
        attempt: Attempt,
        baton: Option<Baton>,
    ) -> Result<(), Problem> {
        if self.retries.iter().any(|retry| retry.supersedes(attempt)) {
            return Err(Problem::stream_expired());
        }
        if attempt.is_retry() {
            let is_lost = |slot: &Slot| slot.relayed.is_some_and(|last| attempt.supersedes(last));
            self.slots.retain(|_, slot| !is_lost(slot));
            self.retired
                .retain(|id| baton.is_none_or(|baton| baton.id != *id));
            if self.retries.len() == RETRIES_MAX {
                self.retries.pop_front();
            }
            self.retries.push_back(attempt);
        }
        Ok(())
    }
}

/// A stream while one request runs in it. Dropping it ends the stream.
pub(super) struct Lease {
    pub(super) stream: Stream,
    place: Option<Place>,
    streams: Arc<Streams>,
    /// The id in the request's baton, which is retired if the stream gets another one or none.
    continued: Option<u64>,
}

/// Frees a slot unless its stream is back in it.
struct Place {
    streams: Arc<Streams>,
    id: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        let slots = &mut self.streams.lock().slots;
        if slots.get(&self.id).is_some_and(|slot| slot.idle.is_none()) {
            slots.remove(&self.id);
        }
    }
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, Table> {
        lock(&self.0)
    }

    /// Takes the stream of a baton, or opens one. One that `closes` with its first request does not
    /// count towards the limit.
    pub(super) fn lease(
        self: &Arc<Self>,
        users: &Arc<Users>,
        baton: Option<&str>,
        owner: (Account, &str),
        relayed: Option<Attempt>,
        closes: bool,
    ) -> Result<Lease, Problem> {
        let version = users.version();
        if std::mem::replace(&mut self.lock().users_version, version) != version {
            self.end_unauthorized(users);
        }
        let baton = baton.map(Baton::from_str).transpose()?;
        if let Some(attempt) = relayed {
            self.lock().end_earlier_attempt(attempt, baton)?;
        }
        // The client does not know of a retry that only closes the stream, and keeps its baton.
        let continued = baton.filter(|_| !relayed.is_some_and(Attempt::is_retry));
        let mut counts = SessionCounts::default();
        if let Some(baton) = baton {
            if let Some(stream) = self.take(baton, owner, relayed)? {
                let place = Some(self.place(baton.id));
                return Ok(self.new_lease(stream, place, continued));
            }
            if self.lock().retired.contains(&baton.id) {
                return Err(Problem::baton_reused());
            }
            counts = match baton.state {
                State::Replaceable(counts) => counts,
                State::InTransaction | State::Other => return Err(Problem::stream_expired()),
            };
        }
        let place = (!closes)
            .then(|| self.add(users, owner, relayed))
            .transpose()?;
        let stream = Stream {
            session: Some(StreamSession::new(owner.0, owner.1, counts)),
            texts: HashMap::new(),
            text_memory: Charge::new(Consumer::PreparedStatements, 0),
            is_read_only: false,
            abort: None,
        };
        Ok(self.new_lease(stream, place, continued))
    }

    fn new_lease(
        self: &Arc<Self>,
        stream: Stream,
        place: Option<Place>,
        baton: Option<Baton>,
    ) -> Lease {
        Lease {
            stream,
            place,
            streams: Arc::clone(self),
            continued: baton.map(|baton| baton.id),
        }
    }

    fn retire(&self, id: u64) {
        let retired = &mut self.lock().retired;
        if retired.len() == RETIRED_MAX {
            retired.pop_front();
        }
        retired.push_back(id);
    }

    /// `None` if the stream has ended.
    fn take(
        &self,
        baton: Baton,
        owner: (Account, &str),
        relayed: Option<Attempt>,
    ) -> Result<Option<Stream>, Problem> {
        let slots = &mut self.lock().slots;
        let Some(slot) = slots.get_mut(&baton.id) else {
            return Ok(None);
        };
        if (slot.account, &*slot.database) != owner {
            let message = "the baton belongs to another user or database";
            return Err(Problem::new("BATON_INVALID", message));
        }
        let Some((stream, _)) = slot.idle.take_if(|_| slot.serial == baton.serial) else {
            return Err(Problem::baton_reused());
        };
        slot.serial = (slot.serial + 1) % SERIALS;
        slot.relayed = relayed;
        Ok(Some(stream))
    }

    fn add(
        self: &Arc<Self>,
        users: &Arc<Users>,
        (account, database): (Account, &str),
        relayed: Option<Attempt>,
    ) -> Result<Place, Problem> {
        let mut table = self.lock();
        let slots = &mut table.slots;
        if slots.len() >= STREAMS_MAX {
            slots.retain(|_, slot| !slot.has_expired(IDLE_MAX, Duration::ZERO));
        }
        if slots.len() >= STREAMS_MAX
            && let Some(id) = yielding(slots, account)
        {
            slots.remove(&id);
        }
        let mut id = [0; size_of::<u64>()];
        if slots.len() >= STREAMS_MAX || getrandom(&mut id, GetRandomFlags::empty()).is_err() {
            return Err(Problem::too_many_streams());
        }
        let slot = Slot {
            account,
            database: database.to_owned(),
            serial: 0,
            relayed,
            idle: None,
        };
        let id = u64::from_le_bytes(id);
        slots.insert(id, slot);
        if !std::mem::replace(&mut table.is_watched, true) {
            executor::spawn(Arc::clone(self).expire(Arc::clone(users))).detach();
        }
        Ok(self.place(id))
    }

    fn place(self: &Arc<Self>, id: u64) -> Place {
        let streams = Arc::clone(self);
        Place { streams, id }
    }

    /// Ends the idle streams of accounts that have lost all permissions in their database. That
    /// includes a deleted user and a changed password.
    fn end_unauthorized(&self, users: &Users) {
        let is_allowed = |slot: &Slot| {
            users.permissions(slot.account, Some(&slot.database)) != Permissions::NONE
        };
        let slots = &mut self.lock().slots;
        slots.retain(|_, slot| slot.idle.is_none() || is_allowed(slot));
    }

    /// Ends idle streams until none is left.
    async fn expire(self: Arc<Self>, users: Arc<Users>) {
        loop {
            executor::sleep(EXPIRY_INTERVAL).await;
            self.end_unauthorized(&users);
            let mut table = self.lock();
            (table.slots).retain(|_, slot| !slot.has_expired(IDLE_MAX, REPLACEABLE_IDLE_MAX));
            if table.slots.is_empty() {
                table.is_watched = false;
                return;
            }
        }
    }
}

/// The stream that ends so that `account` can open one at the limit: the longest idle one of the
/// account that holds most. No account yields to one that would then hold more.
fn yielding(slots: &HashMap<u64, Slot>, account: Account) -> Option<u64> {
    let mut held = HashMap::<Account, usize>::new();
    for slot in slots.values() {
        *held.entry(slot.account).or_default() += 1;
    }
    let own = held.get(&account).copied().unwrap_or(0);
    let candidates = slots.iter().filter_map(|(id, slot)| {
        let (count, idle_for) = (held[&slot.account], slot.idle.as_ref()?.1.elapsed());
        let yields = count > own + 1 || count >= own && idle_for >= CROWDED_IDLE_MAX;
        yields.then_some((count, idle_for, *id))
    });
    candidates.max().map(|(.., id)| id)
}

impl Lease {
    /// Returns the next baton, unless the request `closes` the stream.
    pub(super) fn end(self, closes: bool) -> Option<Baton> {
        let place = self.place.as_ref().filter(|_| !closes);
        if let Some(id) = self
            .continued
            .filter(|id| place.is_none_or(|place| place.id != *id))
        {
            self.streams.retire(id);
        }
        let Some(place) = place else {
            self.stream
                .session
                .into_iter()
                .for_each(StreamSession::close);
            return None;
        };
        let slots = &mut place.streams.lock().slots;
        let slot = slots.get_mut(&place.id)?;
        let baton = Baton {
            id: place.id,
            serial: slot.serial,
            state: self.stream.state(),
        };
        // Without a session it still has a baton: after a null one, clients would continue their
        // transaction in a new stream.
        if self.stream.session.is_some() {
            slot.idle = Some((self.stream, Instant::now()));
        }
        Some(baton)
    }
}

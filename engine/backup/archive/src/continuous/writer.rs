//! Backs up a shard's committed state, once in each interval.
//!
//! A round spools the changed pages of all databases as of one log index, uploads a file for each
//! database, and then commits them together in the manifest. No pin is held during a request.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, or};
use ringlite_node::shard::backup::{PinRequest, PinnedShard};
use ringlite_node::shard::commands::{ShardCommand, query};
use ringlite_node::startup::NodeHandle;
use ringlite_runtime::boot_clock::uptime;
use ringlite_types::{DatabaseId, LogIndex};
use ringlite_vfs::{Database, PageSet, PastState, VfsError};

use super::claim::{Claimant, GRACE_PERIOD};
use super::context::{PIN_TIME_MAX, Progress, ShardBackup, Task, try_in_parallel};
use super::settings::disagreements;
use super::stopwatch::Stopwatch;
use super::tracked::Tracked;
use crate::clock::Stamp;
use crate::error::{Error, Result};
use crate::manifest::{Manifest, Timeline};
use crate::moment::Moment;
use crate::pages::Spool;

/// More than this of the database files is read without pins, which would let the WAL grow.
const PINNED_FILE_BYTES_MAX: u64 = 4 << 20;
/// After so many passes without pins the rest is read with them, whatever its size.
const UNPINNED_PASSES_MAX: usize = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The last round of a stop is retried this often, until the stop cancels it.
const LAST_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A committed state of the shard.
#[derive(Clone, Copy)]
struct State {
    index: u64,
    term: Option<u64>,
    /// The state has every commit that was acknowledged before this uptime.
    complete_at: Duration,
    /// It has no commit that is later than this wall time, which was read at the uptime `taken_at`.
    time: Moment,
    taken_at: Duration,
}

/// A database with unread pages, and those of them that its file has.
struct Unread {
    id: u64,
    database: Database,
    state: PastState,
    in_file: PageSet,
}

pub(super) struct Writer<'a> {
    shard: &'a ShardBackup<'a>,
    node: &'a NodeHandle,
    /// Disconnects when the node stops.
    stopping: &'a flume::Receiver<()>,
    claimant: Claimant<'a>,
    /// By database id.
    databases: BTreeMap<u64, Tracked>,
    /// They have taken note of all commits up to here.
    tracked_index: LogIndex,
    /// The manifest after the last round, if that has stored everything up to `tracked_index`.
    complete: Weak<Manifest>,
    /// It outlives a failed upload, so that the next round reads only newer changes.
    spool: Option<Spool>,
    /// The moment of the last upload. A failed one may have taken the names of its files.
    attempted: Moment,
    /// Whether the store has failed in the last round. No pages are read until it responds.
    has_store_failed: bool,
    /// The node's number of conflicts at the start of the last round.
    conflict_count: u64,
    /// Whether the node is stopping, so that this round is the last.
    is_last_round: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        shard: &'a ShardBackup<'a>,
        node: &'a NodeHandle,
        stopping: &'a flume::Receiver<()>,
    ) -> Self {
        Self {
            shard,
            node,
            stopping,
            claimant: Claimant::new(shard, &node.data),
            databases: BTreeMap::new(),
            tracked_index: LogIndex::ZERO,
            complete: Weak::new(),
            spool: None,
            attempted: Moment(0),
            has_store_failed: false,
            conflict_count: 0,
            is_last_round: false,
        }
    }

    /// Runs until the shard has halted, or for one more round after `stopping` disconnects.
    pub(super) fn run(mut self) {
        let interval = self.shard.context.settings.interval;
        let leadership = self.shard.handle.readers.leadership();
        let mut retry_delay = FIRST_RETRY_DELAY;
        while !leadership.is_stopped() {
            self.is_last_round = self.stopping.is_disconnected();
            let leadership_changes = leadership.next_change();
            let began = Instant::now();
            let outcome = self.round();
            self.shard.report(Task::Writing, outcome.as_ref().err());
            self.publish_warnings();
            let delay = match &outcome {
                Err(error) if self.is_last_round && self.retries_last_round(error) => {
                    std::thread::sleep(LAST_RETRY_DELAY);
                    continue;
                }
                _ if self.is_last_round => return,
                Ok(Some(complete_at)) => {
                    // The next state should be stored within an interval of this one.
                    let margin = (2 * began.elapsed()).clamp(interval / 10, interval / 2);
                    (interval - margin).saturating_sub(uptime().saturating_sub(*complete_at))
                }
                Ok(None) => GRACE_PERIOD / 2,
                Err(_) => retry_delay,
            };
            retry_delay = match outcome {
                Ok(_) => FIRST_RETRY_DELAY,
                Err(_) => (2 * retry_delay).min(interval),
            };
            let stops = async { self.stopping.recv_async().await.unwrap_or(()) };
            let pause = self.shard.handle.link.pause(delay);
            block_on(or(leadership_changes, or(stops, pause)));
        }
    }

    /// A follower stops immediately, so that the leader knows whether a quorum remains.
    fn retries_last_round(&self, error: &Error) -> bool {
        let leads = self.shard.handle.readers.leadership().is_serving();
        let may_pass = !matches!(error, Error::Conflict(_));
        may_pass && leads && self.shard.context.check_running().is_ok()
    }

    /// The first shard's writer reports for all.
    fn publish_warnings(&self) {
        if self.shard.number > 0 {
            return;
        }
        let manifest = self.shard.manifest();
        let mut warnings = manifest.as_deref().map(disagreements).unwrap_or_default();
        if manifest.is_some() && !Moment::now().is_plausible() {
            warnings.push("the clock is not set, so the backup stores wrong times: set it".into());
        }
        self.node.shards.set_warnings("backup", warnings);
    }

    /// Returns the uptime up to which the backup is complete, if this node writes it.
    fn round(&mut self) -> Result<Option<Duration>> {
        if self.take_doubts() && self.shard.manifest().is_some() {
            self.shard.check_claim()?;
        }
        // The other nodes may have stopped first, and a claim needs a leader.
        let keeps_claim = self.is_last_round && self.shard.manifest().is_some();
        if !keeps_claim && !self.claimant.claim(self.attempted, self.is_last_round)? {
            if self.claimant.stands_by() {
                self.forget();
            }
            return Ok(None);
        }
        let backed_up = self.back_up();
        match &backed_up {
            Ok(at) => self.shard.set_progress(|_| {
                let is_final = self.is_last_round;
                Some(Progress {
                    is_final,
                    ..Progress::complete_at(*at)
                })
            }),
            // The spool may lack pages that count as read.
            Err(Error::Local(_)) => self.forget(),
            // The claim stays, since maintenance needs it to free a full store.
            Err(Error::Store(_) | Error::Unreadable(_)) => self.has_store_failed = true,
            Err(_) => {}
        }
        backed_up.map(Some)
    }

    /// Whether the stored manifest has to be checked, which a round without uploads does not do.
    fn take_doubts(&mut self) -> bool {
        // What has changed another shard's manifest may have changed this one too.
        let count = self.shard.context.conflict_count.load(Ordering::Relaxed);
        let has_conflict = std::mem::replace(&mut self.conflict_count, count) != count;
        // A node that has stepped down may find its successor's claim, which is no failure.
        let leads = self.shard.handle.readers.leadership().is_serving();
        std::mem::take(&mut self.has_store_failed) || has_conflict || self.is_last_round && leads
    }

    fn forget(&mut self) {
        (self.databases, self.spool) = (BTreeMap::new(), None);
        (self.tracked_index, self.complete) = (LogIndex::ZERO, Weak::new());
    }

    fn back_up(&mut self) -> Result<Duration> {
        let manifest = self.shard.manifest().ok_or(Error::Unavailable)?;
        if let Some(complete_at) = self.confirm_unchanged(&manifest)? {
            return Ok(complete_at);
        }
        let open = manifest.timelines.iter().filter(|it| it.end.is_none());
        let continued: HashMap<_, _> = (open.clone().filter_map(|it| Some((it.id?, it)))).collect();
        // Another writer may have continued a timeline meanwhile.
        let is_outdated =
            |id: &u64, it: &mut Tracked| it.tip() != continued.get(id).map(|it| it.tip);
        if self.databases.extract_if(.., is_outdated).count() > 0 {
            self.tracked_index = LogIndex::ZERO;
        }
        let state = match self.read(&continued) {
            // The database was dropped, or the node has lost its leadership.
            Err(Error::Database(VfsError::Removed { .. } | VfsError::RolledBack { .. })) => {
                return Err(Error::Unavailable);
            }
            state => state?,
        };
        let stamp = self.stamp(&manifest, state);
        let exists = |id| self.databases.contains_key(&id);
        let has_ended = |it: &Timeline| !it.is_omitted && !it.id.is_some_and(exists);
        let has_news = manifest.oldest().is_none() || open.clone().any(has_ended);
        let uploaded = self.upload(&continued, stamp)?;
        let has_news = has_news || !uploaded.is_empty();
        if has_news {
            let exists = |id| self.databases.contains_key(&id);
            self.shard.update(|current| {
                // Maintenance may have found a timeline damaged meanwhile.
                if !open_ids(current).eq(open_ids(&manifest)) {
                    return Err(Error::Unavailable);
                }
                commit(current, (state, stamp), uploaded, exists);
                Ok(())
            })?;
            (self.shard).set_stopwatch(Stopwatch::exact(stamp.moment, state.taken_at));
            if stamp.period.is_some_and(|it| it.is_step) {
                warn!(
                    "the clock has jumped to {}: restores to times near a jump may be ambiguous",
                    stamp.time
                );
            }
        }
        for tracked in self.databases.values_mut() {
            tracked.committed(stamp.moment);
        }
        self.spool = None;
        if !has_news {
            self.complete = Arc::downgrade(&manifest);
        }
        Ok(state.complete_at)
    }

    /// The uptime up to which the backup is complete, if neither the shard nor the manifest has
    /// changed since a round without news. An idle shard then needs no work for each database.
    fn confirm_unchanged(&mut self, manifest: &Arc<Manifest>) -> Result<Option<Duration>> {
        let complete = std::mem::take(&mut self.complete);
        if !complete.ptr_eq(&Arc::downgrade(manifest)) {
            return Ok(None);
        }
        let (state, _) = self.pin_state(self.changes_only())?;
        if state.index != self.tracked_index.0 {
            return Ok(None);
        }
        self.complete = complete;
        Ok(Some(state.complete_at))
    }

    fn changes_only(&self) -> PinRequest {
        PinRequest {
            changed_since: self.tracked_index,
            others: Vec::new(),
        }
    }

    fn stamp(&self, manifest: &Manifest, state: State) -> Stamp {
        let (time, expected) = (state.time, self.shard.stopwatch().at(state.taken_at));
        let stamp_after = |floor: Moment| {
            if manifest.oldest().is_none() && time > floor {
                // The first state has no earlier one that its time could contradict.
                Stamp {
                    moment: time,
                    time,
                    period: None,
                }
            } else {
                manifest.clock.stamp(time, expected, floor)
            }
        };
        let stamp = stamp_after(manifest.newest);
        // An upload that has failed under a wrong clock must not move the moments.
        if self.attempted >= stamp.moment && self.attempted.since(stamp.moment) < PIN_TIME_MAX {
            stamp_after(self.attempted)
        } else {
            stamp
        }
    }

    /// Uploads a file for each changed database, and returns their timelines.
    fn upload(
        &mut self,
        continued: &HashMap<u64, &Timeline>,
        stamp: Stamp,
    ) -> Result<Vec<Timeline>> {
        let context = self.shard.context;
        let changed = self.databases.iter_mut().filter(|(_, it)| it.has_changed());
        let changed: Vec<_> = changed.collect();
        if !changed.is_empty() {
            self.attempted = stamp.moment;
        }
        let (uploaded, outcome) = try_in_parallel(changed, |(id, tracked)| {
            let spool = self.spool.as_ref().expect("changes are in the spool");
            Ok((
                *id,
                tracked.upload(*id, continued.get(id).copied(), stamp, spool, context)?,
            ))
        });
        if outcome.is_err() {
            // In a full store, each retry would take more of the space that retention frees.
            let discard = |(id, it): &(u64, Timeline)| self.databases[id].discard(it, context);
            drop(uploaded.iter().try_for_each(discard));
        }
        outcome.map(|()| uploaded.into_iter().map(|(_, it)| it).collect())
    }

    /// Brings all tracked databases to one committed state.
    ///
    /// Large amounts are first read from the database files without pins. Only the pages in the
    /// WAL, and those that have changed meanwhile, are left for the last pass.
    fn read(&mut self, continued: &HashMap<u64, &Timeline>) -> Result<State> {
        let context = self.shard.context;
        let mut passes = 0;
        loop {
            let (state, unread, has_changes) = self.pin(continued)?;
            let file_bytes = |it: &Unread| {
                u64::from(it.in_file.count()) * u64::from(it.database.page_size().bytes())
            };
            let is_small = unread.iter().map(file_bytes).sum::<u64>() <= PINNED_FILE_BYTES_MAX;
            let is_last = self.databases.values().all(Tracked::is_aligned)
                && (is_small || passes >= UNPINNED_PASSES_MAX);
            let spool = match &mut self.spool {
                _ if !has_changes => return Ok(state),
                Some(spool) => spool,
                empty => empty.insert(Spool::create(&context.scratch)?),
            };
            let mut unpinned = Vec::new();
            for it in unread {
                let tracked = self.databases.get_mut(&it.id).expect("it was just pinned");
                let in_file = if is_last {
                    PageSet::default()
                } else {
                    it.in_file
                };
                if is_last || !tracked.is_aligned() {
                    tracked.read_pinned((&it.database, &it.state), &in_file, spool, context)?;
                }
                unpinned.push((it.id, it.database, in_file));
            }
            if is_last {
                return Ok(state);
            }
            for (id, database, pages) in unpinned {
                let tracked = self.databases.get_mut(&id).expect("it was just pinned");
                tracked.read_file(&database, &pages, spool, context)?;
            }
            self.align(continued)?;
            passes += 1;
        }
    }

    /// Confirms and pins the committed state.
    fn pin_state(&self, wanted: PinRequest) -> Result<(State, PinnedShard)> {
        let (handle, complete_at) = (&self.shard.handle, uptime());
        let pinned = block_on(async {
            // Without a quorum, the applied state is still committed, and the newest there is.
            if !self.is_last_round {
                // A stop must not wait for a quorum that has gone: its last round follows.
                let stop = async { self.stopping.recv_async().await.is_ok() };
                let is_confirmed = or(async { handle.catch_up(None).await.is_ok() }, stop);
                is_confirmed.await.then_some(())?;
            } else if !handle.readers.leadership().is_serving() {
                drop(handle.catch_up(None).await);
            }
            query(&handle.commands, |reply| {
                ShardCommand::PinDatabases(wanted, reply)
            })
            .await
            .ok()?
            .ok()
        });
        let (time, taken_at) = (Moment::now(), uptime());
        let pinned = pinned.filter(|_| taken_at - complete_at <= PIN_TIME_MAX);
        let pinned = pinned.ok_or(Error::Unavailable)?;
        let state = State {
            index: pinned.applied.0,
            term: pinned.applied_term,
            complete_at,
            time,
            taken_at,
        };
        Ok((state, pinned))
    }

    /// Pins the databases that have changed or have unread pages, and forgets the dropped ones.
    fn pin_changed(&mut self) -> Result<(State, PinnedShard)> {
        let unread = (self.databases.iter()).filter(|(_, it)| it.has_unread_pages());
        let (state, pinned) = self.pin_state(PinRequest {
            others: unread.map(|(id, _)| DatabaseId(LogIndex(*id))).collect(),
            ..self.changes_only()
        })?;
        let new = (pinned.databases.keys()).filter(|id| !self.databases.contains_key(&id.0.0));
        if self.databases.len() + new.count() == pinned.count {
            return Ok((state, pinned));
        }
        drop(pinned);
        let (state, all) = self.pin_state(PinRequest::default())?;
        (self.databases).retain(|id, _| all.databases.contains_key(&DatabaseId(LogIndex(*id))));
        Ok((state, all))
    }

    /// Takes note of the committed state. Only databases with unread pages stay pinned. Also
    /// returns whether there is anything to read or upload.
    fn pin(&mut self, continued: &HashMap<u64, &Timeline>) -> Result<(State, Vec<Unread>, bool)> {
        let ((state, pinned), mut unread) = (self.pin_changed()?, Vec::new());
        for (DatabaseId(LogIndex(id)), pin) in pinned.databases {
            let tracked = self.databases.entry(id).or_insert_with(|| {
                let tip = continued.get(&id).map(|timeline| timeline.tip);
                Tracked::new(&pin, tip, &self.shard.context.scratch)
            });
            tracked.advance(&pin)?;
            if tracked.has_unread_pages() {
                let state = pin.database().past_state(pin.at())?;
                unread.push(Unread {
                    id,
                    database: pin.database().clone(),
                    in_file: tracked.unread_in_file(&state),
                    state,
                });
            }
        }
        let is_behind = |it: &Tracked| !it.is_aligned() || it.has_changed();
        let has_changes = !unread.is_empty() || self.databases.values().any(is_behind);
        self.tracked_index = pinned.applied;
        Ok((state, unread, has_changes))
    }

    /// Compares the databases that were read for the first time with their timelines.
    fn align(&mut self, continued: &HashMap<u64, &Timeline>) -> Result<()> {
        let shard = self.shard;
        let new = self.databases.iter_mut().filter(|(_, it)| !it.is_aligned());
        let (_, aligned) = try_in_parallel(new.collect(), |(id, tracked)| {
            let aligned = tracked.align(continued[id], shard);
            if let Err(Error::Damaged(_)) = aligned {
                shard.update(|manifest| {
                    manifest.find(continued[id]).map(Timeline::mark_damaged);
                    Ok(())
                })?;
            }
            aligned
        });
        aligned
    }
}

fn open_ids(manifest: &Manifest) -> impl Iterator<Item = Option<u64>> {
    let open = manifest.timelines.iter().filter(|it| it.end.is_none());
    open.map(|timeline| timeline.id)
}

/// Adds a state to the manifest. `uploaded` are the timelines with new tips.
fn commit(
    manifest: &mut Manifest,
    (state, stamp): (State, Stamp),
    uploaded: Vec<Timeline>,
    exists: impl Fn(u64) -> bool,
) {
    let names = BTreeSet::from_iter(uploaded.iter().map(|it| it.database.clone()));
    let mut uploaded: BTreeMap<_, _> = uploaded.into_iter().map(|it| (it.id, it)).collect();
    for timeline in manifest.timelines.iter_mut().filter(|it| it.end.is_none()) {
        match timeline.id.filter(|id| exists(*id)) {
            Some(id) => timeline.tip = uploaded.remove(&Some(id)).map_or(timeline.tip, |it| it.tip),
            None if timeline.is_omitted && !names.contains(&timeline.database) => {}
            None => timeline.end = Some(stamp.moment),
        }
    }
    manifest.timelines.extend(uploaded.into_values());
    (manifest.index, manifest.index_term) = (state.index, state.term);
    manifest.newest = stamp.moment;
    manifest.clock.add(stamp);
    if manifest.coarse.is_empty() {
        (manifest.coarse, manifest.fine_since) = (vec![stamp.moment], stamp.moment);
        // The clock may have been corrected since.
        manifest.created = manifest.created.min(stamp.moment);
    }
}

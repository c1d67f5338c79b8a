//! One node: a real replica with real SQL, its disk, and what a runtime keeps between them.

mod runs;

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use ringlite_entries::{Member, SnapshotHead, SnapshotOutcome};
use ringlite_raft::{Configuration, FormatLevel, HardState, LogIndex, MemberRole, Message, NodeId};
use ringlite_replica::deltas::Bases;
use ringlite_replica::request::{Replied, Request};
use ringlite_replica::{Config, DatabaseEffect, Driver, Effect, Input, Replica, Step};
use ringlite_types::{
    Error, NodeAddress, Reply, RequestId, SessionId, SessionOptions, TransactionState,
};
use runs::{Away, Return};

use super::bases::BaseFaults;
use super::clock::Clock;
use super::databases::Databases;
use super::disk::{Disk, Held, SwitchEvent, Trouble};
use super::file_repair::FileRepair;
use super::invariants::logged_digests;
use super::operators::Stopping;
use super::pace::Pace;
use super::random::Random;
use super::settings::Settings;
use super::sqlite;
use super::tally::{Kind, Tally};
use super::threads::{Read, Threads};
use super::told_log::{Appended, ToldLog};

/// A request to read entries, under way.
struct Reading {
    due: u64,
    peer: NodeId,
    from: LogIndex,
    up_to: LogIndex,
}

/// A running process.
pub(crate) struct Process {
    /// Before `sql`, so that what is dropped in the middle has its database.
    away: Vec<Away>,
    /// Of these the driver was told.
    returns: VecDeque<Return>,
    pub(super) program: Threads,
    pub(super) repair: Option<FileRepair>,
    driver: Driver,
    pub(crate) databases: Databases,
    /// What has come in and was not read yet.
    pub(crate) inbox: VecDeque<Input>,
    readings: Vec<Reading>,
    /// Frames of large transactions and bases of deltas that are read by then.
    frames: Vec<(u64, Input)>,
    /// Then the files of a snapshot get their names.
    renames_at: Option<u64>,
    /// Requests that were asked and not answered.
    pub(crate) pending: BTreeSet<RequestId>,
    /// What the replica was last told about the space for new files.
    pub(super) lacks_space: bool,
}

impl Process {
    pub(crate) fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// Tells the replica of something at once.
    pub(super) fn answer(&mut self, input: Input) {
        self.driver.answer(input);
    }

    /// The shard takes a connection back that nobody uses.
    fn end_idle(&mut self, session: SessionId, why: Error) {
        let ended = self.databases.sql.end_idle(session, Duration::ZERO, why);
        if let Some(ran) = ended {
            self.driver.answer(Input::Ran(ran));
        }
    }

    /// Whether no thread of the program reads or writes.
    pub(crate) fn has_idle_threads(&self) -> bool {
        self.program.is_idle()
    }

    /// Whether it has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.inbox.is_empty() && !self.driver.has_inputs()
    }
}

/// Who a node is, as its data directory tells.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) address: String,
    /// The nodes that it was told of when it was formed.
    pub(crate) known: Vec<NodeAddress>,
    /// Whether these are those that the cluster began with.
    pub(crate) is_founder: bool,
}

impl Identity {
    /// The nodes that a cluster begins with.
    pub(crate) fn founders(count: usize) -> Vec<Identity> {
        let ids = 1..=count as u64;
        let address = |id: u64| format!("node{id}:9000");
        let known = ids.clone().map(|id| NodeAddress {
            id: NodeId(id),
            address: address(id),
        });
        let known: Vec<_> = known.collect();
        let founder = |id| Identity {
            id: NodeId(id),
            incarnation: id,
            address: address(id),
            known: known.clone(),
            is_founder: true,
        };
        ids.map(founder).collect()
    }

    /// The members of a log that was never cut.
    pub(crate) fn bootstrap(&self) -> Configuration {
        if !self.is_founder {
            return Configuration::default();
        }
        let founders = self.known.iter().map(|founder| {
            let member = Member {
                id: founder.id,
                role: MemberRole::Voter,
                address: founder.address.clone(),
                incarnation: founder.id.0,
                failure_domain: 0,
                databases_max: 0,
                position: 0,
                leader_priority: 0,
                weight: 0,
                assigned: None,
            };
            ringlite_raft::Member {
                id: member.id,
                role: member.role,
                context: member.context(),
            }
        });
        Configuration::new(founders.collect()).expect("founders")
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) identity: Identity,
    /// What the version understands that it was started with last.
    pub(crate) format_level_max: FormatLevel,
    /// It has no process any more, and never will.
    pub(crate) is_retired: bool,
    /// Then it is retired, as it was removed.
    pub(crate) retires_at: Option<u64>,
    /// It has been told that it was removed.
    pub(crate) knows_its_removal: bool,
    /// Whom it has links to.
    pub(crate) links: BTreeSet<NodeId>,
    temporary: std::path::PathBuf,
    /// None while the node is down.
    pub(crate) process: Option<Process>,
    /// Why it does not start any more: damage that it has found.
    pub(crate) refuses: Option<String>,
    /// Why it has to stop.
    pub(crate) trouble: Option<Trouble>,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    /// How many of a thousand runs leave the core.
    leave_per_mille: u64,
    transaction_memory_bytes: usize,
    /// What its threads do.
    threads: Random,
    /// Until then the process gets no time.
    pub(crate) stands_still_until: u64,
    /// The process is being stopped.
    pub(crate) stopping: Option<Stopping>,
    /// Then the power fails, just after a long turn.
    pub(crate) crashes_at: Option<u64>,
    /// The next write of a database's file fails, or the next read of the log.
    pub(crate) file_fails: bool,
    pub(crate) read_fails: bool,
    /// How many of a thousand reads fail of the file of a large transaction.
    pub(crate) frames_lost_per_mille: u64,
    base_faults: BaseFaults,
    pub(crate) told: ToldLog,
    /// What the last start has found.
    pub(crate) found: HardState,
    /// The process is started again soon after its end.
    pub(crate) restarts_at: Option<u64>,
    /// What was appended since the checkers have looked.
    pub(crate) appended: Vec<Appended>,
    /// The checkers have looked at what is committed up to here.
    pub(crate) checked: LogIndex,
    pub(crate) sent: Vec<(NodeId, Message)>,
    pub(crate) replies: Vec<(RequestId, ringlite::Result<Reply>, TransactionState)>,
    /// Where the log is cut, for the checkers.
    pub(crate) cut: Option<LogIndex>,
    /// Snapshots that are to be sent, and to whom.
    pub(crate) snapshots: Vec<(NodeId, SnapshotHead)>,
    /// The snapshot that takes the place of everything.
    installs: Option<SnapshotHead>,
    /// Whether one has arrived, and its end is not known yet; and what became of it.
    pub(crate) has_arrived: bool,
    pub(crate) snapshot_outcome: Option<SnapshotOutcome>,
    pub(crate) tally: Tally,
}

impl Node {
    pub(crate) fn new(
        identity: Identity,
        directory: &Path,
        settings: &Settings,
        random: &mut Random,
    ) -> Node {
        let Identity {
            id, incarnation, ..
        } = identity;
        let directory = directory.join(format!("node-{incarnation}"));
        let temporary = directory.join("tmp");
        std::fs::create_dir_all(&temporary).expect("a directory");
        Node {
            id,
            links: identity.known.iter().map(|node| node.id).collect(),
            identity,
            format_level_max: settings.first_format_level_max,
            is_retired: false,
            retires_at: None,
            knows_its_removal: false,
            temporary,
            process: None,
            refuses: None,
            trouble: None,
            disk: Disk::new(
                &directory,
                incarnation,
                settings.segment_bytes,
                random.fork(),
            ),
            clock: Clock::new(
                settings.clock_rate(random),
                settings.lease_ticks > 0,
                random,
            ),
            leave_per_mille: settings.leave_per_mille,
            transaction_memory_bytes: settings.transaction_memory_bytes,
            threads: random.fork(),
            stands_still_until: 0,
            stopping: None,
            crashes_at: None,
            file_fails: false,
            read_fails: false,
            frames_lost_per_mille: 0,
            base_faults: BaseFaults::new(random.fork()),
            told: ToldLog::default(),
            found: HardState::default(),
            restarts_at: None,
            appended: Vec::new(),
            checked: LogIndex::ZERO,
            sent: Vec::new(),
            replies: Vec::new(),
            cut: None,
            snapshots: Vec::new(),
            installs: None,
            has_arrived: false,
            snapshot_outcome: None,
            tally: Tally::default(),
        }
    }

    /// Starts from what the disk holds, as the runtime does.
    ///
    /// # Errors
    /// What the disk holds is damaged.
    pub(crate) fn start(&mut self, config: Config, now: u64) -> Result<(), String> {
        self.restarts_at = None;
        let alone = self.identity.is_founder && self.identity.known.len() == 1;
        let found = self.disk.recover(self.id, alone, &mut self.tally)?;
        let recovered = found.recovered;
        self.tally.count(Kind::Start);
        self.tally
            .add(Kind::TornLog, u64::from(recovered.is_torn()));
        let members = recovered.manifest.configuration.clone();
        let members = if members.members().is_empty() {
            self.identity.bootstrap()
        } else {
            members
        };
        self.told.replaced(found.log.base, members);
        let entries = found.committed.iter().chain(&found.log.tail);
        self.told.entries = entries
            .map(|entry| (entry.index, Held::of(entry)))
            .collect();
        for entry in found.committed.iter().chain(&found.log.tail) {
            self.told.note_members(entry);
        }
        // Of the others the replica does not see how long they are.
        for entry in &found.committed {
            self.told.count(entry);
        }
        self.checked = found.log.base.index;
        let hard_state = HardState {
            term: recovered.hard_state.term,
            vote: recovered.hard_state.vote,
        };
        self.found = hard_state;
        let databases = &recovered.manifest.databases;
        let replica = Replica::new(config, hard_state, found.log, databases);
        let replica = replica.expect("what was saved fits");
        let directory = self.disk.files.directory.clone();
        let mut files = Databases::new(directory, &self.temporary, self.transaction_memory_bytes);
        files.sql.set_replayed_up_to(replica.consensus().last);
        self.process = Some(Process {
            away: Vec::new(),
            returns: VecDeque::new(),
            program: Threads::default(),
            repair: None,
            driver: Driver::new(replica.with_writes(&recovered.manifest.writes)),
            databases: files,
            inbox: VecDeque::new(),
            readings: Vec::new(),
            frames: Vec::new(),
            renames_at: None,
            pending: BTreeSet::new(),
            lacks_space: false,
        });
        sqlite::install_clock();
        sqlite::set_time(self.clock.julian_day(now));
        self.perform_left(now);
        self.running().driver.skip(found.ended);
        for entry in found.committed {
            if self.trouble.is_some() {
                return Ok(());
            }
            self.running().driver.replay(&entry);
            self.perform_left(now);
        }
        while self.turn(now, &mut Pace::quick()) {}
        Ok(())
    }

    /// Everything in memory is gone; the requests that were not answered are returned.
    pub(crate) fn forget(&mut self) -> BTreeSet<RequestId> {
        self.stands_still_until = 0;
        self.stopping = None;
        self.crashes_at = None;
        self.trouble = None;
        self.cut = None;
        self.snapshots.clear();
        self.installs = None;
        self.has_arrived = false;
        self.snapshot_outcome = None;
        self.appended.clear();
        self.sent.clear();
        self.replies.clear();
        if let Some(process) = &self.process {
            let deltas = process.replica().delta_counts();
            self.tally.add(Kind::DeltaExpanded, deltas.expanded);
            self.tally.add(Kind::DeltaFailed, deltas.failed);
        }
        self.process
            .take()
            .map(|process| process.pending)
            .unwrap_or_default()
    }

    pub(crate) fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("a running node")
    }

    /// What the disk has done since.
    pub(crate) fn gather(&mut self, now: u64) {
        self.run_away(now);
        self.advance_disk(now);
        self.advance_file(now);
        self.rename_files(now);
        let Some(process) = &mut self.process else {
            return;
        };
        let read = process.frames.extract_if(.., |(due, _)| *due <= now);
        process.inbox.extend(read.map(|(_, input)| input));
        for reading in std::mem::take(&mut process.readings) {
            if reading.due > now {
                process.readings.push(reading);
                continue;
            }
            let entries = if std::mem::take(&mut self.read_fails) {
                self.tally.count(Kind::ReadError);
                Vec::new()
            } else {
                self.tally.count(Kind::LogRead);
                self.disk.read(reading.from, reading.up_to)
            };
            process.inbox.push_back(Input::EntriesRead {
                peer: reading.peer,
                entries,
            });
        }
    }

    /// Completes writes that are due, and begins the next ones.
    fn advance_disk(&mut self, now: u64) {
        if self.trouble.is_some() {
            // After a failed write there is no other.
            return;
        }
        let done = self.disk.advance(now, &mut self.tally);
        self.trouble = self.trouble.or(done.trouble);
        let Some(process) = &mut self.process else {
            return;
        };
        if let Some(io) = done.persisted {
            self.sent.extend(process.driver.persisted(io));
        }
        if done.manifest_saved {
            process.inbox.push_back(Input::ManifestSaved);
        }
        match done.switch {
            None => {}
            Some(SwitchEvent::Switched) => {
                process.renames_at = Some(now + self.disk.delay(&mut self.tally));
            }
            Some(SwitchEvent::Installed) => {
                let head = self.installs.take().expect("a snapshot that is installed");
                self.told.replaced(head.base, head.configuration);
                self.checked = self.checked.max(head.base.index);
                process.inbox.push_back(Input::SnapshotInstalled);
            }
        }
    }

    /// The files of a snapshot take the place of all databases.
    fn rename_files(&mut self, now: u64) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.renames_at.take_if(|due| *due <= now).is_some() {
            let head = self.installs.as_ref().expect("a snapshot to install");
            process.databases.replaced(&head.databases);
            self.disk.rename_files(&mut self.tally);
        }
    }

    /// Goes on with what is being written into the file of a database.
    fn advance_file(&mut self, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        let tools = (&mut self.disk, &mut self.tally);
        match process.databases.advance(now, &mut self.file_fails, tools) {
            Ok(done) => process.inbox.extend(done),
            Err(trouble) => self.trouble = Some(trouble),
        }
    }

    /// What threads of the program have read since. They need no core for it.
    pub(crate) fn read_in_threads(&mut self, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        for read in process.program.read(now, &process.databases) {
            match read {
                Read::Done(id, reply) => {
                    self.tally.count(Kind::ReadInThread);
                    let stands_still = u64::from(now < self.stands_still_until);
                    self.tally.add(Kind::ReadBesideStandstill, stands_still);
                    process.pending.remove(&id);
                    self.replies.push((id, Ok(reply), TransactionState::None));
                }
                Read::Fails(id, request) => process.inbox.push_back(Input::Request {
                    id,
                    options: SessionOptions::default(),
                    request,
                }),
            }
        }
    }

    /// A thread of the program takes a request, if it can; what it leaves for the core.
    pub(crate) fn take_in_thread(
        &mut self,
        (id, request): (RequestId, Request),
        name: &str,
        now: u64,
    ) -> Option<Request> {
        let process = self.process.as_mut().expect("a running node");
        let database = process.driver.replica().find_database(name);
        let asked = (id, request);
        process
            .program
            .take(asked, database, (&self.clock, now), &mut self.threads)
    }

    /// The process reads what has come in, and learns of the ticks that have passed.
    pub(crate) fn read(&mut self, ticks: u64, ticks_first: bool) {
        let process = self.running();
        let read = process.inbox.drain(..);
        if ticks_first {
            process.driver.push_ticks_first(ticks as u32);
            read.for_each(|input| process.driver.push(input));
        } else {
            read.for_each(|input| process.driver.push(input));
            (0..ticks).for_each(|_| process.driver.push(Input::Tick));
        }
    }

    /// One turn. Returns whether there is work for another one.
    pub(crate) fn turn(&mut self, now: u64, pace: &mut Pace) -> bool {
        while self.trouble.is_none() {
            match self.running().driver.next(|| pace.look()) {
                Step::Perform(effect) => {
                    pace.performs(&effect);
                    self.perform(effect, now);
                }
                Step::TakeReturn => self.take_return(now),
                Step::Capture if self.threads.per_mille(300) => {}
                Step::Capture => {
                    let process = self.running();
                    let news = process.databases.sql.take_events();
                    news.for_each(|input| process.driver.answer(input));
                }
                Step::End { continues, .. } => {
                    let process = self.process.as_mut().expect("a running node");
                    process
                        .program
                        .publish(process.driver.replica(), &self.clock);
                    self.resume_judged(now);
                    if !continues {
                        self.running().replica().check_invariants();
                    }
                    self.advance_disk(now);
                    return continues;
                }
            }
        }
        // It has no end.
        self.advance_disk(now);
        false
    }

    /// What a start has left to be done.
    fn perform_left(&mut self, now: u64) {
        while self.trouble.is_none()
            && let Some(effect) = self.running().driver.next_effect()
        {
            self.perform(effect, now);
        }
    }

    fn perform(&mut self, effect: Effect, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        match effect {
            Effect::Run {
                request,
                work,
                may_write,
            } => {
                self.run(request, work, may_write, now);
            }
            Effect::StopRun { session, reason } => process.databases.sql.stop(session, reason),
            Effect::ReadFrames { offer, frames } => self.read_frames(offer, frames, now),
            Effect::Reply {
                request,
                replied: Replied {
                    reply, transaction, ..
                },
            } => {
                assert!(
                    process.pending.remove(&request),
                    "{request:?} has no such question: {reply:?}"
                );
                let reply = process.program.hears(request, reply);
                self.replies.push((request, reply, transaction));
            }
            Effect::Send { to, message, .. } => self.sent.push((to, message)),
            Effect::SaveHardState { io, hard_state } => {
                self.disk.save(io, hard_state);
            }
            Effect::Append {
                io,
                truncate_from,
                entries,
                commit,
            } => {
                let appended = self.told.append(truncate_from, &entries);
                self.appended.extend(appended);
                self.disk.append(io, truncate_from, entries, commit);
            }
            Effect::ReadEntries {
                peer, from, up_to, ..
            } => process.readings.push(Reading {
                due: now + 2,
                peer,
                from,
                up_to,
            }),
            Effect::SaveManifest {
                base,
                owed,
                configuration,
                databases,
                writes,
            } => (self.disk).save_manifest((base, owed), configuration, databases.to_vec(), writes),
            Effect::SendSnapshot { to, head } => self.snapshots.push((to, head)),
            Effect::SnapshotEnded { outcome } => self.snapshot_outcome = Some(outcome),
            Effect::SetMembers { members } => {
                self.links = members.iter().map(|member| member.id).collect();
            }
            Effect::EndIdle { session, why, .. } => process.end_idle(session, why),
            // Nobody reads for long on other threads here, and there are no quotas.
            Effect::EndReads { .. } | Effect::ProbeSpace | Effect::ReportIdle { .. } => {}
            Effect::CompactLog { up_to } => {
                self.tally.count(Kind::LogCut);
                self.cut = Some(up_to);
                self.disk.cut(up_to);
            }
            effect => self.perform_on_files(effect, now),
        }
    }

    /// Performs what concerns databases as a whole.
    fn perform_on_files(&mut self, effect: Effect, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        match effect {
            Effect::Halt { reason } => {
                let has_wrong_file = !process.replica().wrong_files().is_empty();
                assert!(has_wrong_file, "{} stops: {reason}", self.id);
                (self.trouble, self.refuses) = (Some(Trouble::WrongFile), Some(reason));
            }
            Effect::ReadBases(bases) => self.read_bases(bases, now),
            Effect::InstallSnapshot { head } => {
                assert!(!process.databases.is_filing(), "a file is being written");
                self.disk.switch_to(&head);
                self.installs = Some(head);
            }
            Effect::Digest {
                request,
                database,
                at,
                applied,
            } => {
                self.disk.check_whole(database, applied);
                logged_digests::check(process, database, &at, applied);
                let pages = process.databases.sql.pin_pages(database, &at, applied);
                let digest = pages.and_then(|pages| pages.digest()).map(Reply::Digest);
                assert!(process.pending.remove(&request));
                self.replies.push((request, digest, TransactionState::None));
            }
            Effect::Checkpoint { database, ends } => {
                let tools = (&mut self.disk, &mut self.tally);
                (process.databases).begin_backfill(database, &ends, now, tools);
            }
            Effect::RestartWal { database, .. } => {
                let restarted = process.databases.restart_wal(database, &mut self.tally);
                process.driver.answer(restarted);
            }
            Effect::RemoveDatabase { database } => {
                process.databases.remove(database, &mut self.disk);
            }
            Effect::Database(effect) => {
                if let DatabaseEffect::FileChecked { is_right, .. } = effect {
                    self.tally.add(Kind::WrongFileFound, u64::from(!is_right));
                }
                let tools = (&mut self.disk, &mut self.tally);
                match process.databases.perform(effect, tools) {
                    Ok(Some(answer)) => process.driver.answer(answer),
                    Ok(None) => {}
                    Err(trouble) => self.trouble = Some(trouble),
                }
            }
            _ => unreachable!("all others are performed above"),
        }
    }

    fn read_bases(&mut self, bases: Bases, now: u64) {
        let process = self.process.as_mut().expect("a running node");
        let sql = &process.databases.sql;
        match self.base_faults.read(sql, bases, &mut self.tally) {
            (bases, None) => process.driver.answer(Input::BasesRead(bases)),
            (bases, Some(delay)) => process.frames.push((now + delay, Input::BasesRead(bases))),
        }
    }

    /// How often SQLite asked for recovery, which must never be.
    pub(crate) fn recovery_requests(&mut self) -> u64 {
        self.running().databases.sql.recovery_requests()
    }
}

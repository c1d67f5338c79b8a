//! One replica of three, with real SQL. The test plays its peers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringlite_entries::{DatabaseFile, SnapshotHead, SnapshotOutcome};
use ringlite_raft::{AppendResult, Entry, EntryKind, HardState, IoId, Message, RestoredLog};
use ringlite_replica::deltas::{Bases, Reader};
use ringlite_replica::driver::{STAGE_TIME_MAX_US, Step};
use ringlite_replica::request::{ConnectionState, MayWrite, Outcome, Ran, Request};
use ringlite_replica::{Config, Driver, Effect, Input, Replica};
use ringlite_sql::{Paused, Resumed, Returned, RunLimits, Sql, Started, TRANSACTION_BYTES_DEFAULT};
use ringlite_types::{
    DatabaseId, EntryId, Error, LogIndex, NodeAddress, NodeId, Reply, RequestId, Result, RowLimit,
    SessionId, SessionOptions, SessionReport, Source, Term, TransactionState, Work,
};
use ringlite_vfs::{CommitPoint, Page, PageSize, Reach, VfsOptions};

/// The state in which a run on a worker has stopped.
pub(super) enum WorkerStop {
    /// It has ended.
    Returned(Returned),
    /// It needs the event loop for a moment.
    NeedsEventLoop(Paused),
}

/// An append that the replica has requested.
pub(super) struct Appended {
    pub(super) entries: Vec<Entry>,
    pub(super) commit: LogIndex,
}

/// A fault to inject into the next bases that a follower reads.
pub(super) enum BaseFault {
    Corrupt,
    /// They are not cached. The read from the disk ends up in [`TestNode::cold_bases`].
    Cold,
}

pub(super) struct TestNode {
    driver: Driver,
    /// Every input uses up the time budget, so the rest is left for the next iteration.
    pub(super) is_slow: bool,
    pub(super) sql: Sql,
    /// Runs that have moved to a worker, which has not started them yet.
    pub(super) on_workers: Vec<Paused>,
    /// Runs return no commits of other sessions, as if those could not be captured yet.
    pub(super) hide_captures: bool,
    /// The captures that they would have returned.
    pub(super) hidden: Option<Input>,
    data: tempfile::TempDir,
    pub(super) replies: BTreeMap<RequestId, Result<Reply>>,
    /// The transaction state that each reply has reported.
    pub(super) transactions: BTreeMap<RequestId, TransactionState>,
    pub(super) reports: BTreeMap<RequestId, Option<SessionReport>>,
    pub(super) appends: Vec<Appended>,
    pub(super) sent: Vec<Message>,
    /// The same with their receivers, until a test takes them.
    outbox: Vec<(NodeId, Message)>,
    pub(super) base_fault: Option<BaseFault>,
    pub(super) cold_bases: Option<Bases>,
    /// Opening a database connection fails.
    pub(super) fails_to_connect: bool,
    /// The snapshots that the replica sends, those that it installs, and its outcomes for received
    /// ones.
    pub(super) snapshots: Vec<SnapshotHead>,
    pub(super) installing: Option<SnapshotHead>,
    pub(super) outcomes: Vec<SnapshotOutcome>,
    /// The base of the log in the last manifest.
    pub(super) log_base: LogIndex,
    /// The databases in the last manifest.
    pub(super) manifest: Vec<DatabaseFile>,
    /// The number of frames that each WAL restart has carried over.
    pub(super) restarts: Vec<u32>,
    /// The number of checkpoints that have written pages.
    pub(super) checkpoints: usize,
    /// Saving the manifest does not complete immediately, and sets `is_saving` instead.
    pub(super) saves_slowly: bool,
    pub(super) is_saving: bool,
    /// Syncing a file does not complete immediately, and leaves its result in `synced` instead.
    pub(super) syncs_slowly: bool,
    pub(super) synced: Option<Input>,
    /// What makes all checkpoints fail.
    pub(super) obstacle: Option<ringlite_replica::Obstacle>,
    newest_io: IoId,
    serial: u64,
}

impl TestNode {
    /// Node 1 of nodes 1, 2 and 3, without a known leader.
    pub(super) fn new(change: impl FnOnce(&mut Config)) -> TestNode {
        Self::bounded(TRANSACTION_BYTES_DEFAULT, change)
    }

    /// As [`TestNode::new`], with a limit on a transaction's size in one database.
    pub(super) fn bounded(transaction_bytes: u64, change: impl FnOnce(&mut Config)) -> TestNode {
        Self::with_vfs(
            |options| options.transaction_bytes_max = transaction_bytes,
            change,
        )
    }

    /// As [`TestNode::new`], with other VFS options.
    pub(super) fn with_vfs(
        vfs: impl FnOnce(&mut VfsOptions),
        change: impl FnOnce(&mut Config),
    ) -> TestNode {
        let mut config = node_1();
        change(&mut config);
        let replica = Replica::new(config, HardState::default(), RestoredLog::default(), &[]);
        let data = tempfile::tempdir().unwrap();
        let path = data.path().to_owned();
        let mut options = VfsOptions::new(path.clone(), path);
        vfs(&mut options);
        let mut sql = Sql::with_options(options).unwrap();
        sql.set_limits(RunLimits {
            event_loop_time: Duration::MAX,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            ..RunLimits::default()
        });
        TestNode {
            driver: Driver::new(replica.unwrap()),
            is_slow: false,
            sql,
            on_workers: Vec::new(),
            hide_captures: false,
            hidden: None,
            data,
            replies: BTreeMap::new(),
            transactions: BTreeMap::new(),
            reports: BTreeMap::new(),
            appends: Vec::new(),
            snapshots: Vec::new(),
            installing: None,
            outcomes: Vec::new(),
            log_base: LogIndex::ZERO,
            manifest: Vec::new(),
            restarts: Vec::new(),
            checkpoints: 0,
            saves_slowly: false,
            is_saving: false,
            syncs_slowly: false,
            synced: None,
            obstacle: None,
            sent: Vec::new(),
            outbox: Vec::new(),
            base_fault: None,
            cold_bases: None,
            fails_to_connect: false,
            newest_io: IoId(0),
            serial: 0,
        }
    }

    /// A leader with a database `app` in which there is an empty table `t`, and a session on it.
    pub(super) fn leading(change: impl FnOnce(&mut Config)) -> (TestNode, SessionId) {
        TestNode::new(change).lead()
    }

    /// Turns the node into such a leader.
    pub(super) fn lead(self) -> (TestNode, SessionId) {
        let mut node = self;
        node.win();
        let session = node.open(1);
        let created = node.execute(
            session,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)",
        );
        // With small parts, its pages enter the log in several steps.
        while node.replica().status().commit < node.last() {
            node.commit_all();
        }
        node.reply(created).unwrap();
        (node, session)
    }

    pub(super) fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// Handles these inputs, and iterates until no work remains.
    pub(super) fn handle_inputs(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut has_work = self.iterate_once(inputs);
        while has_work {
            has_work = self.iterate_once([]);
        }
        self.replica().check_invariants();
    }

    /// Runs a single iteration. Returns whether work remains.
    pub(super) fn iterate_once(&mut self, inputs: impl IntoIterator<Item = Input>) -> bool {
        for input in inputs {
            self.driver.push(input);
        }
        let looks = Cell::new(0);
        let step_us = if self.is_slow { STAGE_TIME_MAX_US } else { 0 };
        loop {
            let now_us = || looks.replace(looks.get() + step_us);
            match self.driver.next(now_us) {
                Step::Perform(effect) => self.perform(effect),
                // The test decides when runs on workers return, and when their commits are
                // captured.
                Step::TakeReturn | Step::Capture => {}
                Step::End {
                    continues: has_work,
                    ..
                } => return has_work,
            }
        }
    }

    /// Checks that a checkpoint stays within the target that the manifest has announced.
    fn check_announced(&self, database: DatabaseId, ends: &[(LogIndex, CommitPoint)]) {
        let mut files = self.manifest.iter();
        let target = files
            .find(|file| file.id == database)
            .map(|file| file.target);
        let newest = ends.last().map(|(index, _)| *index);
        assert!(
            newest <= target,
            "{newest:?} is written, announced is {target:?}"
        );
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Run {
                request,
                work,
                may_write,
            } => self.run(request, work, may_write),
            Effect::StopRun { session, reason } => self.sql.stop(session, reason),
            Effect::Reply { request, replied } => {
                self.transactions.insert(request, replied.transaction);
                self.reports.insert(request, replied.report);
                let before = self.replies.insert(request, replied.reply);
                assert!(before.is_none(), "a second reply");
            }
            Effect::Send { to, message, .. } => {
                self.outbox.push((to, message.clone()));
                self.sent.push(message);
            }
            Effect::SaveHardState { io, .. } => self.newest_io = io,
            Effect::Append {
                io,
                entries,
                commit,
                ..
            } => {
                self.newest_io = io;
                self.appends.push(Appended { entries, commit });
            }
            Effect::SendSnapshot { head, .. } => self.snapshots.push(head),
            Effect::InstallSnapshot { head } => self.installing = Some(head),
            Effect::SnapshotEnded { outcome } => self.outcomes.push(outcome),
            Effect::Digest { request, .. } => {
                self.replies.insert(request, Ok(Reply::Done));
            }
            Effect::RemoveDatabase { database } => drop(self.sql.remove_database(database)),
            Effect::SetMembers { .. }
            | Effect::EndIdle { .. }
            | Effect::ReportIdle { .. }
            | Effect::EndReads { .. }
            | Effect::ProbeSpace
            | Effect::CompactLog { .. } => {}
            Effect::ReadEntries { .. } | Effect::Halt { .. } => panic!("{effect:?}"),
            effect => {
                if let Some(answer) = self.perform_on_files(effect) {
                    self.driver.answer(answer);
                }
            }
        }
    }

    fn run(&mut self, request: RequestId, work: Work, may_write: MayWrite) {
        if self.fails_to_connect && matches!(work, Work::Connect { .. }) {
            let failed = Error::misuse(rusqlite::ffi::SQLITE_CANTOPEN, "no more files");
            self.driver.answer(Input::Ran(Ran {
                request,
                outcome: Outcome::Failed(failed),
                connection_state: ConnectionState::default(),
                captures: Vec::new(),
                ahead: Vec::new(),
            }));
            return;
        }
        match self.sql.start(request, work, may_write) {
            Started::Ran(mut ran) => {
                if self.hide_captures && !ran.captures.is_empty() {
                    let captures = std::mem::take(&mut ran.captures);
                    ran.ahead = captures.iter().map(|(database, _)| *database).collect();
                    self.hidden = Some(Input::Captured { captures });
                }
                self.driver.answer(Input::Ran(ran));
            }
            Started::Left {
                paused,
                writes,
                captures,
                releases_lock,
            } => {
                self.driver.answer(Input::MovedToWorker { request, writes });
                self.leave(paused, Input::Captured { captures }, releases_lock);
            }
        }
    }

    fn leave(&mut self, paused: Paused, captured: Input, releases_lock: bool) {
        let (request, writes) = (paused.request(), false);
        self.on_workers.push(paused);
        self.driver.answer(captured);
        if releases_lock {
            self.driver.answer(Input::MovedToWorker { request, writes });
        }
    }

    /// Performs an effect that has a response, and returns that if it is immediate.
    fn perform_on_files(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Database(effect) => self.sql.perform(effect).unwrap(),
            Effect::ReadFrames { offer, frames } => Some(self.sql.read_frames(offer, frames)()),
            Effect::ReadBases(bases) => self.read_bases(bases).map(Input::BasesRead),
            Effect::SaveManifest {
                base, databases, ..
            } => {
                self.log_base = base;
                self.manifest = databases.to_vec();
                self.is_saving = self.saves_slowly;
                (!self.saves_slowly).then_some(Input::ManifestSaved)
            }
            Effect::Checkpoint { database, ends } => {
                self.check_announced(database, &ends);
                if let Some(obstacle) = self.obstacle {
                    return Some(Input::Checkpointed {
                        database,
                        end: None,
                        obstacle,
                        has_unverified_pages: false,
                    });
                }
                let begun = self.sql.begin_checkpoint(database, &ends).unwrap();
                let end = begun.map(|(end, mut checkpoint)| {
                    while checkpoint.write_slice(usize::MAX).unwrap() {}
                    checkpoint.publish();
                    end
                });
                self.checkpoints += usize::from(end.is_some());
                let written = Input::Checkpointed {
                    database,
                    end,
                    obstacle: self.sql.checkpoint_obstacle(database),
                    has_unverified_pages: (self.sql.database(database))
                        .is_ok_and(|it| it.has_unverified_pages()),
                };
                if self.syncs_slowly {
                    self.synced = Some(written);
                    return None;
                }
                Some(written)
            }
            Effect::RestartWal { database, .. } => {
                let result = self.sql.restart_wal(database, false);
                if let Input::WalRestarted {
                    is_restarted: true, ..
                } = result
                {
                    let wal = self.sql.database(database).unwrap();
                    self.restarts.push(wal.wal_frames());
                }
                Some(result)
            }
            other => panic!("{other:?} is performed elsewhere"),
        }
    }

    fn read_bases(&mut self, bases: Bases) -> Option<Bases> {
        let mut bases = self.sql.base_reader(bases, Reach::Disk)();
        match (self.base_fault.take(), bases.reader) {
            (_, Reader::ColdFollower { .. }) => {
                self.cold_bases = Some(bases);
                return None;
            }
            (Some(BaseFault::Cold), _) => {
                bases.pages.iter_mut().for_each(|page| page.image = None);
            }
            (Some(BaseFault::Corrupt), _) => {
                bases.pages[0].image = Some(Page::build(PageSize::DEFAULT, |_| {}));
            }
            (None, _) => {}
        }
        Some(bases)
    }

    /// Makes all writes durable, and sends the messages that waited for that.
    pub(super) fn persist(&mut self) {
        self.outbox.extend(self.driver.persisted(self.newest_io));
        self.handle_inputs([]);
    }

    pub(super) fn take_sent_to(&mut self, node: u64) -> Vec<Message> {
        let taken = self.outbox.extract_if(.., |(to, _)| to.0 == node);
        taken.map(|(_, message)| message).collect()
    }

    /// From now on a run moves to a worker the first time that it checks the clock.
    pub(super) fn move_early(&mut self) {
        self.sql.set_limits(RunLimits {
            event_loop_time: Duration::ZERO,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            ..RunLimits::default()
        });
    }

    /// In sessions that are opened from now on, runs check the clock constantly, and so move to a
    /// worker as early as possible.
    pub(super) fn check_clock_often(&mut self) {
        self.sql.set_limits(RunLimits {
            event_loop_time: Duration::ZERO,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            check_steps: 1,
            threads_may_block: false,
        });
    }

    /// Continues the run on the worker until it has committed something, and adds that to the
    /// batch.
    pub(super) fn run_until_commit(&mut self) {
        loop {
            match self.on_workers.remove(0).resume(Duration::ZERO) {
                Resumed::Paused(paused) => self.on_workers.push(paused),
                _ => panic!("the run has ended"),
            }
            let captures = self.sql.take_captures();
            if !captures.is_empty() {
                self.handle_inputs([Input::Captured { captures }]);
                return;
            }
        }
    }

    /// Continues an endless run on the worker, past the short statements before its last one.
    pub(super) fn run_for_a_while(&mut self) {
        for _ in 0..100 {
            match self.on_workers.remove(0).resume(Duration::ZERO) {
                Resumed::Paused(paused) => self.on_workers.push(paused),
                _ => panic!("the run has ended"),
            }
        }
    }

    /// Continues the oldest run on a worker to its end, without reporting that to the replica.
    pub(super) fn run_on_worker(&mut self) -> Returned {
        match self.run_until_stop() {
            WorkerStop::Returned(returned) => returned,
            WorkerStop::NeedsEventLoop(_) => {
                panic!("a session with one database does not need the event loop")
            }
        }
    }

    /// Continues the oldest run on a worker until it ends or needs the event loop.
    pub(super) fn run_until_stop(&mut self) -> WorkerStop {
        let mut paused = self.on_workers.remove(0);
        loop {
            match paused.resume(Duration::MAX) {
                Resumed::Paused(again) => paused = again,
                Resumed::NeedsEventLoop(paused) => return WorkerStop::NeedsEventLoop(paused),
                Resumed::Returned(returned) => return WorkerStop::Returned(returned),
            }
        }
    }

    /// Gives the event loop to a run that needs it for a moment.
    pub(super) fn visit(&mut self, paused: Paused) {
        let input = match self.sql.visit(paused) {
            Some(Started::Ran(ran)) => Some(Input::Ran(ran)),
            Some(Started::Left {
                paused,
                captures,
                releases_lock,
                ..
            }) => {
                self.leave(paused, Input::Captured { captures }, releases_lock);
                None
            }
            None => None,
        };
        self.handle_inputs(input);
    }

    /// Finishes all runs on workers, and reports their results.
    pub(super) fn finish_workers(&mut self) {
        while !self.on_workers.is_empty() {
            match self.run_until_stop() {
                WorkerStop::Returned(returned) => self.report_end(returned),
                WorkerStop::NeedsEventLoop(paused) => self.visit(paused),
            }
        }
    }

    /// Continues the run on the worker until it waits before a large commit, and reports that.
    pub(super) fn offer(&mut self) {
        self.finish_workers();
        let events = self.sql.take_events();
        self.handle_inputs(events);
    }

    /// Finishes the runs whose large commit has its verdict. Returns false if there are none.
    pub(super) fn finish_judged(&mut self) -> bool {
        self.on_workers.extend(self.sql.take_judged());
        let is_any = !self.on_workers.is_empty();
        self.finish_workers();
        is_any
    }

    /// Reports the end of a run.
    pub(super) fn report_end(&mut self, returned: Returned) {
        let ran = self.sql.take_back(returned);
        self.handle_inputs(ran.map(Input::Ran));
    }

    fn term(&self) -> Term {
        Term(self.replica().status().term)
    }

    pub(super) fn last(&self) -> LogIndex {
        self.replica().status().last
    }

    pub(super) fn persisted(&self) -> Input {
        Input::Persisted { io: self.newest_io }
    }

    /// Node 2 holds the log up to `match_index`.
    pub(super) fn accepted(&self, match_index: LogIndex) -> Input {
        self.accepted_by(2, match_index)
    }

    pub(super) fn accepted_by(&self, node: u64, match_index: LogIndex) -> Input {
        let result = AppendResult::Accepted { match_index };
        let term = self.term();
        receive(node, Message::AppendReply { term, result })
    }

    /// Node 3 leads in the next term.
    pub(super) fn deposed(&self) -> Input {
        let term = self.term().next();
        let commit = LogIndex::ZERO;
        let round = 1;
        receive(
            3,
            Message::Heartbeat {
                term,
                commit,
                matched_by_all: LogIndex(0),
                round,
            },
        )
    }

    pub(super) fn commit_all(&mut self) {
        let inputs = [self.persisted(), self.accepted(self.last())];
        self.handle_inputs(inputs);
    }

    /// Lets time pass, while node 2 responds to the heartbeats.
    pub(super) fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.handle_inputs([Input::Tick]);
            self.confirm();
        }
    }

    /// Node 2 responds to the newest heartbeat, and to the round that waiting reads then start.
    pub(super) fn confirm(&mut self) {
        let sent = self.sent.len();
        self.confirm_by(2, u64::MAX);
        let is_heartbeat = |message: &Message| matches!(message, Message::Heartbeat { .. });
        if self.sent[sent..].iter().any(is_heartbeat) {
            self.confirm_by(2, u64::MAX);
        }
    }

    /// A node responds to the newest heartbeat, and reports this much free space.
    pub(super) fn confirm_by(&mut self, node: u64, room_bytes: u64) {
        let rounds = self.sent.iter().filter_map(|message| match message {
            Message::Heartbeat { round, .. } => Some(*round),
            _ => None,
        });
        let round = rounds.max().expect("a heartbeat");
        let term = self.term();
        self.handle_inputs([receive(node, heartbeat_reply(term, round, room_bytes))]);
    }

    /// Wins an election, and commits the first entry of its term.
    pub(super) fn win(&mut self) {
        self.be_elected();
        self.commit_all();
        if !self.replica().status().members_committed {
            // The first leader of a log raises its format level.
            self.commit_all();
        }
        let leader = self.replica().leader();
        assert!(leader.is_some_and(|leader| leader.id.0 == 1));
    }

    /// Wins an election with the vote of node 2.
    pub(super) fn be_elected(&mut self) {
        let granted = true;
        let term = self.term().next();
        self.sent.clear();
        // A follower's probes are for term 0.
        let campaigns =
            |sent: &Message| matches!(sent, Message::PreVote { term, .. } if term.0 > 0);
        while !self.sent.iter().any(campaigns) {
            self.handle_inputs([Input::Tick]);
        }
        self.handle_inputs([receive(2, Message::PreVoteReply { term, granted })]);
        self.handle_inputs([self.persisted()]);
        self.handle_inputs([receive(2, Message::VoteReply { term, granted })]);
    }

    pub(super) fn new_request(
        &mut self,
        session: SessionId,
        request: Request,
    ) -> (RequestId, Input) {
        self.serial += 1;
        let serial = self.serial;
        let id = RequestId { session, serial };
        let options = SessionOptions::default();
        (
            id,
            Input::Request {
                id,
                options,
                request,
            },
        )
    }

    /// A session on the database `app`.
    pub(super) fn open(&mut self, session: u64) -> SessionId {
        self.open_database(session, "app")
    }

    /// A session on a database.
    pub(super) fn open_database(&mut self, session: u64, name: &str) -> SessionId {
        self.open_with(SessionOptions::default(), session, name)
    }

    /// A session on the database `app` that several threads of an embedding application share.
    pub(super) fn open_handle(&mut self, session: u64) -> SessionId {
        self.open_with(SessionOptions::HANDLE, session, "app")
    }

    pub(super) fn open_with(
        &mut self,
        options: SessionOptions,
        session: u64,
        name: &str,
    ) -> SessionId {
        let session = SessionId(session);
        let open = Request::Open {
            database: name.into(),
            create: true,
        };
        let (id, mut request_input) = self.new_request(session, open);
        if let Input::Request { options: given, .. } = &mut request_input {
            *given = options;
        }
        self.handle_inputs([request_input]);
        if !self.replies.contains_key(&id) && self.last() > self.replica().status().commit {
            self.commit_all();
        }
        self.confirm();
        self.reply(id).unwrap();
        session
    }

    pub(super) fn execute(&mut self, session: SessionId, sql: &str) -> RequestId {
        let (id, request_input) = self.new_request(session, sql_request(sql));
        self.handle_inputs([request_input]);
        id
    }

    pub(super) fn query(&mut self, session: SessionId, sql: &str, limit: RowLimit) -> RequestId {
        let source = Source::text(sql, Vec::new());
        let (id, request_input) =
            self.new_request(session, Request::Sql(Work::Query { source, limit }));
        self.handle_inputs([request_input]);
        id
    }

    /// Puts the files of an empty database into this node's directory.
    pub(super) fn put_database(&mut self, name: &str) {
        let page_one = ringlite_vfs::first_page(PageSize::DEFAULT);
        ringlite_vfs::create_database_file(self.data.path(), name, &page_one).unwrap();
    }

    /// The names of all files of this node.
    pub(super) fn files(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.data.path()).unwrap();
        let name = |file: std::fs::DirEntry| file.file_name().into_string().unwrap();
        let mut names: Vec<_> = files.map(|file| name(file.unwrap())).collect();
        names.sort();
        names
    }

    pub(super) fn answer(&self, id: RequestId) -> Option<&Result<Reply>> {
        self.replies.get(&id)
    }

    pub(super) fn reply(&mut self, id: RequestId) -> Result<Reply> {
        self.replies.remove(&id).expect("an answer")
    }

    /// The rows of `t` on this node, committed or not.
    pub(super) fn rows(&mut self) -> usize {
        self.rows_in("app")
    }

    /// The rows of `t` in a database of this node, committed or not.
    pub(super) fn rows_in(&mut self, name: &str) -> usize {
        let session = SessionId(u64::MAX);
        let id = RequestId { session, serial: 1 };
        let database = self.replica().database(name).expect("the database").id;
        let options = SessionOptions::default();
        let mut run = |work| self.sql.run(id, work, MayWrite::No).outcome;
        run(Work::Connect { database, options });
        let limit = RowLimit::Whole { bytes_max: 1 << 20 };
        let source = Source::text("SELECT id FROM t", Vec::new());
        let outcome = run(Work::Query { source, limit });
        self.sql.close_session(session);
        match outcome {
            ringlite_replica::request::Outcome::Reply(Reply::Rows(batch)) => batch.rows.len(),
            other => panic!("{other:?}"),
        }
    }
}

/// The configuration of node 1 of nodes 1, 2 and 3, with short timeouts.
pub(super) fn node_1() -> Config {
    let voters: Vec<_> = (1..=3).map(NodeId).collect();
    let members = voters.iter().map(|id| NodeAddress {
        id: *id,
        address: format!("node{id}"),
    });
    let members = members.collect();
    let mut raft = ringlite_raft::Config::new(NodeId(1), voters, 1);
    raft.election_timeout_ticks_min = 10;
    raft.election_timeout_ticks_max = 20;
    raft.heartbeat_ticks = 2;
    Config::new(raft, members)
}

pub(super) fn sql_request(sql: &str) -> Request {
    Request::Sql(Work::Execute(Source::text(sql, Vec::new())))
}

pub(super) fn heartbeat_reply(term: Term, round: u64, room_bytes: u64) -> Message {
    Message::HeartbeatReply {
        term,
        round,
        room_bytes,
    }
}

pub(super) fn receive(from: u64, message: Message) -> Input {
    let from = NodeId(from);
    Input::Receive { from, message }
}

/// The first append of the leader of term 2: its no-op entry, after the entries of term 1.
pub(super) fn next_leader_begins(prev: LogIndex, commit: LogIndex) -> Message {
    let noop = Entry {
        term: Term(2),
        index: prev.next(),
        kind: EntryKind::Noop,
        payload: Bytes::new(),
    };
    Message::Append {
        term: Term(2),
        prev: EntryId {
            term: Term(1),
            index: prev,
        },
        commit,
        matched_by_all: LogIndex::ZERO,
        entries: vec![noop],
    }
}

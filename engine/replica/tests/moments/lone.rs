//! One replica of three with real SQL; its peers are what a test makes them say.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ringlite_raft::{
    AppendResult, Entry, EntryId, EntryKind, HardState, IoId, LogIndex, Message, NodeId,
    RestoredLog, Term,
};
use ringlite_vfs::{CommitPoint, Page, PageSize, Reach, VfsOptions};

use ringlite::internals::sql::{
    Paused, Resumed, Returned, RunLimits, Sql, Started, TRANSACTION_BYTES_DEFAULT,
};
use ringlite_replica::deltas::{Bases, Reader};
use ringlite_replica::driver::{STAGE_TIME_MAX_US, Step};
use ringlite_replica::request::{
    MayWrite, Outcome, Ran, Reply, Request, RequestId, RowLimit, SessionId, SessionOptions, Source,
    Standing, TransactionState, Work,
};
use ringlite_replica::{
    Config, DatabaseFile, DatabaseId, Driver, Effect, Error, Input, NodeAddress, Replica, Result,
    SnapshotHead, SnapshotOutcome,
};

/// What a run that is away has come to.
pub(super) enum Away {
    /// Its end.
    Returned(Returned),
    /// It needs the core for a moment.
    WantsCore(Paused),
}

/// An append that the replica has asked for.
pub(super) struct Appended {
    pub(super) entries: Vec<Entry>,
    pub(super) commit: LogIndex,
}

/// What goes wrong with the next bases that a follower reads.
pub(super) enum BaseTrouble {
    Corrupt,
    /// They are not cached. The read from the disk ends up in [`Lone::cold_bases`].
    Cold,
}

pub(super) struct Lone {
    driver: Driver,
    /// Whatever it takes takes so long that the rest is left for the next turn.
    pub(super) is_slow: bool,
    sql: Sql,
    /// Runs that left the core, as if on a worker that has not begun.
    pub(super) away: Vec<Paused>,
    /// Runs find no commits of others, as if those could not be captured yet.
    pub(super) hide_captures: bool,
    /// What they would have found.
    pub(super) hidden: Option<Input>,
    data: tempfile::TempDir,
    pub(super) replies: BTreeMap<RequestId, Result<Reply>>,
    /// What the answers have told of their sessions' transactions.
    pub(super) transactions: BTreeMap<RequestId, TransactionState>,
    pub(super) appends: Vec<Appended>,
    pub(super) sent: Vec<Message>,
    /// The same with their receivers, until a test takes them.
    outbox: Vec<(NodeId, Message)>,
    pub(super) base_trouble: Option<BaseTrouble>,
    pub(super) cold_bases: Option<Bases>,
    /// Connections to databases fail.
    pub(super) refuse_connections: bool,
    /// Snapshots that the replica sends, what it installs, and what it says of those that arrive.
    pub(super) snapshots: Vec<SnapshotHead>,
    pub(super) installing: Option<SnapshotHead>,
    pub(super) outcomes: Vec<SnapshotOutcome>,
    /// Where the log begins by the last manifest.
    pub(super) log_base: LogIndex,
    /// What the last manifest says of the databases.
    pub(super) manifest: Vec<DatabaseFile>,
    /// How many entries' pages each restart of a WAL had to write.
    pub(super) restarts: Vec<usize>,
    /// A manifest is not saved at once: then it is said here.
    pub(super) saves_slowly: bool,
    pub(super) is_saving: bool,
    /// The disk takes its time to sync a file: then the answer is here.
    pub(super) syncs_slowly: bool,
    pub(super) synced: Option<Input>,
    newest_io: IoId,
    serial: u64,
}

impl Lone {
    /// Node 1 of 1, 2 and 3, which knows of no leader.
    pub(super) fn new(change: impl FnOnce(&mut Config)) -> Lone {
        Self::bounded(TRANSACTION_BYTES_DEFAULT, change)
    }

    /// As [`Lone::new`], with a bound on what a transaction writes in one database.
    pub(super) fn bounded(transaction_bytes: u64, change: impl FnOnce(&mut Config)) -> Lone {
        Self::with_vfs(
            |options| options.transaction_bytes_max = transaction_bytes,
            change,
        )
    }

    /// As [`Lone::new`], with other options of its VFS.
    pub(super) fn with_vfs(
        vfs: impl FnOnce(&mut VfsOptions),
        change: impl FnOnce(&mut Config),
    ) -> Lone {
        let mut config = node_1();
        change(&mut config);
        let replica = Replica::new(config, HardState::default(), RestoredLog::default(), &[]);
        let data = tempfile::tempdir().unwrap();
        let path = data.path().to_owned();
        let mut options = VfsOptions::new(path.clone(), path);
        vfs(&mut options);
        let mut sql = Sql::with_options(options).unwrap();
        sql.set_limits(RunLimits {
            core_time: Duration::MAX,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            ..RunLimits::default()
        });
        Lone {
            driver: Driver::new(replica.unwrap()),
            is_slow: false,
            sql,
            away: Vec::new(),
            hide_captures: false,
            hidden: None,
            data,
            replies: BTreeMap::new(),
            transactions: BTreeMap::new(),
            appends: Vec::new(),
            snapshots: Vec::new(),
            installing: None,
            outcomes: Vec::new(),
            log_base: LogIndex::ZERO,
            manifest: Vec::new(),
            restarts: Vec::new(),
            saves_slowly: false,
            is_saving: false,
            syncs_slowly: false,
            synced: None,
            sent: Vec::new(),
            outbox: Vec::new(),
            base_trouble: None,
            cold_bases: None,
            refuse_connections: false,
            newest_io: IoId(0),
            serial: 0,
        }
    }

    /// A leader with a database `app` in which there is an empty table `t`, and a session on it.
    pub(super) fn leading(change: impl FnOnce(&mut Config)) -> (Lone, SessionId) {
        Lone::new(change).lead()
    }

    /// It becomes such a leader.
    pub(super) fn lead(self) -> (Lone, SessionId) {
        let mut lone = self;
        lone.win();
        let session = lone.open(1);
        let created = lone.execute(
            session,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, data TEXT)",
        );
        lone.commit_all();
        lone.reply(created).unwrap();
        (lone, session)
    }

    pub(super) fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    /// Turns for several inputs, until nothing is left to be done.
    pub(super) fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut goes_on = self.one_turn(inputs);
        while goes_on {
            goes_on = self.one_turn([]);
        }
        self.replica().check_invariants();
    }

    /// A single turn. Returns whether it leaves something for the next one.
    pub(super) fn one_turn(&mut self, inputs: impl IntoIterator<Item = Input>) -> bool {
        for input in inputs {
            self.driver.push(input);
        }
        let looks = Cell::new(0);
        let look_us = match self.is_slow {
            true => STAGE_TIME_MAX_US,
            false => 0,
        };
        loop {
            let now_us = || looks.replace(looks.get() + look_us);
            match self.driver.next(now_us) {
                Step::Perform(effect) => self.perform(effect),
                // What is away comes back when a test wants it to, and so does what it commits.
                Step::TakeReturn | Step::Capture => {}
                Step::End { goes_on, .. } => return goes_on,
            }
        }
    }

    /// Nothing is written into a file that the manifest does not say.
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
            Effect::Reply {
                request,
                reply,
                transaction,
            } => {
                self.transactions.insert(request, transaction);
                let before = self.replies.insert(request, reply);
                assert!(before.is_none(), "a second answer");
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
            | Effect::EndReads { .. }
            | Effect::CutLog { .. } => {}
            Effect::ReadEntries { .. } | Effect::Halt { .. } => panic!("{effect:?}"),
            effect => {
                if let Some(answer) = self.perform_on_files(effect) {
                    self.driver.answer(answer);
                }
            }
        }
    }

    fn run(&mut self, request: RequestId, work: Work, may_write: MayWrite) {
        if self.refuse_connections && matches!(work, Work::Connect { .. }) {
            let failed = Error::misuse(rusqlite::ffi::SQLITE_CANTOPEN, "no more files");
            self.driver.answer(Input::Ran(Ran {
                request,
                outcome: Outcome::Failed(failed),
                standing: Standing::default(),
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
            } => {
                self.away.push(paused);
                self.driver.answer(Input::Left { request, writes });
                self.driver.answer(Input::Captured { captures });
            }
        }
    }

    /// Performs what has an answer, and gives that if it is there at once.
    fn perform_on_files(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Database(effect) => self.sql.perform(effect).unwrap(),
            Effect::ReadFrames { offer, frames } => Some(self.sql.read_frames(offer, frames)()),
            Effect::ReadBases(bases) => self.read_bases(bases).map(Input::BasesRead),
            Effect::SaveManifest {
                base, databases, ..
            } => {
                self.log_base = base;
                self.manifest = databases;
                self.is_saving = self.saves_slowly;
                (!self.saves_slowly).then_some(Input::ManifestSaved)
            }
            Effect::Backfill {
                database,
                ends,
                syncs,
            } => {
                self.check_announced(database, &ends);
                let begun = self.sql.begin_backfill(database, &ends).unwrap();
                let end = begun.map(|(end, mut backfill)| {
                    while backfill.write_slice(usize::MAX).unwrap() {}
                    backfill.publish();
                    end
                });
                let written = Input::Backfilled {
                    database,
                    end,
                    is_hindered: self.sql.is_pinned(database),
                };
                if syncs && self.syncs_slowly {
                    self.synced = Some(written);
                    return None;
                }
                Some(written)
            }
            Effect::RestartWal { database, ends } => {
                self.check_announced(database, &ends);
                self.restarts.push(ends.len());
                let (end, commit_point) = self.sql.restart_wal(database, &ends).unwrap();
                Some(Input::WalRestarted {
                    database,
                    end,
                    commit_point,
                    is_hindered: self.sql.is_pinned(database),
                })
            }
            other => panic!("{other:?} is performed elsewhere"),
        }
    }

    fn read_bases(&mut self, bases: Bases) -> Option<Bases> {
        let mut bases = self.sql.base_reader(bases, Reach::Disk)();
        match (self.base_trouble.take(), bases.reader) {
            (_, Reader::ColdFollower { .. }) => {
                self.cold_bases = Some(bases);
                return None;
            }
            (Some(BaseTrouble::Cold), _) => {
                bases.pages.iter_mut().for_each(|page| page.image = None);
            }
            (Some(BaseTrouble::Corrupt), _) => {
                bases.pages[0].image = Some(Page::build(PageSize::DEFAULT, |_| {}));
            }
            (None, _) => {}
        }
        Some(bases)
    }

    /// The disk has everything, and the messages that waited for that leave.
    pub(super) fn persist(&mut self) {
        self.outbox.extend(self.driver.persisted(self.newest_io));
        self.turn([]);
    }

    pub(super) fn take_sent_to(&mut self, node: u64) -> Vec<Message> {
        let taken = self.outbox.extract_if(.., |(to, _)| to.0 == node);
        taken.map(|(_, message)| message).collect()
    }

    /// From now on a run leaves the core at its first look at the clock.
    pub(super) fn leave_early(&mut self) {
        self.sql.set_limits(RunLimits {
            core_time: Duration::ZERO,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            ..RunLimits::default()
        });
    }

    /// In sessions that are opened from now on runs look at the clock, and leave the core, all the
    /// time.
    pub(super) fn look_often(&mut self) {
        self.sql.set_limits(RunLimits {
            core_time: Duration::ZERO,
            statement_time: Duration::ZERO,
            slow_time: Duration::ZERO,
            look_steps: 1,
            threads_wait: false,
        });
    }

    /// The run that is away goes on until it has committed something, which goes into the batch.
    pub(super) fn run_away_until_commit(&mut self) {
        loop {
            match self.away.remove(0).resume(Duration::ZERO) {
                Resumed::Paused(paused) => self.away.push(paused),
                _ => panic!("it has come to its end"),
            }
            let captures = self.sql.take_captures();
            if !captures.is_empty() {
                self.turn([Input::Captured { captures }]);
                return;
            }
        }
    }

    /// The oldest run that is away goes on to its end, which nobody knows of yet.
    pub(super) fn run_away(&mut self) -> Returned {
        match self.run_away_until_core() {
            Away::Returned(returned) => returned,
            Away::WantsCore(_) => panic!("a session with one database needs no core"),
        }
    }

    /// The oldest run that is away goes on to its end, or until it needs the core.
    pub(super) fn run_away_until_core(&mut self) -> Away {
        let mut paused = self.away.remove(0);
        loop {
            match paused.resume(Duration::MAX) {
                Resumed::Paused(again) => paused = again,
                Resumed::WantsCore(paused) => return Away::WantsCore(paused),
                Resumed::Returned(returned) => return Away::Returned(returned),
            }
        }
    }

    /// A run that needs the core gets it for a moment.
    pub(super) fn visit(&mut self, paused: Paused) {
        let input = match self.sql.visit(paused) {
            Some(Started::Ran(ran)) => Some(Input::Ran(ran)),
            Some(Started::Left {
                paused, captures, ..
            }) => {
                self.away.push(paused);
                Some(Input::Captured { captures })
            }
            None => None,
        };
        self.turn(input);
    }

    /// Everything that is away goes on to its end, which becomes known.
    pub(super) fn finish_away(&mut self) {
        while !self.away.is_empty() {
            match self.run_away_until_core() {
                Away::Returned(returned) => self.come_back(returned),
                Away::WantsCore(paused) => self.visit(paused),
            }
        }
    }

    /// The run that is away goes on until it waits before a large commit, which becomes known.
    pub(super) fn offer(&mut self) {
        self.finish_away();
        let news = self.sql.take_news();
        self.turn(news);
    }

    /// The runs come to their ends that wait no longer before a large commit; false if none does.
    pub(super) fn finish_judged(&mut self) -> bool {
        self.away.extend(self.sql.take_judged());
        let is_any = !self.away.is_empty();
        self.finish_away();
        is_any
    }

    /// A run's end becomes known.
    pub(super) fn come_back(&mut self, returned: Returned) {
        let ran = self.sql.take_back(returned);
        self.turn(ran.map(Input::Ran));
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
        self.turn(inputs);
    }

    /// Time passes, in which node 2 hears the heartbeats.
    pub(super) fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.turn([Input::Tick]);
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

    /// A node hears the newest heartbeat, and its disk takes so many bytes.
    pub(super) fn confirm_by(&mut self, node: u64, room_bytes: u64) {
        let rounds = self.sent.iter().filter_map(|message| match message {
            Message::Heartbeat { round, .. } => Some(*round),
            _ => None,
        });
        let round = rounds.max().expect("a heartbeat");
        let term = self.term();
        self.turn([receive(node, heartbeat_reply(term, round, room_bytes))]);
    }

    /// Wins an election with the voice of node 2.
    pub(super) fn win(&mut self) {
        let granted = true;
        let term = self.term().next();
        self.sent.clear();
        while !self
            .sent
            .iter()
            .any(|message| matches!(message, Message::PreVote { .. }))
        {
            self.turn([Input::Tick]);
        }
        self.turn([receive(2, Message::PreVoteReply { term, granted })]);
        self.turn([self.persisted()]);
        self.turn([receive(2, Message::VoteReply { term, granted })]);
        self.commit_all();
        assert!(
            self.replica()
                .leader()
                .is_some_and(|leader| leader.id.0 == 1)
        );
    }

    pub(super) fn ask(&mut self, session: SessionId, request: Request) -> (RequestId, Input) {
        self.serial += 1;
        let serial = self.serial;
        let id = RequestId { session, serial };
        let options = SessionOptions::default();
        (
            id,
            Input::Asked {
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

    /// A session on the database `app` that several threads of an embedding program share.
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
        let (id, mut asked) = self.ask(session, open);
        if let Input::Asked { options: given, .. } = &mut asked {
            *given = options;
        }
        self.turn([asked]);
        if !self.replies.contains_key(&id) && self.last() > self.replica().status().commit {
            self.commit_all();
        }
        self.confirm();
        self.reply(id).unwrap();
        session
    }

    pub(super) fn execute(&mut self, session: SessionId, sql: &str) -> RequestId {
        let (id, asked) = self.ask(session, sql_request(sql));
        self.turn([asked]);
        id
    }

    pub(super) fn query(&mut self, session: SessionId, sql: &str, limit: RowLimit) -> RequestId {
        let source = Source::text(sql, Vec::new());
        let (id, asked) = self.ask(session, Request::Sql(Work::Query { source, limit }));
        self.turn([asked]);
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

    /// The rows of `t` in what this node holds, committed or not.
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

/// Node 1 of 1, 2 and 3, whose clocks are fast.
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

/// What the leader of term 2 sends first: its own entry, behind what the leader of term 1 wrote.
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

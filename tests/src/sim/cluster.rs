//! The cluster: nodes, clients and the network between them, one unit of time after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use ringlite::Error;
use ringlite_raft::{
    AppendResult, Configuration, EntryKind, LogIndex, MemberRole, Message, NodeId, Role as RaftRole,
};
use ringlite_replica::Input;
use ringlite_types::{Reply, RequestId, SessionId};
use tempfile::TempDir;

use super::callers::{self, Callers};
use super::client::{Client, Wish};
use super::clock::{TICK, UNIT_MICROSECONDS};
use super::counters::{self, Counters};
use super::faults::Faults;
use super::follower_reads::FollowerRead;
use super::invariants::{
    Invariants, acknowledged_entries, durable_quorum, kept_log, leader_completeness, lone_leader,
};
use super::members::Newcomers;
use super::network::{Network, Weather};
use super::node::{Identity, Node};
use super::operation::{FLEETING, Operation, RESTORED, Role};
use super::operators::{OPERATOR_SESSION, Operators};
use super::oracle::Oracle;
use super::pace::Pace;
use super::random::Random;
use super::settings::{Mode, Settings};
use super::snapshots::Snapshots;
use super::sqlite;
use super::strangers::Stranger;
use super::tally::{Kind, Tally};
use super::told_log::ToldLog;
use super::wrong_files::Mistakes;

/// Sessions from here on ask for digests, each of one of these databases.
pub(super) const DIGEST_SESSION: u64 = 1 << 32;
pub(super) const DIGESTED: [&str; 4] = ["db0", "db1", FLEETING, RESTORED];

pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) now: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) clients: Vec<Client>,
    pub(super) follower_reads: BTreeMap<RequestId, FollowerRead>,
    pub(super) counters: Counters,
    pub(super) callers: Callers,
    pub(super) network: Network,
    /// Who has said hello to whom, over the connection that there is.
    pub(super) connected: BTreeSet<(usize, usize)>,
    pub(super) snapshots: Snapshots,
    pub(super) random: Random,
    pub(super) faults: Faults,
    pub(super) mistakes: Mistakes,
    pub(super) invariants: Invariants,
    pub(super) oracle: Oracle,
    pub(super) tally: Tally,
    pub(super) operators: Operators,
    pub(super) newcomers: Newcomers,
    pub(super) strangers: Vec<Stranger>,
    /// Whether nodes and clients have faults and work.
    pub(super) is_stormy: bool,
    /// Whether leadership changes hands, and nothing goes wrong.
    pub(super) is_orderly: bool,
    /// Whether nothing goes wrong but that single steps take long, which is no reason to elect
    /// anybody.
    pub(super) is_steady: bool,
    /// The node from which followers fetch no corrupt pages.
    pub(super) withheld_source: Option<usize>,
    pub(super) sessions: u64,
    pub(super) digest_serial: u64,
    /// The checks' own request, and its answer.
    pub(super) listens_to: Option<RequestId>,
    pub(super) overheard: Option<ringlite::Result<Reply>>,
    /// A hash over everything that happened.
    pub(crate) trace: u64,
    pub(super) directory: TempDir,
}

/// Files are synced, which memory does faster.
fn new_directory() -> tempfile::TempDir {
    let shared_memory = std::path::Path::new("/dev/shm");
    let mut builder = tempfile::Builder::new();
    builder.prefix("ringlite-sim-");
    let directory = if shared_memory.is_dir() {
        builder.tempdir_in(shared_memory)
    } else {
        builder.tempdir()
    };
    directory.expect("a directory")
}

impl Cluster {
    pub(crate) fn new(seed: u64) -> Cluster {
        let mut random = Random::new(seed);
        let settings = Settings::drawn(seed, &mut random);
        let directory = new_directory();
        let size = settings.size;
        let founders = Identity::founders(size).into_iter();
        let nodes = founders
            .map(|founder| Node::new(founder, directory.path(), &settings, &mut random))
            .collect();
        let is_focused = random.per_mille(500);
        let clients = (0..random.between(3, 12))
            .map(|client| {
                let role = match client % 3 {
                    _ if !is_focused => Role::Any,
                    0 if client == 0 => Role::Writer,
                    1 => Role::Reader,
                    2 if client == 2 => Role::Embedded,
                    _ => Role::Other,
                };
                Client::new(&mut random, size, role)
            })
            .collect();
        let mistakes = Mistakes::new(seed, &settings);
        let mut cluster = Cluster {
            now: 0,
            nodes,
            clients,
            follower_reads: BTreeMap::new(),
            counters: Counters::new(seed, &settings),
            callers: Callers::new(seed, &settings),
            network: Network::new(),
            connected: BTreeSet::new(),
            snapshots: Snapshots::default(),
            faults: Faults::new(&settings, mistakes.victim, &mut random),
            mistakes,
            invariants: Invariants::default(),
            oracle: Oracle::default(),
            tally: Tally::default(),
            operators: Operators::default(),
            newcomers: Newcomers::default(),
            strangers: Vec::new(),
            is_stormy: false,
            is_orderly: false,
            is_steady: false,
            withheld_source: None,
            sessions: 0,
            digest_serial: 0,
            listens_to: None,
            overheard: None,
            trace: seed,
            random,
            settings,
            directory,
        };
        cluster.oracle.files_rot = cluster.settings.mode == Mode::AnyFile;
        for at in 0..size {
            cluster.start(at);
        }
        cluster.create_schema();
        cluster.create_counters();
        cluster.create_ledger();
        cluster
    }

    pub(super) fn note(&mut self, what: impl Hash) {
        let mut hasher = DefaultHasher::new();
        (self.trace, what).hash(&mut hasher);
        self.trace = hasher.finish();
    }

    /// Starts a node from what its disk holds.
    pub(super) fn start(&mut self, at: usize) {
        let seed = self.random.number();
        self.perhaps_upgrade(at);
        self.connected
            .retain(|(from, to)| ![*from, *to].contains(&at));
        let mut config = self.settings.config(&self.nodes[at].identity, seed);
        config.raft.format_level_max = self.nodes[at].format_level_max;
        let started = self.nodes[at].start(config, self.now);
        if let Err(reason) = started {
            self.note(("refuses", at));
            assert!(
                self.faults.atlas.is_damaged(at),
                "node {at} does not start, though its disk is as it should be: {reason}"
            );
            self.tally.count(Kind::RefusedStart);
            self.nodes[at].refuses = Some(reason);
            return;
        }
        // What was damaged was no part of the log, or is none any more, or has to be repaired.
        let owes = self.nodes[at].disk.owes();
        self.tally.add(
            Kind::DamageFound,
            u64::from(owes && self.faults.atlas.is_damaged(at)),
        );
        self.faults.atlas.started(at, owes);
        let status = self.nodes[at].running().replica().consensus();
        self.note(("start", at, status.term.0, status.last.0, status.commit.0));
        self.invariants.seen.restarted(at, status.term.0);
        self.invariants
            .elections
            .restarted(at, self.nodes[at].found);
        let log = &self.nodes[at].told;
        let mut before = log.base.term;
        for (index, held) in &log.entries {
            self.invariants.entries.appended(*index, *held, before);
            before = held.term;
        }
        self.flush(at);
    }

    /// The process ends, with the power of its node or alone. Peers and clients may learn of it.
    pub(super) fn crash(&mut self, at: usize, power_fails: bool) {
        self.note(("crash", at, power_fails));
        if power_fails {
            self.tally.count(Kind::PowerLoss);
            self.nodes[at].disk.lose_power(&mut self.tally);
        } else {
            self.tally.count(Kind::Kill);
            self.nodes[at].disk.kill(&mut self.tally);
        }
        self.end_process(at);
    }

    pub(super) fn end_process(&mut self, at: usize) {
        let is_switching = self.nodes[at].disk.is_switching();
        self.tally.add(Kind::SwitchCrash, u64::from(is_switching));
        drop(self.nodes[at].forget());
        self.snapshots.process_ended(at);
        self.operators.process_ended(at);
        self.counters_lose(at);
        self.callers.lose(at);
        if self.is_stormy && self.random.per_mille(400) {
            let soon = self.now + self.random.between(1, 12);
            self.nodes[at].restarts_at = Some(soon);
        }
        for peer in 0..self.nodes.len() {
            if self.random.per_mille(700) {
                self.lose_connection(peer, at);
            }
        }
        let size = self.nodes.len();
        for client in &mut self.clients {
            if client.node == at {
                client.connection_lost(&mut self.oracle, &mut self.random, size);
            }
        }
    }

    /// `at` notices that its connection with `peer` was reset.
    pub(super) fn lose_connection(&mut self, at: usize, peer: usize) {
        let id = self.nodes[peer].id;
        if at != peer
            && let Some(process) = &mut self.nodes[at].process
        {
            self.connected.remove(&(peer, at));
            process.inbox.push_back(Input::PeerLost { peer: id });
        }
    }

    /// One unit of time with faults and clients that go on with new operations.
    pub(crate) fn step_in_storm(&mut self) {
        if !self.is_stormy {
            self.is_stormy = true;
            let slow_time_max = 5 * u64::from(self.settings.election_ticks_max) * 4;
            if self.settings.scheme.is_none() {
                self.network.weather = Weather::drawn(&mut self.random, slow_time_max);
            }
        }
        self.strike();
        self.make_mistakes();
        self.operate();
        self.change_members();
        for at in 0..self.clients.len() {
            if self.clients[at].is_idle() && self.random.per_mille(400) {
                self.begin_operation(at);
            } else if self.random.per_mille(3) {
                let wish = self.clients[at].walk_out(&mut self.oracle);
                self.fulfil(at, wish);
            }
        }
        if self.random.per_mille(15) {
            let at = self.random.below(self.nodes.len() as u64) as usize;
            let database = self.random.below(DIGESTED.len() as u64);
            self.ask_for_digest(at, database, LogIndex(0));
        }
        self.step();
    }

    pub(super) fn begin_operation(&mut self, client: usize) {
        let role = self.clients[client].role;
        let next = match role {
            // It knows better than to write where a write would only hang.
            Role::Writer => match self.leader().filter(|at| self.hears_a_majority(*at)) {
                Some(leader) => Some(leader),
                None => return,
            },
            Role::Embedded => None,
            // Also nodes that do not lead any more have to be asked.
            _ if self.random.per_mille(150) => {
                Some(self.random.below(self.nodes.len() as u64) as usize)
            }
            _ => None,
        };
        if let Some(next) = next.filter(|next| *next != self.clients[client].node) {
            let wish = self.clients[client].change_session();
            self.fulfil(client, wish);
            self.clients[client].node = next;
        }
        let operation = Operation::drawn(&mut self.oracle, &mut self.random, role);
        self.clients[client].begin(operation, self.now);
    }

    fn hears_a_majority(&self, at: usize) -> bool {
        let is_cut = |link| self.network.is_cut(link, self.now);
        let linked = |peer: &usize| !is_cut((at, *peer)) && !is_cut((*peer, at));
        (0..self.nodes.len()).filter(linked).count() > self.nodes.len() / 2
    }

    /// One unit of time.
    pub(super) fn step(&mut self) {
        self.now += 1;
        for (from, to, message) in self.network.arrivals(self.now, &mut self.tally) {
            self.greet(from, to);
            let from = self.nodes[from].id;
            if let Some(process) = &mut self.nodes[to].process {
                process.inbox.push_back(Input::Receive { from, message });
            }
        }
        for at in 0..self.clients.len() {
            let wish = self.clients[at].act(self.now, &mut self.sessions, &mut self.oracle);
            self.fulfil(at, wish);
        }
        self.step_counters();
        self.step_callers();
        self.stream_snapshots();
        self.repair_files();
        self.carry_on_stops();
        self.carry_on_changes();
        for at in 0..self.nodes.len() {
            if self.nodes[at].process.is_some() {
                self.run(at);
            }
        }
        lone_leader::check(&self.nodes, self.now);
    }

    fn fulfil(&mut self, client: usize, wish: Option<Wish>) {
        let at = self.clients[client].node;
        let options = self.clients[client].options();
        let wish = match wish {
            Some(Wish::Ask(id, request)) => {
                (self.read_elsewhere(client, id, request)).map(|request| Wish::Ask(id, request))
            }
            wish => wish,
        };
        match wish {
            None => {}
            Some(Wish::Close(session)) => {
                if let Some(process) = &mut self.nodes[at].process {
                    process.inbox.push_back(Input::SessionClosed { session });
                }
            }
            Some(Wish::Ask(id, request)) => match &mut self.nodes[at].process {
                Some(process) => {
                    assert!(process.pending.insert(id));
                    let in_thread = self.clients[client].database_alone();
                    let is_embedded = self.clients[client].role == Role::Embedded;
                    let in_thread = in_thread.filter(|_| is_embedded || self.random.per_mille(300));
                    let request = match in_thread {
                        Some(name) => self.nodes[at].take_in_thread((id, request), name, self.now),
                        None => Some(request),
                    };
                    let asked = request.map(|request| Input::Request {
                        id,
                        options,
                        request,
                    });
                    self.nodes[at].running().inbox.extend(asked);
                }
                None => {
                    let size = self.nodes.len();
                    self.clients[client].connection_lost(&mut self.oracle, &mut self.random, size);
                }
            },
        }
    }

    pub(super) fn ask_for_digest(&mut self, at: usize, database: u64, index_min: LogIndex) {
        self.digest_serial += 1;
        let session = SessionId(DIGEST_SESSION + database);
        let database = DIGESTED[database as usize].to_owned();
        let serial = self.digest_serial;
        let id = RequestId { session, serial };
        if let Some(process) = &mut self.nodes[at].process {
            process.pending.insert(id);
            process.inbox.push_back(Input::DigestRequested {
                id,
                database,
                index_min,
            });
        }
    }

    /// One node handles what has come in: in one turn, or in several.
    fn run(&mut self, at: usize) {
        let now = self.now;
        let node = &mut self.nodes[at];
        sqlite::set_time(node.clock.julian_day(now));
        if now < node.stands_still_until {
            node.read_in_threads(now);
            return self.tell_replies(at);
        }
        node.gather(now);
        let ticks = node.clock.ticks(now);
        node.disk.tick(ticks);
        self.measure_space(at);
        let inbox = &mut self.nodes[at].running().inbox;
        if inbox.len() > 1 && self.random.per_mille(200) {
            // Links and clients are read in any order.
            let asked_first = self.random.per_mille(500);
            let is_message = |input: &Input| matches!(input, Input::Receive { .. });
            inbox
                .make_contiguous()
                .sort_by_key(|input| is_message(input) == asked_first);
        }
        // Leases need the ticks that have passed to come before everything else.
        let ticks_first = self.settings.lease_ticks > 0 || self.random.per_mille(500);
        self.nodes[at].read(ticks, ticks_first);
        loop {
            let slow_us_max = self.slow_step_us_max();
            let mut pace = match self.nodes[at].crashes_at {
                None => Pace::drawn(&mut self.random, slow_us_max),
                // A crash after a long turn finds all of it in one.
                Some(_) => Pace::quick(),
            };
            let node = &mut self.nodes[at];
            let continues = node.turn(now, &mut pace);
            let status = node.running().replica().consensus();
            self.invariants.seen.step(at, status.term.0, status.commit);
            let held = pace.held_us() / UNIT_MICROSECONDS;
            if held > 0 {
                self.tally.count(Kind::LongStep);
                node.stands_still_until = node.stands_still_until.max(now + held);
            }
            if !continues || held > 0 {
                break;
            }
            self.look(at);
        }
        self.flush(at);
    }

    /// How long a single step may take: in a storm so long that others may elect another leader.
    fn slow_step_us_max(&self) -> u64 {
        let ticks = match (self.is_stormy, self.is_steady) {
            (true, _) => u64::from(self.settings.election_ticks_max),
            (false, true) => self.settings.harmless_ticks(),
            (false, false) => 0,
        };
        ticks * TICK * UNIT_MICROSECONDS
    }

    /// Checks what a node has done to its log, at the end of a turn.
    fn look(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        for (index, held, before) in std::mem::take(&mut node.appended) {
            self.invariants.entries.appended(index, held, before);
        }
        let cut = node.cut.take();
        if node.trouble.is_some() {
            // The turn has no end.
            return;
        }
        let status = node.running().replica().consensus();
        self.check_format_level(at);
        let node = &self.nodes[at];
        if status.role == RaftRole::Leader && self.invariants.elections.leads(at, status.term) {
            self.tally.count(Kind::Election);
            let committed = &self.invariants.committed;
            let term = status.term;
            leader_completeness::check(&node.told.entries, node.told.base.index, term, committed);
        }
        for index in node.checked.0 + 1..=status.commit.0 {
            let index = LogIndex(index);
            let entry = node.told.entries.get(&index).copied();
            let entry = entry.expect("what is committed is in the log");
            if self.invariants.committed.commits(index, entry, status.term) {
                self.tally.count(Kind::Commit);
                let is_change = entry.kind == EntryKind::Configuration;
                self.tally.add(Kind::Reconfigured, u64::from(is_change));
                let holders = self
                    .nodes
                    .iter()
                    .filter(|node| node.disk.holds_or_owes(index, entry));
                let holders = holders.map(|node| node.id).collect();
                durable_quorum::check(index, &holders, &self.voters_at(at, index));
            }
        }
        if let Some(up_to) = cut {
            let cut = kept_log::Cut {
                up_to,
                bytes_behind: self.nodes[at].told.bytes_behind(up_to),
                window_bytes: self.settings.log_window_bytes,
                held_from: self.held_from(at),
            };
            // Those that have been members ever since, as far as anybody knows.
            let configurations = self.configurations_at(at, up_to);
            let is_kept_for = |node: &&Node| {
                let role = |known: &&Configuration| known.role(node.id);
                let mut roles = configurations.iter().map(role);
                roles.all(|role| role.is_some_and(MemberRole::replicates))
            };
            let members = self.nodes.iter().filter(is_kept_for);
            let disks = members.map(|node| (node.id, &node.disk));
            kept_log::check(&cut, disks, &self.invariants.committed);
        }
        self.nodes[at].checked = status.commit.max(self.nodes[at].checked);
    }

    /// Hands out what the node has to say.
    fn flush(&mut self, at: usize) {
        self.look(at);
        let status = self.nodes[at].running().replica().consensus();
        for (to, message) in std::mem::take(&mut self.nodes[at].sent) {
            self.note((at, to.0, message.term().0));
            let Some(to) = self.position(to).filter(|to| self.are_linked(at, *to)) else {
                continue;
            };
            self.check_message(at, to, &message, status.term.0);
            let tools = (&mut self.random, &mut self.tally);
            self.network.send((at, to), &message, self.now, tools);
        }
        self.note((status.term.0, status.last.0, status.commit.0));
        self.tell_replies(at);
        if !self.nodes[at].disk.owes() && self.faults.atlas.settled(at) {
            self.tally.count(Kind::Repaired);
        }
        self.check_wrong_files(at);
        if let Some(trouble) = self.nodes[at].trouble {
            // The runtime stops a node whose disk fails.
            self.note(("trouble", at, trouble));
            self.nodes[at].disk.kill(&mut self.tally);
            self.end_process(at);
        }
    }

    /// Those who have asked a node hear its answers.
    fn tell_replies(&mut self, at: usize) {
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let directory_name = self.directory.path().display().to_string();
        for (id, reply, transaction) in std::mem::take(&mut self.nodes[at].replies) {
            let Some(mut reply) = self.finish_follower_read(id, reply) else {
                continue;
            };
            if let Ok(Reply::Batch { answers, .. }) = &mut reply {
                // The duration of a statement is measured with the real clock.
                answers.iter_mut().for_each(|(_, time)| *time = 0);
            }
            // Texts may name files, whose directory has another name in each run.
            let text = format!("{reply:?}").replace(&directory_name, "");
            self.note((id.session.0, id.serial, text));
            if self.listens_to == Some(id) {
                self.overheard = Some(reply);
                continue;
            }
            if id.session == OPERATOR_SESSION {
                self.operator_answered(id, reply);
                continue;
            }
            if callers::SESSIONS.contains(&id.session.0) {
                self.callers.answered(id, reply, transaction);
                continue;
            }
            if counters::SESSIONS.contains(&id.session.0) {
                self.counter_answered(id, reply);
                continue;
            }
            let idle_time = self.settings.write_idle_ticks * TICK * 9 / 10;
            // One whose patience has ended has interrupted its script itself.
            let is_due = |client: &Client| client.is_due_an_outcome(id, idle_time);
            assert!(
                !self.is_orderly
                    || !matches!(reply, Err(Error::OutcomeUnknown))
                    || !self.clients.iter().any(is_due),
                "{id:?} is left without a known outcome by a leader that hands over"
            );
            if id.session.0 >= DIGEST_SESSION {
                self.digest_answered(id, reply);
                continue;
            }
            for client in 0..self.clients.len() {
                let tools = (&mut self.oracle, &mut self.random, ids.as_slice());
                let before = self.clients[client].node;
                let wish = self.clients[client].answered(id, reply.clone(), self.now, tools);
                let after = std::mem::replace(&mut self.clients[client].node, before);
                self.fulfil(client, wish);
                self.clients[client].node = after;
            }
        }
    }

    fn check_message(&mut self, from: usize, to: usize, message: &Message, current: u64) {
        match message {
            // One for term 0 only probes a link.
            Message::PreVote { term, .. } if term.0 > 0 => assert!(
                !self.is_steady,
                "{} stands for election, for which only a long step can be the reason",
                self.nodes[from].id
            ),
            // A transfer for a priority, whose delay has no bound, is a reason for an election.
            Message::TimeoutNow { .. } => self.is_steady = false,
            Message::Vote { term, last, .. } => {
                let disk = &self.nodes[from].disk;
                self.invariants.candidacies.stands(disk, from, *term, *last);
            }
            Message::VoteReply {
                term,
                granted: true,
            } => {
                let disk = &self.nodes[from].disk;
                self.invariants.candidacies.voted(disk, from, *term, to);
                let candidate = self.nodes[to].id;
                self.invariants.elections.voted(from, *term, candidate);
            }
            Message::AppendReply {
                term,
                result: AppendResult::Accepted { match_index },
            } => acknowledged_entries::check(&self.nodes[from].disk, *match_index, term.0, current),
            _ => {}
        }
        let says_own_term = !matches!(
            message,
            Message::PreVote { .. } | Message::PreVoteReply { granted: true, .. }
        );
        if says_own_term {
            self.invariants.seen.said(from, message.term().0);
        }
    }

    /// The members as of an entry that a node has, and all later ones that anybody knows of.
    fn configurations_at(&self, at: usize, index: LogIndex) -> Vec<&Configuration> {
        let own = self.nodes[at].told.configuration_at(index).into_iter();
        let all = self.nodes.iter();
        let later = all.flat_map(|node| node.told.configurations_behind(index));
        own.chain(later).collect()
    }

    /// The sets of voters by which an entry may have become committed, as the newest one in the
    /// leader's log counts.
    fn voters_at(&self, at: usize, index: LogIndex) -> Vec<Vec<NodeId>> {
        let configurations = self.configurations_at(at, index).into_iter();
        let mut sets: Vec<Vec<NodeId>> = configurations
            .map(|configuration| configuration.voters().collect())
            .collect();
        sets.sort();
        sets.dedup();
        sets
    }

    /// Whether a message gets from one node to another: by a link of the sender's, or because the
    /// receiver has dialled it.
    fn are_linked(&self, from: usize, to: usize) -> bool {
        let (sender, receiver) = (&self.nodes[from], &self.nodes[to]);
        let has_dialled = receiver.process.is_some() && receiver.links.contains(&sender.id);
        sender.links.contains(&receiver.id) || has_dialled
    }

    /// The node that leads and serves in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let serves = |at: &usize| {
            let process = self.nodes[*at].process.as_ref();
            let leader = process.and_then(|process| process.replica().serving_leader());
            leader == Some(self.nodes[*at].id)
        };
        let term = |at: &usize| {
            let process = self.nodes[*at].process.as_ref();
            process.map(|process| process.replica().consensus().term)
        };
        (0..self.nodes.len()).filter(serves).max_by_key(term)
    }

    /// The nodes that hold the log, as the leader knows them, and have not refused to start.
    pub(super) fn sound(&self) -> Vec<usize> {
        let leader = self.leader().map(|leader| &self.nodes[leader].told);
        let known = leader.and_then(ToldLog::configuration);
        let is_sound = |at: &usize| {
            let node = &self.nodes[*at];
            let role = known.map(|known| known.role(node.id));
            let holds_the_log = role.is_none_or(|role| role.is_some_and(MemberRole::replicates));
            node.refuses.is_none() && !node.is_retired && holds_the_log
        };
        (0..self.nodes.len()).filter(is_sound).collect()
    }

    pub(crate) fn harvest(&self) -> Tally {
        let mut sum = self.tally.clone();
        sum.merge(&self.oracle.tally);
        sum.merge(self.callers.tally());
        for node in &self.nodes {
            sum.merge(&node.tally);
        }
        let nodes = self.nodes.iter();
        let wrong = nodes.filter(|node| !node.clock.is_right()).count();
        sum.add(Kind::ClockRate, wrong as u64);
        sum.add(Kind::Lease, u64::from(self.settings.lease_ticks > 0));
        sum.add(Kind::Created, self.oracle.extra_databases);
        sum
    }
}

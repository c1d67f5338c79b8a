//! Snapshots on their way, over connections that break, with the real frames and the real files at
//! the member's end. The leader's end drives the real [`Departure`] as
//! `engine/server/node/src/shard/snapshots/sender.rs` does, with smaller slices.

use std::collections::VecDeque;
use std::time::Duration;

use ringlite::internals::snapshot_stream::{
    Arrival, BLOCKS_AHEAD_MAX, Departure, Frame, Position, Progress,
};
use ringlite_entries::{SnapshotHead, SnapshotOutcome};
use ringlite_raft::LogIndex;
use ringlite_replica::Input;

use super::cluster::{Cluster, DIGESTED};
use super::tally::Kind;

/// Two pages of the usual size, so that checkpoints come in between.
const SLICE_BYTES: usize = 8 << 10;
/// The length of a unit of time for the leader's window.
const UNIT: Duration = Duration::from_millis(5);
/// A member to which nothing gets through for so long is given up, in units of time.
const IDLE_TIME_MAX: u64 = 600;

/// All snapshots under way.
#[derive(Default)]
pub(crate) struct Snapshots {
    under_way: Vec<Sending>,
}

/// A snapshot from one node to another one, over all connections.
struct Sending {
    from: usize,
    to: usize,
    head: SnapshotHead,
    connection: Option<Connection>,
    connections: u64,
    dials_at: u64,
    progressed_at: u64,
}

/// One connection.
struct Connection {
    to_member: Pipe,
    to_leader: Pipe,
    /// The leader's state, once the member has responded to the offer.
    departure: Option<Departure>,
    is_end_sent: bool,
    /// The bytes that the leader read for each chunk in flight.
    chunks: VecDeque<(Position, Vec<u8>)>,
    member: Member,
}

/// What the member is doing.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one for each snapshot in flight"
)]
enum Member {
    /// It has seen nothing of the connection yet.
    Unaware,
    Receives(Arrival),
    /// Everything is here, and the replica decides.
    Installs,
}

/// Frames in one direction, in their order, each with when it arrives.
#[derive(Default)]
struct Pipe(VecDeque<(u64, Vec<u8>)>);

/// How it goes on with a connection.
enum Verdict {
    Goes,
    Breaks,
    /// The snapshot is not wanted any more, or has come to its end.
    Ends,
}

impl Snapshots {
    /// A process is gone, and what it had in memory.
    pub(crate) fn process_ended(&mut self, at: usize) {
        self.under_way.retain(|sending| sending.from != at);
        for sending in &mut self.under_way {
            if sending.to == at {
                sending.connection = None;
            }
        }
    }
}

impl Cluster {
    /// One unit of time.
    pub(super) fn stream_snapshots(&mut self) {
        for from in 0..self.nodes.len() {
            for (to, head) in std::mem::take(&mut self.nodes[from].snapshots) {
                self.note(("snapshot", from, to.0, head.base.index.0));
                let Some(place) = self.position(to) else {
                    // It has joined, and does not know it yet.
                    let (id, is_installed) = (head.id, false);
                    self.nodes[from]
                        .running()
                        .inbox
                        .push_back(Input::SnapshotSent {
                            to,
                            id,
                            is_installed,
                        });
                    continue;
                };
                let to = place;
                self.snapshots.under_way.push(Sending {
                    from,
                    to,
                    head,
                    connection: None,
                    connections: 0,
                    dials_at: self.now,
                    progressed_at: self.now,
                });
            }
        }
        for at in 0..self.nodes.len() {
            self.forget_outcome(at);
        }
        for at in 0..self.snapshots.under_way.len() {
            // The others have to be known meanwhile: their bases, and who else has a connection.
            let connection = self.snapshots.under_way[at].connection.take();
            let (verdict, connection) = match connection {
                None => self.dial(at),
                Some(mut connection) => (self.carry_on(at, &mut connection), Some(connection)),
            };
            match (verdict, connection) {
                (Verdict::Goes, connection) => {
                    self.snapshots.under_way[at].connection = connection;
                }
                (Verdict::Breaks, connection) => {
                    self.break_off(at, connection);
                    let redial = self.now + self.random.between(5, 80);
                    self.snapshots.under_way[at].dials_at = redial;
                }
                (Verdict::Ends, connection) => {
                    self.break_off(at, connection);
                    self.snapshots.under_way[at].dials_at = u64::MAX;
                }
            }
        }
        let under_way = &mut self.snapshots.under_way;
        under_way.retain(|sending| sending.dials_at < u64::MAX);
    }

    fn dial(&mut self, at: usize) -> (Verdict, Option<Connection>) {
        let Sending {
            from,
            to,
            ref head,
            dials_at,
            progressed_at,
            ..
        } = self.snapshots.under_way[at];
        if !self.is_wanted(at) {
            return (Verdict::Ends, None);
        }
        if self.now > progressed_at + IDLE_TIME_MAX {
            self.tally.count(Kind::SnapshotGivenUp);
            self.end(at, false);
            return (Verdict::Ends, None);
        }
        let is_reached = !self.is_cut_off(from, to) && self.nodes[to].process.is_some();
        if self.now < dials_at || !is_reached || self.stands_still(from) {
            return (Verdict::Goes, None);
        }
        let offer = Frame::Offer(head.clone());
        let mut connection = Connection {
            to_member: Pipe::default(),
            to_leader: Pipe::default(),
            departure: None,
            is_end_sent: false,
            chunks: VecDeque::new(),
            member: Member::Unaware,
        };
        self.put(&mut connection.to_member, &offer);
        self.snapshots.under_way[at].connections += 1;
        (Verdict::Goes, Some(connection))
    }

    fn carry_on(&mut self, at: usize, connection: &mut Connection) -> Verdict {
        let Sending { from, to, .. } = self.snapshots.under_way[at];
        // Nobody hears what the other one has to say, and finds out after a while.
        let breaks = if self.is_cut_off(from, to) { 20 } else { 2 };
        if self.is_stormy && self.random.per_mille(breaks) {
            self.tally.count(Kind::StreamBroken);
            return Verdict::Breaks;
        }
        if self.is_cut_off(from, to) {
            return Verdict::Goes;
        }
        if !self.stands_still(to) {
            let verdict = self.member_acts(at, connection);
            if !matches!(verdict, Verdict::Goes) {
                return verdict;
            }
        }
        if self.stands_still(from) {
            Verdict::Goes
        } else {
            self.leader_acts(at, connection)
        }
    }

    /// The member's end; see `engine/server/node/src/shard/snapshots/receiver.rs`.
    fn member_acts(&mut self, at: usize, connection: &mut Connection) -> Verdict {
        let to = self.snapshots.under_way[at].to;
        if let Member::Installs = connection.member {
            let answer = match self.take_outcome(to) {
                None => return Verdict::Goes,
                Some(SnapshotOutcome::Installed | SnapshotOutcome::NotNeeded) => Frame::Done,
                Some(SnapshotOutcome::Rejected) => {
                    let reason = "it does not follow a leader now".into();
                    Frame::Refused { reason }
                }
            };
            self.note(("snapshot ended", to, format!("{answer:?}")));
            connection.member = Member::Unaware;
            self.put(&mut connection.to_leader, &answer);
            return Verdict::Goes;
        }
        if self.nodes[to].has_arrived {
            // Until it is known what becomes of the other one.
            return Verdict::Goes;
        }
        let Some(bytes) = connection.to_member.take(self.now) else {
            return Verdict::Goes;
        };
        let Ok(frame) = Frame::from_bytes(&bytes) else {
            return Verdict::Breaks;
        };
        if let Frame::Offer(head) = frame {
            self.take_offer(at, connection, head);
            return Verdict::Goes;
        }
        let Member::Receives(arrival) = &mut connection.member else {
            panic!("{frame:?} comes before an offer");
        };
        let is_chunk = matches!(frame, Frame::Delta(_));
        if is_chunk && self.nodes[to].disk.health.is_full {
            self.tally.count(Kind::DiskFull);
            return Verdict::Breaks;
        }
        match arrival.take(frame).expect("what follows on what was there") {
            Progress::Responds(frames) => {
                for frame in &frames {
                    self.put(&mut connection.to_leader, frame);
                }
            }
            Progress::Complete(head) => {
                connection.member = Member::Installs;
                let node = &mut self.nodes[to];
                node.disk.staged.note_safe();
                node.has_arrived = true;
                let arrived = Input::SnapshotArrived { head };
                node.running().inbox.push_back(arrived);
            }
        }
        if is_chunk {
            let (position, read) = connection.chunks.pop_front().expect("a chunk in flight");
            self.check_staged(at, position, &read);
        }
        Verdict::Goes
    }

    fn take_offer(&mut self, at: usize, connection: &mut Connection, head: SnapshotHead) {
        let Sending { from, to, .. } = self.snapshots.under_way[at];
        self.supersede(at);
        if !self.nodes[to].running().replica().wants_snapshot(&head) {
            self.nodes[to].disk.staged.clear();
            return self.put(&mut connection.to_leader, &Frame::Done);
        }
        if !self.nodes[to].running().replica().has_omitted_files(&head) {
            let reason = "it lacks an omitted file".into();
            return self.put(&mut connection.to_leader, &Frame::Refused { reason });
        }
        if head.bytes > 0 && !head.overwrites && self.lacks_space_for_snapshot(from, to) {
            return self.put(&mut connection.to_leader, &Frame::NoSpace);
        }
        self.tally
            .add(Kind::SnapshotOverwrites, head.overwrites.into());
        // With few blocks, the leader has to wait for hashes even in a small database.
        let blocks_ahead = self.random.one_of(&[8, 40, BLOCKS_AHEAD_MAX]);
        let area = &self.nodes[to].disk.staged.area;
        let (arrival, frames) = Arrival::begin(area, head, blocks_ahead).expect("a directory");
        let resumes = arrival.position() != Position::default();
        self.tally.add(Kind::SnapshotResumed, u64::from(resumes));
        connection.member = Member::Receives(arrival);
        for frame in &frames {
            self.put(&mut connection.to_leader, frame);
        }
    }

    /// Checks that the member has staged the bytes that the leader read. Page repair could hide a
    /// difference later.
    fn check_staged(&self, at: usize, position: Position, read: &[u8]) {
        let Sending { to, ref head, .. } = self.snapshots.under_way[at];
        let (database, suffix) = head.file(position.file).expect("a file of the snapshot");
        let name = format!("{:016x}.db{suffix}", database.id.0.0);
        let staged = &self.nodes[to].disk.staged;
        let staged = staged.read(&name, position.offset, read.len());
        assert!(
            staged == read,
            "a staged chunk differs from the leader's: {position:?}"
        );
    }

    fn take_outcome(&mut self, at: usize) -> Option<SnapshotOutcome> {
        let node = &mut self.nodes[at];
        let outcome = node.snapshot_outcome.take()?;
        node.has_arrived = false;
        match outcome {
            SnapshotOutcome::NotNeeded => node.disk.staged.clear(),
            // Before the entries come that its databases have to wait for.
            SnapshotOutcome::Installed => {
                for database in 0..DIGESTED.len() as u64 {
                    self.ask_for_digest(at, database, LogIndex(0));
                }
            }
            SnapshotOutcome::Rejected => {}
        }
        Some(outcome)
    }

    /// Nobody waits for it, if the connection broke meanwhile.
    fn forget_outcome(&mut self, at: usize) {
        let is_awaited = self.snapshots.under_way.iter().any(|sending| {
            let member = sending.connection.as_ref().map(|other| &other.member);
            sending.to == at && matches!(member, Some(Member::Installs))
        });
        if !is_awaited {
            self.take_outcome(at);
        }
    }

    /// A new connection takes the place of others to the same member.
    fn supersede(&mut self, at: usize) {
        let to = self.snapshots.under_way[at].to;
        for other in 0..self.snapshots.under_way.len() {
            let sending = &mut self.snapshots.under_way[other];
            let is_heard = |other: &mut Connection| matches!(other.member, Member::Receives(_));
            if other != at
                && sending.to == to
                && let Some(connection) = sending.connection.take_if(is_heard)
            {
                self.break_off(other, Some(connection));
            }
        }
    }

    /// The leader's end; see `engine/server/node/src/shard/snapshots/sender.rs`.
    fn leader_acts(&mut self, at: usize, connection: &mut Connection) -> Verdict {
        if !self.is_wanted(at) {
            return Verdict::Ends;
        }
        let now = UNIT * self.now as u32;
        while let Some(bytes) = connection.to_leader.take(self.now) {
            let sending = &mut self.snapshots.under_way[at];
            sending.progressed_at = self.now;
            match (Frame::from_bytes(&bytes), &mut connection.departure) {
                (Ok(Frame::Done), _) => {
                    self.end(at, true);
                    return Verdict::Ends;
                }
                (Ok(Frame::NoSpace), _) => return self.does_not_fit(at),
                (Ok(Frame::Refused { .. }) | Err(_), _) => return Verdict::Breaks,
                (Ok(frame), Some(departure)) => {
                    let taken = departure.take(&sending.head, &frame, now);
                    taken.expect("hashes or an acknowledgement");
                }
                (Ok(frame), None) => {
                    connection.departure = Some(Departure::begin(&frame).expect("a position"));
                }
            }
        }
        if let Some(bytes) = self.next_frame(at, connection, now) {
            self.put_bytes(&mut connection.to_member, bytes);
        }
        Verdict::Goes
    }

    fn does_not_fit(&mut self, at: usize) -> Verdict {
        let sending = &self.snapshots.under_way[at];
        let (to, id) = (self.nodes[sending.to].id, sending.head.id);
        let leader = self.nodes[sending.from].running();
        if !leader.replica().may_overwrite(to) {
            return Verdict::Breaks;
        }
        leader.inbox.push_back(Input::SnapshotDoesNotFit { to, id });
        Verdict::Ends
    }

    /// The leader's next frame, if it may send one.
    fn next_frame(
        &mut self,
        at: usize,
        connection: &mut Connection,
        now: Duration,
    ) -> Option<Vec<u8>> {
        let Sending { from, ref head, .. } = self.snapshots.under_way[at];
        let departure = connection.departure.as_mut()?;
        let position @ Position { file, offset } = departure.position();
        let Some((database, suffix)) = head.file(file) else {
            if std::mem::replace(&mut connection.is_end_sent, true) {
                return None;
            }
            let targets = self.targets(at);
            return Some(Frame::End { targets }.encode());
        };
        if database.is_incomplete {
            departure.file_sent();
            return Some(Frame::FileGone { file }.encode());
        }
        let mut slice = departure.next_slice(head, now)?;
        let databases = &mut self.nodes[from].running().databases;
        slice.bytes = slice.bytes.min(SLICE_BYTES);
        let Some(mut read) = databases.read_file(database.id, suffix, offset, slice.bytes) else {
            self.tally.count(Kind::SnapshotSkipped);
            departure.file_sent();
            return Some(Frame::FileGone { file }.encode());
        };
        let pages = (databases.sql.database(database.id).ok()).filter(|_| suffix.is_empty());
        let (frame, file_bytes) = slice.encode(read.clone(), pages);
        // The member keeps its own block in place of a corrupt one.
        let mut starts = (0..read.len()).step_by(database.page_size.as_usize());
        let is_corrupt = |at: &usize| pages.is_some_and(|it| it.is_corrupt_at(offset + *at as u64));
        read.truncate(starts.find(is_corrupt).unwrap_or(file_bytes));
        if let Frame::Delta(delta) = &frame {
            let blocks = delta.reused.count_ones();
            self.tally.add(Kind::SnapshotBlockReused, blocks.into());
        }
        let bytes = frame.encode();
        if file_bytes == 0 {
            departure.file_sent();
        } else {
            departure.chunk_sent(file_bytes, bytes.len(), now);
            read.truncate(file_bytes);
            connection.chunks.push_back((position, read));
        }
        Some(bytes)
    }

    /// What the files hold at the most, now that they have been read.
    fn targets(&mut self, at: usize) -> Vec<LogIndex> {
        let Sending { from, ref head, .. } = self.snapshots.under_way[at];
        let process = self.nodes[from].process.as_ref();
        let process = process.expect("a leader that runs");
        let targets = process.replica().snapshot_targets(head.id);
        let targets = targets.expect("a snapshot that is wanted");
        for (database, target) in head.databases.iter().zip(&targets) {
            let written = process.databases.written(database.id);
            assert!(
                written <= Some(database.target.max(*target)),
                "the copy of {} is ahead of its target {target}: {written:?}",
                database.name
            );
        }
        targets
    }

    /// How much has arrived of a snapshot for a node.
    pub(super) fn arrived(&self, to: usize) -> Position {
        let under_way = self.snapshots.under_way.iter();
        let to_it = under_way.filter(|sending| sending.to == to);
        let arrived = to_it.map(|sending| match &sending.connection {
            Some(Connection {
                member: Member::Receives(arrival),
                ..
            }) => arrival.position(),
            _ => Position::default(),
        });
        arrived.max().unwrap_or_default()
    }

    /// The least base of the snapshots that a node sends.
    pub(super) fn held_from(&self, from: usize) -> Option<LogIndex> {
        let under_way = self.snapshots.under_way.iter().enumerate();
        let sent = under_way.filter(|(at, sending)| sending.from == from && self.is_wanted(*at));
        sent.map(|(_, sending)| sending.head.base.index).min()
    }

    fn is_wanted(&self, at: usize) -> bool {
        let Sending { from, ref head, .. } = self.snapshots.under_way[at];
        let leader = self.nodes[from].process.as_ref();
        leader.is_some_and(|leader| leader.replica().snapshot_targets(head.id).is_some())
    }

    /// The leader's replica is told the end of a snapshot.
    fn end(&mut self, at: usize, is_installed: bool) {
        let Sending {
            from, to, ref head, ..
        } = self.snapshots.under_way[at];
        let ended = Input::SnapshotSent {
            to: self.nodes[to].id,
            id: head.id,
            is_installed,
        };
        self.nodes[from].running().inbox.push_back(ended);
    }

    /// Both ends notice that a connection is gone.
    fn break_off(&mut self, at: usize, connection: Option<Connection>) {
        let to = self.snapshots.under_way[at].to;
        if let Some(Connection {
            member: Member::Receives(mut arrival),
            ..
        }) = connection
        {
            arrival.save().expect("room for a few bytes");
            self.nodes[to].disk.staged.note_safe();
        }
    }

    fn is_cut_off(&self, from: usize, to: usize) -> bool {
        let is_cut = |link| self.network.is_cut(link, self.now);
        is_cut((from, to)) || is_cut((to, from))
    }

    fn stands_still(&self, at: usize) -> bool {
        self.now < self.nodes[at].stands_still_until
    }

    /// Sends a frame.
    fn put(&mut self, pipe: &mut Pipe, frame: &Frame) {
        self.put_bytes(pipe, frame.encode());
    }

    fn put_bytes(&mut self, pipe: &mut Pipe, mut bytes: Vec<u8>) {
        if self.is_stormy && self.random.per_mille(1) {
            self.tally.count(Kind::StreamFlip);
            let place = self.random.below(bytes.len() as u64) as usize;
            bytes[place] ^= 1 << self.random.below(8);
        }
        // What is lost is sent again, and what comes behind it waits.
        let delay = if self.network.is_bad(&mut self.random) {
            self.random.between(3, 40)
        } else {
            self.random.between(1, 2)
        };
        let before = pipe.0.back().map_or(0, |(due, _)| *due);
        pipe.0.push_back((before.max(self.now + delay), bytes));
    }
}

impl Pipe {
    fn take(&mut self, now: u64) -> Option<Vec<u8>> {
        let first = self.0.front()?;
        let (_, bytes) = (first.0 <= now).then(|| self.0.pop_front())??;
        Some(bytes)
    }
}

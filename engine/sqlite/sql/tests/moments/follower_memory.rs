//! A follower limits its memory: it delays appends, and waits before it applies entries.

use ringlite_replica::{Config, DiskSpace, Obstacle};
use ringlite_types::NodeId;

use super::deltas::Pair;
use super::test_node::receive;
use super::{INSERT, Input};

const FREE: DiskSpace = DiskSpace::Free(1 << 40);

/// The follower's WAL has a limit of 200 KB.
fn limit_wal(config: &mut Config) {
    config.set_wal_bytes(50_000);
    config.part_bytes = 20_000;
}

impl Pair {
    /// The follower begins a checkpoint that lasts until `finish_checkpoint`.
    fn begin_slow_checkpoint(&mut self) {
        self.follower.syncs_slowly = true;
        self.follower.handle_inputs([Input::Tick]);
    }

    fn finish_checkpoint(&mut self) {
        self.follower.syncs_slowly = false;
        let synced = self.follower.synced.take().expect("a file is being synced");
        self.follower.handle_inputs([synced]);
        self.exchange();
    }

    /// The follower accepts 2 MB of committed pages at once, which are small in the log.
    fn deliver_burst(&mut self) {
        let fast_links = Input::FastLinks([NodeId(3)].into());
        self.leader.handle_inputs([fast_links]);
        for _ in 0..40 {
            self.write("INSERT INTO t (data) VALUES (zeroblob(50000))");
            self.commit();
        }
        self.leader.wait(2);
        let burst = self.leader.take_sent_to(3).into_iter();
        self.follower.handle_inputs(burst.map(|it| receive(1, it)));
        assert_eq!(self.follower.last(), self.leader.last());
    }

    fn unapplied_entries(&self) -> u64 {
        self.follower.last().0 - self.follower.replica().status().applied.0
    }

    /// The follower has applied little of a burst, which has more than 250 entries.
    fn assert_applying_waits(&self) {
        assert!(self.unapplied_entries() > 200);
    }

    fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.leader.wait(1);
            self.exchange();
            self.follower.handle_inputs([Input::Tick]);
        }
    }

    fn wait_on_free_disk(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let measured = [Input::DiskSpace(FREE), Input::SpaceForDatabases(1000)];
            self.follower.handle_inputs(measured);
            self.wait(1);
        }
    }

    /// Whether the follower has reported this state of its disk to the leader.
    fn has_reported(&mut self, space: DiskSpace) -> bool {
        self.leader.wait(2);
        self.exchange();
        let mut peers = self.leader.replica().peer_statuses();
        peers.any(|peer| peer.id == NodeId(3) && peer.room_bytes == space.encode())
    }

    fn assert_applying_catches_up(&mut self) {
        self.wait(20);
        assert_eq!(self.unapplied_entries(), 0);
    }
}

/// Entries that it accepted would only wait in its memory.
#[test]
fn a_follower_delays_appends_while_its_checkpoint_is_behind() {
    let mut pair = Pair::with_follower(limit_wal);
    pair.begin_slow_checkpoint();
    for _ in 0..10 {
        pair.write("INSERT INTO t (data) VALUES (randomblob(50000))");
        pair.commit();
        pair.exchange();
    }
    let last = pair.leader.last();
    assert!(pair.follower.last().0 + 5 < last.0);
    pair.finish_checkpoint();
    assert_eq!(pair.follower.last(), last);
}

#[test]
fn a_follower_stops_applying_at_the_limit_of_its_wal() {
    let mut pair = Pair::with_follower(limit_wal);
    pair.begin_slow_checkpoint();
    pair.deliver_burst();
    pair.follower.persist();
    pair.follower.handle_inputs([Input::Tick]);
    pair.assert_applying_waits();
    pair.finish_checkpoint();
    pair.assert_applying_catches_up();
}

/// A checkpoint starts at a tick, once the entries are durable.
#[test]
fn a_follower_stops_applying_before_its_checkpoint_can_start() {
    let mut pair = Pair::with_follower(limit_wal);
    pair.follower.handle_inputs([Input::Tick]);
    pair.deliver_burst();
    pair.follower.handle_inputs([Input::Tick]);
    pair.assert_applying_waits();
    pair.follower.persist();
    pair.assert_applying_waits();
    pair.assert_applying_catches_up();
}

#[test]
fn a_new_leader_waits_for_its_checkpoint_before_it_serves() {
    let mut pair = Pair::with_follower(limit_wal);
    pair.begin_slow_checkpoint();
    pair.deliver_burst();
    pair.follower.persist();
    pair.follower.be_elected();
    pair.follower.commit_all();
    pair.assert_applying_waits();
    pair.follower.syncs_slowly = false;
    let synced = pair.follower.synced.take();
    pair.follower.handle_inputs(synced);
    pair.follower.wait(20);
    assert_eq!(pair.unapplied_entries(), 0);
    let session = pair.follower.open(1);
    let insert = pair.follower.execute(session, INSERT);
    pair.follower.commit_all();
    assert!(pair.follower.reply(insert).is_ok());
}

/// The follower waits with a burst, since its checkpoints fail.
fn pair_with_obstacle(obstacle: Obstacle) -> Pair {
    let mut pair = Pair::with_follower(limit_wal);
    pair.follower.obstacle = Some(obstacle);
    pair.deliver_burst();
    pair.follower.persist();
    pair.wait(150);
    pair.assert_applying_waits();
    pair
}

#[test]
fn a_follower_waits_two_seconds_for_a_reader_that_does_not_end() {
    let mut pair = pair_with_obstacle(Obstacle::Readers);
    pair.wait(50);
    pair.assert_applying_catches_up();
}

/// The follower has a burst, and its checkpoints fail although its disk seems free.
fn pair_with_quota(shared_wal_bytes: Option<u64>) -> Pair {
    let mut pair = Pair::with_follower(|config| {
        limit_wal(config);
        config.shared_wal_bytes = shared_wal_bytes;
    });
    pair.follower.obstacle = Some(Obstacle::FullDisk);
    pair.deliver_burst();
    pair.follower.persist();
    pair.wait_on_free_disk(5);
    pair.assert_applying_waits();
    assert!(pair.has_reported(FREE), "space may have been freed");
    pair.wait_on_free_disk(20);
    assert!(!pair.has_reported(FREE));
    pair
}

/// Otherwise it would never reach the drop that makes space.
#[test]
fn a_follower_with_a_quota_reports_a_full_disk_and_keeps_applying() {
    let mut pair = pair_with_quota(None);
    assert!(pair.has_reported(DiskSpace::Reserve(0)));
    assert_eq!(pair.unapplied_entries(), 0);
    pair.follower.obstacle = None;
    pair.wait_on_free_disk(20);
    assert!(pair.has_reported(FREE));
}

#[test]
fn a_follower_with_a_quota_waits_before_it_creates_a_database() {
    let mut pair = pair_with_quota(None);
    pair.leader.open_database(2, "other");
    pair.commit();
    pair.wait_on_free_disk(5);
    assert!(pair.follower.replica().find_database("other").is_none());
    pair.follower.obstacle = None;
    pair.wait_on_free_disk(20);
    assert!(pair.follower.replica().find_database("other").is_some());
}

#[test]
fn a_follower_with_a_quota_is_exhausted_at_the_limit_of_its_memory() {
    let mut pair = pair_with_quota(Some(50_000));
    assert!(pair.has_reported(DiskSpace::Exhausted));
    pair.follower.obstacle = None;
    pair.wait_on_free_disk(20);
    assert!(pair.has_reported(FREE));
}

/// The entries after the creation wait in its memory, although its disk has free space.
#[test]
fn a_follower_without_inodes_is_exhausted_at_the_limit_of_its_memory() {
    let mut pair = Pair::with_follower(|config| {
        limit_wal(config);
        config.shared_wal_bytes = Some(50_000);
    });
    let measured = || [Input::DiskSpace(FREE), Input::SpaceForDatabases(0)];
    pair.follower.handle_inputs(measured());
    pair.leader.open_database(2, "other");
    for _ in 0..10 {
        pair.write("INSERT INTO t (data) VALUES (randomblob(50000))");
        pair.commit();
        pair.wait(1);
        pair.follower.handle_inputs(measured());
    }
    assert!(pair.has_reported(DiskSpace::Exhausted));
    pair.wait_on_free_disk(20);
    assert!(pair.has_reported(FREE));
    assert!(pair.follower.replica().find_database("other").is_some());
}

#[test]
fn a_new_leader_does_not_wait_for_a_blocked_checkpoint() {
    for obstacle in [Obstacle::Readers, Obstacle::Pin, Obstacle::FullDisk] {
        let mut pair = pair_with_obstacle(obstacle);
        pair.follower.be_elected();
        pair.follower.commit_all();
        assert_eq!(pair.unapplied_entries(), 0, "{obstacle:?}");
    }
}

/// A restart would apply it without any checkpoint.
#[test]
fn with_a_memory_setting_a_backlog_is_not_recorded_as_committed() {
    let mut pair = Pair::with_follower(|config| {
        limit_wal(config);
        config.shared_wal_bytes = Some(config.wal_bytes_max);
    });
    let applied = pair.follower.replica().status().applied;
    pair.deliver_burst();
    let recorded = pair.follower.appends.last().unwrap().commit;
    assert!(recorded <= applied.next());
}

/// Otherwise the leader would keep accepting writes, and no memory would be left for a drop.
#[test]
fn an_exhausted_follower_delays_appends_until_its_leader_knows() {
    let mut pair = Pair::with_follower(|config| {
        limit_wal(config);
        config.shared_wal_bytes = Some(20_000);
    });
    pair.follower.obstacle = Some(Obstacle::FullDisk);
    let tick = || [Input::DiskSpace(DiskSpace::Reserve(0)), Input::Tick];
    pair.follower.handle_inputs(tick());
    pair.follower.handle_inputs(tick());
    pair.update(1);
    let last = pair.leader.last();
    pair.exchange();
    for _ in 0..5 {
        pair.follower.handle_inputs(tick());
    }
    assert!(pair.follower.last() < last, "no heartbeat has arrived");
    pair.leader.wait(2);
    pair.exchange();
    assert!(pair.follower.last() < last, "the leader acts at a tick");
    for _ in 0..3 {
        pair.follower.handle_inputs(tick());
    }
    assert_eq!(pair.follower.last(), last);
}

#[test]
fn a_follower_delays_appends_while_too_many_entries_are_unapplied() {
    let mut pair = Pair::with_follower(|config| {
        (config.unapplied_bytes_max, config.part_bytes) = (1, 1);
    });
    pair.leader
        .handle_inputs([Input::FastLinks([NodeId(3)].into())]);
    let mut deliver = |updates| {
        pair.update(updates);
        pair.commit();
        pair.leader.wait(2);
        let sent = pair.leader.take_sent_to(3).into_iter();
        pair.follower.iterate_once(sent.map(|it| receive(1, it)));
        pair.follower.last()
    };
    let accepted = deliver(10);
    assert_eq!(deliver(1), accepted);
    pair.follower.handle_inputs([]);
    assert_eq!(pair.follower.last(), pair.leader.last());
}

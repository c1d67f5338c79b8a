//! An outbox and an inbox, connected without a socket.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_raft::{Entry, EntryId, EntryKind, LogIndex};

use super::*;
use crate::inbox::{Inbox, Measurements, assert_independent_of_reads};

fn append(bytes: usize, is_compressible: bool) -> Message {
    let byte = |at: usize| {
        if is_compressible {
            (at / 100) as u8
        } else {
            (at as u64)
                .wrapping_pow(3)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .to_le_bytes()[7]
        }
    };
    Message::Append {
        term: Term(1),
        prev: EntryId::default(),
        commit: LogIndex::ZERO,
        matched_by_all: LogIndex::ZERO,
        entries: vec![Entry {
            index: LogIndex(1),
            term: Term(1),
            kind: EntryKind::Data,
            payload: (0..bytes).map(byte).collect(),
        }],
    }
}

fn control(term: u64) -> Message {
    Message::TimeoutNow { term: Term(term) }
}

#[derive(Default)]
struct Connection {
    outbox: Outbox,
    inbox: Inbox,
    measured: Measurements,
    wire: Vec<u8>,
    received: Vec<Message>,
}

impl Connection {
    fn with(messages: &[Message]) -> Self {
        let mut outbox = Outbox::default();
        for message in messages {
            outbox.push(0, message);
        }
        Self {
            outbox,
            ..Self::default()
        }
    }

    fn write(&mut self, allowance: usize, is_slow: bool) {
        self.outbox.release(allowance, is_slow, Instant::now());
        let bytes = self.outbox.take_ready(Vec::new());
        let take = |message| match message {
            Message::Heartbeat { round: 0, .. } => {}
            _ => self.received.push(message),
        };
        self.inbox.receive(&bytes, &self.measured, take).unwrap();
        self.wire.extend(bytes);
    }
}

#[test]
fn control_messages_overtake_appends() {
    let (first, second) = (append(100_000, true), append(10, true));
    let mut connection = Connection::with(&[first.clone(), second.clone()]);
    connection.write(5_000, false);
    connection.outbox.push(0, &control(1));
    connection.write(1 << 20, false);
    assert!(connection.received == [control(1), first, second]);
}

#[test]
fn only_compressible_data_on_slow_links_is_compressed() {
    for case in 0..4 {
        let [is_slow, is_compressible] = [1, 2].map(|bit| case & bit != 0);
        let messages = [append(100_000, is_compressible)];
        let mut connection = Connection::with(&messages);
        connection.write(1 << 20, is_slow);
        assert!(connection.received == messages);
        assert_eq!(connection.wire.len() < 100_000, case == 3, "{case}");
    }
}

#[test]
fn appends_count_as_carried_with_their_size_on_the_wire() {
    let mut connection = Connection::with(&[append(50_000, true)]);
    assert_eq!(connection.outbox.take_carried_bytes(), 0);
    connection.write(60_000, true);
    connection.outbox.push(0, &append(1_000, true));
    connection.write(0, true);
    assert_eq!(connection.received.len(), 2);
    assert!(connection.wire.len() < 10_000);
    assert_eq!(
        connection.outbox.take_carried_bytes(),
        connection.wire.len()
    );

    connection.outbox.push(0, &control(1));
    connection.write(0, true);
    assert_eq!(connection.outbox.take_carried_bytes(), 0);
}

#[test]
fn small_appends_on_an_idle_link_are_not_queued() {
    let mut connection = Connection::with(&[]);
    connection.write(10_000, true);
    connection.outbox.push(0, &append(1_000, true));
    assert!(!connection.outbox.has_bulk());
}

#[test]
fn the_messages_of_a_follower_stay_in_order() {
    let (term, body) = (Term(1), vec![1].into());
    let messages = [Message::Application { term, body }, control(1)];
    let mut connection = Connection::with(&messages);
    connection.write(0, false);
    assert_eq!(connection.received, messages);
}

#[test]
fn a_newer_term_discards_the_appends_that_have_not_begun() {
    let large = append(100_000, true);
    let mut connection = Connection::with(&[large.clone(), append(10, true)]);
    connection.write(5_000, false);
    connection.outbox.push(0, &control(2));
    connection.write(1 << 20, false);
    assert!(connection.received == [control(2), large]);
    assert_eq!(connection.outbox.bulk_bytes, 0);
}

#[test]
fn the_receiver_knows_the_age_of_a_backlog_until_it_ends() {
    let mut connection = Connection::with(&[append(100_000, true)]);
    let age = Duration::from_secs(1);
    connection.outbox.bulk[0].since -= age;
    connection.write(5_000, false);
    assert!(connection.measured.backlog_since.get().unwrap().elapsed() >= age);
    connection.write(1 << 20, false);
    assert_eq!(connection.measured.backlog_since.get(), None);
}

#[test]
fn a_heartbeat_that_overtakes_appends_reports_the_backlog() {
    let heartbeat = Message::Heartbeat {
        term: Term(1),
        commit: LogIndex(1),
        matched_by_all: LogIndex(1),
        round: 1,
    };
    let messages = [append(10, true), heartbeat];
    let mut connection = Connection::with(&messages);
    connection.write(0, false);
    assert_eq!(connection.received, messages[1..]);
    assert!(connection.measured.backlog_since.get().is_some());
    connection.write(1 << 20, false);
    assert_eq!(connection.measured.backlog_since.get(), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn appends_arrive_in_order_and_corruption_causes_no_panic(
        steps in prop::collection::vec((0..17_u32, any::<[bool; 2]>(), 0..20_000_usize), 1..12),
        (at, flip) in any::<(prop::sample::Index, u8)>(),
    ) {
        let (mut connection, mut sent) = (Connection::with(&[]), Vec::new());
        for (size, [is_compressible, is_slow], allowance) in steps {
            let message = append(1 << size, is_compressible);
            connection.outbox.push(0, &message);
            sent.push(message);
            connection.outbox.push(0, &control(1));
            connection.write(allowance, is_slow);
        }
        connection.write(1 << 20, true);
        connection.received.retain(fragment::is_bulk);
        prop_assert!(connection.received == sent);
        // Most headers are near the start.
        let at = at.index(connection.wire.len().min(1 << (flip % 16)));
        connection.wire[at] ^= flip;
        assert_independent_of_reads(&connection.wire);
    }
}

//! A network that loses, delays, reorders and duplicates messages, and whose links can fail in
//! either direction. Messages are sent as real frames.

use super::random::Random;
use bytes::Bytes;
use ringlite_raft::{FRAME_HEADER_BYTES, Message, decode, encode};
use std::collections::{BTreeMap, BTreeSet};

const SHARD: u32 = 3;

/// The quality of the network while faults are enabled, as probabilities per thousand.
#[derive(Clone, Copy)]
pub(crate) struct Conditions {
    pub(crate) loss: u64,
    pub(crate) duplicate: u64,
    pub(crate) slow: u64,
    pub(crate) slow_time_max: u64,
}

impl Conditions {
    pub(crate) const PERFECT: Conditions = Conditions {
        loss: 0,
        duplicate: 0,
        slow: 0,
        slow_time_max: 1,
    };
}

pub(crate) struct Network {
    pub(crate) conditions: Conditions,
    /// The links (from, to) that drop all messages.
    pub(crate) down: BTreeSet<(usize, usize)>,
    /// By arrival time and a sequence number.
    in_flight: BTreeMap<(u64, u64), (usize, usize, Vec<u8>)>,
    sequence: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) delivered: u64,
}

impl Network {
    pub(crate) fn new(conditions: Conditions) -> Network {
        Network {
            conditions,
            down: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            lost: 0,
            duplicated: 0,
            delivered: 0,
        }
    }

    pub(crate) fn send(
        &mut self,
        (from, to): (usize, usize),
        message: &Message,
        now: u64,
        random: &mut Random,
    ) {
        if self.down.contains(&(from, to)) || random.per_mille(self.conditions.loss) {
            self.lost += 1;
            return;
        }
        let mut frame = Vec::new();
        encode(SHARD, message, &mut frame);
        let copies = 1 + u64::from(random.per_mille(self.conditions.duplicate));
        self.duplicated += copies - 1;
        for _ in 0..copies {
            let slow = random.per_mille(self.conditions.slow);
            let delay = random.between(
                1,
                if slow {
                    self.conditions.slow_time_max
                } else {
                    3
                },
            );
            self.sequence += 1;
            self.in_flight
                .insert((now + delay, self.sequence), (from, to, frame.clone()));
        }
    }

    /// The messages that arrive now. A failed link also drops the messages in flight.
    pub(crate) fn arrivals(&mut self, now: u64) -> Vec<(usize, usize, Message)> {
        let later = self.in_flight.split_off(&(now + 1, 0));
        let due = std::mem::replace(&mut self.in_flight, later);
        let mut arrived = Vec::new();
        for (from, to, frame) in due.into_values() {
            if self.down.contains(&(from, to)) {
                self.lost += 1;
                continue;
            }
            let frame = Bytes::from(frame);
            let header = frame.first_chunk::<FRAME_HEADER_BYTES>().expect("a header");
            let (shard, message) =
                decode(header, frame.slice(FRAME_HEADER_BYTES..)).expect("a frame of ours");
            assert_eq!(shard, SHARD);
            self.delivered += 1;
            arrived.push((from, to, message));
        }
        arrived
    }
}

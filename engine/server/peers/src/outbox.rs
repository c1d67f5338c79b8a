//! The messages that wait to be sent on a connection.
//!
//! Appends are *bulk data*, and enter the socket only as fast as the [pacer](super::pacer) allows.
//! All other messages overtake them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringlite_raft::{Message, Term};

use super::compression::Compressor;
use super::fragment::{self, DATA_BYTES_MAX};

/// The bound of each queue. Further messages are dropped; Raft sends again what the peer missed.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The most bulk data that is sent without checking the socket again.
const CREDIT_BYTES_MAX: usize = 32 << 10;
/// Smaller frames are not compressed.
const COMPRESSED_BYTES_MIN: usize = 2 << 10;
/// Smaller fragments would waste bytes on headers, and compress badly.
const FRAGMENT_BYTES_MIN: usize = 4 << 10;
/// A frame that has waited longer is sent in fragments, which report the delay.
const UNREPORTED_DELAY_MAX: Duration = Duration::from_millis(10);

struct Queued {
    frame: Vec<u8>,
    since: Instant,
}

/// The queues of one connection.
#[derive(Default)]
pub(super) struct Outbox {
    /// The data for the next write.
    ready: Vec<u8>,
    bulk: VecDeque<Queued>,
    bulk_bytes: usize,
    /// The last term in which this node has sent as the leader.
    leader_term: Term,
    /// How much of the first frame in `bulk` has been sent.
    sent_bytes: usize,
    /// The amount of bulk data that may go straight to `ready`. Zero while `bulk` is not empty.
    credit_bytes: usize,
    /// The bulk data added to `ready` since it was last counted, after compression.
    carried_bytes: usize,
    compresses: bool,
    compressor: Compressor,
}

impl Outbox {
    /// Queues a message.
    pub(super) fn push(&mut self, shard: u32, message: &Message) {
        if message.term() > self.leader_term {
            // These are the appends of a former leader, which would only delay the election.
            self.discard_bulk();
        }
        if let Message::Append { term, .. } | Message::Heartbeat { term, .. } = message {
            self.leader_term = *term;
        }
        let is_bulk = fragment::is_bulk(message) && message.term() == self.leader_term;
        if self.ready.len() >= QUEUED_BYTES_MAX || (is_bulk && self.bulk_bytes >= QUEUED_BYTES_MAX)
        {
            return;
        }
        if let Some(oldest) = self.bulk.front()
            && matches!(message, Message::Heartbeat { .. })
        {
            // Otherwise the heartbeat would make the peer's data count as fresh.
            fragment::encode(&[], None, Some(oldest.since.elapsed()), &mut self.ready);
        }
        let start = self.ready.len();
        ringlite_raft::encode(shard, message, &mut self.ready);
        if !is_bulk {
            return;
        }
        let bytes = self.ready.len() - start;
        if bytes <= self.credit_bytes && !self.should_compress(bytes) {
            self.credit_bytes -= bytes;
            self.carried_bytes += bytes;
            return;
        }
        self.credit_bytes = 0;
        self.bulk_bytes += bytes;
        self.bulk.push_back(Queued {
            frame: self.ready[start..].to_vec(),
            since: Instant::now(),
        });
        self.ready.truncate(start);
    }

    /// Adds bytes to the next write.
    pub(super) fn push_raw(&mut self, bytes: &[u8]) {
        self.ready.extend_from_slice(bytes);
    }

    /// Drops the queued bulk data, except for a frame that is partly sent.
    pub(super) fn discard_bulk(&mut self) {
        self.bulk.truncate(usize::from(self.sent_bytes > 0));
        self.bulk_bytes = self.bulk.front().map_or(0, |first| first.frame.len());
    }

    pub(super) fn has_bulk(&self) -> bool {
        !self.bulk.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.bulk.is_empty()
    }

    /// Adds about `allowance` bytes of bulk data to the next write. The unused allowance becomes
    /// credit for later messages.
    pub(super) fn release(&mut self, allowance: usize, is_slow: bool, now: Instant) {
        self.compresses = is_slow;
        let start = self.ready.len();
        let end = start + allowance;
        while self.ready.len() < end
            && let Some(first) = self.bulk.pop_front()
        {
            let capacity = end - self.ready.len();
            let bytes = first.frame.len();
            let is_whole = self.sent_bytes == 0
                && bytes <= capacity
                && !self.should_compress(bytes)
                && now - first.since <= UNREPORTED_DELAY_MAX;
            if is_whole {
                self.ready.extend_from_slice(&first.frame);
            } else if !self.release_fragment(&first, capacity, now) {
                self.bulk.push_front(first);
                continue;
            }
            self.sent_bytes = 0;
            self.bulk_bytes -= bytes;
        }
        self.credit_bytes = end.saturating_sub(self.ready.len()).min(CREDIT_BYTES_MAX);
        self.carried_bytes += self.ready.len() - start;
    }

    /// Returns the bytes that bulk data has added to the writes since the last call.
    pub(super) fn take_carried_bytes(&mut self) -> usize {
        std::mem::take(&mut self.carried_bytes)
    }

    /// Returns whether this was the last fragment of the frame.
    fn release_fragment(&mut self, queued: &Queued, capacity: usize, now: Instant) -> bool {
        let rest = &queued.frame[self.sent_bytes..];
        let bytes = capacity.clamp(FRAGMENT_BYTES_MIN, DATA_BYTES_MAX);
        let data = &rest[..rest.len().min(bytes)];
        let is_last = data.len() == rest.len();
        let delay = (!is_last || self.has_bulk()).then(|| now - queued.since);
        let compressed = if self.should_compress(data.len()) {
            self.compressor.compress(data)
        } else {
            None
        };
        fragment::encode(data, compressed, delay, &mut self.ready);
        self.sent_bytes += data.len();
        is_last
    }

    fn should_compress(&self, bytes: usize) -> bool {
        self.compresses && bytes >= COMPRESSED_BYTES_MIN
    }

    /// Exchanges the bytes of the next write for an empty buffer.
    pub(super) fn take_ready(&mut self, empty: Vec<u8>) -> Vec<u8> {
        std::mem::replace(&mut self.ready, empty)
    }
}

#[cfg(test)]
mod tests;

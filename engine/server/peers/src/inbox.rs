//! Turns the bytes that arrive on a connection into messages.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use ringlite_raft::{DecodeError, FRAME_HEADER_BYTES, LogIndex, Message, Term};

use super::fragment;
use super::probe::{self, Reply, Timing};
use super::speed::Speed;

/// Sent in place of a frame. No frame has this header, as none has version 0.
pub(super) const KEEPALIVE: [u8; FRAME_HEADER_BYTES] = [0; FRAME_HEADER_BYTES];
/// See [`Inbox::substitute_heartbeat`].
const SUBSTITUTE_HEARTBEAT_AFTER: Duration = Duration::from_millis(50);

/// The receiver's measurements of a connection.
#[derive(Default)]
pub(super) struct Measurements {
    pub(super) speed: Speed,
    /// While the sender has a backlog: when it queued the bulk data that arrived last.
    pub(super) backlog_since: Cell<Option<Instant>>,
}

/// The receiving end of one connection.
#[derive(Default)]
pub(super) struct Inbox {
    received: BytesMut,
    /// The data of fragments.
    reassembled: BytesMut,
    probe: Timing,
    /// The verdict on the last probe, until it is taken.
    verdict: Option<Reply>,
    /// The sender's term, while its messages are those of a leader.
    leader_term: Option<Term>,
    /// The time since which parts of frames have been arriving without a heartbeat.
    no_heartbeat_since: Option<Instant>,
}

impl Inbox {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            received: BytesMut::with_capacity(capacity),
            ..Self::default()
        }
    }

    /// Records that all data that has arrived has been received.
    pub(super) fn note_waiting(&mut self) {
        if self.received.first_chunk().is_some_and(probe::is_probe) {
            self.probe.waits(Instant::now());
        }
    }

    pub(super) fn take_verdict(&mut self) -> Option<Reply> {
        self.verdict.take()
    }

    /// Passes each message that `bytes` complete to `deliver`.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        measured: &Measurements,
        mut deliver: impl FnMut(Message),
    ) -> Result<(), DecodeError> {
        self.received.extend_from_slice(bytes);
        let mut has_fragment = false;
        while let Some((header, body)) = next_frame(&mut self.received)? {
            measured.speed.frame_complete(body.len());
            if header == KEEPALIVE {
                continue;
            }
            if probe::is_probe(&header) {
                self.verdict = Some(self.probe.end(body.len()));
            } else if fragment::is_fragment(&header) {
                has_fragment = true;
                let delay = fragment::decode(&header, &body, &mut self.reassembled)?;
                let since = Instant::now().checked_sub(delay);
                let since = since.filter(|_| !delay.is_zero());
                measured.backlog_since.set(since);
                while let Some((header, body)) = next_frame(&mut self.reassembled)? {
                    deliver(self.decode(&header, body)?);
                }
            } else {
                let message = self.decode(&header, body)?;
                if fragment::is_bulk(&message) {
                    measured.backlog_since.set(None);
                }
                deliver(message);
            }
        }
        if let Some(header) = self.received.first_chunk() {
            let body_bytes = ringlite_raft::frame_body_len(header)?;
            measured.speed.frame_incomplete(body_bytes);
        }
        let is_partial = !self.received.is_empty() || has_fragment;
        if is_partial && let Some(heartbeat) = self.substitute_heartbeat(Instant::now()) {
            deliver(heartbeat);
        }
        Ok(())
    }

    fn decode(&mut self, header: &Header, body: Bytes) -> Result<Message, DecodeError> {
        let (_, message) = ringlite_raft::decode(header, body)?;
        match message {
            Message::Heartbeat { term, .. } => {
                self.leader_term = Some(term);
                self.no_heartbeat_since = None;
            }
            Message::Append { term, .. } => self.leader_term = Some(term),
            _ if fragment::is_bulk(&message) => {}
            _ => self.leader_term = None,
        }
        Ok(message)
    }

    /// A leader whose data keeps arriving is alive, even if its heartbeats are stuck after that
    /// data: in a proxy, or on a link that has just become slow.
    ///
    /// The substitute is a valid heartbeat of that term. Its round confirms no read and no lease,
    /// and its commit index does not make the data count as fresh.
    fn substitute_heartbeat(&mut self, now: Instant) -> Option<Message> {
        let term = self.leader_term?;
        let since = self.no_heartbeat_since.get_or_insert(now);
        if now - *since < SUBSTITUTE_HEARTBEAT_AFTER {
            return None;
        }
        *since = now;
        Some(Message::Heartbeat {
            term,
            commit: LogIndex::ZERO,
            matched_by_all: LogIndex::ZERO,
            round: 0,
        })
    }
}

type Header = [u8; FRAME_HEADER_BYTES];

/// Removes the first frame from `buffer` if it is complete.
fn next_frame(buffer: &mut BytesMut) -> Result<Option<(Header, Bytes)>, DecodeError> {
    let Some(&header) = buffer.first_chunk() else {
        return Ok(None);
    };
    let body_bytes = ringlite_raft::frame_body_len(&header)?;
    if buffer.len() < FRAME_HEADER_BYTES + body_bytes {
        // Grows once to the frame's size, which `frame_body_len` has bounded.
        buffer.reserve(FRAME_HEADER_BYTES + body_bytes - buffer.len());
        return Ok(None);
    }
    buffer.advance(FRAME_HEADER_BYTES);
    Ok(Some((header, buffer.split_to(body_bytes).freeze())))
}

/// Asserts that the messages in `bytes` do not depend on how reads divide them.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_independent_of_reads(bytes: &[u8]) {
    let receive = |read_bytes| {
        let (mut inbox, measured, mut messages) =
            (Inbox::default(), Measurements::default(), vec![]);
        let mut reads = bytes.chunks(read_bytes);
        let ended = reads.try_for_each(|read| inbox.receive(read, &measured, |m| messages.push(m)));
        messages.retain(|message| !matches!(message, Message::Heartbeat { round: 0, .. }));
        (messages, ended)
    };
    assert_eq!(receive(usize::MAX), receive(7));
}

#[cfg(test)]
mod tests {
    use ringlite_raft::EntryId;

    use super::*;

    #[test]
    fn partial_frames_substitute_for_heartbeats_only_while_the_sender_leads() {
        let (term, commit) = (Term(3), LogIndex(5));
        let heartbeat = |commit, round| Message::Heartbeat {
            term,
            commit,
            matched_by_all: commit,
            round,
        };
        let last = EntryId::default();
        let mut inbox = Inbox::default();
        let mut receive_slowly = |message: Message| {
            let (mut frame, mut delivered, measured) = (vec![], vec![], Measurements::default());
            ringlite_raft::encode(0, &message, &mut frame);
            for part in [&frame[..1], &frame[1..2], &frame[2..]] {
                inbox
                    .receive(part, &measured, |m| delivered.push(m))
                    .unwrap();
                inbox.no_heartbeat_since = Some(Instant::now() - SUBSTITUTE_HEARTBEAT_AFTER);
            }
            assert_eq!(delivered.pop(), Some(message));
            delivered.pop()
        };
        assert_eq!(receive_slowly(heartbeat(commit, 9)), None);
        let substitute = receive_slowly(Message::PreVote { term, last });
        assert_eq!(substitute, Some(heartbeat(LogIndex::ZERO, 0)));
        assert_eq!(receive_slowly(Message::PreVote { term, last }), None);
    }
}

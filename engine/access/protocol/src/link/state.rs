//! The calls of a link: scheduling of their chunks, flow control and cancellation.

use std::collections::{HashMap, VecDeque};
use std::task::{Poll, Waker};

use bytes::Bytes;

use super::frame::{CHUNK_BYTES_MAX, FIRST, Frame, InvalidFrame, LAST, ONE_WAY};
use super::{Broken, CALLS_MAX, CallOptions, Observer, Patience, Side};

/// What each end may send in a call before it gets credit.
pub(super) const WINDOW_BYTES_INITIAL: usize = 64 << 10;
/// The window doubles up to this size while the consumer keeps up, to fill a long network path.
pub(super) const WINDOW_BYTES_MAX: usize = 2 << 20;
/// Queued chunks are added to a write until it has this size.
const WRITE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    Draining,
    Closed,
}

/// The message that this end sends in a call.
#[derive(Default)]
struct Outgoing {
    parts: VecDeque<Bytes>,
    /// Whether `parts` ends with the last one.
    is_complete: bool,
    has_started: bool,
    /// The number of the write that has its last chunk.
    sent_in: Option<u64>,
    credit: usize,
    /// Whether it is in [`State::sendable`].
    is_scheduled: bool,
    lane: Option<u64>,
}

/// The message that this end receives in a call.
#[derive(Default)]
struct Incoming {
    chunks: VecDeque<Bytes>,
    is_complete: bool,
    /// What the other end may still send, and what has been taken since the last credit.
    credit: usize,
    consumed: usize,
    window: usize,
    /// Whether a chunk counts as consumed when it arrives.
    is_buffered: bool,
}

impl Incoming {
    /// Counts consumed bytes. Returns the credit to grant, once that is worth a frame.
    fn consume(&mut self, bytes: usize) -> Option<Frame<'static>> {
        self.consumed += bytes;
        if self.is_complete || self.consumed < self.window / 2 {
            return None;
        }
        let growth = if self.is_buffered || self.chunks.is_empty() {
            self.window.min(WINDOW_BYTES_MAX - self.window)
        } else {
            0
        };
        let bytes = std::mem::take(&mut self.consumed) + growth;
        self.window += growth;
        self.credit += bytes;
        let bytes = bytes as u32;
        Some(Frame::Credit { bytes })
    }
}

#[derive(Default)]
struct CallState {
    outgoing: Outgoing,
    incoming: Incoming,
    is_one_way: bool,
    /// Whether a [`Call`](super::Call) refers to it.
    is_held: bool,
    outlives_caller: bool,
    expects_large_response: bool,
    failure: Option<Broken>,
    patience: Patience,
    observer: Option<Observer>,
    waker: Option<Waker>,
}

impl CallState {
    fn new() -> Self {
        let mut call = Self::default();
        call.outgoing.credit = WINDOW_BYTES_INITIAL;
        call.incoming.credit = WINDOW_BYTES_INITIAL;
        call.incoming.window = WINDOW_BYTES_INITIAL;
        call
    }

    fn pending<T>(&mut self, waker: &Waker) -> Poll<T> {
        self.waker = Some(waker.clone());
        Poll::Pending
    }
}

pub(super) struct State {
    side: Side,
    phase: Phase,
    calls: HashMap<u64, CallState>,
    next_call: u64,
    /// The frames of the next write, and the number of earlier writes.
    output: Vec<u8>,
    writes: u64,
    /// The calls that have a chunk to send, in round-robin order.
    sendable: VecDeque<u64>,
    /// The calls of each lane whose requests are not in `output` yet. Only the first may send.
    lanes: HashMap<u64, VecDeque<u64>>,
    writer: Option<Waker>,
    woken: Vec<Waker>,
}

/// Sending.
impl State {
    pub(super) fn new(side: Side) -> Self {
        Self {
            side,
            phase: Phase::Open,
            calls: HashMap::new(),
            next_call: 0,
            output: Vec::new(),
            writes: 0,
            sendable: VecDeque::new(),
            lanes: HashMap::new(),
            writer: None,
            woken: Vec::new(),
        }
    }

    pub(super) fn take_woken(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.woken)
    }

    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn begin_call(
        &mut self,
        parts: impl IntoIterator<Item = Bytes>,
        options: CallOptions,
    ) -> Result<u64, Broken> {
        if !self.is_open() || self.calls.len() >= CALLS_MAX {
            return Err(Broken::Unsent);
        }
        let mut call = CallState::new();
        (call.is_held, call.patience, call.observer) = (true, options.patience, options.observer);
        call.outlives_caller = options.outlives_caller;
        call.expects_large_response = options.expects_large_response;
        call.incoming.is_buffered = options.buffers_response;
        call.outgoing.parts.extend(parts);
        Ok(self.add_request(call, options.lane))
    }

    /// A draining link still takes these, since they end sessions.
    pub(super) fn notify(&mut self, request: Bytes, lane: Option<u64>) {
        if self.phase != Phase::Closed {
            let mut call = CallState::new();
            (call.is_one_way, call.patience) = (true, Patience::Unrepeatable);
            call.outgoing.parts.push_back(request);
            self.add_request(call, lane);
        }
    }

    fn add_request(&mut self, mut call: CallState, lane: Option<u64>) -> u64 {
        let id = self.next_call;
        self.next_call += 1;
        call.outgoing.is_complete = true;
        let is_first = lane.is_none_or(|lane| !self.lanes.contains_key(&lane));
        self.calls.insert(id, call);
        if is_first {
            self.send_chunk(id);
        }
        let unsent = self.calls.get_mut(&id).map(|call| &mut call.outgoing);
        if let Some((lane, unsent)) = lane.zip(unsent.filter(|at| at.sent_in.is_none())) {
            unsent.lane = Some(lane);
            self.lanes.entry(lane).or_default().push_back(id);
        }
        id
    }

    /// The first chunk of a response is written immediately, so responses begin in the order in
    /// which they were sent.
    pub(super) fn send(&mut self, id: u64, part: Bytes, is_last: bool) {
        let call = self.calls.get_mut(&id);
        let Some(call) = call.filter(|call| call.failure.is_none() && !call.is_one_way) else {
            return;
        };
        call.outgoing.parts.push_back(part);
        call.outgoing.is_complete = is_last;
        if call.outgoing.has_started {
            self.schedule(id);
        } else {
            self.send_chunk(id);
        }
    }

    fn schedule(&mut self, id: u64) {
        if let Some(outgoing) = self.calls.get_mut(&id).map(|call| &mut call.outgoing)
            && !outgoing.parts.is_empty()
            && !std::mem::replace(&mut outgoing.is_scheduled, true)
        {
            self.sendable.push_back(id);
            self.wake_writer();
        }
    }

    /// Moves the next chunk of a call to the output, if it has credit.
    fn send_chunk(&mut self, id: u64) {
        let Some(call) = self.calls.get_mut(&id) else {
            return;
        };
        let outgoing = &mut call.outgoing;
        let part = outgoing.parts.front_mut();
        let Some(part) = part.filter(|part| outgoing.credit > 0 || part.is_empty()) else {
            return;
        };
        let chunk = part.split_to(part.len().min(CHUNK_BYTES_MAX).min(outgoing.credit));
        outgoing.credit -= chunk.len();
        if part.is_empty() {
            outgoing.parts.pop_front();
        }
        let is_last = outgoing.is_complete && outgoing.parts.is_empty();
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(!outgoing.has_started, FIRST)
            | flag(is_last, LAST)
            | flag(call.is_one_way, ONE_WAY);
        outgoing.has_started = true;
        outgoing.sent_in = is_last.then_some(self.writes);
        if outgoing.parts.is_empty() && self.side == Side::Leader {
            self.woken.extend(call.waker.take());
        }
        let has_ended = is_last && !call.is_held && call.observer.is_none();
        // This credit is beyond the window, so a leader that ignores it still gets all it needs.
        let grants = is_last && call.expects_large_response;
        call.incoming.credit += usize::from(grants) * WINDOW_BYTES_MAX;
        let chunk = &chunk;
        self.put(id, Frame::Data { flags, chunk });
        if grants {
            let bytes = WINDOW_BYTES_MAX as u32;
            self.put(id, Frame::Credit { bytes });
        }
        if is_last {
            self.leave_lane(id);
        } else {
            self.schedule(id);
        }
        if has_ended {
            self.remove(id);
        }
    }

    /// Lets the next request of the call's lane start.
    fn leave_lane(&mut self, id: u64) {
        let call = self.calls.get_mut(&id);
        let Some(lane) = call.and_then(|call| call.outgoing.lane.take()) else {
            return;
        };
        let waiting = self.lanes.entry(lane).or_default();
        if let Some(place) = waiting.iter().position(|other| *other == id) {
            waiting.remove(place);
        }
        match waiting.front().copied() {
            Some(next) => self.schedule(next),
            None => drop(self.lanes.remove(&lane)),
        }
    }

    fn put(&mut self, id: u64, frame: Frame<'_>) {
        if self.phase != Phase::Closed {
            frame.put(id, &mut self.output);
            self.wake_writer();
        }
    }

    fn wake_writer(&mut self) {
        self.woken.extend(self.writer.take());
    }

    /// Exchanges the output for `buffer`. Returns false if there will be no more.
    pub(super) fn poll_output(&mut self, waker: &Waker, buffer: &mut Vec<u8>) -> Poll<bool> {
        self.writer = None;
        while self.output.len() < WRITE_BYTES
            && let Some(id) = self.sendable.pop_front()
        {
            if let Some(call) = self.calls.get_mut(&id) {
                call.outgoing.is_scheduled = false;
                self.send_chunk(id);
            }
        }
        let has_drained =
            self.side == Side::Follower && self.phase == Phase::Draining && self.calls.is_empty();
        if self.phase == Phase::Closed || has_drained && self.output.is_empty() {
            return Poll::Ready(false);
        }
        if self.output.is_empty() {
            self.writer = Some(waker.clone());
            return Poll::Pending;
        }
        buffer.clear();
        std::mem::swap(buffer, &mut self.output);
        self.writes += 1;
        Poll::Ready(true)
    }

    pub(super) fn poll_flushed(&mut self, id: u64, waker: &Waker) -> Poll<Result<(), Broken>> {
        let call = self.held(id);
        match call.failure {
            Some(failure) => Poll::Ready(Err(failure)),
            None if call.outgoing.parts.is_empty() => Poll::Ready(Ok(())),
            None => call.pending(waker),
        }
    }
}

/// Receiving.
impl State {
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        mut on_call: impl FnMut(u64),
    ) -> Result<usize, InvalidFrame> {
        let mut rest = bytes;
        while let Some((id, frame)) = Frame::take(&mut rest)? {
            match frame {
                Frame::Data { flags, chunk } => {
                    if self.side == Side::Leader && flags & FIRST != 0 {
                        self.accept_call(id, flags)?;
                        on_call(id);
                    }
                    self.receive_chunk(id, flags, chunk)?;
                }
                Frame::Credit { bytes } => self.receive_credit(id, bytes as usize),
                Frame::Cancel => self.fail(id, Broken::Lost),
                Frame::Drain if self.side == Side::Follower => self.drain(),
                Frame::Drain => return Err(InvalidFrame("only the leader sends DRAIN")),
            }
        }
        Ok(bytes.len() - rest.len())
    }

    fn accept_call(&mut self, id: u64, flags: u8) -> Result<(), InvalidFrame> {
        // The follower does not count the calls that it has cancelled, nor those without a
        // response.
        if self.calls.len() >= 4 * CALLS_MAX || self.calls.contains_key(&id) {
            return Err(InvalidFrame("there are too many calls, or an id is in use"));
        }
        let mut call = CallState::new();
        (call.is_held, call.is_one_way) = (true, flags & ONE_WAY != 0);
        self.calls.insert(id, call);
        Ok(())
    }

    /// A frame of a call that has ended is ignored, because it may have crossed the CANCEL.
    fn receive_chunk(&mut self, id: u64, flags: u8, chunk: &[u8]) -> Result<(), InvalidFrame> {
        let Some(call) = (self.calls.get_mut(&id)).filter(|call| call.failure.is_none()) else {
            return Ok(());
        };
        let incoming = &mut call.incoming;
        if incoming.is_complete || chunk.len() > incoming.credit {
            return Err(InvalidFrame("a chunk exceeds its window or its message"));
        }
        incoming.credit -= chunk.len();
        incoming.is_complete = flags & LAST != 0;
        if let Some(observer) = call.observer.take() {
            observer(chunk, !call.is_held);
        }
        if !call.is_held && self.side == Side::Follower {
            self.release(id);
            return Ok(());
        }
        if !chunk.is_empty() {
            incoming.chunks.push_back(Bytes::copy_from_slice(chunk));
        }
        self.woken.extend(call.waker.take());
        if incoming.is_complete && self.side == Side::Follower {
            // The leader may reject a request before all of it has arrived.
            call.outgoing.parts.clear();
            self.leave_lane(id);
        } else if incoming.is_buffered
            && let Some(credit) = incoming.consume(chunk.len())
        {
            self.put(id, credit);
        }
        Ok(())
    }

    fn receive_credit(&mut self, id: u64, bytes: usize) {
        let may_send =
            |call: &&mut CallState| self.side == Side::Leader || call.outgoing.has_started;
        if let Some(call) = self.calls.get_mut(&id).filter(may_send) {
            call.outgoing.credit = call.outgoing.credit.saturating_add(bytes);
            self.schedule(id);
        }
    }

    pub(super) fn peek(&self, id: u64) -> Option<&[u8]> {
        Some(self.calls.get(&id)?.incoming.chunks.front()?)
    }

    pub(super) fn poll_chunk(
        &mut self,
        id: u64,
        waker: &Waker,
    ) -> Poll<Result<Option<Bytes>, Broken>> {
        let call = self.held(id);
        let incoming = &mut call.incoming;
        let Some(chunk) = incoming.chunks.pop_front() else {
            return match call.failure {
                _ if incoming.is_complete => Poll::Ready(Ok(None)),
                Some(failure) => Poll::Ready(Err(failure)),
                None => call.pending(waker),
            };
        };
        if !incoming.is_buffered
            && let Some(credit) = incoming.consume(chunk.len())
        {
            self.put(id, credit);
        }
        Poll::Ready(Ok(Some(chunk)))
    }
}

/// Ending calls.
impl State {
    fn held(&mut self, id: u64) -> &mut CallState {
        (self.calls.get_mut(&id)).expect("a call stays until its handle is dropped")
    }

    pub(super) fn poll_failed(&mut self, id: u64, waker: &Waker) -> Poll<()> {
        let call = self.held(id);
        match call.failure {
            Some(_) => Poll::Ready(()),
            None => call.pending(waker),
        }
    }

    /// The handle of a call is gone.
    pub(super) fn release(&mut self, id: u64) {
        let side = self.side;
        let call = self.held(id);
        call.is_held = false;
        let (has_ended, continues) = match side {
            Side::Follower => (
                call.incoming.is_complete,
                call.outlives_caller && call.observer.is_some(),
            ),
            Side::Leader => (call.outgoing.sent_in.is_some(), call.outgoing.is_complete),
        };
        if has_ended || call.failure.is_some() || call.is_one_way {
            self.remove(id);
        } else if !continues {
            self.cancel(id);
        }
    }

    /// Ends a call, and notifies the other end if that knows of it.
    fn cancel(&mut self, id: u64) {
        let Some(outgoing) = self.calls.get(&id).map(|call| &call.outgoing) else {
            return;
        };
        let failure = outgoing.sent_in.map_or(Broken::Unsent, |_| Broken::Lost);
        if outgoing.has_started || self.side == Side::Leader {
            self.put(id, Frame::Cancel);
        }
        self.fail(id, failure);
    }

    fn fail(&mut self, id: u64, failure: Broken) {
        self.leave_lane(id);
        let Some(call) = self.calls.get_mut(&id) else {
            return;
        };
        call.failure.get_or_insert(failure);
        call.outgoing.parts.clear();
        self.woken.extend(call.waker.take());
        if !call.is_held {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: u64) {
        self.leave_lane(id);
        self.calls.remove(&id);
        if self.phase == Phase::Draining && self.calls.is_empty() {
            self.wake_writer();
        }
    }

    pub(super) fn fail_calls(&mut self, patience_max: Patience) {
        let is_affected = |call: &CallState| {
            call.patience <= patience_max && call.failure.is_none() && !call.incoming.is_complete
        };
        let affected = self.calls.iter().filter(|(_, call)| is_affected(call));
        for id in Vec::from_iter(affected.map(|(id, _)| *id)) {
            self.cancel(id);
        }
    }

    pub(super) fn drain(&mut self) {
        if self.is_open() {
            self.phase = Phase::Draining;
            match self.side {
                Side::Leader => self.put(0, Frame::Drain),
                Side::Follower => self.wake_writer(),
            }
        }
    }

    pub(super) fn close(&mut self) {
        self.phase = Phase::Closed;
        let writes = self.writes;
        let failure = |call: &CallState| match call.outgoing.sent_in {
            Some(write) if write < writes => Broken::Lost,
            _ => Broken::Unsent,
        };
        let failures = self.calls.iter().map(|(id, call)| (*id, failure(call)));
        for (id, failure) in Vec::from_iter(failures) {
            self.fail(id, failure);
        }
        self.output = Vec::new();
        self.sendable.clear();
        self.wake_writer();
    }
}

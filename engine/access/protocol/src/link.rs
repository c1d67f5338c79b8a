//! The link between a follower and a shard's leader: many concurrent calls on one connection.
//!
//! A *call* is one request and one response, each of any length. Both are sent in chunks, and the
//! chunks of different calls alternate, so a large message delays no other. Each call has its own
//! flow-control window, so a slow consumer stalls only its own call.
//!
//! [`Link`] does no IO, and any thread may use it. One task moves its bytes to and from the socket.
//! [`messages`] defines what the calls contain. `docs/FORMAT.md` specifies the bytes.

mod frame;
pub mod messages;
mod state;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use bytes::Bytes;
pub use frame::InvalidFrame;
use ringlite_os::lock;
use state::State;

/// The most calls that a link has in flight.
pub const CALLS_MAX: usize = 16_384;

/// The two ends of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// It sends requests.
    Follower,
    /// It sends responses.
    Leader,
}

/// Why a call has ended without its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The leader cannot have received the whole request, so it has not run it.
    Unsent,
    /// The link has closed, or the other end has cancelled the call.
    Lost,
}

/// How long a call waits for a node that is no longer the leader. See [`Link::fail_calls`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Patience {
    /// The next leader can serve it, whatever has become of it.
    #[default]
    Retryable,
    /// Only this node can report its outcome.
    Unrepeatable,
    /// Its caller decides.
    Unlimited,
}

/// Receives the first chunk of a response, and whether the caller has left. It runs on the task
/// that reads the socket, in the order of the responses, and must not use the link.
pub type Observer = Box<dyn FnOnce(&[u8], bool) + Send>;

/// The options of a call.
#[derive(Default)]
pub struct CallOptions {
    /// Requests with the same lane arrive in the order of their calls.
    pub lane: Option<u64>,
    /// How long it waits for a former leader.
    pub patience: Patience,
    /// Sees the start of the response.
    pub observer: Option<Observer>,
    /// Whether the call continues without its [`Call`], until the observer has seen the response.
    pub outlives_caller: bool,
    /// Whether the whole response is accepted without waiting for the caller to take its chunks.
    pub buffers_response: bool,
    /// Whether a large response is likely, so that its credit should follow the request at once.
    pub expects_large_response: bool,
}

/// One end of a link. Clones share it.
#[derive(Clone)]
pub struct Link(Arc<Mutex<State>>);

/// One end of a call. Dropping it cancels the call, unless the response is complete.
pub struct Call {
    link: Link,
    id: u64,
}

/// Wakes tasks only after it has released the lock, which they need.
struct Locked<'a>(Option<MutexGuard<'a, State>>);

impl Deref for Locked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.0.as_ref().expect("it is locked until it is dropped")
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.0.as_mut().expect("it is locked until it is dropped")
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let woken = self.take_woken();
        self.0 = None;
        woken.into_iter().for_each(Waker::wake);
    }
}

impl Link {
    /// A link that queues its output until a task takes it.
    pub fn new(side: Side) -> Self {
        Self(Arc::new(Mutex::new(State::new(side))))
    }

    fn lock(&self) -> Locked<'_> {
        Locked(Some(lock(&self.0)))
    }

    fn handle(&self, id: u64) -> Call {
        let link = self.clone();
        Call { link, id }
    }

    /// Sends a request, which consists of `parts`.
    ///
    /// # Errors
    /// [`Broken::Unsent`] if the link takes no new calls, or has [`CALLS_MAX`].
    pub fn call(
        &self,
        parts: impl IntoIterator<Item = Bytes>,
        options: CallOptions,
    ) -> Result<Call, Broken> {
        let id = self.lock().begin_call(parts, options)?;
        Ok(self.handle(id))
    }

    /// Sends a request that has no response, after the earlier ones of its lane.
    pub fn notify(&self, request: Bytes, lane: Option<u64>) {
        self.lock().notify(request, lane);
    }

    /// Takes bytes from the socket. Returns how many it has used; the rest is an incomplete frame.
    /// On the leader, `new_calls` gets each call whose first chunk has arrived.
    ///
    /// # Errors
    /// The other end has violated the protocol. Close the link.
    pub fn receive(&self, bytes: &[u8], new_calls: &mut Vec<Call>) -> Result<usize, InvalidFrame> {
        (self.lock()).receive(bytes, |id| new_calls.push(self.handle(id)))
    }

    /// Waits for bytes to write to the socket. `buffer` is reused. Returns `None` once the link is
    /// closed, and on the follower also once it has drained.
    pub async fn output(&self, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
        poll_fn(|context| self.lock().poll_output(context.waker(), &mut buffer))
            .await
            .then_some(buffer)
    }

    /// [`Link::output`] for an owner that blocks, and so needs no waker. `true`: `buffer` has
    /// bytes.
    pub fn poll_output(&self, buffer: &mut Vec<u8>) -> Poll<bool> {
        self.lock().poll_output(Waker::noop(), buffer)
    }

    /// Whether it takes new calls.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Whether any call is in flight.
    pub fn has_calls(&self) -> bool {
        self.lock().has_calls()
    }

    /// Has the follower start no more calls, and close the link when the others have ended.
    pub fn drain(&self) {
        self.lock().drain();
    }

    /// Ends the calls that have at most this patience.
    pub fn fail_calls(&self, patience_max: Patience) {
        self.lock().fail_calls(patience_max);
    }

    /// Ends all calls. Call it when the connection has ended.
    pub fn close(&self) {
        self.lock().close();
    }
}

impl Call {
    /// The next chunk of the other end's message, or `None` after the last. Taking a chunk lets the
    /// other end send another.
    ///
    /// # Errors
    /// The message is incomplete.
    pub async fn next_chunk(&self) -> Result<Option<Bytes>, Broken> {
        poll_fn(|context| self.link.lock().poll_chunk(self.id, context.waker())).await
    }

    /// Calls `read` with the first chunk that has not been taken, if there is one.
    pub fn peek<T>(&self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.link.lock().peek(self.id).map(read)
    }

    /// Queues a part of the response. Only the leader sends through a `Call`.
    pub fn send(&self, part: Bytes, is_last: bool) {
        self.link.lock().send(self.id, part, is_last);
    }

    /// Waits until no part of the response is queued.
    ///
    /// # Errors
    /// The call was cancelled.
    pub async fn flushed(&self) -> Result<(), Broken> {
        poll_fn(|context| self.link.lock().poll_flushed(self.id, context.waker())).await
    }

    /// Waits until the call is cancelled, or the link closes.
    pub async fn cancelled(&self) {
        poll_fn(|context| -> Poll<()> { self.link.lock().poll_failed(self.id, context.waker()) })
            .await;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.link.lock().release(self.id);
    }
}

/// Fuzz entry point for the frames and messages of both ends.
#[cfg(any(test, feature = "fuzzing"))]
pub fn receive_anything(bytes: &[u8]) {
    for side in [Side::Follower, Side::Leader] {
        let link = Link::new(side);
        let request = [Bytes::from_static(b"request")];
        let _call = (side == Side::Follower).then(|| link.call(request, CallOptions::default()));
        if let Ok(used) = link.receive(bytes, &mut Vec::new()) {
            assert!(used <= bytes.len());
        }
    }
    messages::decode_anything(bytes);
}

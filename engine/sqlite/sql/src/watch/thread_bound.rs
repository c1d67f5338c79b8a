//! Thread-bound runs, for sessions with extensions.
//!
//! An extension may hold a lock or use thread-local state while it calls SQLite, and any hook may
//! have its frames on the stack: those of a function, a virtual table, a collation, a tokenizer or
//! a hook of its own. SQLite does not report whether that is so. Such a run therefore cannot
//! pause. It moves to a worker before its first call of SQLite, and keeps that thread to its end.
//! No other run shares the thread, which could deadlock on the extension's lock.
//!
//! Some steps of a session with attached databases must exclude the event loop's other work: see
//! [`Watch::enter_event_loop`]. A coroutine moves to the event loop for them. A thread-bound run
//! makes the event loop wait instead, up to the point at which a coroutine would leave it again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::StopReason;

use super::Watch;

/// How often a run that waits for the event loop checks whether it must stop.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Dropping it lets the event loop continue.
type Exclusion = Sender<()>;

/// A thread-bound run's request that the event loop wait for it.
pub(crate) struct ExclusionRequest(Sender<Exclusion>);

impl ExclusionRequest {
    /// Blocks until the run has finished its exclusive step, or has stopped waiting for this call.
    pub(crate) fn grant(self) {
        let (exclusion, released) = mpsc::channel();
        drop(self.0.send(exclusion));
        // If the run no longer waits, the exclusion is dropped with the channel.
        drop(self);
        let _ = released.recv();
    }
}

/// Delivers a request to the event loop.
pub(crate) type SendRequest = Box<dyn Fn(ExclusionRequest) + Send>;

/// A thread-bound run's connection to the event loop.
#[derive(Default)]
struct LoopLink {
    /// `None` if the event loop's own thread executes the run.
    send_request: Option<SendRequest>,
    /// Set while the event loop waits.
    exclusion: Option<Exclusion>,
}

/// Whether the run keeps one worker from its start to its end.
#[derive(Default)]
pub(super) struct ThreadBinding {
    is_bound: AtomicBool,
    loop_link: Mutex<LoopLink>,
}

impl ThreadBinding {
    pub(super) fn is_bound(&self) -> bool {
        self.is_bound.load(Ordering::Relaxed)
    }

    fn bind(&self) {
        self.is_bound.store(true, Ordering::Relaxed);
    }

    fn unbind(&self) {
        self.is_bound.store(false, Ordering::Relaxed);
        *self.loop_link() = LoopLink::default();
    }

    fn loop_link(&self) -> MutexGuard<'_, LoopLink> {
        lock(&self.loop_link)
    }
}

impl Watch {
    /// Makes the current run thread-bound, before it leaves the event loop.
    pub(crate) fn bind_to_thread(&self) {
        self.thread_binding.bind();
        self.placement.set_heavy(true);
        self.placement.set_may_block(true);
    }

    /// Executes a thread-bound run on the calling thread. It is stopped after `time_max`.
    pub(crate) fn run_bound<T>(
        &self,
        send_request: Option<SendRequest>,
        time_max: Duration,
        run: impl FnOnce() -> T,
    ) -> T {
        /// Also releases the event loop after a panic.
        struct Unbind<'a>(&'a ThreadBinding);
        impl Drop for Unbind<'_> {
            fn drop(&mut self) {
                self.0.unbind();
            }
        }
        self.thread_binding.loop_link().send_request = send_request;
        self.clock.begin_slice(time_max);
        let _unbind = Unbind(&self.thread_binding);
        run()
    }

    /// Blocks until the event loop waits for this run, or the run is stopped.
    pub(super) fn exclude_event_loop(&self) {
        let mut link = self.thread_binding.loop_link();
        if let Some(send_request) = &link.send_request {
            let (request, granted) = mpsc::channel();
            send_request(ExclusionRequest(request));
            while link.exclusion.is_none() {
                match granted.recv_timeout(POLL_INTERVAL) {
                    Ok(exclusion) => link.exclusion = Some(exclusion),
                    // The session has been closed.
                    Err(RecvTimeoutError::Disconnected) => self.stop(StopReason::Interrupted),
                    Err(RecvTimeoutError::Timeout) => self.check_deadline(self.clock.now()),
                }
                if self.is_stopped() {
                    link.exclusion = None;
                    return;
                }
            }
        }
        self.placement.set_off_loop(false);
        // The next clock check releases the event loop.
        self.clock.end_slice();
    }

    /// Called where a coroutine would pause. Releases the event loop if that waits for this run.
    /// Otherwise the `time_max` of [`Watch::run_bound`] is over.
    pub(super) fn pause_bound(&self) {
        if self.placement.is_off_loop() {
            return self.stop(StopReason::TooManyLong);
        }
        self.placement.set_off_loop(true);
        self.clock.begin_endless_slice();
        self.thread_binding.loop_link().exclusion = None;
    }
}

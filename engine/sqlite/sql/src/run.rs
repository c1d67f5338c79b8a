//! Runs a statement as a coroutine, which starts on the event loop and can move to a worker thread.
//! With extensions it is a thread-bound run instead: see `watch/thread_bound.rs`.

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::request::{ConnectionState, Outcome, StopReason};
use ringlite_types::{RequestId, Work};
use ringlite_vfs::{Missing, with_disk_wait};

use super::coroutine::Stack;
use super::depth::{GuardedCoroutine, guarded};
use super::schemas::SessionDatabase;
use super::session::SqlSession;
use super::watch::Stopper;
use super::watch::allocations::while_running;
use super::watch::thread_bound::SendRequest;

type Run = GuardedCoroutine<Finished>;

/// Up to `KEPT` unused stacks.
#[derive(Default)]
pub(super) struct Stacks<const KEPT: usize = 4>(Vec<Stack>);

impl<const KEPT: usize> Stacks<KEPT> {
    fn take(&mut self) -> std::io::Result<Stack> {
        match self.0.pop() {
            Some(stack) => Ok(stack),
            None => Stack::map(),
        }
    }

    pub(super) fn put_back(&mut self, stack: impl Into<Option<Stack>>) {
        if self.0.len() < KEPT {
            self.0.extend(stack.into());
        }
    }
}

/// The result of a run, with its session.
pub(super) struct Finished {
    pub(super) session: Box<SqlSession>,
    pub(super) outcome: Outcome,
    pub(super) connection_state: ConnectionState,
}

/// The state of a run after its first time slice.
pub(super) enum Begun {
    Finished(Finished),
    Paused(Paused),
}

enum Body {
    Coroutine(Run),
    /// A thread-bound run, which has not started.
    ThreadBound(Box<(Box<SqlSession>, Work)>),
}

/// A run that has not ended, and can be resumed on any thread.
///
/// Dropping it stops the run and executes it to its end on the current thread, because dropping a
/// coroutine would unwind through SQLite's frames.
pub struct Paused {
    /// `None` only while it is being resumed, or after its end.
    body: Option<Body>,
    pub(super) stopper: Arc<Stopper>,
    /// The databases that its session had at the start. It writes to no others.
    pub(super) databases: Arc<[SessionDatabase]>,
    pub(super) request: RequestId,
    /// The number of the run within its shard. Session ids may be reused.
    pub(super) run: u64,
    /// How many disk reads the event loop has made for it.
    pub fetches: u8,
}

// A paused run is a session and the stack of a coroutine, which move as a unit:
// - The coroutine's body owns the session, and all clones of the session's `Rc`s are inside the
//   session. The shard keeps only a `Stopper`, which is thread-safe.
// - The connection is opened with `SQLITE_OPEN_NOMUTEX`, so it holds no mutex of its own when it
//   calls a hook. SQLite holds its global mutexes only within its allocator, page cache and VFS. Of
//   these, only the allocator calls a hook, which releases the allocator's mutex and does not pause
//   while another one is held (`watch/allocations.rs`).
// - The run pauses in `Watch::must_stop` (called by the progress handler, the authorizer, and the
//   loops of `SqlSession` over rows and statements), in `Watch::enter_event_loop` (called by the
//   commit hook and between statements), and in the VFS's `DiskWait` and `Companion` (called when
//   it reads or writes a page). The stack then has frames of this module, `SqlSession`,
//   `Statement`, the authorizer, rusqlite's wrappers of the three hooks, the VFS's read or write,
//   and SQLite's virtual machine, parser, code generator and pager. The pager holds no mutex while
//   it reads or writes a file. None of these frames holds a lock or the address of a thread-local,
//   and no panic is unwinding.
// - It also pauses before a heavy step and when SQLite allocates, which adds the frames of SQL
//   functions and virtual tables. Ours and SQLite's use no thread-locals. It does not pause within
//   an application's function (`Watch::call_out`).
// - A session with extensions never pauses in a coroutine. It moves only before and after its run,
//   when no call of SQLite is in progress.
// - The VFS's file handles belong to a connection, not to a thread.
//
// SAFETY: nothing on that stack, or reachable from it, is therefore tied to a thread.
unsafe impl Send for Paused {}

impl Paused {
    /// Continues the run on the calling thread for about `slice`. A thread-bound run cannot pause,
    /// and continues to its end.
    pub fn resume(mut self, slice: Duration) -> Resumed {
        if self.is_thread_bound() {
            return Resumed::Returned(self.run_bound(None, Duration::MAX));
        }
        self.stopper.watch.clock.begin_slice(slice);
        let Some(Body::Coroutine(mut body)) = self.body.take() else {
            unreachable!("a paused run has its coroutine")
        };
        match while_running(&self.stopper.watch, || body.resume()) {
            None => {
                self.body = Some(Body::Coroutine(body));
                if self.stopper.watch.placement.needs_event_loop() {
                    Resumed::NeedsEventLoop(self)
                } else {
                    Resumed::Paused(self)
                }
            }
            Some(finished) => Resumed::Returned(Returned {
                request: self.request,
                run: self.run,
                finished,
                stack: body.into_stack(),
            }),
        }
    }

    pub(super) fn is_thread_bound(&self) -> bool {
        matches!(self.body, Some(Body::ThreadBound(_)))
    }

    /// Executes a thread-bound run on the calling thread. It is stopped after `time_max`.
    pub(super) fn run_bound(
        mut self,
        send_request: Option<SendRequest>,
        time_max: Duration,
    ) -> Returned {
        let Some(Body::ThreadBound(body)) = self.body.take() else {
            unreachable!("the run is thread-bound")
        };
        let run = || run_to_end(body.0, body.1);
        Returned {
            request: self.request,
            run: self.run,
            finished: self.stopper.watch.run_bound(send_request, time_max, run),
            stack: None,
        }
    }

    /// Resumes the run on the event loop, where it also pauses instead of waiting for the disk.
    pub(super) fn resume_on_event_loop(self, slice: Duration) -> Resumed {
        let watch = Arc::clone(&self.stopper.watch);
        with_disk_wait(watch, || self.resume(slice))
    }

    /// The data that it needs from the disk. `None` if it has paused for another reason.
    pub fn missing(&self) -> Option<Missing> {
        self.stopper.watch.suspender.missing()
    }

    /// Whether it has used up its time on the event loop. Other runs have left to wait for the disk
    /// or as a precaution, and may be short.
    pub(super) fn is_long(&self) -> bool {
        self.missing().is_none() && !self.stopper.watch.placement.is_heavy()
    }

    /// The request that it executes.
    pub fn request(&self) -> RequestId {
        self.request
    }

    /// Makes the run stop at its next check.
    pub fn stop(&self, reason: StopReason) {
        self.stopper.stop_paused(reason);
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        if let Some(Body::Coroutine(mut body)) = self.body.take() {
            self.stopper.watch.stop(StopReason::Interrupted);
            while body.resume().is_none() {}
        }
    }
}

/// The state of a run after a time slice.
pub enum Resumed {
    /// It has not ended.
    Paused(Paused),
    /// It has to continue briefly on the event loop ([`super::Sql::visit`]).
    NeedsEventLoop(Paused),
    /// It has ended.
    Returned(Returned),
}

/// A run that has ended on another thread, for [`super::Sql::take_back`].
pub struct Returned {
    pub(super) request: RequestId,
    pub(super) run: u64,
    pub(super) finished: Finished,
    /// The stack of its coroutine, if it had one.
    pub(super) stack: Option<Stack>,
}

// SAFETY: a session can move between runs for the same reasons as within one (see `Paused`). The
// stack is memory that only its owner uses.
unsafe impl Send for Returned {}

/// Starts a run. Returns when it ends, has used up its time on the event loop, or has to wait for
/// the disk.
pub(super) fn begin<const KEPT: usize>(
    stacks: &mut Stacks<KEPT>,
    session: Box<SqlSession>,
    work: Work,
    request: RequestId,
    run: u64,
) -> Begun {
    let stopper = Arc::clone(session.stopper());
    let databases = session.databases();
    let may_leave = may_leave(&work);
    if !may_leave {
        stopper.watch.placement.stay();
    }
    let stack = match stacks.take() {
        Ok(stack) => stack,
        Err(error) => {
            // Without memory for a stack, it runs to its end on the event loop.
            warn!("cannot allocate a stack for a statement: {error}");
            return Begun::Finished(run_to_end(session, work));
        }
    };
    let mut body = Run::new(stack, move |pauser| {
        let stopper = Arc::clone(session.stopper());
        stopper
            .watch
            .suspender
            .set_pauser(std::ptr::from_ref(pauser).cast_mut());
        stopper.watch.before_work(&work);
        let finished = run_to_end(session, work);
        stopper.watch.suspender.set_pauser(std::ptr::null_mut());
        finished
    });
    let watch = Arc::clone(&stopper.watch);
    let resumed = if may_leave {
        with_disk_wait(watch, || while_running(&stopper.watch, || body.resume()))
    } else {
        body.resume()
    };
    match resumed {
        Some(finished) => {
            stacks.put_back(body.into_stack());
            Begun::Finished(finished)
        }
        None => Begun::Paused(Paused {
            body: Some(Body::Coroutine(body)),
            stopper,
            databases,
            request,
            run,
            fetches: 0,
        }),
    }
}

/// Like [`begin`], for a session with extensions. The run leaves before it calls SQLite.
pub(super) fn begin_bound(
    session: Box<SqlSession>,
    work: Work,
    request: RequestId,
    run: u64,
) -> Begun {
    let stopper = Arc::clone(session.stopper());
    if !may_leave(&work) {
        stopper.watch.placement.stay();
        return Begun::Finished(run_to_end(session, work));
    }
    if work != Work::Continue {
        stopper.watch.forget_stop();
    }
    stopper.watch.bind_to_thread();
    Begun::Paused(Paused {
        databases: session.databases(),
        body: Some(Body::ThreadBound(Box::new((session, work)))),
        stopper,
        request,
        run,
        fetches: 0,
    })
}

/// Requests that only end statements are short, and stay on the event loop.
fn may_leave(work: &Work) -> bool {
    !matches!(work, Work::Abort | Work::Finalize(_) | Work::Interrupt)
}

/// Runs a request. It pauses only if the session's watch has a pauser.
pub(super) fn run_to_end(mut session: Box<SqlSession>, work: Work) -> Finished {
    let outcome = guarded(|| session.run(work));
    session.stopper().watch.end_turn();
    let connection_state = session.connection_state();
    Finished {
        session,
        outcome,
        connection_state,
    }
}

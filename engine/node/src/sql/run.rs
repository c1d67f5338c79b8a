//! Runs a statement as a coroutine, which starts on the event loop and can move to a worker thread.

mod stack;

use std::sync::Arc;
use std::time::Duration;

use corosensei::{Coroutine, CoroutineResult, Yielder};
use ringlite_replica::request::{Outcome, RequestId, Standing, StopReason, Work};
use ringlite_vfs::{Missing, with_disk_wait};
use stack::Stack;

use super::schemas::SessionDatabase;
use super::session::SqlSession;
use super::watch::Stopper;
use super::watch::allocations::while_running;

/// Stacks kept for later runs.
const STACKS_KEPT: usize = 4;

type Run = Coroutine<(), (), Finished, Stack>;

/// Stacks that no run uses.
#[derive(Default)]
pub(super) struct Stacks(Vec<Stack>);

impl Stacks {
    fn take(&mut self) -> std::io::Result<Stack> {
        match self.0.pop() {
            Some(stack) => Ok(stack),
            None => Stack::map(),
        }
    }

    pub(super) fn put_back(&mut self, stack: impl Into<Option<Stack>>) {
        if self.0.len() < STACKS_KEPT {
            self.0.extend(stack.into());
        }
    }
}

/// The end of a run, with the session that it took along.
pub(super) struct Finished {
    pub(super) session: Box<SqlSession>,
    pub(super) outcome: Outcome,
    pub(super) standing: Standing,
}

/// What has become of a run that was let go.
pub(super) enum Begun {
    Finished(Finished),
    Paused(Paused),
}

/// A run in the middle of a statement.
///
/// It never goes away without its end: to drop a coroutine would unwind through SQLite's frames.
/// Dropped, it is stopped and run to its end on the spot.
pub struct Paused {
    /// None only while it is being resumed or after its end.
    body: Option<Run>,
    pub(super) stopper: Arc<Stopper>,
    /// The databases that its session had when it began. It writes in no others.
    pub(super) databases: Arc<[SessionDatabase]>,
    pub(super) request: RequestId,
    /// Which run of this shard it is: sessions' ids may come again.
    pub(super) run: u64,
    /// How often the core has had something read for it.
    pub(crate) fetches: u8,
}

// A paused run is the stack of a coroutine, and it moves as a unit:
// - the session is owned by the coroutine's body, and all shares of its `Rc` are inside the
//   session; the shard keeps only a `Stopper`, which is made for other threads;
// - its SQLite connection is open with `SQLITE_OPEN_NOMUTEX`, so that no mutex of the connection is
//   held where a hook is called, and SQLite's global mutexes are held only within calls of its
//   allocator, its page cache and its VFS. Of these only the allocator calls a hook, which releases
//   the allocator's mutex and does not pause while another one is held (`watch/allocations.rs`);
// - it pauses only in `Watch::must_stop`, which is called from the progress handler, from the
//   authorizer and from the loops of `SqlSession` over rows and statements, in `Watch::go_to_core`,
//   which is called from the commit hook and between two statements, and as the VFS's `DiskWait`
//   and `Companion`, which are called where that reads or writes a page. The frames below it are
//   those of this module, `SqlSession`, `Statement`, the authorizer, rusqlite's wrappers of the
//   three hooks, the VFS's read or write, and SQLite's virtual machine, parser, code generator and
//   pager (which holds none of its own mutexes while it reads or writes a file): none has the
//   address of a thread-local at hand, or a lock, and no panic is under way;
// - it also pauses before a heavy step and where SQLite allocates, which adds the frames of SQL
//   functions and virtual tables. Ours and SQLite's use no thread-locals, and
//   `docs/reference/sql.md` requires the same of extensions across their calls of SQLite. It does
//   not pause within an application's function (`Watch::call_out`);
// - the file handles of the VFS are tied to one connection, not to a thread.
//
// SAFETY: so nothing on that stack, or reachable from it, is tied to a thread.
unsafe impl Send for Paused {}

impl Paused {
    /// Goes on for about `slice`, on the thread that calls.
    pub fn resume(mut self, slice: Duration) -> Resumed {
        self.stopper.watch.begin_slice(slice);
        let Some(mut body) = self.body.take() else {
            unreachable!("a paused run has its coroutine")
        };
        match while_running(&self.stopper.watch, || body.resume(())) {
            CoroutineResult::Yield(()) => {
                self.body = Some(body);
                match self.stopper.watch.wants_core() {
                    true => Resumed::WantsCore(self),
                    false => Resumed::Paused(self),
                }
            }
            CoroutineResult::Return(finished) => Resumed::Returned(Returned {
                request: self.request,
                run: self.run,
                finished,
                stack: Some(body.into_stack()),
            }),
        }
    }

    /// The same on the shard's core, where it does not wait for the disk either.
    pub(super) fn resume_on_core(self, slice: Duration) -> Resumed {
        let told = Arc::clone(&self.stopper.watch);
        with_disk_wait(told, || self.resume(slice))
    }

    /// What it has to have from the disk to go on; none if it has paused for something else.
    pub(crate) fn missing(&self) -> Option<Missing> {
        self.stopper.watch.missing()
    }

    /// Whether it has left the core because it used up its time there. Other runs have left to wait
    /// for the disk or as a precaution, and may well be short.
    pub(super) fn is_long(&self) -> bool {
        self.missing().is_none() && !self.stopper.watch.is_heavy()
    }

    /// The request that it answers.
    pub fn request(&self) -> RequestId {
        self.request
    }

    /// Has it stopped at once by its next look at the clock.
    pub fn stop(&self, reason: StopReason) {
        self.stopper.watch.stop(reason);
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        if let Some(mut body) = self.body.take() {
            self.stopper.watch.stop(StopReason::Interrupted);
            while let CoroutineResult::Yield(()) = body.resume(()) {}
        }
    }
}

/// A paused run after a slice.
pub enum Resumed {
    /// It has not come to its end.
    Paused(Paused),
    /// It has to go on on the shard's core for a moment ([`super::Sql::visit`]).
    WantsCore(Paused),
    /// It has.
    Returned(Returned),
}

/// A run that has ended away from the shard's core, on its way back.
pub struct Returned {
    pub(super) request: RequestId,
    pub(super) run: u64,
    pub(super) finished: Finished,
    /// That of its coroutine, if it was in one.
    pub(super) stack: Option<Stack>,
}

// SAFETY: a session between two runs moves as it does within one, see `Paused`; a stack is memory
// that its owner alone uses.
unsafe impl Send for Returned {}

/// Begins a run. It comes back at its end, when its time on the core is over, or when it has to
/// wait for the disk.
pub(super) fn begin(
    stacks: &mut Stacks,
    session: Box<SqlSession>,
    work: Work,
    request: RequestId,
    run: u64,
) -> Begun {
    let stopper = Arc::clone(session.stopper());
    let databases = session.databases();
    // What ends statements is over in a moment, and does not go on elsewhere.
    let may_leave = !matches!(
        work,
        Work::Abort | Work::Abandon(_) | Work::Finalize(_) | Work::Interrupt
    );
    if !may_leave {
        stopper.watch.stay();
    }
    let stack = match stacks.take() {
        Ok(stack) => stack,
        Err(error) => {
            // Without memory for a stack it runs to its end where it is.
            warn!("cannot allocate a stack for a statement: {error}");
            return Begun::Finished(run_to_end(session, work));
        }
    };
    let mut body = Run::with_stack(stack, move |pauser: &Yielder<(), ()>, ()| {
        let stopper = Arc::clone(session.stopper());
        stopper
            .watch
            .set_pauser(std::ptr::from_ref(pauser).cast_mut());
        stopper.watch.before_work(&work);
        let finished = run_to_end(session, work);
        stopper.watch.set_pauser(std::ptr::null_mut());
        finished
    });
    let told = Arc::clone(&stopper.watch);
    let resumed = match may_leave {
        true => with_disk_wait(told, || while_running(&stopper.watch, || body.resume(()))),
        false => body.resume(()),
    };
    match resumed {
        CoroutineResult::Return(finished) => {
            stacks.put_back(body.into_stack());
            Begun::Finished(finished)
        }
        CoroutineResult::Yield(()) => Begun::Paused(Paused {
            body: Some(body),
            stopper,
            databases,
            request,
            run,
            fetches: 0,
        }),
    }
}

/// Runs without a pause, unless the session's watch has a pauser.
pub(super) fn run_to_end(mut session: Box<SqlSession>, work: Work) -> Finished {
    let outcome = session.run(work);
    let standing = session.standing();
    Finished {
        session,
        outcome,
        standing,
    }
}

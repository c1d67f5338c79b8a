//! Bounds the time that HTTP takes from an event loop before its other tasks run.
//!
//! Each step of a connection is short, but thousands of connections can be ready together. Without
//! a bound on their sum, a shard's heartbeats would wait for all of them.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use ringlite_runtime::executor::{self, Signal};

/// The budget for one pass over the executor's ready tasks.
const TIME_MAX: Duration = Duration::from_millis(2);

/// The budget of one executor.
pub(super) struct TimeBudget(Rc<State>);

#[derive(Default)]
struct State {
    spent: Cell<Duration>,
    exhausted: Signal,
}

impl TimeBudget {
    pub(super) fn start() -> Self {
        let state = Rc::new(State::default());
        let budget = Self(Rc::clone(&state));
        // This task is queued after all that are ready when the budget runs out.
        let refills = async move {
            loop {
                state.exhausted.wait().await;
                state.spent.take();
            }
        };
        executor::spawn(refills).detach();
        budget
    }

    /// Runs a task's future. While the budget is exhausted, the task yields instead.
    pub(super) async fn run<F: Future>(&self, mut future: Pin<&mut F>) -> F::Output {
        let State { spent, exhausted } = &*self.0;
        poll_fn(|context| {
            if spent.get() >= TIME_MAX {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let started = Instant::now();
            executor::note("HTTP requests");
            let polled = future.as_mut().poll(context);
            spent.set(spent.get() + started.elapsed());
            if spent.get() >= TIME_MAX {
                exhausted.raise();
            }
            polled
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_lite::future::yield_now;

    use super::*;

    #[test]
    fn other_tasks_run_between_those_that_exhaust_the_budget() {
        const TASKS: usize = 5;
        let finished_by_pass = executor::run_for_test(async {
            let (budget, finished) = (Rc::new(TimeBudget::start()), Rc::new(Cell::new(0)));
            for _ in 0..TASKS {
                let (budget, finished) = (Rc::clone(&budget), Rc::clone(&finished));
                let task = async move {
                    let work = pin!(async { std::thread::sleep(TIME_MAX) });
                    budget.run(work).await;
                    finished.set(finished.get() + 1);
                };
                executor::spawn(task).detach();
            }
            let mut finished_by_pass = Vec::new();
            while finished.get() < TASKS {
                yield_now().await;
                finished_by_pass.push(finished.get());
            }
            finished_by_pass
        });
        assert_eq!(finished_by_pass, Vec::from_iter(1..=TASKS));
    }
}

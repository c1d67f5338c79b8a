//! Reads the cold pages of waiting writes concurrently, before each write gets the lock.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::os::fd::AsFd as _;
use std::rc::Rc;

use ringlite_runtime::executor;
use ringlite_sql::{Sql, WaitingWrite};
use ringlite_types::{RequestId, Work};

/// The most reads in flight.
const TASKS_MAX: usize = 16;
/// Further writes are not scouted while this many wait for a task.
const QUEUED_MAX: usize = 1_024;
/// The most pages that are read for one write. It runs again after each.
const READS_MAX: usize = 12;
/// Once this many writes in a row have needed no read, only one in this many is scouted.
const WARM_WRITES: u64 = 16;

pub(super) struct Scouts {
    sql: Rc<RefCell<Sql>>,
    queue: RefCell<VecDeque<(RequestId, WaitingWrite)>>,
    tasks: Cell<usize>,
    /// The number of writes that have left the queue since a scout last found a cold page.
    warm_writes: Cell<u64>,
}

impl Scouts {
    pub(super) fn new(sql: &Rc<RefCell<Sql>>) -> Rc<Self> {
        Rc::new(Self {
            sql: Rc::clone(sql),
            queue: RefCell::default(),
            tasks: Cell::new(0),
            warm_writes: Cell::new(0),
        })
    }

    /// Scouts a request that begins to wait for the write lock, if that is likely to help.
    pub(super) fn add(self: &Rc<Self>, request: RequestId, work: &Work) {
        let mut queue = self.queue.borrow_mut();
        if queue.len() < QUEUED_MAX
            && let Some(write) = self.sql.borrow().write_to_scout(request.session, work)
        {
            queue.push_back((request, write));
            if self.tasks.get() < TASKS_MAX {
                self.tasks.update(|tasks| tasks + 1);
                executor::spawn(Rc::clone(self).scout_queued()).detach();
            }
        }
    }

    /// Skips a request that has got the lock.
    pub(super) fn remove(&self, request: RequestId) {
        let mut queue = self.queue.borrow_mut();
        if let Some(place) = queue.iter().position(|(queued, _)| *queued == request) {
            queue.remove(place);
        }
    }

    async fn scout_queued(self: Rc<Self>) {
        while let Some(write) = self.next() {
            for _ in 0..READS_MAX {
                let Some(cold) = self.sql.borrow_mut().scout(&write) else {
                    break;
                };
                self.warm_writes.set(0);
                // The write's own read reports any error.
                let _ = executor::read_at(cold.file.as_fd(), cold.bytes, cold.offset).await;
            }
            futures_lite::future::yield_now().await;
        }
        self.tasks.update(|tasks| tasks - 1);
    }

    fn next(&self) -> Option<WaitingWrite> {
        loop {
            let (_, write) = self.queue.borrow_mut().pop_front()?;
            let warm = self.warm_writes.replace(self.warm_writes.get() + 1);
            if warm < WARM_WRITES || warm.is_multiple_of(WARM_WRITES) {
                return Some(write);
            }
        }
    }
}

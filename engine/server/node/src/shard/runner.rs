//! The thread that runs procedures and the closures of asynchronous callers.
//!
//! It shares the shard's core, and runs while the event loop waits for it. A switch between the two
//! needs no other core to wake up, and keeps the pages in the processor's cache.

use std::cell::RefCell;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_sql::Returned;
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::{BusyReason, Error};

use super::lending::Job;

/// It ends after its last job.
struct Thread {
    jobs: mpsc::Sender<(Job, BorrowedConnection)>,
    handle: JoinHandle<()>,
}

pub(super) struct Runner {
    /// Started when it is needed.
    idle: RefCell<Option<Thread>>,
    cores: WorkerCores,
}

impl Runner {
    pub(super) fn new(cores: &WorkerCores) -> Self {
        let (idle, cores) = (RefCell::default(), cores.clone());
        Self { idle, cores }
    }

    /// Runs a job, and waits for its connection for up to `time`. A job that takes longer continues
    /// on the workers' cores, and keeps its thread.
    pub(super) fn run(
        &self,
        job: Job,
        mut connection: BorrowedConnection,
        time: Duration,
    ) -> Option<Returned> {
        let Some(thread) = self.idle.take().or_else(|| self.start().ok()) else {
            connection.fail(Error::busy(BusyReason::Threads));
            return None;
        };
        let expected = connection.expect_return();
        if let Err(mpsc::SendError((_, connection))) = thread.jobs.send((job, connection)) {
            connection.fail(Error::busy(BusyReason::Threads));
            return expected.wait(time);
        }
        let returned = expected.wait(time);
        if returned.is_some() {
            self.idle.replace(Some(thread));
        } else {
            self.cores.move_other(&thread.handle);
        }
        returned
    }

    fn start(&self) -> std::io::Result<Thread> {
        let (jobs, queue) = mpsc::channel::<(Job, BorrowedConnection)>();
        let builder = std::thread::Builder::new().name("ringlite-call".into());
        let cores = self.cores.clone();
        let handle = builder.spawn(move || {
            let _logs = cores.logs();
            queue
                .into_iter()
                .for_each(|(job, connection)| job(connection));
        })?;
        Ok(Thread { jobs, handle })
    }
}

//! The driver for asynchronous callers. Its own threads search for the leader and move the bytes,
//! so it works with any async runtime.

use std::io::{self, ErrorKind, Write as _};
use std::net::Shutdown;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_os::lock;
use ringlite_os::tls::BlockingStream;
use ringlite_types::{Error, Result};
use ringlite_wire::link::Job;

use super::cluster::{Cluster, NewLink};
use super::driver::Driver;
use super::link::{ClientLink, Inbox};
use super::silence::Silence;
use crate::workers;

/// Dropping it ends the link, once the sessions' last messages are sent.
pub struct ThreadedDriver {
    owner: Arc<Owner>,
    /// The search in progress. Its channel disconnects when it ends, which wakes all callers.
    search: Mutex<Option<Search>>,
}

/// Keeps the link open. A search holds it too, since it may outlive the driver.
struct Owner(Arc<Cluster>);

#[derive(Clone)]
struct Search {
    has_ended: flume::Receiver<()>,
    result: Arc<OnceLock<Result<()>>>,
}

/// What the three threads of a link share.
struct Socket {
    link: Arc<ClientLink>,
    stream: BlockingStream,
    /// Counts the reads.
    reads: AtomicU64,
}

impl ThreadedDriver {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            owner: Arc::new(Owner(Arc::new(cluster))),
            search: Mutex::default(),
        }
    }

    /// The search runs on a thread, so it does not depend on any caller's future.
    fn join_search(&self) -> Search {
        let mut running = lock(&self.search);
        running.take_if(|search| search.has_ended.is_disconnected());
        let start = || {
            let (ends, has_ended) = flume::bounded(0);
            let (owner, result) = (Arc::clone(&self.owner), Arc::<OnceLock<_>>::default());
            let outcome = Arc::clone(&result);
            drop(workers::spawn(Box::new(move || {
                let _ends = ends;
                outcome.get_or_init(|| connect(&owner.0));
            })));
            Search { has_ended, result }
        };
        running.get_or_insert_with(start).clone()
    }
}

impl Driver for ThreadedDriver {
    fn cluster(&self) -> &Cluster {
        &self.owner.0
    }

    /// Concurrent callers share one search, and its failure.
    async fn connect(&self) -> Result<()> {
        if self.cluster().open_link().is_some() {
            return Ok(());
        }
        let search = self.join_search();
        let _ = search.has_ended.recv_async().await;
        (search.result.get().cloned()).unwrap_or_else(|| Err(workers::no_thread()))
    }

    async fn pause(&self, time: Duration) {
        drop(workers::run(move || std::thread::sleep(time)).await);
    }

    fn offload(&self, job: Job) {
        // A job that is dropped counts as a lost response.
        drop(workers::spawn(job));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Some(last) = self.0.last_link() {
            last.link.drain();
        }
    }
}

/// Opens a link, and starts its threads.
fn connect(cluster: &Arc<Cluster>) -> Result<()> {
    // Another search may have ended since the caller looked.
    if cluster.open_link().is_some() {
        return Ok(());
    }
    let NewLink {
        link,
        stream,
        inbox,
    } = cluster.connect(None, &|| false)?;
    let reads = AtomicU64::new(0);
    let socket = Arc::new(Socket {
        link,
        stream,
        reads,
    });
    let (cluster, (ends, has_ended)) = (Arc::clone(cluster), flume::bounded::<()>(0));
    let receive = move |socket: &Socket| {
        let _ends = ends;
        socket.receive(inbox)
    };
    (socket.spawn(receive))
        .and_then(|()| socket.spawn(Socket::send))
        .and_then(|()| socket.spawn(move |socket| socket.watch(&cluster, &has_ended)))
        .map_err(|error| {
            socket.end();
            let what = format!("cannot start the threads of a connection: {error}");
            Error::misuse(rusqlite::ffi::SQLITE_NOMEM, what)
        })
}

impl Socket {
    /// The end of any of the threads ends the link, and so the other threads.
    fn spawn(
        self: &Arc<Self>,
        run: impl FnOnce(&Self) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let socket = Arc::clone(self);
        let thread = std::thread::Builder::new().name("ringlite-link".into());
        let spawned = thread.spawn(move || {
            if let Err(error) = run(&socket) {
                debug!("the link to the leader has ended: {error}");
            }
            socket.end();
        });
        spawned.map(drop)
    }

    fn end(&self) {
        self.link.link.close();
        drop(self.stream.socket().shutdown(Shutdown::Both));
    }

    fn send(&self) -> io::Result<()> {
        let mut buffer = Vec::new();
        while let Some(bytes) = block_on(self.link.link.output(buffer)) {
            (&self.stream).write_all(&bytes)?;
            buffer = bytes;
        }
        Ok(())
    }

    fn receive(&self, mut inbox: Inbox) -> io::Result<()> {
        loop {
            match inbox.receive(&self.link.link, &self.stream) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                received => received?,
            }
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Probes a leader that has calls and is silent.
    fn watch(&self, cluster: &Cluster, has_ended: &flume::Receiver<()>) -> io::Result<()> {
        let (link, mut silence) = (&self.link.link, Silence::since(Instant::now()));
        loop {
            let (reads, had_calls) = (self.reads.load(Ordering::Relaxed), link.has_calls());
            if has_ended.recv_deadline(silence.next_probe) != Err(flume::RecvTimeoutError::Timeout)
            {
                return Ok(());
            }
            if had_calls && link.has_calls() && self.reads.load(Ordering::Relaxed) == reads {
                let probe = cluster.probe(&self.link.leader, &|| false);
                silence.note(probe, Instant::now())?;
            } else {
                silence = Silence::since(Instant::now());
            }
        }
    }
}

//! A client's link to one leader. Its own threads move the bytes, so it works with any runtime.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_os::tls::BlockingStream;
use ringlite_protocol::link::{Link, Side};
use ringlite_types::{Error, LogIndex, Result, WriteIds};
use ringlite_wire::link::{LinkEnd, OpenedLink, configure_socket};

use crate::machine::LEADER_TIMEOUT;

/// Larger than a frame.
const READ_BYTES: usize = 64 << 10;
/// A leader that has calls and stays silent is probed after this time, and then ever less often.
const PROBE_AFTER_MIN: Duration = Duration::from_millis(250);
const PROBE_AFTER_MAX: Duration = Duration::from_secs(2);

/// What the cluster says about a silent leader.
pub(super) enum Probe {
    Leads,
    Replaced,
    NoLeader,
}

pub(crate) struct ClientConnection {
    link: Link,
    write_ids: WriteIds,
    sessions: AtomicU64,
    /// Counts the reads from the socket.
    reads: AtomicU64,
}

impl LinkEnd for ClientConnection {
    fn link(&self) -> &Link {
        &self.link
    }

    fn new_session_number(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    fn term(&self) -> u64 {
        0
    }

    fn rejection(&self) -> Option<&Error> {
        None
    }

    fn acknowledge(&self, index: u64) {
        self.write_ids.raise_committed(LogIndex(index));
    }

    /// Write ids name the leader's term, so even the same leader needs a new link in the next one.
    fn note_not_leader(&self) {
        self.link.drain();
    }
}

impl ClientConnection {
    /// Starts the threads. They end with the link.
    pub(super) fn start(
        opened: OpenedLink,
        write_ids: WriteIds,
        probe: impl Fn() -> Probe + Send + 'static,
    ) -> Result<Arc<Self>> {
        let connection = Arc::new(Self {
            link: Link::new(Side::Follower),
            write_ids,
            sessions: AtomicU64::new(1),
            reads: AtomicU64::new(0),
        });
        let OpenedLink { stream, unread, .. } = opened;
        let start = || {
            configure_socket(stream.socket())?;
            stream.socket().set_read_timeout(None)?;
            stream.socket().set_write_timeout(None)?;
            let (ended, has_ended) = flume::bounded::<()>(0);
            connection.spawn(&stream, move |it, stream| {
                let _ended = ended;
                it.receive(stream, unread)
            })?;
            connection.spawn(&stream, Self::send)?;
            connection.spawn(&stream, move |it, _| it.watch(&has_ended, &probe))
        };
        start().map_err(|error| {
            drop(stream.socket().shutdown(Shutdown::Both));
            let what = format!("cannot start the threads of a connection: {error}");
            Error::misuse(rusqlite::ffi::SQLITE_NOMEM, what)
        })?;
        Ok(connection)
    }

    /// The end of any of the threads ends the link, and so the other threads.
    fn spawn(
        self: &Arc<Self>,
        stream: &BlockingStream,
        run: impl FnOnce(&Self, &mut BlockingStream) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (connection, mut stream) = (Arc::clone(self), stream.try_clone()?);
        let thread = std::thread::Builder::new().name("ringlite-link".into());
        let spawned = thread.spawn(move || {
            if let Err(error) = run(&connection, &mut stream) {
                debug!("the link to the leader has ended: {error}");
            }
            connection.link.close();
            drop(stream.socket().shutdown(Shutdown::Both));
        });
        spawned.map(drop)
    }

    fn send(&self, stream: &mut BlockingStream) -> io::Result<()> {
        let mut buffer = Vec::new();
        while let Some(bytes) = block_on(self.link.output(buffer)) {
            stream.write_all(&bytes)?;
            buffer = bytes;
        }
        Ok(())
    }

    fn receive(&self, stream: &mut BlockingStream, mut buffer: Vec<u8>) -> io::Result<()> {
        let mut filled = buffer.len();
        buffer.resize(filled + READ_BYTES, 0);
        loop {
            let used = self.link.receive(&buffer[..filled], &mut Vec::new());
            let used = used.map_err(io::Error::other)?;
            buffer.copy_within(used..filled, 0);
            filled -= used;
            match stream.read(&mut buffer[filled..]) {
                Ok(0) => return Ok(()),
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Ends the link if its leader has frozen or become unreachable. Silence alone does not show
    /// that, because a statement may run for long.
    fn watch(&self, has_ended: &flume::Receiver<()>, probe: &dyn Fn() -> Probe) -> io::Result<()> {
        let (mut wait, mut last_confirmed) = (PROBE_AFTER_MIN, Instant::now());
        loop {
            let (reads, had_calls) = (self.reads.load(Ordering::Relaxed), self.link.has_calls());
            if has_ended.recv_timeout(wait) != Err(flume::RecvTimeoutError::Timeout) {
                return Ok(());
            }
            let has_received = self.reads.load(Ordering::Relaxed) != reads;
            if has_received || !had_calls || !self.link.has_calls() {
                (wait, last_confirmed) = (PROBE_AFTER_MIN, Instant::now());
                continue;
            }
            match probe() {
                Probe::Leads => {
                    (wait, last_confirmed) = (PROBE_AFTER_MAX.min(2 * wait), Instant::now());
                }
                Probe::NoLeader if last_confirmed.elapsed() < LEADER_TIMEOUT => {
                    wait = PROBE_AFTER_MIN;
                }
                Probe::NoLeader => return Err(io::Error::other("no leader responds")),
                Probe::Replaced => return Err(io::Error::other("another node is the leader")),
            }
        }
    }
}

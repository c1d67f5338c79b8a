//! The driver for blocking callers. The thread that waits for a reply moves the bytes itself, so
//! nothing reads or writes the socket between calls.
//!
//! The child of a fork inherits the socket, which its parent still uses. It only closes its own
//! descriptor: it never reads, writes or shuts down the socket.

use std::io::{self, ErrorKind, Write as _};
use std::net::Shutdown;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_os::tls::BlockingStream;
use ringlite_types::{Error, Result};
use ringlite_wire::link::Job;

use super::cluster::{Cluster, NewLink};
use super::driver::Driver;
use super::link::{ClientLink, Inbox};
use super::silence::{Probe, Silence};

/// How often a waiting thread polls for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the caller wants its current call to stop.
pub(crate) type WantsStop = Box<dyn Fn() -> bool + Send + Sync>;

/// One thread at a time may wait on it. Any thread may flush it.
pub(crate) struct BlockingDriver {
    cluster: Cluster,
    wants_stop: WantsStop,
    /// Whether the current call is interrupted, by that function or by another thread.
    is_cancelled: AtomicBool,
    socket: Mutex<Option<Arc<Socket>>>,
    /// The process that has drawn the write ids, and opened the socket.
    process: AtomicU32,
}

struct Socket {
    link: Arc<ClientLink>,
    stream: BlockingStream,
    inbox: Mutex<Inbox>,
    /// Locked while it is written, so that frames stay in order.
    outbox: Mutex<Vec<u8>>,
}

/// A caller's wait on one link.
struct Wait {
    silence: Silence,
    polled_at: Instant,
}

impl Wait {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            silence: Silence::since(now),
            polled_at: now,
        }
    }
}

impl BlockingDriver {
    pub(crate) fn new(cluster: Cluster, wants_stop: WantsStop) -> Self {
        Self {
            cluster,
            wants_stop,
            is_cancelled: AtomicBool::new(false),
            socket: Mutex::default(),
            process: AtomicU32::new(std::process::id()),
        }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.process.load(Ordering::Relaxed) != std::process::id()
    }

    /// In the child of a fork, leaves the link and the write ids to the parent. Returns whether it
    /// has done so.
    pub(crate) fn leave_parent(&self) -> bool {
        let is_inherited = self.is_inherited();
        if is_inherited {
            self.disconnect();
            self.cluster.draw_write_ids();
            self.process.store(std::process::id(), Ordering::Relaxed);
        }
        is_inherited
    }

    /// Ends the link, and with it the sessions on the leader.
    pub(crate) fn disconnect(&self) {
        if let Some(socket) = lock(&self.socket).take() {
            if self.is_inherited() {
                socket.link.link.close();
            } else {
                socket.end();
            }
        }
    }

    /// Whether it has a link of this process that takes new calls.
    pub(crate) fn is_connected(&self) -> bool {
        if self.is_inherited() {
            return false;
        }
        self.with_socket(Socket::receive_arrived);
        self.cluster.open_link().is_some()
    }

    /// Sends the messages that are queued.
    pub(crate) fn flush(&self) {
        if !self.is_inherited() {
            self.with_socket(Socket::flush);
        }
    }

    /// Runs a future of its sessions to its end. Call [`BlockingDriver::leave_parent`] first.
    /// `interrupt` is called for as long as the caller wants it to stop.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>, interrupt: impl Fn()) -> T {
        self.is_cancelled.store(false, Ordering::Relaxed);
        // A request on a link that the leader has closed meanwhile would have an unknown outcome.
        self.with_socket(Socket::receive_arrived);
        let mut future = pin!(future);
        let mut wait = None;
        loop {
            if let Poll::Ready(result) = future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                self.with_socket(Socket::flush);
                return result;
            }
            self.with_socket(|socket| {
                let exchanged =
                    self.exchange(socket, wait.get_or_insert_with(Wait::new), &interrupt);
                exchanged.inspect_err(|_| wait = None)
            });
        }
    }

    /// Sends, waits for bytes for a moment, and then does what is due.
    fn exchange(&self, socket: &Socket, wait: &mut Wait, interrupt: impl Fn()) -> io::Result<()> {
        socket.flush()?;
        let has_received = socket.receive()?;
        let now = Instant::now();
        if !has_received || now - wait.polled_at >= POLL_INTERVAL {
            wait.polled_at = now;
            if self.is_cancelled() {
                interrupt();
                socket.flush()?;
            }
        }
        if has_received {
            wait.silence = Silence::since(now);
        } else if now >= wait.silence.next_probe {
            // The reply waits meanwhile, so other nodes, which may be unreachable, come second.
            let leader = &socket.link.leader;
            let probe = if self.cluster.is_alive(leader) || socket.stream.is_readable() {
                Probe::Leads
            } else if self.is_cancelled() {
                return Err(io::Error::other(
                    "the leader does not respond to an interrupt",
                ));
            } else {
                self.cluster.probe(leader, &|| self.is_cancelled())
            };
            wait.silence.note(probe, Instant::now())?;
        }
        Ok(())
    }

    /// An error ends the link, and so fails its calls.
    fn with_socket(&self, exchange: impl FnOnce(&Socket) -> io::Result<()>) {
        let Some(socket) = lock(&self.socket).clone() else {
            return;
        };
        if let Err(error) = exchange(&socket) {
            debug!("the link to the leader has ended: {error}");
            socket.end();
            lock(&self.socket).take_if(|current| Arc::ptr_eq(current, &socket));
        }
    }

    /// Makes the current call give up on a leader that is silent or cannot be found.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        if !self.is_cancelled.load(Ordering::Relaxed) && (self.wants_stop)() {
            self.cancel();
        }
        self.is_cancelled.load(Ordering::Relaxed)
    }

    fn check_cancellation(&self) -> Result<()> {
        if self.is_cancelled() {
            return Err(Error::interrupted());
        }
        Ok(())
    }
}

impl Driver for BlockingDriver {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    async fn connect(&self) -> Result<()> {
        if self.cluster.open_link().is_some() {
            return Ok(());
        }
        self.disconnect();
        // A signal may have come while the link broke, and may come during the search.
        self.check_cancellation()?;
        let NewLink {
            link,
            stream,
            inbox,
        } = self
            .cluster
            .connect(Some(POLL_INTERVAL), &|| self.is_cancelled())?;
        let (inbox, outbox) = (Mutex::new(inbox), Mutex::default());
        *lock(&self.socket) = Some(Arc::new(Socket {
            link,
            stream,
            inbox,
            outbox,
        }));
        self.check_cancellation()
    }

    async fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn offload(&self, job: Job) {
        job();
    }
}

impl Drop for BlockingDriver {
    fn drop(&mut self) {
        self.disconnect();
    }
}

impl Socket {
    /// A forked child may still have a descriptor of the socket, so closing it is not enough.
    fn end(&self) {
        self.link.link.close();
        drop(self.stream.socket().shutdown(Shutdown::Both));
    }

    fn flush(&self) -> io::Result<()> {
        let mut outbox = lock(&self.outbox);
        loop {
            match self.link.link.poll_output(&mut outbox) {
                Poll::Ready(true) => (&self.stream).write_all(&outbox)?,
                Poll::Ready(false) => return Err(io::Error::other("it has drained")),
                Poll::Pending => return Ok(()),
            }
        }
    }

    /// Waits for up to [`POLL_INTERVAL`], or until a signal. Returns whether bytes have arrived.
    fn receive(&self) -> io::Result<bool> {
        match lock(&self.inbox).receive(&self.link.link, &self.stream) {
            Ok(()) => Ok(true),
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::Interrupted => Ok(false),
                _ => Err(error),
            },
        }
    }

    fn receive_arrived(&self) -> io::Result<()> {
        while self.stream.is_readable() && self.receive()? {}
        Ok(())
    }
}

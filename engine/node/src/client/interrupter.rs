//! Stopping what a server runs for one thread, from another one.

use std::io::Write as _;
use std::net::Shutdown;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::tls::BlockingStream;
use crate::wire::Request;

/// Stops what a server runs for a session, from any thread.
#[derive(Default)]
pub struct Interrupter(Mutex<RunningRequest>);

#[derive(Default)]
struct RunningRequest {
    /// The connection, beside which the thread waits for an answer.
    stream: Option<BlockingStream>,
    is_running: bool,
    is_asked: bool,
    /// The session has ended.
    is_over: bool,
}

impl RunningRequest {
    fn end_stream(&mut self) {
        if let Some(stream) = self.stream.take() {
            // The connection may have ended by itself.
            let _ = stream.socket().shutdown(Shutdown::Both);
        }
    }
}

impl Interrupter {
    /// Returns whether something ran that was not interrupted before.
    pub fn interrupt(&self) -> bool {
        let mut running = self.lock();
        if !running.is_running || running.is_asked {
            return false;
        }
        let mut frame = Vec::new();
        let encoded = Request::Interrupt { database: 0 }.encode(&mut frame);
        if let (Some(stream), Ok(())) = (&mut running.stream, encoded) {
            // If the connection fails, whoever waits for an answer on it hears that.
            running.is_asked = stream.write_all(&frame).is_ok();
        }
        running.is_asked
    }

    /// Ends the connection, and each one that comes later. With it the leader ends what runs there,
    /// and the transaction.
    pub fn disconnect(&self) {
        let mut running = self.lock();
        running.is_over = true;
        running.end_stream();
    }

    pub(crate) fn connected(&self, stream: Option<BlockingStream>) {
        let mut running = self.lock();
        let is_over = running.is_over;
        *running = RunningRequest {
            stream,
            is_over,
            ..RunningRequest::default()
        };
        if is_over {
            running.end_stream();
        }
    }

    pub fn begin(&self) {
        self.lock().is_running = true;
    }

    /// Takes note that the request has its answer. Returns whether an INTERRUPT was sent, which has
    /// another one.
    pub fn end(&self) -> bool {
        let mut running = self.lock();
        running.is_running = false;
        std::mem::take(&mut running.is_asked)
    }

    fn lock(&self) -> MutexGuard<'_, RunningRequest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

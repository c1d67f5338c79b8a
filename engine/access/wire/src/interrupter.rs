//! Cancels a client's request from another thread.

use std::io::Write as _;
use std::net::Shutdown;
use std::sync::{Mutex, MutexGuard};

use ringlite_os::lock;
use ringlite_os::tls::BlockingStream;
use ringlite_protocol::Request;

/// Cancels the request in flight on a connection, from any thread.
#[derive(Default)]
pub struct Interrupter(Mutex<State>);

#[derive(Default)]
struct State {
    /// A second handle of the connection.
    stream: Option<BlockingStream>,
    is_running: bool,
    is_interrupted: bool,
}

impl Interrupter {
    /// Returns whether a request was running that had not been interrupted yet.
    pub fn interrupt(&self) -> bool {
        let mut state = self.lock();
        if !state.is_running || state.is_interrupted {
            return false;
        }
        let mut frame = Vec::new();
        let encoded = Request::Interrupt { database: 0 }.encode(&mut frame);
        if let (Some(stream), Ok(())) = (&mut state.stream, encoded) {
            // If the connection fails, the thread that waits for the response notices.
            state.is_interrupted = stream.write_all(&frame).is_ok();
        }
        state.is_interrupted
    }

    /// Closes the connection. The server then cancels the request and rolls back the transaction.
    pub fn disconnect(&self) {
        if let Some(stream) = self.lock().stream.take() {
            // The connection may be closed already.
            let _ = stream.socket().shutdown(Shutdown::Both);
        }
    }

    pub(crate) fn connected(&self, stream: Option<BlockingStream>) {
        *self.lock() = State {
            stream,
            ..State::default()
        };
    }

    pub(crate) fn begin(&self) {
        self.lock().is_running = true;
    }

    /// Records that the request has its response. Returns whether an INTERRUPT was sent, which gets
    /// its own response.
    pub(crate) fn end(&self) -> bool {
        let mut state = self.lock();
        state.is_running = false;
        std::mem::take(&mut state.is_interrupted)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

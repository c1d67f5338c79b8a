//! Waiting for slow responses, and requests that another thread may interrupt.

use std::sync::Arc;
use std::time::Duration;

use ringlite_protocol::Response;

use super::interrupter::Interrupter;
use super::{Client, ClientError, ClientOptions};

/// The interval between liveness probes of a silent server, and the timeout of each. It is longer
/// than any stall of the server's event loop.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

/// A shorter request timeout is never extended: its caller wants a response in time, whatever the
/// server is doing.
const EXTENSIBLE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

impl Client {
    /// While the server is silent, calls `is_lost` every `slice` to decide whether to give up
    /// before [`ClientOptions::request_timeout`](super::ClientOptions::request_timeout).
    #[doc(hidden)]
    pub fn watch_server(
        &mut self,
        slice: Duration,
        is_lost: impl FnMut() -> bool + Send + 'static,
    ) -> Result<(), ClientError> {
        let server_timeout = self.options.request_timeout;
        match &mut self.connection {
            Some(connection) => connection.start_watch(server_timeout, slice, Box::new(is_lost)),
            None => Ok(()),
        }
    }

    /// An INTERRUPT may be sent only after a whole request, which it could otherwise overtake.
    /// `is_cancelled` reports a cancellation that came before then.
    fn attach(
        &mut self,
        interrupter: &Arc<Interrupter>,
        is_cancelled: impl Fn() -> bool + Send + 'static,
    ) {
        if let Some(connection) = &mut self.connection {
            let sent = Arc::clone(interrupter);
            connection.on_sent(Some(Box::new(move || {
                sent.begin();
                if is_cancelled() {
                    sent.interrupt();
                }
            })));
            interrupter.connected(connection.second_handle().ok());
        }
    }

    /// Reads the response to an INTERRUPT that another thread sent during a request, after that
    /// request's own response.
    fn finish_interrupt(&mut self) -> Result<(), ClientError> {
        match self.receive()? {
            Response::Empty => Ok(()),
            other => Err(self.unexpected("EMPTY", &other)),
        }
    }

    /// Waits for responses for as long as the server is alive. While it is silent, it is probed
    /// periodically on another connection.
    pub(super) fn wait_while_alive(&mut self) -> Result<(), ClientError> {
        let (options, transport) = (self.probe_options(), self.transport.clone());
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let (address, interval) = (connection.address().to_owned(), options.request_timeout);
        let is_lost = move || {
            let probe = Client::dial_to(&address, options.clone(), transport.clone());
            probe.and_then(|mut client| client.leader()).is_err()
        };
        connection.start_watch(Duration::MAX, interval, Box::new(is_lost))
    }

    /// The timeouts of a connection that probes a silent server.
    fn probe_options(&self) -> ClientOptions {
        ClientOptions {
            connect_timeout: self.options.connect_timeout.min(PROBE_TIME_MAX),
            request_timeout: self.options.request_timeout.min(PROBE_TIME_MAX),
            ..self.options.clone()
        }
    }

    /// Extends the timeout for as long as the server's status reports a long-running transaction in
    /// this database. The request is then either that transaction or blocked by it.
    pub(super) fn wait_for_long_work(&mut self, database: &str) {
        let (options, transport) = (self.probe_options(), self.transport.clone());
        let is_extensible = self.options.request_timeout >= EXTENSIBLE_TIMEOUT_MIN;
        let Some(connection) = self.connection.as_mut().filter(|_| is_extensible) else {
            return;
        };
        let (address, database) = (connection.address().to_owned(), database.to_owned());
        connection.set_busy_check(Box::new(move || {
            let probe = Client::dial_to(&address, options.clone(), transport.clone());
            probe
                .and_then(|mut client| client.node_status())
                .is_ok_and(|status| {
                    let mut work = status.long_work.iter().flatten();
                    work.any(|work| work.database == database)
                })
        }));
    }

    /// Restores the request timeout.
    pub(super) fn restore_timeout(&mut self) -> Result<(), ClientError> {
        match &mut self.connection {
            Some(connection) => connection.end_watch(self.options.request_timeout),
            None => Ok(()),
        }
    }

    /// Sends a request that has a single response. It fails with `SQLITE_INTERRUPT` if another
    /// thread uses `interrupter` while it runs, or if `is_cancelled` is true once it has been sent.
    #[doc(hidden)]
    pub fn cancellable<T>(
        &mut self,
        interrupter: &Arc<Interrupter>,
        is_cancelled: impl Fn() -> bool + Send + 'static,
        request: impl FnOnce(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.wait_while_alive()?;
        self.attach(interrupter, is_cancelled);
        let response = request(self);
        let is_interrupted = interrupter.end();
        interrupter.connected(None);
        if is_interrupted {
            // If this fails, the connection is lost, which the next request finds out.
            let _ = self.finish_interrupt();
        }
        response
    }
}

//! Waiting for slow responses, and requests that another thread may interrupt.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use ringlite_protocol::Response;
use ringlite_types::{Reply, RowBatch, Value};

use super::interrupter::Interrupter;
use super::{Client, ClientError, ClientOptions};

/// The interval between liveness probes of a silent server, and the timeout of each. It is longer
/// than any stall of the server's event loop.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

/// A shorter request timeout is never extended: its caller wants a response in time, whatever the
/// server is doing.
const EXTENSIBLE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The outcome of a query.
pub enum QueryEnd<T> {
    /// The query has completed with this result.
    Whole(T),
    /// The result exceeded the limit, and the rest was cancelled.
    TooLarge,
    /// Another thread's INTERRUPT has ended the query, and its response has been read.
    Interrupted,
}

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

    /// Returns a handle that interrupts this connection's requests. It needs
    /// [`Client::watch_server`].
    #[doc(hidden)]
    pub fn interrupter(&mut self) -> Arc<Interrupter> {
        let interrupter = Arc::default();
        self.attach(&interrupter, || false);
        interrupter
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

    /// Makes internal requests, which the caller's interrupts are not meant for.
    #[doc(hidden)]
    pub fn uninterrupted<T>(&mut self, send: impl FnOnce(&mut Self) -> T) -> T {
        let connection = self.connection.as_mut();
        let sent = connection.and_then(|connection| connection.on_sent(None));
        let response = send(self);
        if let Some(connection) = &mut self.connection {
            connection.on_sent(sent);
        }
        response
    }

    /// Reads the response to an INTERRUPT that another thread sent during a request, after that
    /// request's own response.
    pub(crate) fn finish_interrupt(&mut self) -> Result<(), ClientError> {
        match self.receive()? {
            Response::Empty => Ok(()),
            other => Err(self.unexpected("EMPTY", &other)),
        }
    }

    /// Waits for responses for as long as the server is alive. While it is silent, it is probed
    /// periodically on another connection.
    pub(super) fn wait_while_alive(&mut self) -> Result<(), ClientError> {
        let options = self.probe_options();
        let probe_time = options.request_timeout;
        self.watch_alive(options, probe_time, probe_time, || {})
    }

    /// Waits for responses for as long as the server is alive, with a probe after each
    /// `probe_interval` of silence. `poll` is called on the waiting thread after each `slice`.
    #[doc(hidden)]
    pub fn watch_alive(
        &mut self,
        probe_options: ClientOptions,
        probe_interval: Duration,
        slice: Duration,
        poll: impl Fn() + Send + 'static,
    ) -> Result<(), ClientError> {
        let transport = self.transport.clone();
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let (address, mut silence) = (connection.address().to_owned(), Duration::ZERO);
        let is_lost = move || {
            poll();
            silence += slice;
            if silence < probe_interval {
                return false;
            }
            silence = Duration::ZERO;
            let probe = Client::dial_to(&address, probe_options.clone(), transport.clone());
            probe.and_then(|mut client| client.leader()).is_err()
        };
        connection.start_watch(Duration::MAX, slice, Box::new(is_lost))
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

    /// [`Client::query_each`], which can be cancelled like [`Client::cancellable`].
    #[doc(hidden)]
    pub fn query_each_until(
        &mut self,
        interrupter: &Arc<Interrupter>,
        is_cancelled: impl Fn() -> bool + Send + 'static,
        sql: &str,
        parameters: &[Value],
        each: impl FnMut(RowBatch) -> ControlFlow<()>,
    ) -> Result<(), ClientError> {
        self.run_cancellable(interrupter, is_cancelled, |client| {
            let first = client.send_query(sql, parameters)?;
            let end = client.each_batch(first, each)?;
            Ok((!matches!(end, QueryEnd::Interrupted)).then_some(()))
        })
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
        self.run_cancellable(interrupter, is_cancelled, |client| {
            request(client).map(Some)
        })
    }

    /// `request` returns `None` if it has read the response to an INTERRUPT in place of its own.
    fn run_cancellable<T>(
        &mut self,
        interrupter: &Arc<Interrupter>,
        is_cancelled: impl Fn() -> bool + Send + 'static,
        request: impl FnOnce(&mut Self) -> Result<Option<T>, ClientError>,
    ) -> Result<T, ClientError> {
        self.wait_while_alive()?;
        self.attach(interrupter, is_cancelled);
        let response = request(self).transpose();
        let is_interrupted = interrupter.end();
        interrupter.connected(None);
        if is_interrupted && response.is_some() {
            // If this fails, the connection is lost, which the next request finds out.
            let _ = self.finish_interrupt();
        }
        response.unwrap_or_else(|| {
            Err(ClientError::Failure {
                code: rusqlite::ffi::SQLITE_INTERRUPT as u64,
                message: "interrupted".into(),
            })
        })
    }

    /// Like [`Client::query`], but limited to about `bytes_max` bytes of values.
    pub(crate) fn query_within(
        &mut self,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Result<QueryEnd<Reply>, ClientError> {
        let first = self.send_query(sql, parameters)?;
        let (mut whole, mut bytes): (Option<RowBatch>, _) = (None, 0);
        let ended = self.each_batch(first, |batch| {
            bytes += batch.value_bytes();
            match &mut whole {
                Some(whole) => whole.rows.extend(batch.rows),
                None => whole = Some(batch),
            }
            match bytes > bytes_max {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        Ok(match whole {
            _ if matches!(ended, QueryEnd::Interrupted) => QueryEnd::Interrupted,
            Some(batch) if bytes <= bytes_max => QueryEnd::Whole(Reply::Rows(RowBatch {
                complete: true,
                ..batch
            })),
            _ => QueryEnd::TooLarge,
        })
    }
}

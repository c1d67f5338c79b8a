//! A connection to the leader, with its session. It may outlive its user, in the pool of idle ones.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ring::rand::{SecureRandom as _, SystemRandom};
use ringlite_os::lock;
use ringlite_sql::is_cancelled;
use ringlite_types::{LogPosition, SessionOptions, WriteIds};
use ringlite_wire::interrupter::Interrupter;
use ringlite_wire::{Client, ClientError, ClientOptions};

use super::target::{Target, connect_error};
use crate::machine::{Attempted, Failure};
use crate::wire_session::{WireConnection, WireSession};

/// How often a waiting thread polls for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A silent leader is probed this often, and has this long to respond to each step of the probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interrupts the request in flight on the connection that it was last given.
#[derive(Clone, Default)]
pub(super) struct SocketInterrupter(Arc<Mutex<Option<Arc<Interrupter>>>>);

impl SocketInterrupter {
    pub(super) fn set(&self, interrupter: Option<&Arc<Interrupter>>) {
        *lock(&self.0) = interrupter.cloned();
    }

    pub(super) fn interrupt(&self) {
        if let Some(interrupter) = &*lock(&self.0) {
            interrupter.interrupt();
        }
    }
}

/// The write ids of one process. The child of a fork must not continue its parent's, since a leader
/// would take its writes for retries.
#[derive(Clone)]
pub(super) struct ProcessIds {
    pub(super) ids: WriteIds,
    process: u32,
}

impl ProcessIds {
    pub(super) fn new() -> Self {
        // From the kernel, because a child also inherits the state of other generators.
        let mut seed = [0; size_of::<u64>()];
        let filled = SystemRandom::new().fill(&mut seed);
        filled.expect("the kernel provides random bytes");
        Self {
            ids: WriteIds::new(u64::from_le_bytes(seed)),
            process: std::process::id(),
        }
    }

    pub(super) fn is_inherited(&self) -> bool {
        self.process != std::process::id()
    }
}

pub(super) struct Socket {
    pub(super) connection: WireConnection,
    pub(super) wire: WireSession,
    /// They stay with an idle connection, so that short sessions do not fill the table of writes.
    pub(super) write_ids: ProcessIds,
    /// What its write ids need to know of the log.
    pub(super) log: LogPosition,
    /// Whether the session may differ from a new one.
    pub(super) has_state: bool,
    /// Whether `changes()` and `last_insert_rowid()` may differ from 0.
    pub(super) has_counts: bool,
}

impl Socket {
    /// Connects to the leader, and opens the database.
    pub(super) fn dial(target: &Target, options: SessionOptions, create: bool) -> Attempted<Self> {
        let mut client = target.connect().map_err(Failure::OpenFailed)?;
        let opened = client.open_for(options, &target.database, create);
        let log = opened.and_then(|()| client.log_position());
        let log = log.map_err(|error| open_failure(&client, error))?;
        let probe = ClientOptions {
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
            ..ClientOptions::default()
        };
        let own = SocketInterrupter::default();
        let polled = own.clone();
        let poll = move || {
            if is_cancelled() {
                polled.interrupt();
            }
        };
        let watched = client.watch_alive(probe, PROBE_INTERVAL, POLL_INTERVAL, poll);
        watched.map_err(|error| Failure::OpenFailed(connect_error(error)))?;
        let interrupter = client.interrupter();
        own.set(Some(&interrupter));
        Ok(Self {
            connection: WireConnection {
                client,
                interrupter,
            },
            wire: WireSession::default(),
            write_ids: ProcessIds::new(),
            log,
            has_state: false,
            has_counts: false,
        })
    }

    /// Whether another process has connected it. Only that one may use it.
    pub(super) fn is_inherited(&self) -> bool {
        self.write_ids.is_inherited()
    }

    /// Makes an idle session like a new one. Returns false if it cannot be used.
    pub(super) fn reset(&mut self) -> bool {
        let client = &mut self.connection.client;
        let reset = |client: &mut Client| client.query("SELECT ringlite_reset_counts()", &[]);
        !std::mem::take(&mut self.has_counts) || client.uninterrupted(reset).is_ok()
    }
}

/// Classifies the error of a request that prepares a session.
pub(super) fn open_failure(client: &Client, error: ClientError) -> Failure {
    match error.ends_session() {
        true => Failure::NotExecuted,
        false => Failure::OpenFailed(client.typed_error(error)),
    }
}

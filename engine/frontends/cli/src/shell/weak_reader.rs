//! Reads at a level below `linearizable`. They need no session, so they use the plain client.

use std::sync::Arc;

use ringlite_protocol::read_level::ReadLevel;
use ringlite_types::RowBatch;
use ringlite_wire::interrupter::Interrupter;
use ringlite_wire::{Client, ClientError};

use super::stop::Stop;

/// How often a request is sent, if its node is lost or no longer leads.
const ATTEMPTS_MAX: usize = 4;

pub(super) struct WeakReader {
    pub(super) client: Client,
    pub(super) level: ReadLevel,
    pub(super) database: String,
}

impl WeakReader {
    pub(super) fn query(
        &mut self,
        sql: &str,
        interrupter: &Arc<Interrupter>,
        stop: &Stop,
    ) -> Result<RowBatch, ClientError> {
        let (level, database) = (self.level, self.database.clone());
        self.ask(|client| {
            let stop = stop.clone();
            let read = |client: &mut Client| client.query_at(level, &database, sql);
            client.cancellable(interrupter, move || stop.cancels_request(), read)
        })
    }

    /// Makes a request that changes nothing.
    pub(super) fn ask<T>(
        &mut self,
        question: impl Fn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        for _ in 1..ATTEMPTS_MAX {
            match question(&mut self.client) {
                // At this level it is about this node, and no other one is asked.
                Err(error)
                    if matches!(self.level, ReadLevel::Local { .. })
                        && !matches!(error, ClientError::NotConnected { .. }) =>
                {
                    return Err(error);
                }
                Err(error) if error.ends_session() => self.client.reconnect()?,
                answer => return answer,
            }
        }
        question(&mut self.client)
    }
}

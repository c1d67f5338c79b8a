//! Digest requests, which may wait for a log index to be applied.

use ringlite_raft::LogIndex;
use ringlite_types::{BusyReason, Error, RequestId};

use super::Databases;
use crate::context::Context;

/// The maximum number of digest requests that wait for an index to be applied.
pub const DIGESTS_WAITING_MAX: usize = 64;

#[derive(Debug)]
struct Waiting {
    request: RequestId,
    database: String,
    index_min: LogIndex,
    deadline: u64,
}

/// The digest requests that wait, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Digests(Vec<Waiting>);

impl Digests {
    /// Queues a request until `index_min` is applied.
    pub(crate) fn add(
        &mut self,
        context: &Context,
        request: RequestId,
        database: String,
        index_min: LogIndex,
    ) -> Result<(), Error> {
        if self.0.len() >= DIGESTS_WAITING_MAX {
            return Err(Error::busy(BusyReason::DigestsPending));
        }
        self.0.push(Waiting {
            request,
            database,
            index_min,
            deadline: context.now + context.config.write_wait_ticks,
        });
        Ok(())
    }

    /// Removes the requests that have timed out.
    pub(crate) fn take_expired(&mut self, now: u64) -> Vec<RequestId> {
        let expired = self.0.extract_if(.., |digest| digest.deadline <= now);
        expired.map(|digest| digest.request).collect()
    }
}

impl Databases {
    /// Removes the requests whose digest can be computed now, each with the name of its database.
    pub(crate) fn take_ready_digests(&mut self, context: &Context) -> Vec<(RequestId, String)> {
        let all = std::mem::take(&mut self.digests.0);
        let is_ready = |digest: &Waiting| {
            digest.index_min <= context.applied && self.check_whole(&digest.database).is_ok()
        };
        let (ready, waiting): (Vec<_>, Vec<_>) = all.into_iter().partition(is_ready);
        self.digests.0 = waiting;
        ready
            .into_iter()
            .map(|at| (at.request, at.database))
            .collect()
    }
}

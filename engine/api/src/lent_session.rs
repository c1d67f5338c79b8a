//! The connection of a session, while a thread of the program has it.

use ringlite_node::sql::lent::Lent;
use ringlite_replica::{
    Error, Result,
    request::{Outcome, Reply, Work},
};

/// A connection, and where the answer comes once it is back.
pub(super) struct LentSession {
    pub(super) lent: Lent,
    pub(super) answer: flume::Receiver<Result<Reply>>,
}

/// What has become of a call.
pub(super) enum Ran {
    /// The transaction goes on here.
    Open(Result<Reply>),
    /// It has ended, or this node leads no longer.
    Ended(Result<Reply>),
}

impl LentSession {
    /// Runs a piece of work in the transaction, on this thread.
    pub(super) fn run(&self, work: Work) -> Ran {
        let Some(ran) = self.lent.run(work).transpose() else {
            // The connection has gone back, and the shard may have responded already.
            return Ran::Ended(self.answer.recv().unwrap_or(Err(Error::Stopped)));
        };
        // The shard answers early if nothing can come of the transaction any more.
        if let Ok(Err(refused)) = self.answer.try_recv() {
            return Ran::Ended(Err(refused));
        }
        match ran {
            Ok(Outcome::Reply(reply)) => Ran::Open(Ok(reply)),
            Ok(Outcome::Failed(error)) => Ran::Open(Err(error)),
            Ok(Outcome::NeedsWriteLock(_)) => unreachable!("the transaction has the write lock"),
            Err(error) => Ran::Ended(Err(error)),
        }
    }
}

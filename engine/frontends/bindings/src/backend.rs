//! Where a connection's statements run: on a node of this process, or over the network.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use ringlite_client::{Position, ReadLevel};
use ringlite_embedded::Database;
use ringlite_router::{BorrowedTransaction, Mode, Shortcut};
use ringlite_session::{BlockingSession, Calls, ExclusiveSession as _};
use ringlite_types::{
    RESULT_BYTES_MAX, Reply, Result, RowBatch, RowLimit, SessionOptions, Source, Value, Work,
};

use crate::{Node, Waiting};

/// Cancels the running statement of a session.
pub(crate) type Interrupt = Box<dyn Fn() + Send>;

/// The end of a wait for a request.
pub(crate) enum Waited<T> {
    Returned(Result<T>),
    /// It was interrupted, and has not ended in time. The state of its session is unknown.
    GaveUp,
}

impl<T> Waited<T> {
    fn map<U>(self, convert: impl FnOnce(T) -> U) -> Waited<U> {
        match self {
            Self::Returned(result) => Waited::Returned(result.map(convert)),
            Self::GaveUp => Waited::GaveUp,
        }
    }
}

pub(crate) enum Backend {
    /// The connection holds the node, which keeps running for as long as it is open.
    Embedded(Database, Node),
    Network(BlockingSession),
}

impl fmt::Debug for Backend {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Backend").finish_non_exhaustive()
    }
}

impl Backend {
    /// A new session with the same PRAGMAs and options, which `adjust` may change.
    pub(crate) fn fork(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        match self {
            Self::Embedded(database, node) => {
                let session = database.session().successor(adjust);
                Self::Embedded(session.into(), node.clone())
            }
            Self::Network(session) => Self::Network(session.successor(adjust)),
        }
    }

    pub(crate) fn calls(&self) -> &Calls {
        match self {
            Self::Embedded(database, _) => database.session().calls(),
            Self::Network(session) => session.calls(),
        }
    }

    pub(crate) fn has_lost_state(&mut self) -> bool {
        match self {
            Self::Embedded(database, _) => database.session().has_lost_state(),
            Self::Network(session) => session.has_lost_state(),
        }
    }

    pub(crate) fn reset(&mut self) {
        match self {
            Self::Embedded(database, _) => database.session().reset(),
            Self::Network(session) => session.reset(),
        }
    }

    pub(crate) fn interrupt(&self) -> Interrupt {
        match self {
            Self::Embedded(database, _) => {
                let handle = database.interrupt_handle();
                Box::new(move || handle.interrupt())
            }
            Self::Network(session) => {
                let handle = session.interrupter();
                Box::new(move || handle.interrupt())
            }
        }
    }

    pub(crate) fn in_transaction(&self) -> bool {
        match self {
            Self::Embedded(database, _) => database.in_transaction(),
            Self::Network(session) => session.in_transaction(),
        }
    }

    pub(crate) fn position(&mut self) -> Result<Position> {
        match self {
            Self::Embedded(database, _) => database.position(),
            Self::Network(session) => session.position(),
        }
    }

    /// Runs work in the session on the leader.
    pub(crate) fn run(&mut self, work: Work, waiting: &mut Waiting) -> Waited<Reply> {
        match self {
            Self::Embedded(database, _) => {
                let mode = if waiting.skips_polling() {
                    Mode::Blocking
                } else {
                    Mode::Async
                };
                let interrupt = || database.interrupt_handle().interrupt();
                let reply = waiting.until(database.session().run(work, mode), interrupt);
                reply.map_or(Waited::GaveUp, Waited::Returned)
            }
            Self::Network(session) => {
                Waited::Returned(waiting.on_this_thread(|| session.run(&work)))
            }
        }
    }

    /// Runs a query on this thread if its level allows that, and otherwise on the leader.
    pub(crate) fn query(
        &mut self,
        level: ReadLevel,
        sql: &str,
        values: Vec<Value>,
        waiting: &mut Waiting,
    ) -> Waited<RowBatch> {
        let database = match self {
            Self::Embedded(database, _) => database,
            Self::Network(session) => {
                return Waited::Returned(waiting.on_this_thread(|| session.query(sql, values)));
            }
        };
        let read = || database.session().query_on_this_thread(level, sql, &values);
        if let Shortcut::Taken(rows) = waiting.on_this_thread(read) {
            return Waited::Returned(rows);
        }
        let work = Work::Query {
            source: Source::text(sql, values),
            limit: RowLimit::Whole {
                bytes_max: RESULT_BYTES_MAX,
            },
        };
        self.run(work, waiting).map(Reply::into_rows)
    }

    /// The open transaction's connection, if it is on this node.
    pub(crate) fn borrow_transaction(&self) -> Result<Option<BorrowedTransaction>> {
        match self {
            Self::Embedded(database, _) => database.session().borrow_transaction(),
            Self::Network(_) => Ok(None),
        }
    }

    /// A job that writes a backup, and does not need the session.
    pub(crate) fn backup(&self, path: PathBuf) -> Box<dyn FnOnce() -> Result<()> + Send> {
        match self {
            Self::Embedded(database, _) => {
                let database = database.clone();
                Box::new(move || database.backup(path).map(drop))
            }
            Self::Network(session) => {
                let target = Arc::clone(session.target().expect("it has connected to a target"));
                Box::new(move || target.backup(&path))
            }
        }
    }
}

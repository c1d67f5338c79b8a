//! Logs slow statements.

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::request::{Source, StatementId, Work};

use super::SqlSession;
use crate::printable::shorten;

/// How much of a statement is logged.
const CHARACTERS_MAX: usize = 300;

/// What a piece of work runs.
pub(super) enum Asked {
    Text(Arc<str>),
    Prepared(StatementId),
    /// More rows of the running query.
    Rows,
    /// Nothing that takes time, or several, each of which is noted by itself.
    Other,
}

impl Asked {
    pub(super) fn of(work: &Work) -> Self {
        match work {
            Work::Execute(source) | Work::Query { source, .. } => match source {
                Source::Text { sql, .. } => Self::Text(Arc::clone(sql)),
                Source::Prepared { statement, .. } => Self::Prepared(*statement),
            },
            Work::Continue => Self::Rows,
            _ => Self::Other,
        }
    }
}

impl SqlSession {
    /// Has the log tell of what has run for so long, if that is long.
    pub(super) fn note_time(&self, asked: &Asked, time: Duration) {
        if !self.stopper.watch.is_slow(time) {
            return;
        }
        let running = || self.cursor.as_ref()?.statement.text();
        let text = match asked {
            Asked::Text(text) => Some(Arc::clone(text)),
            Asked::Prepared(id) => match self.prepared.get(*id) {
                Some(kept) => kept.statement.text(),
                None => running(),
            },
            Asked::Rows => running(),
            Asked::Other => return,
        };
        let text = text.unwrap_or_default();
        let text = shorten(&text, CHARACTERS_MAX);
        let database = self.database.name();
        warn!("slow statement in {database:?} took {time:.3?}: {text:?}");
    }
}

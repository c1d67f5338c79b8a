//! What a session is opened with, wherever that happens.

use std::time::Instant;

use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::is_single_read;
use ringlite_types::{RowLimit, SessionCounts, SessionOptions, Source, Value, Work};

use crate::machine::Carryover;

/// A session's database, attached databases and options.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Its main database.
    pub database: String,
    /// Attached under their own names.
    pub attached: Vec<String>,
    /// How the leader treats it.
    pub options: SessionOptions,
    /// When its calls are interrupted. Only a node's sessions have one.
    pub deadline: Option<Instant>,
}

impl Scope {
    /// A scope without attached databases.
    pub fn new(database: &str, options: SessionOptions) -> Self {
        Self {
            database: database.to_owned(),
            attached: Vec::new(),
            options,
            deadline: None,
        }
    }

    /// The statements to run in a session that was just opened.
    pub fn setup(&self, carryover: &Carryover) -> Vec<String> {
        let Carryover { settings, counts } = carryover;
        let attach = |name: &String| format!("ATTACH {0} AS {0}", quoted(name));
        let pragmas = settings.iter().map(|setting| setting.statement());
        // It also tells the leader that these attachments are not private state.
        let resumes = *counts != SessionCounts::default() || !self.attached.is_empty();
        let resume = resumes.then(|| counts.resume_statement());
        // The PRAGMAs are last, because a statement may use up a transient one.
        self.attached
            .iter()
            .map(attach)
            .chain(resume)
            .chain(pragmas)
            .collect()
    }
}

/// The SQL text of work that a session runs.
fn sql_of(work: &Work) -> &str {
    match work {
        Work::Execute(Source::Text { sql, .. })
        | Work::Query {
            source: Source::Text { sql, .. },
            ..
        } => sql,
        Work::Continue | Work::Interrupt => "",
        other => unreachable!("a session runs SQL text, not {other:?}"),
    }
}

/// Whether work only reads, so that it is cancelled when its caller leaves.
pub fn is_read(work: &Work) -> bool {
    matches!(work, Work::Query { .. }) && is_single_read(sql_of(work))
}

/// A query that returns its rows in batches if it only reads. A write commits before its rows come,
/// so that it takes effect exactly once, and has one batch.
pub fn batched_query(sql: &str, parameters: Vec<Value>) -> Work {
    const BATCH_BYTES: usize = 256 << 10;
    if !is_single_read(sql) {
        return Work::query(sql, parameters);
    }
    Work::Query {
        source: Source::text(sql, parameters),
        limit: RowLimit::Batches { bytes: BATCH_BYTES },
    }
}

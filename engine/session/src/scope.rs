//! The state of a session that is restored wherever it is opened.

use ringlite_replica::request::{SessionOptions, Source, Work};
use ringlite_sql::settings::Settings;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::is_single_read;

use crate::recorded_settings::RecordedSettings;

/// A session's database, attached databases and PRAGMAs. They survive a leader change.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    pub(crate) database: String,
    /// Attached under their own names.
    pub(crate) attached: Vec<String>,
    pub(crate) options: SessionOptions,
    pub(crate) settings: RecordedSettings,
}

impl Scope {
    /// The scope of another session on the same databases.
    pub(crate) fn derive(&self, options: SessionOptions, settings: Settings) -> Self {
        Self {
            database: self.database.clone(),
            attached: self.attached.clone(),
            options,
            settings: RecordedSettings::new(settings),
        }
    }

    /// The statements to run in a session that was just opened.
    pub(crate) fn setup(&self) -> Vec<String> {
        let attach = |name: &String| format!("ATTACH {0} AS {0}", quoted(name));
        let settings = self.settings.get();
        let pragmas = settings.iter().map(|setting| setting.statement());
        self.attached.iter().map(attach).chain(pragmas).collect()
    }
}

/// The SQL text of work that a [`Session`](crate::Session) runs.
pub(crate) fn sql_of(work: &Work) -> &str {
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
pub(crate) fn is_read(work: &Work) -> bool {
    matches!(work, Work::Query { .. }) && is_single_read(sql_of(work))
}

//! A connection's compiled statements, by their texts. All are for its current schema.

use std::sync::Arc;

use foldhash::HashMap;

use crate::statement::Statement;

/// The limits of a cache. Most statements take 1 to 5 KiB each, but a short text over nested views
/// may take megabytes.
#[derive(Clone, Copy)]
struct Limits {
    statements: usize,
    bytes: usize,
}

const TEXTS_MAX: Limits = Limits {
    statements: 256,
    bytes: 1 << 20,
};
/// Some clients prepare each text once, and never finalize it.
const PREPARED_MAX: Limits = Limits {
    statements: 1_024,
    bytes: 16 << 20,
};
/// A longer text is not cached unless it is prepared: an application that puts its values into the
/// SQL does not send the same text again.
pub const CACHED_TEXT_BYTES_MAX: usize = 8 << 10;

/// How a client has passed a statement. Texts that are sent once must not evict prepared ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Text,
    Prepared,
}

/// Where a statement is kept while it is not running.
pub(super) struct Home {
    origin: Origin,
    /// The whole text that SQLite was given, including any later statements. `None` if it is long.
    key: Option<Arc<str>>,
    /// How much of that text SQLite has read.
    length: usize,
    /// The value of [`Statements::generation`] at its compilation.
    generation: u64,
}

/// One statement of a text, ready to run.
pub(super) struct Ready {
    pub(super) statement: Statement,
    pub(super) home: Home,
    /// Where the rest of the text begins.
    pub(super) end: usize,
}

struct Entry {
    statement: Statement,
    length: usize,
    bytes: usize,
    /// The value of [`Cache::uses`] at its last use.
    used: u64,
}

#[derive(Default)]
struct Cache {
    entries: HashMap<Arc<str>, Entry>,
    /// Their total memory use.
    bytes: usize,
    uses: u64,
}

impl Cache {
    fn take(&mut self, text: &str) -> Option<(Arc<str>, Entry)> {
        let (key, entry) = self.entries.remove_entry(text)?;
        self.bytes -= entry.bytes;
        Some((key, entry))
    }

    fn keep(&mut self, key: Arc<str>, mut statement: Statement, length: usize, max: Limits) {
        let bytes = statement.memory_bytes() + key.len();
        if bytes > max.bytes {
            return;
        }
        self.uses += 1;
        let entry = Entry {
            statement,
            length,
            bytes,
            used: self.uses,
        };
        self.bytes += bytes;
        self.bytes -= self.entries.insert(key, entry).map_or(0, |old| old.bytes);
        while self.entries.len() > max.statements || self.bytes > max.bytes {
            self.evict();
        }
    }

    /// Removes the least recently used quarter, so that this is seldom needed.
    fn evict(&mut self) {
        let mut used = Vec::from_iter(self.entries.values().map(|it| it.used));
        let newest_evicted = *used.select_nth_unstable(self.entries.len() / 4).1;
        self.entries.retain(|_, it| it.used > newest_evicted);
        self.bytes = self.entries.values().map(|it| it.bytes).sum();
    }
}

/// All statements of a connection that are not running.
#[derive(Default)]
pub(super) struct Statements {
    texts: Cache,
    prepared: Cache,
    /// How often they were all dropped. One that was running then is not kept either.
    generation: u64,
}

impl Statements {
    pub(super) fn clear(&mut self) {
        (self.texts, self.prepared) = Default::default();
        self.generation += 1;
    }

    /// Takes the first statement of exactly this text, which starts at `from` in its script.
    pub(super) fn take(&mut self, origin: Origin, text: &str, from: usize) -> Option<Ready> {
        let (key, entry) = match origin {
            Origin::Text if from + text.len() > CACHED_TEXT_BYTES_MAX => return None,
            Origin::Text => self.texts.take(text)?,
            Origin::Prepared => self.prepared.take(text)?,
        };
        Some(self.ready(origin, Some(key), (entry.statement, entry.length), from))
    }

    /// Adopts a statement that SQLite has compiled from the first `length` bytes of such a text.
    pub(super) fn adopt(
        &self,
        origin: Origin,
        text: &str,
        (statement, length): (Statement, usize),
        from: usize,
    ) -> Ready {
        let key = match origin {
            Origin::Text => (from + text.len() <= CACHED_TEXT_BYTES_MAX).then_some(text),
            Origin::Prepared => Some(&text[..length]),
        };
        self.ready(origin, key.map(Arc::from), (statement, length), from)
    }

    fn ready(
        &self,
        origin: Origin,
        key: Option<Arc<str>>,
        (statement, length): (Statement, usize),
        from: usize,
    ) -> Ready {
        let home = Home {
            origin,
            key,
            length,
            generation: self.generation,
        };
        Ready {
            statement,
            home,
            end: from + length,
        }
    }

    /// Ends the call of a statement that has been reset, and keeps it for the next one.
    pub(super) fn keep(&mut self, mut statement: Statement, home: Home) {
        statement.end_call();
        let (cache, max) = match home.origin {
            Origin::Text => (&mut self.texts, TEXTS_MAX),
            Origin::Prepared => (&mut self.prepared, PREPARED_MAX),
        };
        if let Some(key) = home.key.filter(|_| home.generation == self.generation) {
            cache.keep(key, statement, home.length, max);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringlite_replica::request::{MayWrite, Outcome};
    use ringlite_types::{RequestId, Source, Work};
    use rusqlite::ffi;

    use super::*;
    use crate::session::SqlSession;
    use crate::session::script::Script;
    use crate::tests::{SESSION, connected, execute};
    use crate::{Resumed, RunLimits, Sql, Started};

    /// The memory of all statements of its connection, as SQLite counts it.
    fn statement_bytes(session: &SqlSession) -> usize {
        let (mut now, mut most) = (0, 0);
        // SAFETY: the connection is open, and SQLite writes both numbers.
        let code = unsafe {
            ffi::sqlite3_db_status(
                session.connection.sqlite().handle(),
                ffi::SQLITE_DBSTATUS_STMT_USED,
                &raw mut now,
                &raw mut most,
                0,
            )
        };
        assert_eq!(code, ffi::SQLITE_OK);
        usize::try_from(now).unwrap()
    }

    /// Each view refers to the previous one twice, so a short query of the last one compiles to a
    /// large program.
    fn with_views(last: u32) -> (tempfile::TempDir, Sql) {
        let (directory, mut sql) = connected();
        execute(
            &mut sql,
            "CREATE TABLE t (a); CREATE VIEW v0 AS SELECT max(a) AS a FROM t",
        );
        for view in 1..=last {
            let before = view - 1;
            let create = format!(
                "CREATE VIEW v{view} AS SELECT max(x.a) AS a FROM v{before} AS x, v{before} AS y"
            );
            execute(&mut sql, &create);
        }
        (directory, sql)
    }

    #[test]
    fn the_cache_bounds_the_memory_of_short_texts_with_large_programs() {
        let (_directory, mut sql) = with_views(10);
        // No compilation moves to a worker, however long it takes.
        sql.set_limits(RunLimits {
            event_loop_time: Duration::MAX,
            ..RunLimits::default()
        });
        for number in 0..40 {
            execute(
                &mut sql,
                &format!("INSERT INTO t SELECT {number} FROM v10 WHERE a < 0"),
            );
            execute(&mut sql, &format!("SELECT {number} FROM v10 WHERE a < 0"));
        }
        let bytes = statement_bytes(&sql.take_session(SESSION).unwrap());
        // SQLite counts a little more for the connection than the sum of its statements.
        assert!(bytes <= TEXTS_MAX.bytes * 11 / 10, "{bytes}");
        assert!(bytes > TEXTS_MAX.bytes / 2, "{bytes}: too little is cached");
    }

    #[test]
    fn the_statements_of_a_script_are_compiled_once() {
        let (_directory, mut sql) = connected();
        execute(&mut sql, "CREATE TABLE t (a)");
        let script = "BEGIN; INSERT INTO t VALUES (';'); SELECT 1 WHERE 0; COMMIT";
        let mut session = sql.take_session(SESSION).unwrap();
        let mut steps = |text: &str| {
            let (script, mut from, mut known) = (Script::new(text).unwrap(), 0, 0);
            while let Some(ready) = session.take_text(&script, from).unwrap() {
                from = ready.end;
                known += u32::from(ready.statement.take_steps() > 0);
                session.execute_one(ready, &[]).ok().unwrap();
            }
            known
        };
        assert_eq!([steps(script), steps(script)], [0, 4]);
    }

    #[test]
    fn a_cached_statement_is_not_taken_for_a_longer_one() {
        let (_directory, mut sql) = connected();
        execute(
            &mut sql,
            "CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)",
        );
        let all = "UPDATE t SET a = a -- WHERE a = 1;";
        for (text, rows) in [(all, 2), (&format!("{all}\nWHERE a = 2;"), 1)] {
            let Outcome::Reply(reply) = execute(&mut sql, text) else {
                panic!("{text}");
            };
            assert_eq!(reply.into_executed().changes, rows, "{text}");
        }
    }

    /// SQLite copies any other text, so a script would take quadratic time.
    #[test]
    fn the_rest_of_a_script_is_passed_with_a_terminator() {
        let script = Script::new("SELECT 1; SELECT 2; SELECT 3").unwrap();
        let (second, third) = (script.for_sqlite(9), script.for_sqlite(19));
        assert_eq!(third, " SELECT 3\0");
        assert!(std::ptr::eq(&second[10..], third));
    }

    /// It would block the event loop for seconds, and cost a leader its leadership.
    #[test]
    fn a_long_compilation_moves_to_a_worker() {
        let (_directory, mut sql) = with_views(13);
        let request = RequestId {
            session: SESSION,
            serial: 1,
        };
        let texts = [
            "SELECT * FROM v13",
            "INSERT INTO t SELECT * FROM v13",
            "CREATE TABLE u AS SELECT * FROM v13; SELECT 1",
        ];
        for text in texts {
            let mut work = Work::Execute(Source::text(text, Vec::new()));
            let mut may_write = MayWrite::OnEventLoop;
            let outcome = loop {
                let Started::Left { mut paused, .. } = sql.start(request, work, may_write) else {
                    panic!("{text}: it was compiled on the event loop");
                };
                let returned = loop {
                    match paused.resume(Duration::MAX) {
                        Resumed::Returned(returned) => break returned,
                        Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
                    }
                };
                match sql.take_back(returned).unwrap().outcome {
                    Outcome::NeedsWriteLock(rest) if may_write == MayWrite::OnEventLoop => {
                        (work, may_write) = (rest, MayWrite::Anywhere);
                    }
                    outcome => break outcome,
                }
            };
            assert!(
                !matches!(outcome, Outcome::NeedsWriteLock(_)),
                "{text}: it still needs the write lock"
            );
        }
    }

    #[test]
    fn a_compilation_is_stopped_at_the_time_limit() {
        let (_directory, mut sql) = with_views(13);
        sql.set_limits(RunLimits {
            statement_time: Duration::from_millis(5),
            ..RunLimits::default()
        });
        let Outcome::Failed(error) = execute(&mut sql, "SELECT * FROM v13") else {
            panic!("it was not stopped");
        };
        assert!(error.to_string().contains("--statement-timeout"), "{error}");
    }
}

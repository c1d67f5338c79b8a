//! A session's compiled statements: those that its client has prepared, and a cache of recently
//! used SQL texts.

use std::collections::VecDeque;

use ringlite_replica::{
    Error,
    request::{Reply, StatementId},
};
use rusqlite::ffi;

use super::connection::SessionConnection;
use super::empty_statement;
use super::prepared::{Prepared, PreparedStatements};
use crate::statement::Statement;

/// The number of statements in the cache of a session, and in that of the shared writer.
const TEXT_CACHE_STATEMENTS: usize = 32;
const SHARED_CACHE_STATEMENTS: usize = 128;
/// The limit for their total memory. Most take 1 to 5 KiB each, but a short text over nested views
/// may take megabytes.
const TEXT_CACHE_BYTES_MAX: usize = 1 << 20;
/// A longer text is not cached: an application that puts its values into the SQL does not send the
/// same text again.
const TEXT_CACHE_TEXT_BYTES_MAX: usize = 8 << 10;

/// To find a cached statement at the start of a script, this many semicolons are tried as its end.
const SEMICOLONS_MAX: usize = 2;

/// A cached statement, with its memory use.
struct Compiled {
    statement: Statement,
    bytes: usize,
}

/// Compiled statements by their texts, the most recently used first.
struct StatementCache {
    kept: VecDeque<(Box<str>, Compiled)>,
    statements_max: usize,
    /// Their total memory use.
    bytes: usize,
}

impl StatementCache {
    fn new(statements_max: usize) -> Self {
        Self {
            kept: VecDeque::new(),
            statements_max,
            bytes: 0,
        }
    }

    fn take(&mut self, text: &str) -> Option<(Box<str>, Statement)> {
        let at = self.kept.iter().position(|(known, _)| **known == *text)?;
        let (known, Compiled { statement, bytes }) = self.kept.remove(at)?;
        self.bytes -= bytes;
        Some((known, statement))
    }

    /// Takes the first statement of a text, if it is cached. A text that was once compiled as a
    /// whole statement is also one at the start of any other text, since SQLite stops reading at
    /// its semicolon.
    fn take_first_of(&mut self, text: &str) -> Option<(Box<str>, Statement)> {
        let semicolons = memchr::memchr_iter(b';', text.as_bytes()).take(SEMICOLONS_MAX);
        let ends = semicolons.map(|at| at + 1).filter(|end| *end < text.len());
        std::iter::once(text.len())
            .chain(ends)
            .find_map(|end| self.take(&text[..end]))
    }

    /// Caches a statement, and evicts the least recently used ones if necessary.
    fn keep(&mut self, text: Box<str>, mut statement: Statement) {
        let bytes = statement.memory_bytes();
        if text.len() > TEXT_CACHE_TEXT_BYTES_MAX || bytes > TEXT_CACHE_BYTES_MAX {
            return;
        }
        self.bytes += bytes;
        self.kept.push_front((text, Compiled { statement, bytes }));
        while (self.kept.len() > self.statements_max || self.bytes > TEXT_CACHE_BYTES_MAX)
            && let Some((_, oldest)) = self.kept.pop_back()
        {
            self.bytes -= oldest.bytes;
        }
    }

    fn has_space_for(&self, bytes: usize) -> bool {
        self.kept.len() < self.statements_max && self.bytes + bytes <= TEXT_CACHE_BYTES_MAX
    }
}

/// Where a statement is kept while it is not running.
pub(super) enum Home {
    Prepared(StatementId),
    Text(Box<str>),
}

/// One statement of a text, ready to run.
pub(super) struct Ready {
    pub(super) statement: Statement,
    pub(super) home: Home,
    /// Where the rest of the text begins.
    pub(super) end: usize,
}

/// A compiled statement, or `None` for a text without one, and the offset of the rest of the text.
type Compilation = Result<(Option<Statement>, usize), Error>;

/// All statements of a session that are not running.
pub(super) struct Statements {
    prepared: PreparedStatements,
    texts: StatementCache,
}

impl Statements {
    pub(super) fn new() -> Self {
        Self {
            prepared: PreparedStatements::new(),
            texts: StatementCache::new(TEXT_CACHE_STATEMENTS),
        }
    }

    /// Replaces the cache with one for the texts of all sessions.
    pub(super) fn enlarge_for_shared_writer(&mut self) {
        self.texts = StatementCache::new(SHARED_CACHE_STATEMENTS);
    }

    /// Empties the cache, and keeps only the texts of the prepared statements.
    pub(super) fn drop_compiled(&mut self) {
        self.texts = StatementCache::new(self.texts.statements_max);
        self.prepared.evict_before(u64::MAX);
    }

    /// Whether any of them belongs to the connection.
    pub(super) fn has_compiled(&self) -> bool {
        !self.texts.kept.is_empty() || self.prepared.has_compiled()
    }

    /// Prepares a statement for the client.
    pub(super) fn prepare(
        &mut self,
        connection: &SessionConnection,
        sql: &str,
        allow_tail: bool,
        compile: impl FnOnce(&str) -> Compilation,
    ) -> Result<Reply, Error> {
        reject_nul(sql)?;
        let (statement, tail) = compile(sql)?;
        let statement = statement.ok_or_else(empty_statement)?;
        if !allow_tail {
            reject_tail(connection, &sql[tail..])?;
        }
        self.prepared.check_capacity(sql.len())?;
        let parameters = statement.parameters();
        Ok(Reply::Prepared {
            statement: self.prepared.add(statement),
            parameters,
            tail,
        })
    }

    pub(super) fn finalize(&mut self, id: StatementId) -> Result<(), Error> {
        self.prepared.finalize(id)
    }

    /// A prepared statement, if it is compiled and not running.
    pub(super) fn prepared(&self, id: StatementId) -> Option<&Prepared> {
        self.prepared.get(id)
    }

    pub(super) fn take_prepared(
        &mut self,
        id: StatementId,
        compile: impl FnOnce(&str) -> Compilation,
    ) -> Result<Ready, Error> {
        let compile = |text: &str| compile(text)?.0.ok_or_else(empty_statement);
        Ok(Ready {
            statement: self.prepared.take(id, compile)?,
            home: Home::Prepared(id),
            end: 0,
        })
    }

    /// Takes the first statement at or after `from` out of the cache, or compiles it.
    pub(super) fn take_text(
        &mut self,
        sql: &str,
        from: usize,
        compile: impl FnOnce(&str) -> Compilation,
    ) -> Result<Option<Ready>, Error> {
        if from == 0 {
            reject_nul(sql)?;
        }
        let text = &sql[from..];
        // After the last statement, SQLite would find nothing, or could run out of memory although
        // all statements have finished.
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        if let Some((known, statement)) = self.texts.take_first_of(text) {
            return Ok(Some(Ready {
                statement,
                end: from + known.len(),
                home: Home::Text(known),
            }));
        }
        let (statement, consumed) = compile(text)?;
        let Some(statement) = statement else {
            return Ok(None);
        };
        Ok(Some(Ready {
            statement,
            home: Home::Text(text[..consumed].into()),
            end: from + consumed,
        }))
    }

    /// Ends the call of a statement that has been reset, and keeps it for the next one.
    pub(super) fn keep(
        &mut self,
        connection: &SessionConnection,
        mut statement: Statement,
        home: Home,
    ) {
        statement.end_call();
        if statement.may_change_schema() && connection.has_attached() {
            // A name may now refer to a table of another database, and compiled statements do not
            // check for that.
            self.texts = StatementCache::new(TEXT_CACHE_STATEMENTS);
        }
        match home {
            Home::Text(text) => self.texts.keep(text, statement),
            Home::Prepared(id) => self.prepared.put_back(id, statement),
        }
    }

    /// The cached statement of exactly this text.
    pub(super) fn cached(&self, text: &str) -> Option<&Statement> {
        let found = self.texts.kept.iter().find(|(known, _)| **known == *text);
        found.map(|(_, compiled)| &compiled.statement)
    }

    /// Whether a statement of this many bytes can be cached without an eviction.
    pub(super) fn has_space_for(&self, bytes: usize) -> bool {
        self.texts.has_space_for(bytes)
    }
}

/// Rejects text after a single statement, except for whitespace and comments.
pub(super) fn reject_tail(connection: &SessionConnection, tail: &str) -> Result<(), Error> {
    if tail
        .trim_matches(|c: char| c.is_ascii_whitespace() || c == ';')
        .is_empty()
    {
        return Ok(());
    }
    match Statement::prepare(connection.sqlite(), tail) {
        Ok((None, _)) => Ok(()),
        _ => Err(Error::misuse(ffi::SQLITE_ERROR, "nonempty statement tail")),
    }
}

/// SQLite would silently ignore the text after a NUL, such as a WHERE clause.
fn reject_nul(sql: &str) -> Result<(), Error> {
    match memchr::memchr(0, sql.trim_end_matches('\0').as_bytes()) {
        Some(_) => Err(Error::misuse(
            ffi::SQLITE_MISUSE,
            "the SQL text contains a NUL character: pass such a value as a parameter",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringlite_replica::request::{MayWrite, Outcome, RequestId, Source, Work};

    use super::*;
    use crate::session::SqlSession;
    use crate::tests::{SESSION, connected, execute, id};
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
        let session = sql.sessions[&SESSION].as_ref().unwrap();
        let writer = sql.writers.take(id(1), || None).unwrap();
        for session in [session, &writer] {
            let bytes = statement_bytes(session);
            // SQLite counts a little more for the connection than the sum of its statements.
            assert!(bytes <= TEXT_CACHE_BYTES_MAX * 11 / 10, "{bytes}");
            assert!(
                bytes > TEXT_CACHE_BYTES_MAX / 2,
                "{bytes}: too little is cached"
            );
        }
    }

    #[test]
    fn the_statements_of_a_script_are_compiled_once() {
        let (_directory, mut sql) = connected();
        execute(&mut sql, "CREATE TABLE t (a)");
        let script = "BEGIN; INSERT INTO t VALUES (';'); SELECT 1 WHERE 0; COMMIT";
        let mut session = sql.sessions.remove(&SESSION).unwrap().unwrap();
        let mut steps = |text: &str| {
            let (mut from, mut known) = (0, 0);
            while let Some(ready) = session.take_text(text, from).unwrap() {
                from = ready.end;
                known += u32::from(ready.statement.take_steps() > 0);
                session.execute_one(ready, &[]).ok().unwrap();
            }
            known
        };
        assert_eq!([steps(script), steps(script)], [0, 4]);
        let longer = format!("{script}; SELECT 2 WHERE 0");
        assert_eq!(steps(&longer), 3);
    }

    #[test]
    fn the_shared_writer_rejects_statements_that_it_cannot_cache() {
        let (_directory, mut sql) = with_views(13);
        let insert = "INSERT INTO t SELECT * FROM v13";
        let mut session = sql.sessions.remove(&SESSION).unwrap().unwrap();
        let unlimited = RunLimits {
            event_loop_time: Duration::MAX,
            ..RunLimits::default()
        };
        let mut accepts = |sql: &str| {
            let shareable = session.shareable_write(&Work::execute(sql, Vec::new()));
            session.accepts(&shareable.unwrap(), &unlimited)
        };
        assert!(!accepts(insert));
        assert!(accepts("INSERT INTO t SELECT * FROM v1"));
    }

    /// The shared writer has little time for each compilation, so it could otherwise start to load
    /// the schema again and again.
    #[test]
    fn the_shared_writer_loads_a_large_schema() {
        let (_directory, mut sql) = connected();
        let create = |number: usize| format!("CREATE TABLE t{number} (a); ");
        let tables: String = (0..2_000).map(create).collect();
        execute(&mut sql, &format!("BEGIN; {tables} COMMIT"));
        sql.set_limits(RunLimits {
            event_loop_time: Duration::from_nanos(1),
            ..RunLimits::default()
        });
        execute(&mut sql, "INSERT INTO t1 VALUES (1)");
        execute(&mut sql, "CREATE TABLE t (a)");
        let insert = "INSERT INTO t VALUES (1)";
        for _ in 0..2 {
            execute(&mut sql, insert);
        }
        let writer = sql.writers.take(id(1), || None).unwrap();
        assert!(writer.statements.cached(insert).is_some());
    }

    /// Such compilations once blocked the event loop for seconds, and cost a leader its leadership.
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
        assert!(error.to_string().contains("--statement-time"), "{error}");
    }
}

//! A session's compiled statements: those that its client has prepared, and a cache of recently
//! used SQL texts.

use std::collections::VecDeque;

use ringlite_replica::{
    Error,
    request::{Reply, StatementId},
};
use rusqlite::ffi;

use super::super::statement::Statement;
use super::{SqlSession, empty_statement};

/// Compiled statements kept for texts that come again; and the same where the texts of all sessions
/// come.
pub(super) const TEXT_CACHE_STATEMENTS: usize = 32;
pub(super) const SHARED_CACHE_STATEMENTS: usize = 128;
/// And the memory that they may take together. Most take 1 to 5 KiB each, but a short text over
/// views of views may take megabytes.
const TEXT_CACHE_BYTES_MAX: usize = 1 << 20;
/// A longer text is not kept: a program that writes its values into the text does not send it
/// again.
const TEXT_CACHE_TEXT_BYTES_MAX: usize = 8 << 10;

/// A statement that is looked for at the beginning of a longer text has at most so many semicolons.
const SEMICOLONS_MAX: usize = 2;

/// A statement that does not run, and the memory that it takes, in bytes.
struct Compiled {
    statement: Statement,
    bytes: usize,
}

/// Compiled statements by their texts, the most recently used first.
pub(super) struct StatementCache {
    kept: VecDeque<(Box<str>, Compiled)>,
    statements_max: usize,
    /// What they take together.
    bytes: usize,
}

impl StatementCache {
    /// None yet, and later up to `statements_max`.
    pub(super) fn new(statements_max: usize) -> Self {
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

    /// Takes the first statement of a text, if it is known. What was once compiled as a whole is
    /// one wherever it begins a text, as SQLite reads no further than to its semicolon.
    fn take_first_of(&mut self, text: &str) -> Option<(Box<str>, Statement)> {
        let semicolons = memchr::memchr_iter(b';', text.as_bytes()).take(SEMICOLONS_MAX);
        let ends = semicolons.map(|at| at + 1).filter(|end| *end < text.len());
        std::iter::once(text.len())
            .chain(ends)
            .find_map(|end| self.take(&text[..end]))
    }

    /// Keeps a statement, in the place of the oldest ones if need be.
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

    /// Whether a text is there, or can be kept beside all others if it takes so many bytes when it
    /// is compiled.
    pub(super) fn has_room_for(&self, text: &str, bytes: usize) -> bool {
        let is_full =
            self.kept.len() >= self.statements_max || self.bytes + bytes > TEXT_CACHE_BYTES_MAX;
        !is_full || self.has(text)
    }

    /// Whether a text is there.
    pub(super) fn has(&self, text: &str) -> bool {
        self.kept.iter().any(|(known, _)| **known == *text)
    }
}

/// Where a statement is kept while it does not run.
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

impl SqlSession {
    pub(super) fn prepare(&mut self, sql: &str, allow_tail: bool) -> Result<Reply, Error> {
        reject_nul(sql)?;
        let (statement, tail) = self.compile(sql)?;
        let statement = statement.ok_or_else(empty_statement)?;
        if !allow_tail {
            self.refuse_tail(&sql[tail..])?;
        }
        self.prepared.check_room(sql.len())?;
        let parameters = statement.parameters();
        Ok(Reply::Prepared {
            statement: self.prepared.add(statement),
            parameters,
            tail,
        })
    }

    pub(super) fn finalize(&mut self, id: StatementId) -> Result<Reply, Error> {
        self.end_query()?;
        self.prepared.finalize(id).map(|()| Reply::Done)
    }

    pub(super) fn take_prepared(&mut self, id: StatementId) -> Result<Ready, Error> {
        let connection = &self.connection;
        let compile = |text: &str| {
            let (statement, _) = Statement::prepare(connection, text)?;
            statement.ok_or_else(empty_statement)
        };
        Ok(Ready {
            statement: self.prepared.take(id, compile)?,
            home: Home::Prepared(id),
            end: 0,
        })
    }

    /// The first statement at or after `from`, from the cache if its text was seen lately.
    pub(super) fn take_text(&mut self, sql: &str, from: usize) -> Result<Option<Ready>, Error> {
        if from == 0 {
            reject_nul(sql)?;
        }
        let text = &sql[from..];
        // Behind the last statement: SQLite would find nothing there, or fail for want of memory
        // though the statements before are done.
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
        let (statement, consumed) = self.compile(text)?;
        let Some(statement) = statement else {
            return Ok(None);
        };
        Ok(Some(Ready {
            statement,
            home: Home::Text(text[..consumed].into()),
            end: from + consumed,
        }))
    }

    /// Ends a statement that has come to its end, or failed, and keeps it.
    pub(super) fn put_back(&mut self, mut statement: Statement, home: Home) {
        // The last step has told what went wrong.
        let _ = self.reset(&mut statement);
        self.keep(statement, home);
    }

    /// Keeps a statement that has ended for its next run.
    pub(super) fn keep(&mut self, statement: Statement, home: Home) {
        if statement.may_change_schema() && self.joint.has_attached() {
            // A name may mean a table of another database now, and what was compiled does not look
            // for that.
            self.texts = StatementCache::new(TEXT_CACHE_STATEMENTS);
        }
        match home {
            Home::Text(text) => self.texts.keep(text, statement),
            Home::Prepared(id) => self.prepared.put_back(id, statement),
        }
    }

    /// Refuses text after a single statement, unless it is blanks and comments.
    pub(super) fn refuse_tail(&self, tail: &str) -> Result<(), Error> {
        if tail
            .trim_matches(|c: char| c.is_ascii_whitespace() || c == ';')
            .is_empty()
        {
            return Ok(());
        }
        match Statement::prepare(&self.connection, tail) {
            Ok((None, _)) => Ok(()),
            _ => Err(Error::misuse(ffi::SQLITE_ERROR, "nonempty statement tail")),
        }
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
    use crate::sql::tests::{SESSION, connected, execute, id};
    use crate::sql::{Resumed, RunLimits, Sql, Started};

    /// The memory of all statements of its connection, as SQLite counts it.
    fn statement_bytes(session: &SqlSession) -> usize {
        let (mut now, mut most) = (0, 0);
        // SAFETY: the connection is open, and SQLite writes both numbers.
        let code = unsafe {
            ffi::sqlite3_db_status(
                session.connection.handle(),
                ffi::SQLITE_DBSTATUS_STMT_USED,
                &raw mut now,
                &raw mut most,
                0,
            )
        };
        assert_eq!(code, ffi::SQLITE_OK);
        usize::try_from(now).unwrap()
    }

    /// Each view names the one before twice, so that a short text over the last one is a long
    /// program.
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
    fn short_texts_that_are_large_when_compiled_are_bounded_in_memory() {
        let (_directory, mut sql) = with_views(10);
        // However long it takes to compile them.
        sql.set_limits(RunLimits {
            core_time: Duration::MAX,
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
            // It counts a little more for the connection than for each statement.
            assert!(bytes <= TEXT_CACHE_BYTES_MAX * 11 / 10, "{bytes}");
            assert!(bytes > TEXT_CACHE_BYTES_MAX / 2, "{bytes}: it keeps none");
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
    fn the_writer_takes_nothing_that_it_would_compile_again() {
        let (_directory, mut sql) = with_views(13);
        let insert = "INSERT INTO t SELECT * FROM v13";
        let mut session = sql.sessions.remove(&SESSION).unwrap().unwrap();
        assert!(!session.takes(insert, None));
        assert!(session.takes("INSERT INTO t SELECT * FROM v1", None));
    }

    /// It has little time for each write, and would read the schema again and again.
    #[test]
    fn the_writer_knows_a_large_schema() {
        let (_directory, mut sql) = connected();
        let create = |number: usize| format!("CREATE TABLE t{number} (a); ");
        let tables: String = (0..2_000).map(create).collect();
        execute(&mut sql, &format!("BEGIN; {tables} COMMIT"));
        sql.set_limits(RunLimits {
            core_time: Duration::from_nanos(1),
            ..RunLimits::default()
        });
        execute(&mut sql, "INSERT INTO t1 VALUES (1)");
        execute(&mut sql, "CREATE TABLE t (a)");
        let insert = "INSERT INTO t VALUES (1)";
        for _ in 0..2 {
            execute(&mut sql, insert);
        }
        let writer = sql.writers.take(id(1), || None).unwrap();
        assert!(writer.texts.has(insert));
    }

    /// It took seconds there, in which a leader lost its leadership.
    #[test]
    fn what_takes_long_to_compile_leaves_the_core() {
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
            let mut may_write = MayWrite::OnCore;
            let outcome = loop {
                let Started::Left { mut paused, .. } = sql.start(request, work, may_write) else {
                    panic!("{text}: it was compiled on the core");
                };
                let returned = loop {
                    match paused.resume(Duration::MAX) {
                        Resumed::Returned(returned) => break returned,
                        Resumed::Paused(again) | Resumed::WantsCore(again) => paused = again,
                    }
                };
                match sql.take_back(returned).unwrap().outcome {
                    Outcome::NeedsWriteLock(rest) if may_write == MayWrite::OnCore => {
                        (work, may_write) = (rest, MayWrite::Anywhere);
                    }
                    outcome => break outcome,
                }
            };
            assert!(
                !matches!(outcome, Outcome::NeedsWriteLock(_)),
                "{text}: for ever"
            );
        }
    }

    #[test]
    fn what_takes_too_long_to_compile_is_stopped() {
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

//! Runs the statements and commands of a script, up to the first error.
//!
//! Within a transaction, consecutive INSERTs are sent in one request, since a round trip takes far
//! longer than a row. If one fails, they are retried one by one, so that the error identifies it.

use std::fs::File;
use std::io::{self, Read};
use std::time::{Duration, Instant};

use ringlite_syntax::dump_load::{DumpLoader, SQL_BYTES_MAX, Step, merge_inserts};
use ringlite_syntax::script_file::{Piece, Statement};
use ringlite_syntax::statement_text::may_return_written;
use ringlite_syntax::tokens::tokens;
use ringlite_types::Value;

use super::command::{self, Next};
use super::{Shell, ShellError, virtual_tables};
use crate::progress::Progress;
use crate::script_file;
use crate::shell::statement_error::StatementError;

/// INSERTs go together up to this length.
const TOGETHER_BYTES: usize = 256 << 10;

/// How much of a statement an error message quotes, in characters.
const QUOTED_CHARACTERS_MAX: usize = 80;

/// INSERTs that go on for so long get a bar.
const QUIET_TIME: Duration = Duration::from_millis(500);

const SAVEPOINT: &str = "ringlite_inserts";

/// Runs a file, or a pipe.
pub(super) fn run_file(shell: &mut Shell, file: File) -> Result<Next, ShellError> {
    let metadata = file.metadata().ok().filter(std::fs::Metadata::is_file);
    run(shell, file, metadata.map(|metadata| metadata.len()))
}

/// Runs a script of so many bytes, if that is known. A transaction that it has begun does not
/// outlive an error.
pub(super) fn run(
    shell: &mut Shell,
    input: impl Read,
    bytes: Option<u64>,
) -> Result<Next, ShellError> {
    let was_in_transaction = shell.session.in_transaction();
    let mut run = Run {
        shell,
        inserts: Vec::new(),
        inserts_bytes: 0,
        loader: DumpLoader::default(),
        is_dump: false,
        are_keys_off: false,
        quiet_since: Instant::now(),
        progress: None,
    };
    let ran = run.all(input, bytes);
    if ran.is_err() && !was_in_transaction {
        run.shell.session.roll_back();
    }
    ran
}

struct Run<'a> {
    shell: &'a mut Shell,
    /// What is to go in one request, with the line of each.
    inserts: Vec<(u64, String)>,
    inserts_bytes: usize,
    loader: DumpLoader,
    /// Whether it has begun as sqlite3's dumps do.
    is_dump: bool,
    /// Whether foreign keys are known to be off.
    are_keys_off: bool,
    /// Since then nothing may have been printed.
    quiet_since: Instant,
    progress: Option<Progress>,
}

impl Run<'_> {
    fn all(&mut self, input: impl Read, bytes: Option<u64>) -> Result<Next, ShellError> {
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::FileTooLarge => ShellError::NotLoadable(error.to_string()),
            _ => ShellError::Input(error),
        };
        let mut file = script_file::open(input).map_err(unreadable)?;
        while let Some(pieces) = file.next_pieces().map_err(unreadable)? {
            for piece in pieces {
                match piece {
                    Piece::Statement(statement) => self.statement(&statement)?,
                    Piece::Command(line) => {
                        self.send_inserts()?;
                        self.may_print();
                        self.are_keys_off = false;
                        let next = command::run(self.shell, &line).map_err(ShellError::Command)?;
                        if next == Next::Quit {
                            return Ok(next);
                        }
                    }
                }
            }
            // The next bytes may be long in coming.
            self.send_inserts()?;
            if self.shell.session.in_transaction() && self.quiet_since.elapsed() > QUIET_TIME {
                let progress = self
                    .progress
                    .get_or_insert_with(|| Progress::begin("loading"));
                progress.advance_of(file.input().read_bytes(), bytes);
            }
        }
        Ok(Next::GoOn)
    }

    fn statement(&mut self, statement: &Statement) -> Result<(), ShellError> {
        let line = statement.line;
        let Some(sql) = statement.sql() else {
            self.send_inserts()?;
            return Err(ShellError::NotLoadable(format!(
                "a name or the schema has a NUL or is not valid UTF-8 in the statement in line \
                 {line}: convert the file, for example with `iconv -f WINDOWS-1252 -t UTF-8`"
            )));
        };
        match self.loader.next(&sql) {
            Step::Skip => Ok(()),
            Step::Run(sql, parameters) => self.run(line, &sql, &parameters),
            Step::Commit(tables) => {
                self.send_inserts()?;
                for table in &tables {
                    virtual_tables::create(&mut self.shell.session, table)?;
                }
                self.run(line, &sql, &[])
            }
        }
    }

    /// Runs a statement, or queues it. `literals` are those that were too long to stay in it.
    fn run(&mut self, line: u64, sql: &str, literals: &[Value]) -> Result<(), ShellError> {
        let first = tokens(sql).next().unwrap_or_default().to_ascii_uppercase();
        let shell = &*self.shell;
        let goes_with_others = matches!(first.as_str(), "INSERT" | "REPLACE")
            && shell.session.in_transaction()
            && !shell.session.doubts_counts(sql)
            && shell.has_timer != Some(true)
            && !shell.out.is_redirected()
            && shell.parameters.is_empty()
            && sql.len() < TOGETHER_BYTES
            && sql.ends_with(';')
            && !may_return_written(sql)
            && literals.is_empty();
        if goes_with_others {
            self.inserts_bytes += sql.len();
            self.inserts.push((line, sql.to_owned()));
            return if self.inserts_bytes < TOGETHER_BYTES {
                Ok(())
            } else {
                self.send_inserts()
            };
        }
        self.send_inserts()?;
        if first == "PRAGMA" && sql.to_ascii_lowercase().contains("foreign_keys") {
            self.are_keys_off = sql.ends_with("PRAGMA foreign_keys=OFF;");
            self.is_dump |= self.are_keys_off;
        }
        if !matches!(first.as_str(), "CREATE" | "COMMIT") || self.shell.has_timer == Some(true) {
            self.may_print();
        }
        let stopped = self.shell.session.stop.check();
        stopped.map_err(|error| self.failure(line, sql, error))?;
        if sql.len() > SQL_BYTES_MAX {
            return Err(ShellError::NotLoadable(format!(
                "the statement in line {line} has more than {} MiB",
                SQL_BYTES_MAX >> 20
            )));
        }
        let started = Instant::now();
        let ran = match literals {
            [] => self.shell.run_statement(sql),
            _ => self.shell.run_statement_with(sql, literals),
        };
        ran.map_err(|error| self.failure(line, sql, error))?;
        if self.shell.has_timer == Some(true) {
            eprintln!("Run Time: real {:.3}", started.elapsed().as_secs_f64());
        }
        Ok(())
    }

    fn send_inserts(&mut self) -> Result<(), ShellError> {
        let inserts = std::mem::take(&mut self.inserts);
        self.inserts_bytes = 0;
        if let [(line, first), _, ..] = inserts.as_slice() {
            let statements = inserts.iter().map(|(_, sql)| sql.as_str());
            let all = if self.are_keys_off {
                merge_inserts(statements)
            } else {
                statements.collect()
            };
            let all = format!("SAVEPOINT {SAVEPOINT};{all}\nRELEASE {SAVEPOINT}");
            let session = &mut self.shell.session;
            let Err(error) = session.write_until_stopped(all, Vec::new()) else {
                return Ok(());
            };
            let is_open = session.in_transaction();
            let mut undo = |verb| session.execute(&format!("{verb} {SAVEPOINT}"));
            let undone = is_open.then(|| undo("ROLLBACK TO").and_then(|()| undo("RELEASE")));
            let (is_undone, error) = match undone {
                Some(Err(loss @ StatementError::RolledBack(_))) => (false, loss),
                undone => (matches!(undone, Some(Ok(()))), error),
            };
            if !is_undone || !error.is_of_statement() {
                let which = format!("one of {} statements from {first}", inserts.len());
                return Err(self.failure(*line, &which, error));
            }
        }
        for (line, sql) in &inserts {
            let session = &mut self.shell.session;
            let ran = session.stop.check().and_then(|()| session.execute(sql));
            ran.map_err(|error| self.failure(*line, sql, error))?;
        }
        Ok(())
    }

    /// The bar makes room.
    fn may_print(&mut self) {
        (self.progress, self.quiet_since) = (None, Instant::now());
    }

    fn failure(&self, line: u64, sql: &str, source: StatementError) -> ShellError {
        ShellError::Statement {
            sql: shortened(sql),
            line,
            is_of_dump: self.is_dump && source.is_of_statement(),
            source,
        }
    }
}

/// The statement on one line, cut where it gets long.
fn shortened(sql: &str) -> String {
    let words = sql.split_whitespace().take(QUOTED_CHARACTERS_MAX);
    let line = words.collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(QUOTED_CHARACTERS_MAX) {
        Some((end, _)) => format!("{} ...", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_statement_is_quoted_in_short() {
        assert_eq!(shortened("SELECT\n  1;"), "SELECT 1;");
        let quoted = shortened(&"ä".repeat(200));
        assert_eq!(quoted, format!("{} ...", "ä".repeat(QUOTED_CHARACTERS_MAX)));
    }
}

//! The interactive mode of the shell.

use std::fmt::Display;
use std::fs;
use std::io::stdin;
use std::mem::take;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ringlite_syntax::script::Script;
use ringlite_syntax::statement_kind::{StatementKind, StatementText};
use ringlite_types::Value;
use rustix::termios::{QueueSelector, tcflush};
use rustyline::config::Configurer as _;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{ColorMode, CompletionType, Config};

use super::editor::Assistant;
use super::session::{Printed, Session};
use super::{Shell, ShellError, command};
use crate::output::report;
use crate::shell::statement_error::{StatementError, unless_rolled_back};
use crate::{rows, tell};

type Editor = rustyline::Editor<Assistant, FileHistory>;

/// How many statements the history keeps.
const HISTORY_ENTRIES_MAX: usize = 10_000;
/// After this time without input, a paste counts as complete.
const PASTE_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Reads statements and commands until the end.
pub(super) fn run(shell: &mut Shell) -> Result<(), ShellError> {
    let colours = match std::env::var_os("NO_COLOR") {
        Some(wish) if !wish.is_empty() => ColorMode::Disabled,
        _ => ColorMode::Enabled,
    };
    let config = Config::builder()
        .max_history_size(HISTORY_ENTRIES_MAX)
        .map_err(ShellError::Terminal)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List)
        .color_mode(colours)
        .build();
    let mut editor = Editor::with_config(config).map_err(ShellError::Terminal)?;
    let history = history_path();
    if let Some(path) = &history {
        // There is none at the first start. A history that cannot be read is no reason to stop.
        let _ = editor.load_history(path);
    }
    let (session, database) = (&shell.session, &shell.database);
    // While a line is typed, the editor takes the key.
    session
        .stop_on_interrupt()
        .map_err(|error| ShellError::Terminal(error.into()))?;
    println!(
        "{database} at {}; .help lists the commands",
        session.address()
    );
    let left = read_statements(shell, &mut editor);
    if let Some(path) = &history
        && let Err(error) = editor.append_history(path)
    {
        eprintln!("cannot write the history {}: {error}", path.display());
    }
    left
}

fn read_statements(shell: &mut Shell, editor: &mut Editor) -> Result<(), ShellError> {
    let mut script = Script::default();
    let mut entry = String::new();
    loop {
        let (session, database) = (&shell.session, &shell.database);
        editor.set_helper(Some(Assistant::new(&session.address(), database, &entry)));
        let prompt = prompt(database, session.in_transaction(), script.is_pending());
        let line = match editor.readline(&prompt) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => {
                script.clear();
                entry.clear();
                continue;
            }
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(ShellError::Terminal(error)),
        };
        session.stop.set(false);
        if !script.is_pending()
            && let Some(command) = command_in(&line)
        {
            let _ = editor.add_history_entry(line.as_str());
            match command::run(shell, &command) {
                Ok(command::Next::GoOn) => {}
                Ok(command::Next::Quit) => return Ok(()),
                Err(error) => report_failure(editor, &error)?,
            }
            continue;
        }
        entry.push_str(&line);
        let statements = script.push(&format!("{line}\n"));
        if script.is_pending() {
            entry.push('\n');
        } else {
            let _ = editor.add_history_entry(take(&mut entry));
        }
        if let Err(error) = statements
            .iter()
            .try_for_each(|sql| run_statement(shell, sql))
        {
            // The rest of an incomplete statement may be among the discarded lines.
            script.clear();
            entry.clear();
            report_failure(editor, &error)?;
        }
    }
}

/// Discards first, so that a line which responds to the error runs.
fn report_failure(editor: &mut Editor, error: &impl Display) -> Result<(), ShellError> {
    let has_discarded = discard_typed_ahead(editor);
    report(format_args!("Error: {error}"));
    if has_discarded? {
        report(format_args!(
            "the lines that were entered meanwhile have not run"
        ));
    }
    Ok(())
}

/// Lines that were typed or pasted before the user saw an error rely on success. After a rollback
/// they would autocommit. They are in the terminal or in the editor's buffer, which only a new
/// editor lacks. Returns whether the terminal had any.
fn discard_typed_ahead(editor: &mut Editor) -> Result<bool, ShellError> {
    let (config, history) = (editor.config_mut().clone(), take(editor.history_mut()));
    *editor = Editor::with_history(config, history).map_err(ShellError::Terminal)?;
    let discard = || {
        std::thread::sleep(PASTE_PAUSE_MAX);
        let has_input = rustix::io::ioctl_fionread(stdin()).is_ok_and(|bytes| bytes > 0);
        tcflush(stdin(), QueueSelector::IFlush).is_ok() && has_input
    };
    let has_discarded = discard();
    // The terminal holds only a part of a long paste.
    while has_discarded && discard() {}
    Ok(has_discarded)
}

/// The command that a line is. The words by which people look for help or the way out are no SQL.
fn command_in(line: &str) -> Option<String> {
    match line.trim().trim_end_matches(';') {
        word @ ("help" | "quit" | "exit") => Some(format!(".{word}")),
        command if command.starts_with('.') => Some(line.trim().to_owned()),
        _ => None,
    }
}

fn run_statement(shell: &mut Shell, sql: &str) -> Result<(), StatementError> {
    let started = Instant::now();
    let printed = shell.run_statement(sql)?;
    let elapsed = (shell.has_timer != Some(false)).then(|| started.elapsed());
    let changes = changes(&mut shell.session, sql)?;
    tell(format_args!("{}", summary(printed, changes, elapsed)));
    Ok(())
}

/// How many rows the statement has changed that has just run, if it is of a kind that does.
fn changes(session: &mut Session, sql: &str) -> Result<Option<u64>, StatementError> {
    let kind = StatementText::new(sql).map(|text| text.kind());
    if !matches!(kind, Ok(StatementKind::Insert | StatementKind::Change)) {
        return Ok(None);
    }
    let answer = session.rows("SELECT changes()");
    let values = unless_rolled_back(answer)?.map(|batch| batch.rows.concat());
    Ok(match values.as_deref() {
        Some([Value::Integer(count)]) => u64::try_from(*count).ok(),
        _ => None,
    })
}

fn summary(printed: Printed, changes: Option<u64>, elapsed: Option<Duration>) -> String {
    let what = match changes {
        _ if printed.has_columns => rows(printed.row_count),
        Some(count) => format!("OK, {} changed", rows(count)),
        None => "OK".to_owned(),
    };
    match elapsed {
        Some(elapsed) => format!("{what} ({:.3} ms)", elapsed.as_secs_f64() * 1000.0),
        None => what,
    }
}

/// `main.db> `, with a star inside a transaction, and dots within a statement.
fn prompt(database: &str, in_transaction: bool, is_pending: bool) -> String {
    let star = if in_transaction { "*" } else { "" };
    if is_pending {
        let width = database.chars().count();
        return format!("{:>width$}{star}> ", "...");
    }
    format!("{database}{star}> ")
}

/// `ringlite/history` among the user's data; None if the environment does not say where that is.
fn history_path() -> Option<PathBuf> {
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|p| p.is_absolute())
    };
    let data =
        absolute("XDG_DATA_HOME").or_else(|| absolute("HOME").map(|h| h.join(".local/share")))?;
    let directory = data.join("ringlite");
    fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_way_out_needs_no_dot() {
        let check = |line, command: Option<&str>| {
            assert_eq!(command_in(line).as_deref(), command, "{line:?}");
        };
        check(" quit\n", Some(".quit"));
        check("exit;", Some(".exit"));
        check("help", Some(".help"));
        check(" .read a b ", Some(".read a b"));
        check("help me", None);
        check("SELECT 1;", None);
    }

    #[test]
    fn the_prompt_tells_the_state() {
        assert_eq!(prompt("main.db", false, false), "main.db> ");
        assert_eq!(prompt("main.db", true, false), "main.db*> ");
        assert_eq!(prompt("main.db", false, true), "    ...> ");
        assert_eq!(prompt("main.db", true, true), "    ...*> ");
        assert_eq!(prompt("a", false, true), "...> ");
    }

    #[test]
    fn the_summary_counts_rows() {
        let after = |has_columns, row_count| {
            summary(
                Printed {
                    has_columns,
                    row_count,
                },
                None,
                Some(Duration::from_micros(1500)),
            )
        };
        assert_eq!(after(false, 0), "OK (1.500 ms)");
        assert_eq!(after(true, 0), "0 rows (1.500 ms)");
        assert_eq!(after(true, 1), "1 row (1.500 ms)");
    }
}

//! The commands of the shell, which begin with a dot.

pub(super) mod list;

use std::fs::File;
use std::io::{self, Write};

use clap::ValueEnum;
use list::{COMMANDS, Command};
use ringlite_syntax::literal::{like_any, text_literal};
use ringlite_types::{RowBatch, Value};
use ringlite_wire::Client;

use super::session::Session;
use super::{Level, Shell, ShellError, dump, script, words};
use crate::backup::{self, BackupArgs, RestoreArgs};
use crate::cluster::print_databases;
use crate::import::{self, ImportError};
use crate::output::{Format, print_json, print_table};
use crate::shell::statement_error::StatementError;
use crate::status::print_status;

/// How deep files may read other files.
const FILES_OPEN_MAX: usize = 16;

const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') \
    AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND {wanted} ORDER BY name";

const INDEXES: &str =
    "SELECT name FROM sqlite_schema WHERE type = 'index' AND {wanted} ORDER BY name";

/// In the order in which they were made. A table of exactly this name is the only one, though `_`
/// stands for any letter. Else those are left out that SQLite makes by itself, so that the
/// statements make the same schema again.
const SCHEMA: &str = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND CASE \
    WHEN {name} COLLATE NOCASE IN (SELECT tbl_name FROM sqlite_schema) \
    THEN tbl_name = {name} COLLATE NOCASE \
    ELSE {wanted} AND tbl_name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND tbl_name NOT IN \
        (SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow') END \
    ORDER BY rowid";

/// Why a command has not done what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// There is no such command, it has the wrong arguments, or this is no place for it.
    #[error("{0}")]
    Refused(String),
    /// A file cannot be opened.
    #[error("cannot {action} {path}: {source}")]
    File {
        /// What was to be done.
        action: &'static str,
        /// The file.
        path: String,
        /// What the system said.
        source: io::Error,
    },
    /// Something in a file of `.read` has not worked.
    #[error("{path}: {source}")]
    Script {
        /// The file.
        path: String,
        /// What happened.
        source: Box<ShellError>,
    },
    /// `.import` has not worked.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// `.restore` has not worked.
    #[error(transparent)]
    Restore(#[from] backup::RestoreError),
    /// The server did not answer it.
    #[error(transparent)]
    Statement(#[from] StatementError),
}

impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        Self::Statement(StatementError::Output(error))
    }
}

/// What comes after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    GoOn,
    Quit,
}

/// Runs the command in `line`.
pub(super) fn run(shell: &mut Shell, line: &str) -> Result<Next, CommandError> {
    let line = line.trim();
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let command = Command::named(word.trim_end_matches(';'))?;
    // Hands that end each line with a semicolon do so here too.
    let rest = match command.name {
        "separator" | "print" => rest.trim(),
        _ => rest.trim_end_matches(';').trim(),
    };
    let words = match command.name {
        // A name with blanks needs no quotes.
        "read" if !rest.is_empty() && !rest.starts_with(['\'', '"']) => vec![rest.to_owned()],
        _ => words::split(rest).ok_or_else(|| refused("a quote is not closed"))?,
    };
    let arguments: Vec<_> = words.iter().map(String::as_str).collect();
    match (command.name, rest.parse()) {
        ("quit", Ok(status @ 1..)) => {
            shell.out.flush()?;
            std::process::exit(status);
        }
        ("quit", _) => return Ok(Next::Quit),
        _ => {}
    }
    if shell.set(command.name, &arguments)? || shell.transfer(command.name, &arguments)? {
        return Ok(Next::GoOn);
    }
    let printed = shell.print(command.name, &words);
    let ended = shell.out.end_result();
    if printed? {
        Ok(ended.map(|()| Next::GoOn)?)
    } else {
        Err(refused(format!("usage: {}", command.usage())))
    }
}

fn refused(why: impl Into<String>) -> CommandError {
    CommandError::Refused(why.into())
}

/// Each of these runs the commands of one kind, and returns false for any other, and for wrong
/// arguments.
impl Shell {
    /// Commands that change a setting.
    fn set(&mut self, name: &str, arguments: &[&str]) -> Result<bool, CommandError> {
        let style = &mut self.session.style;
        match (name, arguments) {
            ("mode", [format]) => {
                (style.format, style.separator) = (format_named(format)?, None);
            }
            ("mode", ["insert", table]) => {
                (style.format, style.table) = (Format::Insert, (*table).to_owned());
            }
            ("headers", [switch]) => style.has_header = Some(is_on(switch)?),
            ("formulas", [wish @ ("escape" | "keep")]) => {
                style.escapes_formulas = *wish == "escape";
            }
            ("nullvalue", [text]) => style.null = Some((*text).to_owned()),
            ("separator", [text]) if !text.is_empty() => {
                style.separator = Some(words::unescaped(text));
            }
            ("timer", [switch]) => self.has_timer = Some(is_on(switch)?),
            ("reset", []) => self.session.reset(),
            ("output", [] | ["stdout"]) => self.out.set_stdout()?,
            ("output" | "once", [path]) if !path.starts_with('-') => {
                let set = self.out.set_file(file_name(path)?, name == "once");
                set.map_err(cannot("write", path))?;
            }
            ("parameter", _) if self.session.only_reads() => {
                return Err(refused("statements take no parameters with --level"));
            }
            ("parameter", _) => {
                let is_known =
                    self.parameters
                        .command(&mut self.session, arguments, &mut self.out)?;
                self.out.flush()?;
                return Ok(is_known);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Commands that bring a file in, or the database into one.
    fn transfer(&mut self, name: &str, arguments: &[&str]) -> Result<bool, CommandError> {
        match (name, arguments) {
            ("read", [path]) => self.read(file_name(path)?)?,
            ("import" | "restore", _) if self.session.only_reads() => {
                return Err(refused(format!(
                    ".{name} writes, which is not possible with --level"
                )));
            }
            ("import", _) => {
                let separator = self.session.style.separator.clone();
                import::command(&mut self.session, arguments, separator, self.is_typed)?;
            }
            ("backup" | "restore", _) if self.session.in_transaction() => {
                return Err(refused(format!("end the transaction before .{name}")));
            }
            ("backup" | "restore", [.., "-"]) => {
                return Err(refused(format!(
                    "for a pipe, use `ringlite {name} ADDR DB -`"
                )));
            }
            ("backup" | "restore", [path] | ["main", path]) => {
                // These do not stop half-way: ctrl-c ends the shell, and nothing has happened.
                self.session.stop.set(true);
                let copied = self.copy(name, path);
                self.session.stop.set(false);
                copied?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn copy(&mut self, name: &str, path: &str) -> Result<(), CommandError> {
        let (nodes, database) = (&self.nodes, &self.database);
        if name == "backup" {
            let wanted = BackupArgs::new(nodes, database, path, self.level == Level::Local);
            return Ok(backup::run_backup(&wanted).map_err(StatementError::Failed)?);
        }
        backup::run_restore(&RestoreArgs::new(
            nodes.clone(),
            database,
            path.into(),
            true,
        ))?;
        // The session has ended with the database that it was in.
        self.session.reopen();
        Ok(())
    }

    /// Runs what is in a file, up to the first error.
    fn read(&mut self, path: &str) -> Result<(), CommandError> {
        if self.files_open >= FILES_OPEN_MAX {
            let too_deep = io::Error::other("files are nested too deeply");
            return Err(cannot("read", path)(too_deep));
        }
        let file = File::open(path).map_err(cannot("read", path))?;
        let is_whole = self.is_typed && self.files_open == 0 && !self.session.in_transaction();
        self.files_open += 1;
        let mut ran = script::run_file(self, file);
        self.files_open -= 1;
        if is_whole && self.session.in_transaction() {
            self.session.roll_back();
            ran = Err(ShellError::EndsWithinTransaction);
        }
        ran.map(drop).map_err(|error| CommandError::Script {
            path: path.to_owned(),
            source: Box::new(error),
        })
    }

    /// Commands that print something.
    fn print(&mut self, name: &str, arguments: &[String]) -> Result<bool, CommandError> {
        let (session, out) = (&mut self.session, &mut self.out);
        let format = session.style.format;
        let wanted = |sql: &str| sql.replace("{wanted}", &like_any("tbl_name", arguments));
        match (name, arguments) {
            ("help", []) => {
                COMMANDS
                    .iter()
                    .try_for_each(|command| command.print_help(out))?;
                writeln!(
                    out,
                    "Anything else is SQL, up to a semicolon. Tab completes, ctrl-c stops."
                )?;
            }
            ("help", [name]) => print_help(out, Command::named(name)?)?,
            ("print", _) => writeln!(out, "{}", arguments.join(" "))?,
            ("mode", []) => writeln!(out, "{}", name_of(&format))?,
            ("show", []) => self.show()?,
            ("tables", [] | [_]) => print_lines(out, &session.rows(&wanted(TABLES))?, "")?,
            ("indexes", [] | [_]) => print_lines(out, &session.rows(&wanted(INDEXES))?, "")?,
            ("schema", [] | [_]) => {
                let name = text_literal(arguments.concat().as_bytes());
                print_lines(
                    out,
                    &session.rows(&wanted(&SCHEMA.replace("{name}", &name)))?,
                    ";",
                )?;
            }
            ("dump", _) if session.only_reads() => {
                return Err(refused(
                    ".dump reads all tables in one transaction, which is not possible with --level",
                ));
            }
            ("dump", _) if !arguments.iter().any(|at| at.starts_with("--")) => {
                dump::dump(session, arguments, out)?;
            }
            ("databases", []) => print_databases(out, &session.ask(Client::databases)?, format)?,
            ("cluster", []) => print_cluster(session, out)?,
            ("status", []) => print_status(out, &session.ask(Client::node_status)?, format)?,
            ("leader", []) => match session.ask(Client::leader)? {
                Some(leader) => writeln!(out, "{}", leader.address)?,
                None => writeln!(out, "{} knows no leader", session.address())?,
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn show(&mut self) -> io::Result<()> {
        let style = &self.session.style;
        let either = |is_so, yes: &str, no: &str| if is_so { yes } else { no }.to_owned();
        for (name, value) in [
            ("database", self.database.clone()),
            ("level", name_of(&self.level)),
            ("mode", name_of(&style.format)),
            ("headers", either(style.has_header(), "on", "off")),
            ("nullvalue", format!("{:?}", style.null())),
            ("separator", format!("{:?}", style.separator())),
            ("formulas", either(style.escapes_formulas, "escape", "keep")),
            ("output", self.out.name().to_owned()),
            (
                "timer",
                either(self.has_timer.unwrap_or(self.is_typed), "on", "off"),
            ),
        ] {
            writeln!(self.out, "{name:>9}: {value}")?;
        }
        Ok(())
    }
}

fn print_help(out: &mut impl Write, command: &Command) -> io::Result<()> {
    match command.name {
        "import" => write!(out, "{}", import::help()),
        "mode" => {
            let formats = Format::value_variants().iter();
            for format in formats.filter_map(ValueEnum::to_possible_value) {
                let help = format.get_help().cloned().unwrap_or_default();
                writeln!(out, "{:10}{help}", format.get_name())?;
            }
            Ok(())
        }
        _ => command.print_help(out),
    }
}

fn cannot(action: &'static str, path: &str) -> impl FnOnce(io::Error) -> CommandError {
    move |source| CommandError::File {
        action,
        path: path.to_owned(),
        source,
    }
}

/// sqlite3 runs a program where a name begins with a bar.
fn file_name(path: &str) -> Result<&str, CommandError> {
    if path.starts_with('|') {
        Err(refused(
            "the shell does not run programs: pipe into it, or out of it",
        ))
    } else {
        Ok(path)
    }
}

fn is_on(switch: &str) -> Result<bool, CommandError> {
    match switch.to_ascii_lowercase().as_str() {
        "on" | "yes" | "1" => Ok(true),
        "off" | "no" | "0" => Ok(false),
        _ => Err(refused(format!("{switch:?} is neither on nor off"))),
    }
}

fn name_of(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

fn format_named(name: &str) -> Result<Format, CommandError> {
    Format::from_str(name, true).map_err(|_| {
        let all: Vec<_> = Format::value_variants().iter().map(name_of).collect();
        refused(format!(
            "unknown format {name}; the formats are {}",
            all.join(", ")
        ))
    })
}

/// Prints the texts of the first column.
fn print_lines(out: &mut impl Write, batch: &RowBatch, end: &str) -> io::Result<()> {
    for row in &batch.rows {
        if let Some(Value::Text(text)) = row.first() {
            writeln!(out, "{text}{end}")?;
        }
    }
    Ok(())
}

fn print_cluster(session: &mut Session, out: &mut impl Write) -> Result<(), CommandError> {
    let (servers, leader) = session.ask(|client| Ok((client.cluster()?, client.leader()?)))?;
    if session.style.format == Format::Json {
        let servers: Vec<serde_json::Value> = servers
            .iter()
            .map(|server| {
                serde_json::json!({
                    "id": server.id, "address": server.address, "role": server.role.name(),
                })
            })
            .collect();
        return Ok(print_json(out, &servers.into())?);
    }
    let rows = servers.iter().map(|server| {
        let mark = if leader.as_ref().is_some_and(|it| it.id == server.id) {
            " (leader)"
        } else {
            ""
        };
        let role = format!("{}{mark}", server.role.name());
        vec![server.id.to_string(), server.address.clone(), role]
    });
    Ok(print_table(out, &["id", "address", "role"], rows)?)
}

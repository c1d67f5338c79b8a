//! `ringlite shell`: SQL on a cluster, typed, piped or given as an argument.
//!
//! A statement goes to the leader as a query, as the peer's own shell does it, so that also
//! `INSERT ... RETURNING` prints its rows. Statements without columns print nothing. Only the
//! INSERTs of a script go together.

mod command;
mod destination;
mod dump;
mod editor;
mod interactive;
mod parameters;
mod script;
mod session;
mod statement_error;
mod stop;
mod virtual_tables;
mod weak_reader;
pub(crate) mod words;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

pub(crate) use command::CommandError;
use command::Next;
use destination::Destination;
use parameters::Parameters;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_session::Cluster;
use ringlite_syntax::dump_load::foreign_key_advice;
use ringlite_types::Value;
use ringlite_wire::{Client, ClientError, ClientOptions};
use rustyline::error::ReadlineError;
use session::Printed;
pub(crate) use session::Session;
pub(crate) use statement_error::{StatementError, unless_rolled_back};
pub(crate) use stop::Stop;
use weak_reader::WeakReader;

use super::output::{Format, report};
use super::{Nodes, tls};
use crate::FatalError;

pub(super) const DEFAULT_DATABASE: &str = "main.db";

/// The status of a program that the signal of a broken pipe ends.
const BROKEN_PIPE_STATUS: i32 = 141;

/// Run SQL interactively, from arguments or from standard input
///
/// Without SQL arguments, the shell reads standard input, and is interactive if that is a terminal.
/// A non-interactive run stops at the first error, with a non-zero exit status. The dot commands
/// follow sqlite3; .help lists them.
///
/// Results are tables on a terminal, and otherwise JSON: one array of objects per statement. In
/// JSON and CSV, a BLOB is written as x'0a0b', and a duplicate column name gets the suffix _2. In
/// CSV, NULL is an empty field.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(super::default_to_local_node))]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The database; created on first use
    #[arg(long, value_name = "NAME", default_value = DEFAULT_DATABASE)]
    pub(crate) db: String,
    /// The read consistency level
    ///
    /// At `leader` and `local` the session is read-only and has no transactions. `local` reads from
    /// the first address that responds, which need not be the leader.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) level: Level,
    /// The output format [default: table on a terminal, otherwise json]
    #[arg(long, value_enum)]
    pub(crate) format: Option<Format>,
    /// In CSV and TSV, prefix an apostrophe to text that a spreadsheet would run as a formula
    #[arg(long)]
    pub(crate) escape_formulas: bool,
    /// SQL statements or dot commands (such as .tables) to run in order; requires ADDR
    pub(crate) sql: Vec<String>,
}

/// The levels of reads, as they are typed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Level {
    /// Sees every acknowledged write
    #[default]
    Linearizable,
    /// Reads on the leader without confirming its leadership; may be stale after a failover
    Leader,
    /// Reads on any node; may be stale
    Local,
}

impl Level {
    fn of_reads(self) -> ReadLevel {
        match self {
            Self::Linearizable => ReadLevel::Linearizable,
            Self::Leader => ReadLevel::Leader,
            Self::Local => ReadLevel::LOCAL,
        }
    }
}

/// Why the shell has ended with an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShellError {
    /// No leader, or the database cannot be opened.
    #[error("{0}")]
    Connect(#[source] FatalError),
    /// A statement of a script has not worked.
    #[error(
        "{source}{}, in{}: {sql}{}",
        foreign_key_advice(&source.to_string()),
        at_line(*line),
        way_of_dumps(*is_of_dump)
    )]
    Statement {
        /// The statement, shortened.
        sql: String,
        /// Where it begins.
        line: u64,
        /// Whether it is of a dump that plain SQLite may take.
        is_of_dump: bool,
        /// What happened.
        source: StatementError,
    },
    /// A script has something that cannot be sent to a node.
    #[error("{0}{way}", way = way_of_dumps(true))]
    NotLoadable(String),
    /// The input has ended between BEGIN and COMMIT.
    #[error(
        "the input ends within a transaction, which was rolled back: it lacks its COMMIT, or is \
         truncated"
    )]
    EndsWithinTransaction,
    /// A command of a script has not worked.
    #[error("{0}")]
    Command(#[source] CommandError),
    /// The script cannot be read.
    #[error("cannot read the SQL: {0}")]
    Input(#[source] io::Error),
    /// The terminal does not work.
    #[error("cannot read from the terminal: {0}")]
    Terminal(#[source] ReadlineError),
}

fn at_line(line: u64) -> String {
    match line {
        1 => String::new(),
        _ => format!(" line {line}"),
    }
}

fn way_of_dumps(is_of_dump: bool) -> &'static str {
    if is_of_dump {
        " - `ringlite restore ADDR DB FILE` loads a dump with plain SQLite, as it is"
    } else {
        ""
    }
}

/// A session, and what commands have set.
struct Shell {
    session: Session,
    nodes: Nodes,
    database: String,
    level: Level,
    out: Destination,
    parameters: Parameters,
    /// Whether the time of each statement is told; `None`: if it was typed.
    has_timer: Option<bool>,
    is_typed: bool,
    /// How many files of `.read` are being read, each from within the one before.
    files_open: usize,
}

impl Shell {
    fn connect(args: &ShellArgs) -> Result<Self, FatalError> {
        let (level, database) = (args.level, &args.db);
        let format = args.format.unwrap_or_else(Format::of_stdout);
        let reading = |client| {
            let (level, database) = (level.of_reads(), database.clone());
            Session::reading(
                WeakReader {
                    client,
                    level,
                    database,
                },
                format,
            )
        };
        let mut session = match level {
            Level::Linearizable => open(&args.nodes, database, format)?,
            Level::Leader => reading(leader(&args.nodes)?),
            Level::Local => reading(connect_to_any(&args.nodes.addresses())?),
        };
        session.style.escapes_formulas = args.escape_formulas;
        Ok(Self {
            session,
            nodes: args.nodes.clone(),
            database: database.clone(),
            level,
            out: Destination::default(),
            parameters: Parameters::default(),
            has_timer: None,
            is_typed: args.sql.is_empty() && io::stdin().is_terminal(),
            files_open: 0,
        })
    }

    /// Runs a statement and prints its rows.
    fn run_statement(&mut self, sql: &str) -> Result<Printed, StatementError> {
        let parameters = self.parameters.of(sql);
        self.run_statement_with(sql, &parameters)
    }

    fn run_statement_with(
        &mut self,
        sql: &str,
        values: &[Value],
    ) -> Result<Printed, StatementError> {
        let ran = self.session.run(sql, values, &mut self.out);
        let ended = self.out.end_result();
        ran.and_then(|printed| Ok(ended.map(|()| printed)?))
    }

    /// Runs the arguments, or else the standard input.
    fn run_input(&mut self, arguments: &[String]) -> Result<(), ShellError> {
        if arguments.is_empty() {
            let input = io::stdin().as_fd().try_clone_to_owned();
            script::run_file(self, File::from(input.map_err(ShellError::Input)?))?;
        }
        for argument in arguments {
            if script::run(self, argument.as_bytes(), None)? == Next::Quit {
                break;
            }
        }
        if self.session.in_transaction() {
            Err(ShellError::EndsWithinTransaction)
        } else {
            Ok(())
        }
    }
}

impl ShellError {
    /// Whether nobody reads the output any more, as in `ringlite shell ... | head`.
    fn is_broken_pipe(&self) -> bool {
        let (Self::Statement {
            source: StatementError::Output(error),
            ..
        }
        | Self::Command(CommandError::Statement(StatementError::Output(error)))) = self
        else {
            return false;
        };
        error.kind() == io::ErrorKind::BrokenPipe
    }
}

/// Runs the shell until its input ends.
///
/// # Errors
/// Those of the connection, and, unless a person types, the first one of a statement or command.
/// The caller prints it.
pub(crate) fn run(args: &ShellArgs) -> Result<(), ShellError> {
    let mut shell = Shell::connect(args).map_err(ShellError::Connect)?;
    let result = if shell.is_typed {
        interactive::run(&mut shell)
    } else {
        shell.run_input(&args.sql)
    };
    if let Err(error) = &result
        && error.is_broken_pipe()
    {
        // Nothing is to be said, but the rest of the script was not run.
        std::process::exit(BROKEN_PIPE_STATUS);
    }
    // Also before an error: what has worked was asked for.
    match shell.out.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe && result.is_ok() => {
            Err(ShellError::Command(CommandError::from(error)))
        }
        _ => result,
    }
}

/// A session at the leader, in a database that is created on its first use.
pub(super) fn open(nodes: &Nodes, database: &str, format: Format) -> Result<Session, FatalError> {
    let cluster = Cluster::new(nodes.addresses(), tls::transport(), database);
    let mut session = Session::new(cluster, format);
    match nodes.search(|| session.open(database == DEFAULT_DATABASE)) {
        Err(error) if error.code() == rusqlite::ffi::SQLITE_NOTFOUND => {
            session.open(true)?;
            // The name may be mistyped.
            report(format_args!("created the new database {database}"));
        }
        opened => opened?,
    }
    Ok(session)
}

fn leader(nodes: &Nodes) -> Result<Client, ClientError> {
    let mut client = nodes.leader()?;
    // The members are places to look for the next leader. It works without, if less well.
    let _ = client.cluster();
    Ok(client)
}

/// A client of the first node that answers.
fn connect_to_any(addresses: &[String]) -> Result<Client, ClientError> {
    let mut failed = None;
    for address in addresses {
        match tls::connect_to(address, ClientOptions::default()) {
            Ok(client) => return Ok(client),
            Err(error) => failed = Some(error),
        }
    }
    match failed {
        Some(error) => Err(error),
        None => tls::connect_to("", ClientOptions::default()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        shell: ShellArgs,
    }

    #[test]
    fn the_arguments_can_be_given_in_any_order() {
        let line = [
            "shell", "a:1,b:2", "--format", "csv", "SELECT 1", "--db", "x",
        ];
        let ShellArgs {
            nodes,
            db,
            format,
            sql,
            ..
        } = Arguments::parse_from(line).shell;
        assert_eq!(
            (nodes.addresses().as_slice(), db.as_str()),
            (&["a:1".to_owned(), "b:2".to_owned()][..], "x")
        );
        assert_eq!(
            (format, sql),
            (Some(Format::Csv), vec!["SELECT 1".to_owned()])
        );
        let defaults = Arguments::parse_from(["shell", "a:1"]).shell;
        assert_eq!(
            (defaults.db.as_str(), defaults.format, defaults.sql),
            ("main.db", None, Vec::new())
        );
        let local = Arguments::parse_from(["shell"]).shell;
        assert_eq!(local.nodes.addresses(), [crate::LOCAL_ADDRESS]);
    }
}

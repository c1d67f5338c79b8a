//! The list of dot commands, and suggestions for misspelled ones.

use std::io::{self, Write};

use super::CommandError;

/// A command, without its dot.
pub(in crate::shell) struct Command {
    pub(in crate::shell) name: &'static str,
    arguments: &'static str,
    does: &'static str,
}

const fn command(name: &'static str, arguments: &'static str, does: &'static str) -> Command {
    Command {
        name,
        arguments,
        does,
    }
}

/// The start of a name stands for the first one here that has it.
#[rustfmt::skip]
pub(in crate::shell) const COMMANDS: [Command; 26] = [
    command("backup", "FILE", "back up the database to a file"),
    command("cluster", "", "list the cluster's members"),
    command("databases", "", "list the databases with their sizes in bytes"),
    command("dump", "[PATTERN...]", "print the database, or matching tables, as SQL"),
    command("formulas", "escape|keep", "escape spreadsheet formulas in CSV and TSV"),
    command("headers", "on|off", "show or hide column names"),
    command("help", "[COMMAND]", "show this list, or help for one command"),
    command("import", "[OPTIONS] FILE TABLE", "import CSV, TSV or JSON Lines into a table"),
    command("indexes", "[PATTERN]", "list all indexes, or those of matching tables"),
    command("leader", "", "show the leader's address"),
    command("mode", "[FORMAT [TABLE]]", "set the output format; .help mode lists them"),
    command("nullvalue", "TEXT", "set the text that is printed for NULL"),
    command("once", "FILE", "write the next result to a file"),
    command("output", "[FILE]", "write results to a file, or to standard output again"),
    command("parameter", "set :NAME VALUE|unset :NAME|list|clear", "manage bindings"),
    command("print", "TEXT...", "print text"),
    command("quit", "[STATUS]", "exit the shell (also ctrl-d)"),
    command("read", "FILE", "run SQL and commands from a file"),
    command("restore", "FILE", "replace the database with a SQLite file or a dump"),
    command("reset", "", "start a new session with the same PRAGMAs"),
    command("schema", "[PATTERN]", "show the CREATE statements of all or matching tables"),
    command("separator", "TEXT", "set the field separator, also for .import"),
    command("show", "", "show the shell's settings"),
    command("status", "", "show the leader's status"),
    command("tables", "[PATTERN]", "list tables and views; % matches any text"),
    command("timer", "on|off", "show or hide each statement's run time"),
];

const OTHER_NAMES: [(&str, &str); 4] = [
    ("exit", "quit"),
    ("indices", "indexes"),
    ("nodes", "cluster"),
    ("save", "backup"),
];

/// Commands of sqlite3 and rqlite that are missing, and the nearest thing.
#[rustfmt::skip]
const NEAREST: [(&[&str], &str); 15] = [
    (&["open", "connection"], "start the shell with --db NAME; .restore FILE loads a file"),
    (&["bail"], "a script always stops at its first error"),
    (&["changes"], "typed writes report their changed rows; in a script, use SELECT changes()"),
    (&["clone", "boot"], ".backup FILE and .restore FILE copy a database"),
    (&["consistency"], "start the shell with --level"),
    (&["echo", "trace", "log"], ".print TEXT prints a message, and an error names its statement"),
    (&["eqp", "explain", "expert", "scanstats"], "put EXPLAIN QUERY PLAN before a statement"),
    (&["excel", "www"], ".mode csv or .mode html, and .once FILE, write a file to open"),
    (&["fullschema", "lint"], ".schema prints the schema"),
    (&["dbinfo", "stats", "expvar", "sysdump"], "use .databases and .status"),
    (&["recover", "intck", "selftest"], "PRAGMA integrity_check examines the database"),
    (&["sha3sum"], "`ringlite cluster digest` compares copies of a database"),
    (&["load", "extensions"], "an application that embeds a node can register functions"),
    (&["width", "crlf"], ".mode sets how results are printed, and a table fits the terminal"),
    (&["shell", "system", "cd"], "ctrl-z suspends this shell, and fg resumes it"),
];

/// Where the text of `.help` begins in a line.
const USAGE_COLUMNS: usize = 24;

impl Command {
    /// The command that a word, with or without its dot, stands for.
    pub(super) fn named(word: &str) -> Result<&'static Self, CommandError> {
        let word = word.trim_start_matches('.');
        let other = OTHER_NAMES.iter().find(|(other, _)| *other == word);
        let name = other.map_or(word, |(_, name)| name);
        let is_meant = |known: &&Self| !name.is_empty() && known.name.starts_with(name);
        COMMANDS.iter().find(is_meant).ok_or_else(|| {
            let missing = NEAREST.iter().find(|(names, _)| names.contains(&name));
            let distance = |known: &Self| strsim::osa_distance(known.name, &name.to_lowercase());
            let alike = COMMANDS.iter().min_by_key(|known| distance(known));
            let nearest = match (missing, alike.filter(|known| distance(known) <= 2)) {
                (Some((_, nearest)), _) => (*nearest).to_owned(),
                (None, Some(alike)) => format!("there is .{}", alike.name),
                (None, None) => ".help lists them".to_owned(),
            };
            CommandError::Refused(format!("there is no command .{word}; {nearest}"))
        })
    }

    pub(super) fn usage(&self) -> String {
        format!(".{} {}", self.name, self.arguments)
            .trim_end()
            .to_owned()
    }

    pub(super) fn print_help(&self, out: &mut impl Write) -> io::Result<()> {
        let mut usage = self.usage();
        if usage.len() >= USAGE_COLUMNS {
            writeln!(out, "{}", std::mem::take(&mut usage))?;
        }
        writeln!(out, "{usage:USAGE_COLUMNS$}{}", self.does)
    }
}

//! Which commands there are, and what is nearest to one that is not.

use std::io::{self, Write};

use super::CommandError;

/// A command, without its dot.
pub(in crate::cli::shell) struct Command {
    pub(in crate::cli::shell) name: &'static str,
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
pub(in crate::cli::shell) const COMMANDS: [Command; 26] = [
    command("backup", "FILE", "copy the database into a file"),
    command("cluster", "", "the members of the cluster"),
    command("databases", "", "the databases, with their sizes in bytes"),
    command("dump", "[PATTERN...]", "the database, or some tables, as SQL text"),
    command("format", "FORMAT", "the same as .mode"),
    command("formulas", "escape|keep", "whether CSV and TSV keep =1+1 from being a formula"),
    command("headers", "on|off", "whether results have the names of their columns"),
    command("help", "[COMMAND]", "this list, or more about one command"),
    command("import", "[OPTIONS] FILE TABLE", "read CSV, TSV or JSON Lines into a table"),
    command("indexes", "[PATTERN]", "the indexes, or those of some tables"),
    command("leader", "", "the address of the leader"),
    command("mode", "[FORMAT [TABLE]]", "how results are printed; .help mode lists the formats"),
    command("nullvalue", "TEXT", "what is printed for NULL"),
    command("once", "FILE", "print the next result into a file"),
    command("output", "[FILE]", "print results into a file, or here again"),
    command("parameter", "set :NAME VALUE|unset :NAME|list|clear", "values for parameters"),
    command("print", "TEXT...", "print a text"),
    command("quit", "[STATUS]", "leave (also ctrl-d)"),
    command("read", "FILE", "run the SQL and the commands in a file"),
    command("restore", "FILE", "replace the database by a SQLite file or a dump"),
    command("schema", "[PATTERN]", "the statements that made the database, or some tables"),
    command("separator", "TEXT", "what stands between values, also for .import"),
    command("show", "", "the settings"),
    command("status", "", "the state of the leader"),
    command("tables", "[PATTERN]", "the tables and views; in a pattern % is any text"),
    command("timer", "on|off", "whether the time of each statement is told"),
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
    (&["open", "connection"], "start the shell with --db NAME; .restore FILE brings a file in"),
    (&["bail"], "a script always ends at its first error"),
    (&["changes"], "rows are counted after each typed write; a script has SELECT changes()"),
    (&["clone", "boot"], ".backup FILE and .restore FILE copy a database"),
    (&["consistency"], "start the shell with --level"),
    (&["echo", "trace", "log"], ".print TEXT prints a text, and an error names its statement"),
    (&["eqp", "explain", "expert", "scanstats"], "put EXPLAIN QUERY PLAN before a statement"),
    (&["excel", "www"], ".mode csv or .mode html, and .once FILE, write a file to open"),
    (&["fullschema", "lint"], ".schema prints the schema"),
    (&["dbinfo", "stats", "expvar", "sysdump"], ".databases and .status tell what is known"),
    (&["recover", "intck", "selftest"], "PRAGMA integrity_check examines the database"),
    (&["sha3sum"], "`ringlite cluster digest` compares copies of a database"),
    (&["load", "extensions"], "a program that embeds a node can give it functions"),
    (&["width", "crlf"], ".mode sets how results are printed, and a table fits the terminal"),
    (&["shell", "system", "cd"], "ctrl-z leads to your own shell, and fg back"),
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

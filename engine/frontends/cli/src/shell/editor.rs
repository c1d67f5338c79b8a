//! Completion and syntax highlighting for the line editor.

use std::borrow::Cow;
use std::ffi::c_int;
use std::time::Duration;

use ringlite_protocol::read_level::ReadLevel;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{all_tokens, is_blank};
use ringlite_types::Value;
use ringlite_wire::ClientOptions;
use rusqlite::ffi;
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use super::command::list::COMMANDS;
use crate::output::Format;
use crate::tls;

/// How long the key waits for a node.
const PATIENCE: Duration = Duration::from_secs(2);

const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view')";
const COLUMNS: &str = "SELECT DISTINCT c.name FROM pragma_table_list AS t, \
    pragma_table_info(t.name) AS c \
    WHERE t.type = 'table' AND t.name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";

/// Helps with one line.
pub(super) struct Assistant {
    address: String,
    database: String,
    /// The lines of the same statement that were typed before.
    before: String,
}

impl Assistant {
    pub(super) fn new(address: &str, database: &str, before: &str) -> Self {
        Self {
            address: address.to_owned(),
            database: database.to_owned(),
            before: before.to_owned(),
        }
    }

    /// Asked on a connection of its own, which leaves the session's transaction alone.
    fn names(&self, queries: &[&str]) -> Vec<String> {
        let options = ClientOptions {
            connect_timeout: PATIENCE,
            request_timeout: PATIENCE,
            ..ClientOptions::default()
        };
        let Ok(mut client) = tls::connect_to(&self.address, options) else {
            return Vec::new();
        };
        let ask = |sql: &&str| client.query_at(ReadLevel::LOCAL, &self.database, sql).ok();
        let values = queries
            .iter()
            .filter_map(ask)
            .flat_map(|at| at.rows.concat());
        let name = |value| match value {
            Value::Text(name) if ringlite_os::printable::escape(&name) == name => Some(name),
            _ => None,
        };
        values.filter_map(name).collect()
    }
}

impl Completer for Assistant {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let start = line[..at].trim_end_matches(is_of_word).len();
        let (head, word) = (line[..start].trim_start(), &line[start..at]);
        let command = head.strip_prefix('.').filter(|_| self.before.is_empty());
        let command = command.map(|rest| rest.split_whitespace().next().unwrap_or_default());
        let last = head.split_whitespace().last().unwrap_or_default();
        let names = match (command, last.to_ascii_uppercase().as_str()) {
            (Some(""), _) => COMMANDS.iter().map(|known| known.name.to_owned()).collect(),
            (Some("mode" | "format"), _) => {
                let all = <Format as clap::ValueEnum>::value_variants().iter();
                all.map(|format| format!("{format:?}").to_lowercase())
                    .collect()
            }
            (Some("schema" | "tables" | "indexes" | "dump"), _) => self.names(&[TABLES]),
            (Some(_), _) => return FilenameCompleter::new().complete_path(line, at),
            (None, "FROM" | "JOIN" | "INTO" | "UPDATE" | "TABLE") => {
                self.names(&[TABLES]).into_iter().map(as_name).collect()
            }
            (None, _) => {
                let names = self.names(&[TABLES, COLUMNS]).into_iter().map(as_name);
                names.chain(keywords()).collect()
            }
        };
        let word = word.to_lowercase();
        let fits = |name: &String| {
            name.trim_start_matches('"')
                .to_lowercase()
                .starts_with(&word)
        };
        let mut names: Vec<_> = names.into_iter().filter(fits).collect();
        names.sort();
        names.dedup();
        let pair = |name: String| Pair {
            display: name.clone(),
            replacement: name,
        };
        Ok((start, names.into_iter().map(pair).collect()))
    }
}

impl Highlighter for Assistant {
    fn highlight<'l>(&self, line: &'l str, _: usize) -> Cow<'l, str> {
        if self.before.is_empty() && line.trim_start().starts_with('.') {
            return line.into();
        }
        // A text or a comment may have begun in an earlier line.
        let (all, mut skipped) = (format!("{}{line}", self.before), self.before.len());
        let mut shown = String::new();
        for token in all_tokens(&all) {
            let visible = &token[skipped.min(token.len())..];
            skipped = skipped.saturating_sub(token.len());
            match colour(token).filter(|_| !visible.is_empty()) {
                Some(colour) => shown.push_str(&format!("\x1b[{colour}m{visible}\x1b[0m")),
                None => shown.push_str(visible),
            }
        }
        shown.into()
    }

    fn highlight_char(&self, _: &str, _: usize, kind: CmdKind) -> bool {
        kind != CmdKind::MoveCursor
    }
}

impl Hinter for Assistant {
    type Hint = String;
}

impl Validator for Assistant {}

impl Helper for Assistant {}

/// Bold keywords, green texts, cyan numbers, faint comments.
fn colour(token: &str) -> Option<u8> {
    match token.as_bytes() {
        [b'\'', ..] | [b'x' | b'X', b'\'', ..] => Some(32),
        [b'0'..=b'9', ..] | [b'.', _, ..] => Some(36),
        [b'-' | b'/', ..] if is_blank(token) => Some(2),
        _ => is_keyword(token).then_some(1),
    }
}

fn is_of_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// In quotes if SQL needs them.
fn as_name(name: String) -> String {
    let is_plain = name.chars().all(is_of_word) && !name.starts_with(|c: char| c.is_ascii_digit());
    if is_plain && !is_keyword(&name) {
        name
    } else {
        quoted(&name)
    }
}

fn is_keyword(word: &str) -> bool {
    // SAFETY: SQLite reads so many bytes, keeps nothing of them, and needs no initialised library.
    let check = |bytes| unsafe { ffi::sqlite3_keyword_check(word.as_ptr().cast(), bytes) };
    c_int::try_from(word.len()).is_ok_and(|bytes| check(bytes) != 0)
}

fn keywords() -> impl Iterator<Item = String> {
    (0..).map_while(|number| {
        let (mut start, mut bytes) = (std::ptr::null(), 0);
        // SAFETY: for a number that it has, SQLite points to so many bytes of a static table.
        let word = unsafe {
            (ffi::sqlite3_keyword_name(number, &raw mut start, &raw mut bytes) == ffi::SQLITE_OK)
                .then(|| std::slice::from_raw_parts(start.cast(), bytes as usize))
        };
        word.map(|word| String::from_utf8_lossy(word).into_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_keeps_its_colour_in_the_next_line() {
        let shown = Assistant::new("", "", "SELECT 'a\n").highlight("ä' from t2, 3 -- c", 0);
        let expected = "<32mä'<0m <1mfrom<0m t2, <36m3<0m <2m-- c<0m";
        assert_eq!(shown, expected.replace('<', "\x1b["));
    }
}

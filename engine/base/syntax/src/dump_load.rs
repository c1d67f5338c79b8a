//! Adapts the statements of a SQL dump so that a node can run them. There is no IO here.
//!
//! Three things in a dump cannot run as written:
//!
//! - A virtual table is inserted into `sqlite_schema` by hand, which a node rejects. It is deferred
//!   until the commit, when its shadow tables have been loaded as ordinary tables.
//! - `DELETE FROM sqlite_sequence` would also reset the counters of tables outside the dump.
//!   It is limited to the tables that the script has created or written, if there are any.
//! - The INSERT of a large row is longer than a node accepts. Its literals become parameters.

use std::borrow::Cow;
use std::collections::BTreeMap;

use data_encoding::HEXUPPER_PERMISSIVE;
use ringlite_types::Value;

use crate::literal::{quoted, text_literal};
use crate::statement_text::first_keyword;
use crate::tokens::{all_tokens, is_blank, is_one_of, tokens, unquoted};
use crate::virtual_table::{Content, Module, sizes};

/// The longest statement of a dump: twice the largest row, as a BLOB has two digits for each byte,
/// and a margin.
pub const STATEMENT_BYTES_MAX: usize = 160 << 20;

/// The longest statement that a node compiles.
pub const SQL_BYTES_MAX: usize = 16 << 20;

/// Ends the statement by which Ringlite's dump adds an index of external content.
pub(crate) const ROWIDS_KEPT: &str = " /* with rowids */;";

/// Shorter literals stay in the statement.
const PARAMETER_BYTES_MIN: usize = 1 << 10;

/// More rows in a statement compile no faster.
const MERGED_ROWS_MAX: usize = 200;

/// What to do with a statement.
#[derive(Debug, PartialEq)]
pub enum Step<'a> {
    /// Run this instead, with these parameters.
    Run(Cow<'a, str>, Vec<Value>),
    /// Do not run it.
    Skip,
    /// Create these tables, then run the statement, which commits.
    Commit(Vec<VirtualTable>),
}

/// A virtual table whose shadow tables have been loaded.
#[derive(Debug, PartialEq, Eq)]
pub struct VirtualTable {
    /// Its name.
    pub name: String,
    /// Its `CREATE VIRTUAL TABLE` statement.
    pub sql: String,
    /// Whether the dump says that the rows of its external content have kept their rowids.
    pub keeps_rowids: bool,
}

impl VirtualTable {
    /// The statement that adds it to the schema and keeps its shadow tables as they are.
    pub fn adoption(&self) -> String {
        let argument = serde_json::json!([self.name, self.sql]).to_string();
        format!(
            "PRAGMA adopt_virtual_table = {}",
            text_literal(argument.as_bytes())
        )
    }

    /// The statement that rebuilds a full-text index of external content if its rows have new
    /// rowids, because a dump omits implicit ones. It leaves an index of only some rows alone.
    ///
    /// It fails if the content or the tokenizer is missing. The index then stays as it was loaded.
    pub fn rebuilding(&self) -> Option<String> {
        Module::of(&self.sql).filter(|module| module.content() == Content::External)?;
        let (name, indexed) = (quoted(&self.name), quoted(&sizes(&self.name, &self.sql)?));
        Some(format!(
            "INSERT INTO {name}({name}) SELECT 'rebuild' \
             WHERE (SELECT count(*) FROM {indexed}) = (SELECT count(*) FROM {name}) \
             AND EXISTS (SELECT rowid FROM {indexed} EXCEPT SELECT rowid FROM {name});"
        ))
    }
}

/// What to append to the error of a script's statement. Python's dumps have their tables in the
/// order of their names, and assume that foreign keys are off.
pub fn foreign_key_advice(message: &str) -> &'static str {
    if message.starts_with("no such table: main.") {
        "; if a foreign key refers to it, start the script with PRAGMA foreign_keys=OFF"
    } else if message.starts_with("foreign key mismatch") {
        "; create the parent's unique index first, or start the script with PRAGMA foreign_keys=OFF"
    } else {
        ""
    }
}

/// Whether it is the statement of a dump that resets the AUTOINCREMENT counters.
pub fn resets_counters(sql: &str) -> bool {
    let words: Vec<_> = tokens(sql).take(5).map(unquoted).collect();
    (words.join(" ")).eq_ignore_ascii_case("DELETE FROM sqlite_sequence ;")
}

/// Follows the statements of one script.
#[derive(Default)]
pub struct DumpLoader {
    transaction: Option<Transaction>,
    /// The tables created or written since the last reset, and whether each can have a counter.
    tables: BTreeMap<String, bool>,
    /// Whether a reset has left the counters of other tables.
    has_kept_counters: bool,
}

#[derive(Default)]
struct Transaction {
    /// Whether the script has set `writable_schema`.
    writes_schema: bool,
    virtual_tables: Vec<VirtualTable>,
}

impl DumpLoader {
    /// Decides on the next statement.
    pub fn next<'a>(&mut self, sql: &'a str) -> Step<'a> {
        let first = first_keyword(sql).to_ascii_uppercase();
        if first == "DELETE" && resets_counters(sql) && !self.tables.is_empty() {
            self.has_kept_counters = true;
            return reset_of_counters(&std::mem::take(&mut self.tables));
        }
        if let Some(sql) = self
            .has_kept_counters
            .then(|| replacing_counter(sql))
            .flatten()
        {
            return Step::Run(sql.into(), Vec::new());
        }
        self.note_table(&first, sql);
        let is_to = |token: &str| token.eq_ignore_ascii_case("TO");
        let step = match (first.as_str(), &mut self.transaction) {
            ("BEGIN", transaction) => {
                *transaction = Some(Transaction::default());
                None
            }
            ("COMMIT" | "END", transaction) => transaction
                .take()
                .map(|ended| Step::Commit(ended.virtual_tables)),
            ("ROLLBACK", transaction) if !tokens(sql).any(is_to) => {
                *transaction = None;
                None
            }
            (first, Some(transaction)) => transaction.next(first, sql),
            (_, None) => None,
        };
        step.unwrap_or_else(|| match first.as_str() {
            "INSERT" | "REPLACE" if sql.len() > SQL_BYTES_MAX => with_parameters(sql),
            _ => Step::Run(sql.into(), Vec::new()),
        })
    }

    fn note_table(&mut self, first: &str, sql: &str) {
        let before_name = match first {
            "CREATE" => "TABLE",
            "INSERT" | "REPLACE" => "INTO",
            "DELETE" => "FROM",
            _ => return,
        };
        let mut rest = tokens(sql).peekable();
        if !(rest.by_ref().take(4)).any(|token| token.eq_ignore_ascii_case(before_name)) {
            return;
        }
        while rest
            .next_if(|token| is_one_of(token, &["IF", "NOT", "EXISTS"]))
            .is_some()
        {}
        let mut name = rest.next();
        if rest.next_if_eq(&".").is_some() {
            name = rest.next();
        }
        let name = unquoted(name.unwrap_or_default()).to_ascii_lowercase();
        if first == "CREATE" {
            let counts = rest.any(|token| token.eq_ignore_ascii_case("AUTOINCREMENT"));
            self.tables.insert(name, counts);
        } else if !name.starts_with("sqlite_") {
            self.tables.entry(name).or_insert(true);
        }
    }
}

/// Without a table that counts, the database may have no `sqlite_sequence`.
fn reset_of_counters(tables: &BTreeMap<String, bool>) -> Step<'static> {
    let counting = tables.iter().filter(|(_, counts)| **counts);
    let names = Vec::from_iter(counting.map(|(name, _)| text_literal(name.as_bytes())));
    match names.join(",").as_str() {
        "" => Step::Skip,
        names => {
            let sql = format!("DELETE FROM sqlite_sequence WHERE lower(name) IN ({names});");
            Step::Run(sql.into(), Vec::new())
        }
    }
}

/// Makes a dump's INSERT of a counter replace the present one, as `sqlite_sequence` has no key.
fn replacing_counter(sql: &str) -> Option<String> {
    let (head, row) = split_literal_insert(sql.trim())?;
    (unquoted(tokens(head).nth(2)?) == "sqlite_sequence").then(|| {
        format!(
            "REPLACE INTO sqlite_sequence(rowid, name, seq) SELECT \
             (SELECT rowid FROM sqlite_sequence WHERE name = column1), column1, column2 \
             FROM (VALUES{});",
            row.trim_end_matches(';')
        )
    })
}

impl Transaction {
    /// `None` if the statement is to run as it is. `first` is its first word, in capitals.
    fn next(&mut self, first: &str, sql: &str) -> Option<Step<'static>> {
        if first == "INSERT" {
            let table = self.writes_schema.then(|| inserted_virtual_table(sql))??;
            self.virtual_tables.push(table);
            return Some(Step::Skip);
        }
        let start: Vec<_> = tokens(sql).take(6).collect();
        match start.join(" ").to_ascii_uppercase().as_str() {
            "PRAGMA WRITABLE_SCHEMA = ON ;" => self.writes_schema = true,
            "PRAGMA WRITABLE_SCHEMA = OFF ;" if self.writes_schema => self.writes_schema = false,
            // SQLite creates it with the first table that needs it.
            "CREATE TABLE IF NOT EXISTS SQLITE_SEQUENCE" if self.writes_schema => {}
            _ => return None,
        }
        Some(Step::Skip)
    }
}

/// Joins statements into a script, in which consecutive INSERTs of literals into one table share a
/// statement, which compiles much faster. One that `changes()` could report stays as it is.
///
/// Foreign keys must be off, because SQLite checks them at the end of each statement.
pub fn merge_inserts<'a>(statements: impl IntoIterator<Item = &'a str>) -> String {
    let statements = statements.into_iter();
    let mut statements = (statements.map(|sql| (sql, split_literal_insert(sql)))).peekable();
    let (mut script, mut open, mut rows) = (String::new(), None, 0);
    while let Some((sql, parts)) = statements.next() {
        match parts.filter(|_| matches!(statements.peek(), Some((_, Some(_))))) {
            Some((head, row)) if open == Some(head) && rows < MERGED_ROWS_MAX => {
                script.pop();
                script.extend([",", row]);
                rows += 1;
            }
            parts => {
                script.push_str(sql);
                (open, rows) = (parts.map(|(head, _)| head), 1);
            }
        }
    }
    script
}

/// Splits `INSERT INTO table VALUES(literals);` before its parenthesis.
fn split_literal_insert(sql: &str) -> Option<(&str, &str)> {
    let rest = sql.strip_prefix("INSERT INTO ")?;
    let row = rest[all_tokens(rest).next()?.len()..].strip_prefix(" VALUES")?;
    let mut values = all_tokens(row.strip_prefix('(')?);
    let is_literal = |token: &str| {
        token == "NULL"
            || matches!(
                token.as_bytes(),
                [b',' | b'-'] | [b'0'..=b'9' | b'\'', ..] | [b'x' | b'X', b'\'', ..]
            )
    };
    let ends = values.find(|token| !is_literal(token)) == Some(")") && values.eq([";"]);
    ends.then(|| sql.split_at(sql.len() - row.len()))
}

/// The virtual table that an INSERT writes into the schema table.
fn inserted_virtual_table(sql: &str) -> Option<VirtualTable> {
    if !matches!(tokens(sql).nth(2)?, "sqlite_schema" | "sqlite_master") {
        return None;
    }
    let keeps_rowids = sql.trim_end().ends_with(ROWIDS_KEPT);
    let strings = tokens(sql).filter(|token| token.starts_with('\''));
    let [_, name, _, sql] = strings.map(unquoted).collect::<Vec<_>>().try_into().ok()?;
    sql.starts_with("CREATE VIRTUAL TABLE ")
        .then_some(VirtualTable {
            name,
            sql,
            keeps_rowids,
        })
}

/// An INSERT with its long literals as parameters, unless it has parameters already.
pub(super) fn with_parameters(sql: &str) -> Step<'_> {
    let (mut shortened, mut parameters) = (String::new(), Vec::new());
    let mut is_in_values = false;
    for token in all_tokens(sql) {
        if token.starts_with(['?', ':', '@', '$']) {
            return Step::Run(sql.into(), Vec::new());
        }
        is_in_values |= token.eq_ignore_ascii_case("VALUES");
        let is_long = is_in_values && token.len() >= PARAMETER_BYTES_MIN;
        match is_long.then(|| literal_value(token)).flatten() {
            Some(value) => {
                shortened.push_str("? ");
                parameters.push(value);
            }
            None if is_blank(token) => shortened.push(' '),
            None => shortened.push_str(token),
        }
    }
    Step::Run(shortened.into(), parameters)
}

fn literal_value(token: &str) -> Option<Value> {
    let is_blob = token.starts_with(['x', 'X']);
    let content = token[usize::from(is_blob)..]
        .strip_prefix('\'')?
        .strip_suffix('\'')?;
    if is_blob {
        HEXUPPER_PERMISSIVE
            .decode(content.as_bytes())
            .ok()
            .map(Value::Blob)
    } else {
        Some(Value::Text(unquoted(token)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The step for the last statement.
    fn last_step<'a>(script: &[&'a str]) -> Step<'a> {
        let mut loader = DumpLoader::default();
        let steps: Vec<_> = script.iter().map(|sql| loader.next(sql)).collect();
        steps.into_iter().next_back().unwrap()
    }

    #[test]
    fn a_script_resets_only_the_counters_of_its_tables() {
        let counting = "CREATE TABLE IF NOT EXISTS \"a b\" (id INTEGER PRIMARY KEY AUTOINCREMENT);";
        let delete = "DELETE FROM \"sqlite_sequence\";";
        let plain = ["CREATE TABLE t (a);", "INSERT INTO T VALUES (1);", delete];
        assert_eq!(last_step(&plain), Step::Skip);
        let run = |sql: &str| Step::Run(sql.to_owned().into(), Vec::new());
        assert_eq!(last_step(&["BEGIN;", delete]), run(delete));
        for (script, names) in [
            (&["BEGIN;", counting, delete][..], "'a b'"),
            (
                &["DROP TABLE IF EXISTS \"a b\";", counting, delete],
                "'a b'",
            ),
            (&[counting, "DELETE FROM main.T;", delete], "'a b','t'"),
            (&["INSERT OR IGNORE INTO [t] VALUES (1);", delete], "'t'"),
        ] {
            let limited = format!("DELETE FROM sqlite_sequence WHERE lower(name) IN ({names});");
            assert_eq!(last_step(script), run(&limited));
        }
    }

    #[test]
    fn a_dump_of_data_sets_the_counter_of_a_table_without_rows() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let mut loader = DumpLoader::default();
        let schema = "CREATE TABLE empty (id INTEGER PRIMARY KEY AUTOINCREMENT);
            CREATE TABLE t (a); INSERT INTO empty VALUES (1); DELETE FROM empty";
        connection.execute_batch(schema).unwrap();
        for sql in [
            "CREATE TABLE first (id INTEGER PRIMARY KEY AUTOINCREMENT);",
            "DELETE FROM sqlite_sequence;",
            "INSERT INTO sqlite_sequence VALUES('first',5);",
            "INSERT INTO t VALUES(1);",
            "DELETE FROM sqlite_sequence;",
            "INSERT INTO \"sqlite_sequence\" VALUES('empty',7);",
        ] {
            let Step::Run(sql, _) = loader.next(sql) else {
                unreachable!()
            };
            connection.execute_batch(&sql).unwrap();
        }
        let counters = "SELECT group_concat(name || seq ORDER BY name) FROM sqlite_sequence";
        let counters = connection.query_row(counters, [], |row| row.get::<_, String>(0));
        assert_eq!(counters.unwrap(), "empty7,first5");
    }

    #[test]
    fn only_inserts_of_literals_into_one_table_are_merged() {
        let insert = |rest| format!("INSERT INTO {rest};");
        let merged = |rests: &[&'static str]| {
            let statements = Vec::from_iter(rests.iter().copied().map(insert));
            merge_inserts(statements.iter().map(String::as_str))
        };
        let (one, two) = ("t VALUES(1,'a);')", "t VALUES(-2.5,X'00',NULL)");
        let both = insert("t VALUES(1,'a);'),(-2.5,X'00',NULL)");
        assert_eq!(merged(&[one, two, one]), both + &insert(one));
        for other in [
            "u VALUES(1)",
            "t VALUES(changes())",
            "t VALUES(1) ON CONFLICT DO NOTHING",
            "t VALUES(1--)\n)",
            "t(a) VALUES(1)",
        ] {
            let statements = [one, other, one, one];
            assert_eq!(merged(&statements), statements.map(insert).concat());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn merged_inserts_have_the_same_effect(
            rows in prop::collection::vec(
                r"[tu] VALUES\((-?[0-9]\.?|NULL|'[a);,]{0,3}'|x'0a'|changes\(\))\)",
                1..12,
            )
        ) {
            let statements = Vec::from_iter(rows.iter().map(|row| format!("INSERT INTO {row};")));
            let merged = merge_inserts(statements.iter().map(String::as_str));
            let [expected, found] = [statements.concat(), merged].map(|script| {
                let connection = rusqlite::Connection::open_in_memory().unwrap();
                connection.execute_batch("CREATE TABLE t (a); CREATE TABLE u (a TEXT)").unwrap();
                connection.execute_batch(&script).unwrap();
                let state = "SELECT changes() || ' ' || group_concat(quote(a)) \
                             FROM (SELECT a FROM t UNION ALL SELECT a FROM u)";
                connection.query_row(state, [], |row| row.get::<_, String>(0)).unwrap()
            });
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn parameters_have_the_values_of_their_literals(
            text in "[xX'a;?ä]{0,8}",
            bytes: Vec<u8>,
            repeats in prop::sample::select(&[1, 2000][..])
        ) {
            let (text, bytes) = (text.repeat(repeats), bytes.repeat(repeats));
            let literal = text_literal(text.as_bytes());
            let hex = HEXUPPER_PERMISSIVE.encode(&bytes);
            let sql = format!("VALUES({literal}, -- '\n x'{hex}')");
            let Step::Run(sql, parameters) = with_parameters(&sql) else { unreachable!() };
            prop_assert!(sql.len() < 3 * PARAMETER_BYTES_MIN);
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            let parameters = rusqlite::params_from_iter(parameters);
            let row = connection.query_row(&sql, parameters, |row| row.try_into());
            prop_assert_eq!(row.ok(), Some((text, bytes)));
        }
    }
}

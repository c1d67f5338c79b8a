//! Classifying a statement from its text, without compiling it.

use ringlite_types::{Error, Result};

use crate::placeholders::names;
use crate::script::Script;
use crate::tokens::tokens;

/// The text of one statement, classified without compiling it. This is for drivers that accept
/// arbitrary SQL and must choose how to run it.
///
/// ```
/// use ringlite_syntax::statement_kind::{StatementKind, StatementText};
///
/// let text = StatementText::new("WITH old AS (SELECT :id) DELETE FROM t WHERE id IN old")?;
/// assert_eq!(text.kind(), StatementKind::Change);
/// assert_eq!(text.parameters(), [Some(":id".to_owned())]);
/// # Ok::<(), ringlite_types::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementText {
    sql: String,
    kind: StatementKind,
    has_returning: bool,
    parameters: Vec<Option<String>>,
}

/// The kind of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StatementKind {
    /// `SELECT` or `VALUES`.
    Select,
    /// `INSERT` or `REPLACE`.
    Insert,
    /// `UPDATE` or `DELETE`.
    Change,
    /// `COMMIT` or `END`.
    Commit,
    /// `ROLLBACK` of a whole transaction.
    Rollback,
    /// Anything else.
    Other,
}

impl StatementText {
    /// Classifies exactly one statement. Its syntax is not validated.
    ///
    /// # Errors
    /// Fails if `sql` has no statement or several, or more parameters than SQLite allows.
    pub fn new(sql: &str) -> Result<Self> {
        let rejected = |what| Err(Error::misuse(rusqlite::ffi::SQLITE_MISUSE, what));
        let mut all = Self::all(sql);
        match (all.next(), all.next()) {
            (Some(only), None) => only,
            (None, _) => rejected("the SQL has no statement"),
            _ => rejected("the SQL has several statements: run them separately or as a script"),
        }
    }

    /// Splits a script into its statements.
    pub fn all(sql: &str) -> impl Iterator<Item = Result<Self>> {
        let mut script = Script::default();
        // Push it in chunks, so that the rest of a long script is not copied for each statement.
        let chunks = sql.split_inclusive(';').map(Some).chain([None]);
        let statements = chunks.flat_map(move |chunk| match chunk {
            Some(chunk) => script.push(chunk),
            None => script.finish().into_iter().collect(),
        });
        statements.map(Self::of_one)
    }

    fn of_one(sql: String) -> Result<Self> {
        let kind = kind_of(&sql);
        let writes = matches!(kind, StatementKind::Insert | StatementKind::Change);
        let names = names(&sql)?.into_iter();
        Ok(Self {
            parameters: names.map(|name| name.map(str::to_owned)).collect(),
            has_returning: writes && has_keyword(&sql, "RETURNING"),
            kind,
            sql,
        })
    }

    /// The SQL, without surrounding whitespace.
    pub fn sql(&self) -> &str {
        &self.sql
    }

    /// The statement's kind, ignoring a leading `WITH` clause.
    pub fn kind(&self) -> StatementKind {
        self.kind
    }

    /// Whether the statement is a write with a `RETURNING` clause.
    pub fn has_returning(&self) -> bool {
        self.has_returning
    }

    /// The parameter names in order, with their prefixes. An anonymous `?` is `None`.
    pub fn parameters(&self) -> &[Option<String>] {
        &self.parameters
    }
}

fn kind_of(sql: &str) -> StatementKind {
    match verb(sql).unwrap_or_default().to_ascii_uppercase().as_str() {
        "SELECT" | "VALUES" => StatementKind::Select,
        "INSERT" | "REPLACE" => StatementKind::Insert,
        "UPDATE" | "DELETE" => StatementKind::Change,
        "COMMIT" | "END" => StatementKind::Commit,
        "ROLLBACK" if !has_keyword(sql, "TO") => StatementKind::Rollback,
        _ => StatementKind::Other,
    }
}

/// Only valid for keywords that SQLite never accepts as identifiers.
fn has_keyword(sql: &str, keyword: &str) -> bool {
    tokens(sql).any(|token| token.eq_ignore_ascii_case(keyword))
}

/// The first keyword, after any `WITH` clause. Each common table expression ends with a
/// parenthesis. So does its column list, but that is followed by `AS`.
fn verb(sql: &str) -> Option<&str> {
    let mut tokens = tokens(sql).skip_while(|token| *token == ";");
    let mut before = tokens.next()?;
    if !before.eq_ignore_ascii_case("WITH") {
        return Some(before);
    }
    let mut depth = 0_isize;
    tokens.find(|token| {
        let is_after_group = depth == 0 && before == ")";
        depth += isize::from(*token == "(") - isize::from(*token == ")");
        before = token;
        is_after_group && *token != "," && !token.eq_ignore_ascii_case("AS")
    })
}

/// Asserts that SQLite agrees on whether a statement writes and returns rows, if it compiles.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_kind_as_sqlite(connection: &rusqlite::Connection, sql: &str) -> bool {
    let (Ok(text), false) = (StatementText::new(sql), sql.contains('\0')) else {
        return false;
    };
    let Ok(statement) = connection.prepare(text.sql()) else {
        return false;
    };
    let expected = match text.kind() {
        StatementKind::Select => (true, true),
        StatementKind::Insert | StatementKind::Change => (false, text.has_returning()),
        _ => return false,
    };
    let found = (statement.readonly(), statement.column_count() > 0);
    assert_eq!(found, expected, "{sql}");
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_statement_of_a_script_has_its_kind() {
        use StatementKind::{Change, Commit, Insert, Other, Rollback, Select};
        let script = "; values (';'); /* ; */ Replace INTO t VALUES (1); -- SELECT;
            CREATE TRIGGER r AFTER INSERT ON t BEGIN DELETE FROM t; END; END;
            ROLLBACK TO s; rollback; EXPLAIN DELETE FROM t RETURNING a; UPDATE t SET a = 1";
        let kinds = StatementText::all(script).map(|text| text.unwrap().kind());
        let expected = [
            Select, Insert, Other, Commit, Other, Rollback, Other, Change,
        ];
        assert_eq!(kinds.collect::<Vec<_>>(), expected);
        for sql in ["", " ; -- a", "SELECT 1; SELECT 2", "SELECT ?0"] {
            assert!(StatementText::new(sql).is_err(), "{sql}");
        }
    }

    const WITH: &str = "(WITH (RECURSIVE )?(a|replace|\"\\)\")(\\(x\\))? AS (MATERIALIZED )?\
                        \\(SELECT (1|\\(2\\)|'\\)')\\)(, b AS ?\\(VALUES \\(1\\)\\))?)?";
    const BLANK: &str = "( |/\\*\\)\\*/|--\\(\n)";
    const STATEMENT: &str = "select 'RETURNING'|VALUES \\(1\\)|(\
                             (INSERT|replace) INTO t VALUES \\('returning'\\)\
                             |UPDATE t SET \"returning\" = :returning|DELETE FROM t\
                             )( RETURNING 1| returning\\*| -- RETURNING)?";

    #[test]
    fn kinds_are_those_of_sqlite() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        let table = "CREATE TABLE t (\"returning\")";
        connection.execute(table, ()).unwrap();
        proptest!(|(with in WITH, blank in BLANK, statement in STATEMENT)| {
            let sql = format!("{with}{blank}{statement}");
            prop_assert!(assert_kind_as_sqlite(&connection, &sql), "{sql}");
        });
    }
}

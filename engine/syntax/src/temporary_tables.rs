//! The temporary objects that a statement creates or may name, judging by its text. All names are
//! in lower case.

use crate::tokens::{is_one_of, tokens, unquoted};

/// Enough for the head of a trigger on a few columns.
const HEAD_TOKENS_MAX: usize = 64;

/// A temporary table or view, or a temporary trigger on any table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The name of the table or view.
    pub table: String,
    /// The name of the trigger.
    pub trigger: Option<String>,
}

impl Object {
    fn table(name: &str) -> Self {
        Self {
            table: name_of(name),
            trigger: None,
        }
    }
}

/// The effect of a statement on the temporary objects.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// It creates one.
    Create(Object),
    /// It renames a table, which may be temporary.
    Rename {
        /// The table with its old name.
        from: Object,
        /// The table with its new name.
        to: Object,
    },
    /// It drops a table or view, which may be temporary.
    DropTable(String),
    /// It drops a trigger, which may be temporary.
    DropTrigger(String),
}

impl Change {
    /// That of the first statement.
    pub fn of(statement: &str) -> Option<Self> {
        let mut tokens = tokens(statement);
        let verb = (tokens.next()).filter(|it| is_one_of(it, &["CREATE", "DROP", "ALTER"]))?;
        let ends = ["(", ";", "AS", "USING", "FOR", "WHEN", "BEGIN"];
        let head = tokens.take_while(|token| !is_one_of(token, &ends));
        let head = Vec::from_iter(head.take(HEAD_TOKENS_MAX));
        match head[..] {
            _ if is(verb, "CREATE") => created(&head).map(Self::Create),
            [.., from, rename, _, to] if is(rename, "RENAME") => {
                let (from, to) = (Object::table(from), Object::table(to));
                Some(Self::Rename { from, to })
            }
            _ if !is(verb, "DROP") || is_in_temp(&head) == Some(false) => None,
            [kind, .., name] if is(kind, "TRIGGER") => Some(Self::DropTrigger(name_of(name))),
            [kind, .., name] if !is(kind, "INDEX") => Some(Self::DropTable(name_of(name))),
            _ => None,
        }
    }
}

/// `head` is the part of a statement between `CREATE` and the definition.
fn created(head: &[&str]) -> Option<Object> {
    let is_temporary = is_one_of(head.first()?, &["TEMP", "TEMPORARY"]);
    let kind = head.get(usize::from(is_temporary))?;
    let table = Object::table(head.last()?);
    if !is(kind, "TRIGGER") {
        return is_in_temp(head).unwrap_or(is_temporary).then_some(table);
    }
    let events = ["BEFORE", "AFTER", "INSTEAD", "INSERT", "UPDATE", "DELETE"];
    let named = head.split(|token| is_one_of(token, &events)).next()?;
    let trigger = Some(name_of(named.last()?));
    (is_in_temp(named).unwrap_or(is_temporary)).then_some(Object { trigger, ..table })
}

/// Whether the name at the end is in the schema `temp`. `None` if it has no schema.
fn is_in_temp(tokens: &[&str]) -> Option<bool> {
    match *tokens {
        [.., schema, ".", _] => Some(name_of(schema) == "temp"),
        _ => None,
    }
}

/// Whether the first statement is a `CREATE TABLE IF NOT EXISTS`, which keeps existing rows.
pub fn creates_table_if_missing(statement: &str) -> bool {
    let head = Vec::from_iter(tokens(statement).take(4));
    head.first().is_some_and(|verb| is(verb, "CREATE"))
        && (head.windows(2)).any(|pair| is(pair[0], "TABLE") && is(pair[1], "IF"))
}

/// The alias in an `ATTACH` or `DETACH`, depending on `verb`.
pub fn alias_of(verb: &str, statement: &str) -> Option<String> {
    let mut tokens = tokens(statement).take_while(|token| *token != ";");
    tokens.next().filter(|first| is(first, verb))?;
    tokens.last().map(name_of)
}

/// Whether the first statement is a `DROP ... IF EXISTS` that names this schema. It succeeds even
/// if the schema does not exist.
pub fn may_drop_from(schema: &str, statement: &str) -> bool {
    let head = Vec::from_iter(tokens(statement).take(6));
    matches!(head[..], [verb, _, condition, _, named, "."]
        if is(verb, "DROP") && is(condition, "IF") && name_of(named) == schema)
}

/// The tokens of the first statement that stand where a table without a schema can.
pub fn table_names(statement: &str) -> impl Iterator<Item = String> {
    const BEFORE_TABLE: &[&str] = &[
        "FROM", "JOIN", "INTO", "UPDATE", "TABLE", "VIEW", "EXISTS", "IN", "ABORT", "FAIL",
        "IGNORE", "REPLACE", "ROLLBACK", "ANALYZE", "REINDEX",
    ];
    const AFTER_FROM: &[&str] = &["SELECT", "VALUES", "WHERE", "GROUP", "ORDER", "RETURNING"];
    let mut head = tokens(statement).take(3);
    let is_on_table = head.any(|token| is_one_of(token, &["INDEX", "TRIGGER"]));
    // For each depth of parentheses, whether it is a list of tables.
    let (mut previous, mut lists_tables) = ("", vec![false]);
    let tokens = tokens(statement).take_while(|token| *token != ";");
    tokens.filter_map(move |token| {
        let before = std::mem::replace(&mut previous, token);
        let is_list = lists_tables.last_mut()?;
        let is_listed = *is_list && matches!(before, "," | "(");
        *is_list = is(token, "FROM") || *is_list && !is_one_of(token, AFTER_FROM);
        match token {
            "(" => lists_tables.push(is_listed || is_one_of(before, &["FROM", "JOIN"])),
            ")" => drop(lists_tables.pop()),
            _ => {}
        }
        (is_listed || is_one_of(before, BEFORE_TABLE) || is_on_table && is(before, "ON"))
            .then(|| name_of(token))
    })
}

/// The table whose rows the first statement changes, in whichever schema.
pub fn written_table(statement: &str) -> Option<String> {
    let verbs = ["INSERT", "REPLACE", "UPDATE", "DELETE", "WITH"];
    let mut tokens = tokens(statement)
        .take_while(|token| *token != ";")
        .peekable();
    tokens.peek().filter(|first| is_one_of(first, &verbs))?;
    let marker = tokens.find(|token| is_one_of(token, &["INTO", "UPDATE", "DELETE"]))?;
    // That skips `FROM`, or the conflict resolution.
    if is(marker, "DELETE") || tokens.next_if(|token| is(token, "OR")).is_some() {
        tokens.next();
    }
    let name = tokens.next()?;
    Some(name_of(
        tokens
            .next_if_eq(&".")
            .and_then(|_| tokens.next())
            .unwrap_or(name),
    ))
}

fn is(token: &str, keyword: &str) -> bool {
    token.eq_ignore_ascii_case(keyword)
}

fn name_of(token: &str) -> String {
    unquoted(token).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_a_name_in_the_place_of_a_table_counts() {
        for (sql, is_named) in [
            ("SELECT * FROM (SELECT a, b FROM u WHERE 1), 'T'", true),
            ("SELECT * FROM u JOIN (v, t)", true),
            ("UPDATE OR IGNORE t SET a = 1", true),
            ("SELECT 1 IN t", true),
            ("CREATE UNIQUE INDEX i ON t (a)", true),
            ("CREATE VIEW v AS SELECT 1 FROM u JOIN w t ON t.a", false),
            ("PRAGMA table_info(t)", false),
            (
                "SELECT a, t, count(*) AS t FROM u, f(t, t), main.t ORDER BY a, t",
                false,
            ),
            ("INSERT INTO u (a, t) VALUES (1, 't')", false),
        ] {
            assert_eq!(table_names(sql).any(|name| name == "t"), is_named, "{sql}");
        }
    }

    #[test]
    fn only_the_target_of_a_write_is_written() {
        for sql in [
            "INSERT OR IGNORE INTO main.T SELECT * FROM u",
            "UPDATE OR FAIL t SET a = 1 FROM u",
            "WITH c AS (SELECT replace(a, 1, 2) FROM u) DELETE FROM \"t\"",
        ] {
            assert_eq!(written_table(sql).as_deref(), Some("t"), "{sql}");
        }
        assert_eq!(written_table("WITH c AS (SELECT 1) SELECT * FROM t"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn the_object_is_the_one_that_sqlite_creates(
            sql in "create (TEMP |temporary |)((table|VIEW) (if not exists |)\
                    (temp\\.|\"Temp\" \\. |)(a|Temp|\"b c\"|\\[As\\]|'d') as select 1|\
                    trigger (if not exists |)(a|\"B\") (after |)(delete|update of x, y) \
                    on (main\\.|)T (for each row |)begin select 1; end)",
        ) {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection.execute_batch(&format!("CREATE TABLE t (x, y); {sql}")).unwrap();
            let objects = "SELECT lower(tbl_name), iif(type = 'trigger', lower(name), NULL) \
                           FROM sqlite_temp_schema";
            let created = connection.query_row(objects, [], |row| {
                Ok(Object { table: row.get(0)?, trigger: row.get(1)? })
            });
            prop_assert_eq!(Change::of(&sql), created.ok().map(Change::Create));
        }
    }
}

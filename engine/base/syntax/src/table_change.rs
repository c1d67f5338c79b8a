//! The effect of a schema statement on a table's rows.

use crate::tokens::{is_one_of, tokens, unquoted};

/// The keywords that end the type in a column definition.
const CONSTRAINTS: [&str; 12] = [
    "AS",
    "CHECK",
    "COLLATE",
    "CONSTRAINT",
    "DEFAULT",
    "DEFERRABLE",
    "GENERATED",
    "NOT",
    "NULL",
    "PRIMARY",
    "REFERENCES",
    "UNIQUE",
];

/// What a statement does to a table. Names are unquoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableChange {
    /// Creates it.
    Create,
    /// Drops it.
    Drop,
    /// Gives it this name.
    Rename(String),
    /// Renames the first column to the second.
    RenameColumn(String, String),
    /// Drops this column.
    DropColumn(String),
    /// Adds a column that is not generated.
    AddColumn {
        /// Its name.
        name: String,
        /// Its declared type, as SQL.
        kind: String,
        /// Its default, as SQL.
        default: String,
    },
}

impl TableChange {
    /// Parses a statement that SQLite has accepted, and whose table name has no schema. Returns
    /// `None` if no stored row changes, as for an index, a constraint or a generated column.
    pub fn parse(sql: &str) -> Option<Self> {
        let words = Vec::from_iter(tokens(sql));
        let (verb, rest) = words.split_first()?;
        let rest = after(rest, "TABLE")?;
        match verb.to_ascii_uppercase().as_str() {
            "CREATE" => Some(Self::Create),
            "DROP" => Some(Self::Drop),
            "ALTER" => Self::alteration(rest.get(1..)?),
            _ => None,
        }
    }

    fn alteration(action: &[&str]) -> Option<Self> {
        let (verb, rest) = action.split_first()?;
        let (name, rest) = after(rest, "COLUMN").unwrap_or(rest).split_first()?;
        if is_one_of(name, &["CONSTRAINT", "CHECK"]) {
            return None;
        }
        match verb.to_ascii_uppercase().as_str() {
            "RENAME" if is_one_of(name, &["TO"]) => Some(Self::Rename(unquoted(rest.first()?))),
            "RENAME" => Some(Self::RenameColumn(unquoted(name), unquoted(rest.get(1)?))),
            "DROP" => Some(Self::DropColumn(unquoted(name))),
            "ADD" => Self::addition(unquoted(name), rest),
            _ => None,
        }
    }

    fn addition(name: String, definition: &[&str]) -> Option<Self> {
        let terms = terms(definition);
        let kind = terms.iter().take_while(|it| !is_one_of(it, &CONSTRAINTS));
        let kind = Vec::from_iter(kind.map(String::as_str)).join(" ");
        let mut default = "NULL".to_owned();
        for (index, term) in terms.iter().enumerate() {
            if is_one_of(term, &["AS"]) {
                return None;
            }
            // ON DELETE SET DEFAULT is the action of a foreign key.
            let is_action = index > 0 && is_one_of(&terms[index - 1], &["SET"]);
            if is_one_of(term, &["DEFAULT"]) && !is_action {
                let has_sign = is_one_of(terms.get(index + 1)?, &["+", "-"]);
                default = (terms.get(index + 1..=index + 1 + usize::from(has_sign))?).concat();
            }
        }
        Some(Self::AddColumn {
            name,
            kind,
            default,
        })
    }
}

/// The words after the first, if that is the keyword.
fn after<'a>(words: &'a [&'a str], keyword: &str) -> Option<&'a [&'a str]> {
    let (first, rest) = words.split_first()?;
    first.eq_ignore_ascii_case(keyword).then_some(rest)
}

/// Joins the words of each pair of parentheses.
fn terms(words: &[&str]) -> Vec<String> {
    let (mut terms, mut depth) = (Vec::<String>::new(), 0);
    for word in words {
        match terms.last_mut().filter(|_| depth > 0) {
            Some(open) => open.extend([" ", word]),
            None => terms.push((*word).to_owned()),
        }
        depth += i64::from(*word == "(") - i64::from(*word == ")");
    }
    terms
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};
    use proptest::test_runner::RngSeed;
    use rusqlite::Connection;
    use rusqlite::types::Value;

    use super::TableChange::{self, *};

    #[test]
    fn each_statement_has_its_effect() {
        for (sql, expected) in [
            ("CREATE TABLE t (a)", Some(Create)),
            ("drop table \"t\"", Some(Drop)),
            ("CREATE UNIQUE INDEX i ON t (a)", None),
            ("DROP INDEX i", None),
        ] {
            assert_eq!(TableChange::parse(sql), expected, "{sql}");
        }
        let renamed = Some(RenameColumn("to".into(), "b\"".into()));
        for (action, expected) in [
            ("rename /* */ to [a b]", Some(Rename("a b".into()))),
            ("RENAME \"to\" TO \"b\"\"\"", renamed.clone()),
            ("RENAME COLUMN `to` TO 'b\"' -- x", renamed),
            ("DROP \"column\"", Some(DropColumn("column".into()))),
            ("DROP COLUMN a", Some(DropColumn("a".into()))),
            ("DROP CONSTRAINT a", None),
            ("ADD CHECK (a > 0)", None),
            ("ALTER COLUMN a SET NOT NULL", None),
            ("ADD b INT GENERATED ALWAYS AS (a + 1)", None),
        ] {
            let sql = format!("ALTER TABLE \"t\" {action}");
            assert_eq!(TableChange::parse(&sql), expected, "{sql}");
        }
    }

    fn added_value(definition: &str) -> Value {
        let connection = Connection::open_in_memory().unwrap();
        let sql = format!(
            "PRAGMA foreign_keys = OFF; CREATE TABLE t (a); INSERT INTO t VALUES (0);
             ALTER TABLE t ADD b {definition}"
        );
        connection.execute_batch(&sql).unwrap();
        (connection.query_row("SELECT b FROM t", [], |row| row.get(0))).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..Default::default() })]

        #[test]
        fn an_added_column_has_the_value_that_sqlite_gives_it(
            kind in select(&["", "TEXT", "double precision", "DECIMAL(10, -2)", "\"int\""][..]),
            constraints in subsequence(
                &[
                    "DEFAULT '07'",
                    "DEFAULT - 1.50",
                    "default ((x'00'))",
                    "DEFAULT true",
                    "CHECK (CAST(b AS TEXT) IS NOT 'DEFAULT')",
                    "CONSTRAINT \"as\" COLLATE NOCASE",
                    "REFERENCES p (id) ON DELETE SET DEFAULT",
                ][..],
                0..4,
            ).prop_shuffle(),
        ) {
            let definition = format!("{kind} {}", constraints.join(" "));
            let parsed = TableChange::parse(&format!("ALTER TABLE t ADD COLUMN b {definition}"));
            let Some(AddColumn { name, kind, default }) = parsed else {
                panic!("{definition}: {parsed:?}");
            };
            prop_assert_eq!(name, "b");
            let reduced = format!("{kind} DEFAULT {default}");
            prop_assert_eq!(added_value(&reduced), added_value(&definition));
        }
    }
}

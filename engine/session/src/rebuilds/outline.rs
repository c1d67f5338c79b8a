//! What the statements of a migration step do to tables, judging by their text.
//!
//! Names are in lower case, and without their schemas.

use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};

#[derive(Debug)]
pub(super) enum Action {
    Create {
        table: String,
        has_rows: bool,
    },
    Insert(String),
    Rename {
        from: String,
        to: String,
    },
    Drop {
        table: String,
        schema: Option<String>,
    },
    Other,
}

/// The statements of a step. Each is identified by its *place*, which counts from 0.
pub(super) struct Outline(Vec<Action>);

impl Outline {
    pub(super) fn new<'a>(statements: impl Iterator<Item = &'a str>) -> Self {
        let actions = statements.map(|sql| action_of(sql).unwrap_or(Action::Other));
        Self(actions.collect())
    }

    pub(super) fn action(&self, place: usize) -> &Action {
        &self.0[place]
    }

    /// The name of the table with rows that replaces the one which is dropped at this place. It is
    /// a former name of that table if the step has renamed it first.
    pub(super) fn replacement(&self, place: usize) -> Option<&str> {
        let Action::Drop { table, .. } = self.action(place) else {
            return None;
        };
        let is_filled = |name, from: usize| self.0[from..].iter().any(|it| it.fills(name));
        let is_kept = |name, from: usize| {
            let last = (self.0[from..].iter()).rfind(|it| it.fills(name) || it.frees(name));
            last.is_some_and(|it| it.fills(name))
        };
        let mut name = table;
        for at in (0..place).rev().filter(|_| !is_kept(table, place)) {
            match self.action(at) {
                Action::Rename { from, to } if to == name => name = from,
                _ => continue,
            }
            // The temporary name of an earlier rebuild may be used again for another table.
            let is_original = !self.0[..at].iter().any(|it| it.creates(name));
            if is_kept(name, at) || is_original && is_filled(name, at) {
                return Some(name);
            }
        }
        let last = (self.0[place..].iter()).rfind(|it| it.fills(table) || it.drops(table));
        last.is_some_and(|it| it.fills(table)).then_some(table)
    }

    /// Whether a statement after this place renames a table to `name`.
    pub(super) fn is_taken_later(&self, place: usize, name: &str) -> bool {
        let takes = |it: &Action| matches!(it, Action::Rename { to, .. } if to == name);
        self.0[place..].iter().any(takes)
    }

    /// Whether a statement after this place drops the table.
    pub(super) fn is_dropped_later(&self, place: usize, name: &str) -> bool {
        self.0[place..].iter().any(|it| it.drops(name))
    }

    /// Whether a table with another name is rebuilt, and dropped before this place.
    pub(super) fn rebuilds_another_before(&self, place: usize, name: &str) -> bool {
        (0..place).any(|at| self.replacement(at).is_some_and(|rebuilt| rebuilt != name))
    }
}

impl Action {
    /// Whether a table of this name has rows through it.
    fn fills(&self, name: &str) -> bool {
        match self {
            Self::Create { table, has_rows } => *has_rows && table == name,
            Self::Insert(table) | Self::Rename { to: table, .. } => table == name,
            _ => false,
        }
    }

    fn creates(&self, name: &str) -> bool {
        matches!(self, Self::Create { table, .. } if table == name)
    }

    fn drops(&self, name: &str) -> bool {
        matches!(self, Self::Drop { table, .. } if table == name)
    }

    fn frees(&self, name: &str) -> bool {
        match self {
            Self::Drop { table, .. } | Self::Rename { from: table, .. } => table == name,
            _ => false,
        }
    }
}

fn action_of(sql: &str) -> Option<Action> {
    // Only what precedes a parenthesis, so as not to find a keyword in a column or a trigger.
    let head = Vec::from_iter(tokens(sql).take_while(|word| *word != "(").take(12));
    let table = || name_after(head.iter().copied(), "TABLE");
    match &*first_keyword(sql).to_ascii_uppercase() {
        "CREATE" => table().map(|(_, table)| Action::Create {
            table,
            has_rows: head.iter().any(|word| is_one_of(word, &["AS"])),
        }),
        "DROP" => table().map(|(schema, table)| Action::Drop { table, schema }),
        "ALTER" => {
            let mut pairs = head.windows(3);
            let is_rename = |it: &&[&str]| is(it[0], "RENAME") && is(it[1], "TO");
            let (to, (_, from)) = (name_of(pairs.find(is_rename)?[2]), table()?);
            Some(Action::Rename { from, to })
        }
        "INSERT" | "REPLACE" | "WITH" => Some(Action::Insert(name_after(tokens(sql), "INTO")?.1)),
        _ => None,
    }
}

/// The schema and the name that follow the first use of a keyword.
fn name_after<'a>(
    words: impl Iterator<Item = &'a str>,
    keyword: &str,
) -> Option<(Option<String>, String)> {
    let rest = words.skip_while(|word| !is(word, keyword)).skip(1);
    let mut rest = rest.skip_while(|word| is_one_of(word, &["IF", "NOT", "EXISTS"]));
    match [rest.next(), rest.next(), rest.next()] {
        [schema, Some("."), name] => Some((schema.map(name_of), name_of(name?))),
        [name, ..] => Some((None, name_of(name?))),
    }
}

fn name_of(token: &str) -> String {
    unquoted(token).to_ascii_lowercase()
}

fn is(word: &str, keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use ringlite_syntax::literal::quoted;
    use ringlite_syntax::statement_text::statement_texts;

    use super::*;

    /// The outline, and the place of the first drop.
    fn outline(sql: &str) -> (Outline, usize) {
        let outline = Outline::new(statement_texts(sql));
        let is_drop = |it: &Action| matches!(it, Action::Drop { .. });
        let place = outline.0.iter().position(is_drop).unwrap();
        (outline, place)
    }

    #[test]
    fn a_table_is_rebuilt_if_its_name_gets_rows_again() {
        for (sql, expected) in [
            ("ALTER TABLE main.copy RENAME TO [my t];", true),
            (
                "INSERT OR IGNORE INTO main.'My T' (a) SELECT a FROM b",
                true,
            ),
            ("/* back */ REPLACE INTO `my t` VALUES (1)", true),
            ("CREATE TABLE IF NOT EXISTS \"My T\" AS SELECT 1", true),
            ("CREATE TABLE \"My T\" (a AS (1))", false),
            ("CREATE TABLE [my t] AS SELECT 1; DROP TABLE [my t]", false),
            ("ALTER TABLE other RENAME a TO \"My T\"", false),
            ("ALTER TABLE \"My T\" RENAME TO other", false),
            ("INSERT INTO other SELECT * FROM \"My T\"", false),
        ] {
            let (outline, place) = outline(&format!("drop table if exists main.\"My T\"; {sql}"));
            assert_eq!(outline.replacement(place).is_some(), expected, "{sql}");
        }
    }

    #[test]
    fn a_table_that_was_renamed_is_rebuilt_if_its_former_name_is_taken() {
        let (fill, free) = ("INSERT INTO a VALUES (1);", "ALTER TABLE a RENAME TO c;");
        let reuse = "ALTER TABLE c RENAME TO b;";
        for (before, after, expected) in [
            ("", fill, Some("a")),
            ("", &format!("{fill} {free}"), Some("a")),
            ("", &format!("{fill} {reuse} DROP TABLE b"), Some("a")),
            ("", &format!("{fill} {reuse}"), Some("b")),
            ("CREATE TABLE a (n);", &format!("{fill} {free}"), None),
            ("", "", None),
        ] {
            let sql = format!("{before} ALTER TABLE a RENAME TO b; DROP TABLE b; {after}");
            let (outline, place) = outline(&sql);
            assert_eq!(outline.replacement(place), expected, "{sql}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(74), ..Default::default() })]

        #[test]
        fn a_rebuild_is_found_whatever_its_names_and_whatever_follows(
            name in "(FROM|INTO|IF|AS|É|[a-c.,;()'\" -]){1,4}",
            rest in "(CREATE |TABLE |RENAME TO |INSERT INTO |FROM |[x.,;()'] ){0,12}",
        ) {
            let (parent, p) = (name.to_ascii_lowercase(), quoted(&name));
            let (outline, place) =
                outline(&format!("DROP TABLE {p}; ALTER TABLE new RENAME TO {p}; {rest}"));
            prop_assert_eq!(outline.replacement(place), Some(&*parent));
        }
    }
}

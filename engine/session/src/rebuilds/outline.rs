//! What the statements of a migration step do to tables, judging by their text.
//!
//! Names are in lower case, and without their schemas.

use std::collections::BTreeSet;
use std::ops::Range;

use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};

use super::rollbacks::Levels;

/// The keywords and the functions with which a query summarises rows, instead of copying them.
const SUMMARY_KEYWORDS: [&str; 3] = ["DISTINCT", "GROUP", "EXCEPT"];
const AGGREGATES: [&str; 7] = ["count", "max", "min", "sum", "avg", "total", "group_concat"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create {
        table: String,
        has_rows: bool,
    },
    Insert(String),
    DeleteAll(String),
    Rename {
        from: String,
        to: String,
    },
    Drop {
        table: String,
        schema: Option<String>,
    },
    /// It undoes the statements from this place on.
    Rollback(usize),
    Commit,
    Other,
}

#[derive(Debug)]
struct Statement {
    action: Action,
    /// The names in its `FROM` clauses.
    sources: BTreeSet<String>,
    /// The first of them outside parentheses, unless it summarises rows.
    origin: Option<String>,
}

/// The statements of a step. Each is identified by its *place*, which counts from 0.
pub(super) struct Outline(Vec<Statement>);

impl Outline {
    pub(super) fn new<'a>(statements: impl Iterator<Item = &'a str>) -> Self {
        let mut levels = Levels::new();
        let outline = |(place, sql)| Statement {
            action: (levels.follow(sql, place).map(Action::Rollback))
                .or_else(|| action_of(sql))
                .unwrap_or(Action::Other),
            sources: sources_of(sql),
            origin: origin_of(sql),
        };
        Self(statements.enumerate().map(outline).collect())
    }

    pub(super) fn action(&self, place: usize) -> &Action {
        &self.0[place].action
    }

    pub(super) fn is_last(&self, place: usize) -> bool {
        place + 1 == self.0.len()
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
        let takes = |it: &Statement| matches!(&it.action, Action::Rename { to, .. } if to == name);
        self.0[place..].iter().any(takes)
    }

    /// Whether a statement after this place drops the table.
    pub(super) fn is_dropped_later(&self, place: usize, name: &str) -> bool {
        self.0[place..].iter().any(|it| it.drops(name))
    }

    /// The inserts that may restore `child` after the drop of `parent` at `place`, each with
    /// whether it reads a *plain copy*: a table that was filled from `child` alone before the drop.
    /// There are none once the step itself has removed all its rows.
    pub(super) fn restores(&self, place: usize, parent: &str, child: &str) -> Vec<(usize, bool)> {
        let mut restores = Vec::new();
        let mut copies = BTreeSet::new();
        // The tables that would have the child rows which survive the drop.
        let mut survivors = BTreeSet::from([child]);
        // Its names before the drop, and the names that it may have afterwards.
        let (child_names, mut later_names) = (self.names_before(place, child), survivors.clone());
        let undone = self.undone_apart_from(place);
        for (at, statement) in self.0.iter().enumerate() {
            let is_undone = undone.iter().any(|places| places.contains(&at));
            let reads_copy = statement.copies_from(&copies);
            let reads_survivor = (survivors.iter()).any(|name| statement.sources.contains(*name));
            // One that also reads other tables may save values of the old parent instead.
            let saves_child =
                at < place && statement.copies_from(&child_names) && statement.reads_one_table();
            let is_child = |name: &str| later_names.contains(name) && survivors.contains(name);
            match &statement.action {
                Action::Insert(table) if at > place && is_child(table) => {
                    // One that looks at the child's rows does not count on their deletion.
                    let reads_others = !statement.sources.is_empty()
                        && !statement.sources.contains(table)
                        && statement.origin.as_deref() != Some(parent);
                    // A temporary copy may have the child's own name.
                    if reads_others || reads_copy && statement.origin.as_ref() == Some(table) {
                        restores.push((at, reads_copy));
                    } else if reads_copy && statement.sources.contains(table) && !is_undone {
                        // It restores those that are missing, so later inserts add to them.
                        break;
                    }
                }
                _ if is_undone => {}
                Action::Insert(table) | Action::Create { table, .. } => {
                    if reads_copy || saves_child {
                        copies.insert(table);
                    } else if reads_survivor {
                        survivors.insert(table);
                    }
                }
                Action::DeleteAll(table) | Action::Drop { table, .. } if at > place => {
                    survivors.remove(table.as_str());
                }
                Action::Rename { from, to } => {
                    if copies.remove(from.as_str()) {
                        copies.insert(to);
                    }
                    if at > place && survivors.remove(from.as_str()) {
                        survivors.insert(to);
                        later_names.insert(to);
                    }
                }
                _ => {}
            }
            // The child is no copy of itself, but a temporary copy may have its name.
            let is_copy_of_child = !statement.fills(child) || statement.creates(child);
            // Nor is the new parent a copy, although a column may be computed from its children.
            copies.retain(|name| *name != parent && (*name != child || is_copy_of_child));
        }
        restores
    }

    /// The names that a table has had up to this place.
    fn names_before<'a>(&'a self, place: usize, table: &'a str) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::from([table]);
        for earlier in self.0[..place].iter().rev() {
            if let Action::Rename { from, to } = &earlier.action
                && names.contains(to.as_str())
            {
                names.insert(from);
            }
        }
        names
    }

    /// The places of the statements that are rolled back, unless together with this one.
    fn undone_apart_from(&self, place: usize) -> Vec<Range<usize>> {
        let undone = (0..self.0.len()).filter_map(|end| match self.action(end) {
            Action::Rollback(start) => Some(*start..end),
            _ => None,
        });
        undone.filter(|places| !places.contains(&place)).collect()
    }
}

impl Statement {
    /// Whether a table of this name has rows through it.
    fn fills(&self, name: &str) -> bool {
        match &self.action {
            Action::Create { table, has_rows } => *has_rows && table == name,
            Action::Insert(table) | Action::Rename { to: table, .. } => table == name,
            _ => false,
        }
    }

    fn creates(&self, name: &str) -> bool {
        matches!(&self.action, Action::Create { table, .. } if table == name)
    }

    fn copies_from(&self, names: &BTreeSet<&str>) -> bool {
        (self.origin.as_deref()).is_some_and(|origin| names.contains(origin))
    }

    fn reads_one_table(&self) -> bool {
        let is_table = |name: &&String| !matches!(name.as_str(), "main" | "temp");
        self.sources.iter().filter(is_table).count() == 1
    }

    fn drops(&self, name: &str) -> bool {
        matches!(&self.action, Action::Drop { table, .. } if table == name)
    }

    fn frees(&self, name: &str) -> bool {
        match &self.action {
            Action::Drop { table, .. } | Action::Rename { from: table, .. } => table == name,
            _ => false,
        }
    }
}

fn action_of(sql: &str) -> Option<Action> {
    // Only what precedes a parenthesis, so as not to find a keyword in a column or a trigger.
    let head = Vec::from_iter(tokens(sql).take_while(|word| *word != "(").take(12));
    let table = || name_after(head.iter().copied(), "TABLE");
    match &*first_keyword(sql).to_ascii_uppercase() {
        "COMMIT" | "END" => Some(Action::Commit),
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
        "DELETE" if !tokens(sql).any(|word| is(word, "WHERE")) => {
            Some(Action::DeleteAll(name_after(tokens(sql), "FROM")?.1))
        }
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

fn sources_of(sql: &str) -> BTreeSet<String> {
    let (mut sources, mut is_after_from) = (BTreeSet::new(), false);
    // The same for each enclosing parenthesis.
    let mut outer = Vec::new();
    for (before, name) in tokens(sql).zip(tokens(sql).skip(1)) {
        match before {
            "(" => outer.push(is_after_from),
            ")" => is_after_from = outer.pop().unwrap_or(false),
            _ => is_after_from = is(before, "FROM") || is_after_from && !is(before, "SELECT"),
        }
        if is_after_from && is_one_of(before, &["FROM", "JOIN", ",", ".", "("]) {
            sources.insert(name_of(name));
        }
    }
    sources
}

fn origin_of(sql: &str) -> Option<String> {
    let mut depth = 0;
    let outermost = tokens(sql).filter(|word| {
        depth += i32::from(*word == "(") - i32::from(*word == ")");
        depth == 0
    });
    let (_, origin) = name_after(outermost, "FROM")?;
    let words = Vec::from_iter(tokens(sql));
    let summarises = (0..words.len()).any(|at| starts_summary(&words[at..]));
    (!summarises).then_some(origin)
}

fn starts_summary(words: &[&str]) -> bool {
    let [name, "(", arguments @ ..] = words else {
        return is_one_of(words[0], &SUMMARY_KEYWORDS);
    };
    let mut depth = 0;
    let first_end = arguments.iter().find(|word| {
        depth += i32::from(**word == "(") - i32::from(**word == ")");
        depth < 0 || depth == 0 && **word == ","
    });
    // With several arguments, these two are scalar functions.
    let is_scalar = is_one_of(name, &["min", "max"]) && first_end == Some(&",");
    is_one_of(name, &SUMMARY_KEYWORDS) || is_one_of(name, &AGGREGATES) && !is_scalar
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
        let is_drop = |it: &Statement| matches!(it.action, Action::Drop { .. });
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

    #[test]
    fn an_insert_from_another_table_may_be_a_restore_while_the_child_has_its_rows() {
        let (save, restore) = (
            "CREATE TABLE b AS SELECT * FROM c;",
            "INSERT INTO c SELECT * FROM b;",
        );
        let rebuild_child = "CREATE TABLE n AS SELECT * FROM c; DROP TABLE c;
            ALTER TABLE n RENAME TO c;";
        let (plain, other) = (Some(true), Some(false));
        for (before, after, expected) in [
            (save, restore, plain),
            ("", restore, other),
            (
                "INSERT INTO b SELECT c.* FROM p JOIN main.c;",
                restore,
                other,
            ),
            (
                &format!("{save} ALTER TABLE b RENAME TO d;"),
                "REPLACE INTO c SELECT * FROM d",
                plain,
            ),
            (save, &format!("{rebuild_child} {restore}"), plain),
            (save, &format!("DELETE FROM c WHERE a; {restore}"), plain),
            (
                save,
                "ALTER TABLE c RENAME TO d; INSERT INTO d SELECT * FROM b",
                plain,
            ),
            (
                "CREATE TABLE b AS SELECT * FROM d; ALTER TABLE d RENAME TO c;",
                restore,
                plain,
            ),
            (
                "CREATE TEMP TABLE c AS SELECT * FROM c;",
                "INSERT INTO main.c SELECT * FROM c",
                plain,
            ),
            (save, &format!("DELETE FROM c; {restore}"), None),
            (
                save,
                &format!("DROP TABLE c; CREATE TABLE c (a); {restore}"),
                None,
            ),
            (save, "INSERT INTO c SELECT id FROM p", None),
            (save, "INSERT INTO c VALUES (1)", None),
            (
                save,
                "INSERT INTO c SELECT * FROM b WHERE a NOT IN (SELECT a FROM c)",
                None,
            ),
            (
                save,
                "INSERT INTO d SELECT * FROM c; INSERT INTO d SELECT * FROM b",
                None,
            ),
        ] {
            let (outline, place) = outline(&format!("{before} DROP TABLE p; {after}"));
            let found = outline.restores(place, "p", "c").pop();
            assert_eq!(found.map(|it| it.1), expected, "{before} {after}");
        }
    }

    #[test]
    fn a_plain_copy_has_a_row_for_each_one_that_it_takes_from_the_child() {
        for (saved, restored, expected) in [
            ("* FROM c", "* FROM b", true),
            (
                "a, lower(total) FROM main.c WHERE a",
                "* FROM temp.b JOIN p",
                true,
            ),
            (
                "* FROM c",
                "id FROM p WHERE id NOT IN (SELECT a FROM b)",
                false,
            ),
            ("* FROM c", "DISTINCT a FROM b", false),
            ("coalesce(max(id), 0) FROM c", "* FROM b, p", false),
            ("min(abs(a), 1) FROM c", "* FROM b", true),
            ("min(ifnull(a, 1)) FROM c", "* FROM b", false),
            ("* FROM c JOIN p", "* FROM b", false),
            (
                "id FROM p WHERE id NOT IN (SELECT a FROM c)",
                "* FROM b",
                false,
            ),
        ] {
            let sql = format!(
                "CREATE TABLE b AS SELECT {saved}; DROP TABLE p; INSERT INTO c SELECT {restored}"
            );
            let (outline, place) = outline(&sql);
            let found = outline.restores(place, "p", "c");
            assert_eq!(found.iter().any(|it| it.1), expected, "{sql}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(74), ..Default::default() })]

        #[test]
        fn a_rebuild_is_found_whatever_its_names_and_whatever_follows(
            name in "(FROM|INTO|IF|AS|É|[a-c.,;()'\" -]){1,4}",
            rest in "(CREATE |TABLE |RENAME TO |INSERT INTO |DELETE |FROM |max|[x.,;()'] ){0,12}",
        ) {
            let (parent, child) = (name.to_ascii_lowercase(), format!("{name}_child"));
            let (p, c) = (quoted(&name), quoted(&child));
            let (outline, place) = outline(&format!(
                "CREATE TABLE saved AS SELECT * FROM {c}; DROP TABLE {p};
                 ALTER TABLE new RENAME TO {p}; INSERT INTO {c} SELECT * FROM saved; {rest}"
            ));
            prop_assert_eq!(outline.replacement(place), Some(&*parent));
            let restores = outline.restores(place, &parent, &child.to_ascii_lowercase());
            prop_assert_eq!(restores, [(3, true)]);
        }
    }
}

//! Recognises the rebuild of a table from the text of a step.
//!
//! A rebuild often relies on a `PRAGMA foreign_keys = OFF` in an earlier step. That is lost if the
//! two steps fall into different runs, so the rebuild itself has to protect the child rows. Other
//! steps expect SQLite to delete those rows, and put them back from a copy.

use ringlite_replica::request::Work;
use ringlite_replica::rows::Value;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use sqlx_core::Error;

use super::settings::has_foreign_keys;
use super::waiting::aborted;
use crate::plan;
use crate::session::Session;

const CASCADING_CHILDREN: &str = "SELECT DISTINCT child.name \
    FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main') AS reference \
    WHERE child.type = 'table' AND reference.on_delete = 'CASCADE' \
    AND reference.\"table\" = ?1 COLLATE NOCASE AND child.name <> ?1 COLLATE NOCASE";
const CASCADING_PARENTS: &str =
    "SELECT \"table\" FROM pragma_foreign_key_list(?, 'main') WHERE on_delete = 'CASCADE'";
const COLUMNS_WITHOUT_ROWID: &str = "SELECT name FROM pragma_table_info(?1, 'main') \
    WHERE NOT pk OR (SELECT max(pk) FROM pragma_table_info(?1, 'main')) > 1 \
    OR upper(type) <> 'INTEGER' \
    OR name IN (SELECT \"from\" FROM pragma_foreign_key_list(?1, 'main'))";
/// The quoted name of each missing table that foreign keys refer to, and a definition of its keys.
const MISSING_PARENTS: &str = r#"
    WITH key_column AS (
        SELECT child.name AS child, id, "table" AS parent, "to" IS NULL AS is_primary,
            format('"%w"', coalesce("to", 'ringlite_key_' || seq)) AS name
        FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main')
        WHERE child.type = 'table'
            AND "table" COLLATE NOCASE NOT IN (SELECT name FROM main.sqlite_schema)
    ), clause AS (
        SELECT parent, name AS text, 0 AS rank FROM key_column
        UNION ALL
        SELECT parent, format('%s (%s)', iif(is_primary, 'PRIMARY KEY', 'UNIQUE'),
            group_concat(name)), 1
        FROM key_column GROUP BY child, id
    )
    SELECT format('"%w"', parent), group_concat(DISTINCT text COLLATE NOCASE ORDER BY rank)
    FROM clause GROUP BY parent COLLATE NOCASE"#;
const TRIGGERS: &str =
    "SELECT name FROM main.sqlite_schema WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";

/// A `DROP TABLE`, and the other statements of its step.
pub(super) struct TableDrop<'a> {
    pub(super) table: String,
    sql: &'a str,
    earlier: &'a [plan::Step],
    later: &'a [plan::Step],
}

impl<'a> TableDrop<'a> {
    /// `None` unless the statement at `place` drops a table.
    pub(super) fn at(plan: &'a [plan::Step], place: usize) -> Option<Self> {
        Some(Self {
            table: dropped_table(&plan[place].sql)?,
            sql: &plan[place].sql,
            earlier: &plan[..place],
            later: &plan[place + 1..],
        })
    }

    /// Whether the step gives the table its rows back.
    pub(super) fn is_rebuild(&self) -> bool {
        let refills = |sql| renames_to(sql, &self.table) || inserts_copy(sql, &self.table);
        self.later.iter().any(|statement| refills(&statement.sql))
    }

    /// If the step restores a child table, deletes the child rows as SQLite's `DROP TABLE` would.
    /// Keeping them would duplicate them.
    pub(super) async fn cascade_if_restored(&self, session: &Session) -> Result<(), Error> {
        if !self.restores_a_child(session).await? {
            return Ok(());
        }
        // The deletion within a DROP does not fire the table's own triggers.
        for trigger in names(session, TRIGGERS, &self.table).await? {
            session
                .execute(&format!("DROP TRIGGER main.{}", quoted(&trigger)))
                .await?;
        }
        // Unlike a DROP, a DELETE needs the parents that the step has already dropped.
        let (mut create, mut remove) = (String::new(), String::new());
        for parent in session.rows(MISSING_PARENTS).await? {
            if let [Value::Text(name), Value::Text(keys)] = &parent[..] {
                create += &format!("CREATE TABLE main.{name} ({keys});");
                remove += &format!("DROP TABLE main.{name};");
            }
        }
        let mut script = format!("DELETE FROM main.{};", quoted(&self.table));
        let were_on = has_foreign_keys(session).await?;
        if !were_on || !create.is_empty() {
            script = format!(
                "{create} PRAGMA foreign_keys = ON; {script} PRAGMA foreign_keys = OFF; {remove} \
                 PRAGMA foreign_keys = {were_on}"
            );
        }
        session.execute(&script).await
    }

    async fn restores_a_child(&self, session: &Session) -> Result<bool, Error> {
        if !self.is_in_main(session).await? {
            return Ok(false);
        }
        for child in names(session, CASCADING_CHILDREN, &self.table).await? {
            let is_saved = self
                .earlier
                .iter()
                .any(|statement| saves(&statement.sql, &child));
            let any_row = format!("SELECT 1 FROM main.{} LIMIT 1", quoted(&child));
            if is_saved && self.restores(&child) && !session.rows(&any_row).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the statement drops an existing table of the main database.
    async fn is_in_main(&self, session: &Session) -> Result<bool, Error> {
        let exists_in = async |schema| {
            let columns = format!("PRAGMA {schema}.table_info({})", quoted(&self.table));
            Ok::<_, Error>(!session.rows(&columns).await?.is_empty())
        };
        Ok(match words(self.sql, 8)[..] {
            [.., schema, ".", _] => is(&unquoted(schema), "main") && exists_in("main").await?,
            _ => !exists_in("temp").await? && exists_in("main").await?,
        })
    }

    /// Whether a later statement inserts a copy into the child table while it has its kept rows.
    fn restores(&self, child: &str) -> bool {
        let (mut has_kept_rows, mut is_copied) = (true, false);
        self.later.iter().any(|plan::Step { sql, .. }| {
            // They survive a rebuild of the child itself.
            is_copied |= has_kept_rows && saves(sql, child);
            has_kept_rows &= !clears(sql, child);
            has_kept_rows |= is_copied && renames_to(sql, child);
            has_kept_rows && inserts_copy(sql, child)
        })
    }
}

/// An insert from other tables into a child table that has rows. If it restores rows that SQLite
/// would have deleted, in a way that [`TableDrop`] cannot see, it must not duplicate them silently.
pub(super) struct ChildInsert {
    table: String,
    rows_before: i64,
}

impl ChildInsert {
    /// `None` for any other statement. Call it before the statement at `place` runs.
    pub(super) async fn at(
        session: &Session,
        plan: &[plan::Step],
        place: usize,
    ) -> Result<Option<Self>, Error> {
        let sql = &plan[place].sql;
        let table = name_after(sql, "INTO");
        let Some(table) = table.filter(|name| inserts_copy(sql, name) && !reads(sql, name)) else {
            return Ok(None);
        };
        // A step that merges several sources, or derives rows from the parent, restores nothing.
        let merges =
            (plan[..place].iter()).any(|earlier| names_after(&earlier.sql, "INTO", &table));
        let parents = names(session, CASCADING_PARENTS, &table).await?;
        if merges || parents.is_empty() || parents.iter().any(|parent| reads(sql, parent)) {
            return Ok(None);
        }
        let rows_before = count(session, &format!("main.{}", quoted(&table))).await?;
        Ok((rows_before > 0).then_some(Self { table, rows_before }))
    }

    /// Fails if the table now has each of its rows twice.
    pub(super) async fn check(&self, session: &Session) -> Result<(), Error> {
        let table = format!("main.{}", quoted(&self.table));
        if count(session, &table).await? != 2 * self.rows_before {
            return Ok(());
        }
        let columns = names(session, COLUMNS_WITHOUT_ROWID, &self.table).await?;
        let columns = Vec::from_iter(columns.iter().map(|name| quoted(name))).join(", ");
        let unpaired = format!("(SELECT 1 FROM {table} GROUP BY {columns} HAVING count(*) % 2)");
        if columns.is_empty() || count(session, &unpaired).await? > 0 {
            return Ok(());
        }
        Err(aborted(format!(
            "it would duplicate every row of {}. If it restores them after a rebuild, empty that \
             table first: Ringlite keeps the child rows of a rebuilt table",
            self.table
        )))
    }
}

/// Runs a query about a table.
async fn names(session: &Session, sql: &str, table: &str) -> Result<Vec<String>, Error> {
    let query = Work::query(sql, vec![table.to_owned().into()]);
    let values = session
        .run(query)
        .await?
        .into_rows()
        .rows
        .into_iter()
        .flatten();
    Ok(Vec::from_iter(values.filter_map(|value| match value {
        Value::Text(name) => Some(name),
        _ => None,
    })))
}

async fn count(session: &Session, rows: &str) -> Result<i64, Error> {
    let result = session
        .rows(&format!("SELECT count(*) FROM {rows}"))
        .await?;
    Ok(match result.concat()[..] {
        [Value::Integer(count)] => count,
        _ => 0,
    })
}

fn dropped_table(sql: &str) -> Option<String> {
    let [verb, kind, .., table] = words(sql, 8)[..] else {
        return None;
    };
    (is(verb, "DROP") && is(kind, "TABLE")).then(|| unquoted(table))
}

fn renames_to(sql: &str, table: &str) -> bool {
    let [alter, .., rename, to, name] = words(sql, 9)[..] else {
        return false;
    };
    is(alter, "ALTER") && is(rename, "RENAME") && is(to, "TO") && is(&unquoted(name), table)
}

/// Whether it inserts the rows of another table.
fn inserts_copy(sql: &str, table: &str) -> bool {
    is_one_of(first_keyword(sql), &["INSERT", "REPLACE", "WITH"])
        && names_after(sql, "INTO", table)
        && sources(sql).any(|source| !is(&source, table))
}

/// The names that follow `FROM` or `JOIN`, without their schemas.
fn sources(sql: &str) -> impl Iterator<Item = String> {
    let mut words = tokens(sql).peekable();
    std::iter::from_fn(move || {
        loop {
            words.find(|word| is_one_of(word, &["FROM", "JOIN"]))?;
            let mut name = words.next()?;
            if words.next_if_eq(&".").is_some() {
                name = words.next()?;
            }
            if name != "(" {
                return Some(unquoted(name));
            }
        }
    })
}

/// Whether it writes the table's rows to another table, or defines a view of them.
fn saves(sql: &str, table: &str) -> bool {
    let is_trigger = words(sql, 3).iter().any(|word| is(word, "TRIGGER"));
    is_one_of(first_keyword(sql), &["CREATE", "INSERT", "REPLACE", "WITH"])
        && !is_trigger
        && !names_after(sql, "INTO", table)
        && reads(sql, table)
}

/// Whether a query in the statement names the table.
fn reads(sql: &str, table: &str) -> bool {
    let mut is_after_from = false;
    tokens(sql).zip(tokens(sql).skip(1)).any(|(before, name)| {
        is_after_from = is(before, "FROM") || is_after_from && !is(before, "SELECT");
        is_after_from
            && is_one_of(before, &["FROM", "JOIN", ",", "."])
            && is(&unquoted(name), table)
    })
}

/// Whether it removes all of the table's rows, or moves them to another name.
fn clears(sql: &str, table: &str) -> bool {
    let verb = first_keyword(sql);
    let renames = || {
        words(sql, 9)
            .windows(2)
            .any(|two| is(two[0], "RENAME") && is(two[1], "TO"))
    };
    dropped_table(sql).is_some_and(|name| is(&name, table))
        || is(verb, "DELETE") && names_after(sql, "FROM", table) && !has(sql, "WHERE")
        || is(verb, "ALTER") && names_after(sql, "TABLE", table) && renames()
}

fn names_after(sql: &str, keyword: &str, table: &str) -> bool {
    name_after(sql, keyword).is_some_and(|name| is(&name, table))
}

/// The name that follows the first use of a keyword, without its schema.
fn name_after(sql: &str, keyword: &str) -> Option<String> {
    let mut rest = tokens(sql).skip_while(|word| !is(word, keyword)).skip(1);
    match [rest.next(), rest.next(), rest.next()] {
        [_, Some("."), name] | [name, ..] => name.map(unquoted),
    }
}

fn has(sql: &str, keyword: &str) -> bool {
    tokens(sql).any(|word| is(word, keyword))
}

fn is(word: &str, expected: &str) -> bool {
    word.eq_ignore_ascii_case(expected)
}

fn words(sql: &str, count_max: usize) -> Vec<&str> {
    Vec::from_iter(tokens(sql).take_while(|word| *word != ";").take(count_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copy_of_the_rows_refills_a_table() {
        let table = dropped_table("drop table if exists main.\"My T\";").unwrap();
        for (sql, expected) in [
            ("ALTER TABLE main.copy RENAME TO [my t];", true),
            (
                "INSERT OR IGNORE INTO main.'My T' (a) SELECT a FROM copy",
                true,
            ),
            ("/* back */ REPLACE INTO `my t` SELECT * FROM copy", true),
            ("ALTER TABLE other RENAME a TO \"My T\"", false),
            ("ALTER TABLE \"My T\" RENAME TO other", false),
            ("CREATE TABLE \"My T\" (a)", false),
            ("INSERT INTO \"My T\" VALUES (1)", false),
            (
                "INSERT INTO [my t] VALUES ((SELECT max(a) FROM main.[my t]))",
                false,
            ),
            ("INSERT INTO other SELECT * FROM \"My T\"", false),
        ] {
            let refills = renames_to(sql, &table) || inserts_copy(sql, &table);
            assert_eq!(refills, expected, "{sql}");
        }
    }

    #[test]
    fn a_copy_is_found_anywhere_in_a_query() {
        for (sql, expected) in [
            ("CREATE TEMP TABLE b AS SELECT c.* FROM p JOIN main.c", true),
            (
                "INSERT INTO b SELECT (SELECT 1 FROM p), v FROM p, \"c\"",
                true,
            ),
            (
                "WITH w AS (SELECT * FROM c) INSERT INTO b SELECT * FROM w",
                true,
            ),
            ("CREATE VIEW v AS SELECT * FROM (SELECT * FROM c)", true),
            ("CREATE TABLE b (id REFERENCES c)", false),
            (
                "CREATE TRIGGER t AFTER DELETE ON p BEGIN SELECT 1 FROM c; END",
                false,
            ),
            ("INSERT INTO c SELECT * FROM c", false),
            ("INSERT INTO b SELECT a, c, d.c FROM d", false),
            ("SELECT * FROM c", false),
        ] {
            assert_eq!(saves(sql, "c"), expected, "{sql}");
        }
    }
}

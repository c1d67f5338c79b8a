//! Keeps child rows while a migration step rebuilds their parent table.
//!
//! With foreign keys on, SQLite's `DROP TABLE` deletes the child rows. Most rebuilds assume that
//! they are off, so the drop runs with them off. Other steps expect the deletion, and restore the
//! rows from a copy. Their old rows have to go, or each would exist twice.
//!
//! The text of a step cannot prove which kind it is. So old rows are deleted only together with
//! the statement that restores them, and only if that changes nothing else: no trigger fires, and
//! each row comes back as it was. Otherwise the step fails, and its author has to decide.

mod outline;

use std::collections::BTreeSet;

use ringlite_replica::rows::Value;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{is_one_of, tokens};

use self::outline::{Action, Outline};

const FOREIGN_KEYS: &str = "foreign_keys";
/// The rows of a table from before the statement that restores it.
const FORMER: &str = "temp.ringlite_former_rows";
/// The tables that a deletion from the table `?1` reaches by cascade.
const DESCENDANTS: &str = r#"
    WITH RECURSIVE reached (name) AS (
        VALUES (?1)
        UNION SELECT lower(child.name)
        FROM reached, main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main')
        WHERE child.type = 'table' AND on_delete = 'CASCADE' AND lower("table") = reached.name
    )
    SELECT name FROM reached WHERE name <> ?1"#;
const CASCADING_COLUMNS: &str =
    "SELECT \"from\" FROM pragma_foreign_key_list(?, 'main') WHERE on_delete = 'CASCADE'";
const COLUMNS_WITHOUT_ROWID: &str = "SELECT name FROM pragma_table_info(?1, 'main') \
    WHERE NOT pk OR (SELECT max(pk) FROM pragma_table_info(?1, 'main')) > 1 \
    OR upper(type) <> 'INTEGER' \
    OR name IN (SELECT \"from\" FROM pragma_foreign_key_list(?1, 'main'))";
const CHILDREN: &str = r#"
    SELECT child.name
    FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main')
    WHERE child.type = 'table' AND lower("table") = ?"#;
const TRIGGER_TEXTS: &str = "
    SELECT sql FROM (SELECT * FROM main.sqlite_schema UNION ALL SELECT * FROM temp.sqlite_schema)
    WHERE type = 'trigger' AND lower(tbl_name) = ?";
const STORED_NAME: &str =
    "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND lower(name) = ?";
const COLUMNS_IN_MAIN: &str = "SELECT name FROM pragma_table_info(?, 'main')";
const COLUMNS_IN_TEMP: &str = "SELECT name FROM pragma_table_info(?, 'temp')";

/// The open transaction of a migration step.
pub trait StepTransaction {
    /// The error of its front end.
    type Error;

    /// Runs one statement, and returns the values of all its rows.
    fn values(
        &self,
        sql: &str,
        parameters: Vec<Value>,
    ) -> impl Future<Output = Result<Vec<Value>, Self::Error>>;

    /// The error with which the step fails for this reason.
    fn rejection(reason: String) -> Self::Error;
}

/// The circumstances in which a statement of a step runs.
#[derive(Clone, Copy, Debug)]
pub struct StepContext {
    /// Whether the step may count on a `DROP TABLE` to delete child rows.
    pub expects_cascades: bool,
    /// Whether a `DROP TABLE` keeps child rows even if the step does not rebuild that table.
    pub keeps_children: bool,
}

/// Surrounds each statement of a step with [`Rebuilds::before`] and [`Rebuilds::after`].
pub struct Rebuilds {
    outline: Outline,
    /// The statements that restore a table whose rows a drop has kept.
    restores: BTreeSet<usize>,
    /// The PRAGMA that switches foreign keys back on after the running statement.
    undo: Option<String>,
    /// If that copies rows into a child table: their number before it.
    rows_before: Option<i64>,
}

impl Rebuilds {
    /// For a step with these statements.
    pub fn new<'a>(statements: impl Iterator<Item = &'a str>) -> Self {
        Self {
            outline: Outline::new(statements),
            restores: BTreeSet::new(),
            undo: None,
            rows_before: None,
        }
    }

    /// The table that the statement at this place drops.
    pub fn dropped_table(&self, place: usize) -> Option<&str> {
        match self.outline.action(place) {
            Action::Drop { table, .. } => Some(table),
            _ => None,
        }
    }

    /// Prepares for the statement at this place.
    ///
    /// # Errors
    /// Those of the transaction.
    pub async fn before<T: StepTransaction>(
        &mut self,
        tx: &T,
        place: usize,
        context: StepContext,
    ) -> Result<(), T::Error> {
        (self.undo, self.rows_before) = (None, None);
        if let Action::Drop { table, schema } = self.outline.action(place) {
            let replacement = self.outline.replacement(place);
            if is_in_main(tx, schema.as_deref(), table).await? {
                let parent = replacement.unwrap_or(table);
                for child in names(tx, DESCENDANTS, table).await? {
                    if context.expects_cascades && count(tx, &in_main(&child)).await? > 0 {
                        (self.restores).extend(self.outline.restore(place, parent, &child));
                    }
                }
                let has_children = !names(tx, CHILDREN, table).await?.is_empty();
                if has_children && parent != table {
                    redirect_children(tx, table, parent).await?;
                } else if has_children
                    && replacement.is_none()
                    && self.outline.is_taken_later(place, table)
                {
                    return Err(T::rejection(format!(
                        "it would give the child tables of {table} to the table that it later \
                         renames to that name. Use another temporary name"
                    )));
                }
            }
            if context.keeps_children || replacement.is_some() {
                self.undo = switch(tx, FOREIGN_KEYS, false).await?;
            }
        } else if let Some(table) = self.restored_table(place) {
            if !set_rows_aside(tx, table).await? {
                self.restores.remove(&place);
            }
        } else if let Some(table) = self.outline.first_copy_into(place)
            && context.expects_cascades
            && !names(tx, CASCADING_COLUMNS, table).await?.is_empty()
        {
            self.rows_before = Some(count(tx, &in_main(table)).await?).filter(|rows| *rows > 0);
        }
        Ok(())
    }

    /// Follows the statement at this place, if it has succeeded.
    ///
    /// # Errors
    /// The step has lost or duplicated child rows, and must be rolled back.
    pub async fn after<T: StepTransaction>(&self, tx: &T, place: usize) -> Result<(), T::Error> {
        run_if_any(tx, self.undo.as_deref()).await?;
        if let Some(table) = self.restored_table(place)
            && !has_its_rows_back(tx, table).await?
        {
            return Err(unclear_restore::<T>(
                table,
                "some would be missing or changed",
            ));
        }
        if let Some((table, rows)) = self.outline.first_copy_into(place).zip(self.rows_before)
            && has_each_row_twice(tx, table, rows).await?
        {
            return Err(T::rejection(format!(
                "it would duplicate every row of {table}. If it restores them after a rebuild, \
                 delete those rows first: Ringlite keeps the child rows of a rebuilt table"
            )));
        }
        Ok(())
    }

    fn restored_table(&self, place: usize) -> Option<&str> {
        match self.outline.action(place) {
            Action::Insert(table) if self.restores.contains(&place) => Some(table),
            _ => None,
        }
    }
}

/// Whether a name refers to an existing table of the main database.
async fn is_in_main<T: StepTransaction>(
    tx: &T,
    schema: Option<&str>,
    table: &str,
) -> Result<bool, T::Error> {
    let is_main = match schema {
        Some(schema) => schema == "main",
        None => names(tx, COLUMNS_IN_TEMP, table).await?.is_empty(),
    };
    Ok(is_main && !names(tx, COLUMNS_IN_MAIN, table).await?.is_empty())
}

/// Points the foreign keys that have followed a table to the name `old` back to its `former` name.
///
/// In legacy mode, a rename changes references only in foreign keys, and only if they are on.
async fn redirect_children<T: StepTransaction>(
    tx: &T,
    old: &str,
    former: &str,
) -> Result<(), T::Error> {
    // The stored name, because the outline has it in lower case.
    let replacement = names(tx, STORED_NAME, former).await?.pop();
    let aside = format!("ringlite_new_{former}");
    let mut renames = vec![(old, former, true), (former, old, false)];
    if let Some(name) = &replacement {
        renames.insert(0, (name, &aside, false));
        renames.push((&aside, name, false));
    }
    let undo_legacy = switch(tx, "legacy_alter_table", true).await?;
    for (from, to, redirects) in renames {
        let undo = switch(tx, FOREIGN_KEYS, redirects).await?;
        let rename = format!("ALTER TABLE {} RENAME TO {}", in_main(from), quoted(to));
        tx.values(&rename, Vec::new()).await?;
        run_if_any(tx, undo.as_deref()).await?;
    }
    run_if_any(tx, undo_legacy.as_deref()).await
}

/// Copies a table to [`FORMER`], and deletes the rows that a cascade can reach. Returns false if
/// there are none.
async fn set_rows_aside<T: StepTransaction>(tx: &T, table: &str) -> Result<bool, T::Error> {
    let keys = names(tx, CASCADING_COLUMNS, table).await?;
    let keys = Vec::from_iter(keys.iter().map(|key| format!("{} NOTNULL", quoted(key))));
    let rows = match keys.is_empty() {
        true => in_main(table),
        false => format!("{} WHERE {}", in_main(table), keys.join(" OR ")),
    };
    if count(tx, &rows).await? == 0 {
        return Ok(false);
    }
    let triggers = names(tx, TRIGGER_TEXTS, table).await?;
    let may_fire = |sql: &String| tokens(sql).any(|word| is_one_of(word, &["INSERT", "DELETE"]));
    if triggers.iter().any(may_fire) {
        return Err(unclear_restore::<T>(table, "that might fire its triggers"));
    }
    let copy = format!("CREATE TABLE {FORMER} AS SELECT * FROM {}", in_main(table));
    tx.values(&copy, Vec::new()).await?;
    let undo = switch(tx, FOREIGN_KEYS, false).await?;
    tx.values(&format!("DELETE FROM {rows}"), Vec::new())
        .await?;
    run_if_any(tx, undo.as_deref()).await.map(|()| true)
}

/// Compares the table with [`FORMER`], and drops that. Only children could notice new rowids.
async fn has_its_rows_back<T: StepTransaction>(tx: &T, table: &str) -> Result<bool, T::Error> {
    let compared = match names(tx, CHILDREN, table).await?.is_empty() {
        true => COLUMNS_WITHOUT_ROWID,
        false => COLUMNS_IN_MAIN,
    };
    let columns = column_list(tx, compared, table).await?;
    let [former, now] = [FORMER, &in_main(table)]
        .map(|rows| format!("SELECT count(*), {columns} FROM {rows} GROUP BY {columns}"));
    let lost = count(tx, &format!("({former} EXCEPT {now})")).await?;
    tx.values(&format!("DROP TABLE {FORMER}"), Vec::new())
        .await?;
    Ok(lost == 0)
}

fn unclear_restore<T: StepTransaction>(table: &str, problem: &str) -> T::Error {
    T::rejection(format!(
        "it seems to restore the rows of {table}, but {problem}. Ringlite keeps the child rows of \
         a rebuilt table. If the INSERT adds to them, move it to a later step. If it is meant to \
         replace them, delete all that have a parent between the copy and the DROP"
    ))
}

/// Sets a PRAGMA. If that changes it, returns the statement that sets it back.
async fn switch<T: StepTransaction>(
    tx: &T,
    name: &str,
    is_on: bool,
) -> Result<Option<String>, T::Error> {
    let pragma = format!("PRAGMA {name}");
    if tx.values(&pragma, Vec::new()).await? == [Value::Integer(is_on.into())] {
        return Ok(None);
    }
    tx.values(&format!("{pragma} = {is_on}"), Vec::new())
        .await?;
    Ok(Some(format!("{pragma} = {}", !is_on)))
}

async fn run_if_any<T: StepTransaction>(tx: &T, sql: Option<&str>) -> Result<(), T::Error> {
    if let Some(sql) = sql {
        tx.values(sql, Vec::new()).await?;
    }
    Ok(())
}

/// Rowids are not compared.
async fn has_each_row_twice<T: StepTransaction>(
    tx: &T,
    table: &str,
    rows_before: i64,
) -> Result<bool, T::Error> {
    if count(tx, &in_main(table)).await? != 2 * rows_before {
        return Ok(false);
    }
    let columns = column_list(tx, COLUMNS_WITHOUT_ROWID, table).await?;
    let table = in_main(table);
    let unpaired = format!("(SELECT 1 FROM {table} GROUP BY {columns} HAVING count(*) % 2)");
    Ok(count(tx, &unpaired).await? == 0)
}

/// The columns that a query about a table returns, as SQL.
async fn column_list<T: StepTransaction>(
    tx: &T,
    sql: &str,
    table: &str,
) -> Result<String, T::Error> {
    let columns = names(tx, sql, table).await?;
    Ok(match columns.is_empty() {
        true => "NULL".to_owned(),
        false => Vec::from_iter(columns.iter().map(|name| quoted(name))).join(", "),
    })
}

/// Runs a query about a table.
async fn names<T: StepTransaction>(
    tx: &T,
    sql: &str,
    table: &str,
) -> Result<Vec<String>, T::Error> {
    let values = tx.values(sql, vec![table.to_owned().into()]).await?;
    let names = values.into_iter().filter_map(|value| match value {
        Value::Text(name) => Some(name),
        _ => None,
    });
    Ok(names.collect())
}

async fn count<T: StepTransaction>(tx: &T, rows: &str) -> Result<i64, T::Error> {
    let sql = format!("SELECT count(*) FROM {rows}");
    Ok(match tx.values(&sql, Vec::new()).await?[..] {
        [Value::Integer(count)] => count,
        _ => 0,
    })
}

fn in_main(table: &str) -> String {
    format!("main.{}", quoted(table))
}

//! Runs the statements of a migration step that rebuilds a table with children.
//!
//! The session's settings decide whether a `DROP TABLE` keeps the child rows, unless the step has
//! renamed the table first. The step may also restore the rows from a copy: see [`restore`].

mod outline;
mod restore;
mod rollbacks;

use std::sync::Arc;

use ringlite_replica::rows::Value;
use ringlite_syntax::literal::quoted;

use self::outline::{Action, Outline};
use self::restore::{Restore, Restores};

const FOREIGN_KEYS: &str = "foreign_keys";
/// The tables that a deletion from the table `?1` reaches by cascade.
const DESCENDANTS: &str = r#"
    WITH RECURSIVE reached (name) AS (
        VALUES (?1)
        UNION SELECT lower(child.name)
        FROM reached, main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main')
        WHERE child.type = 'table' AND on_delete = 'CASCADE' AND lower("table") = reached.name
    )
    SELECT name FROM reached WHERE name <> ?1"#;
/// Pairs of a parent and a column.
const CASCADING_KEYS: &str = r#"
    SELECT lower("table"), "from" FROM pragma_foreign_key_list(?, 'main')
    WHERE on_delete = 'CASCADE'"#;
const CHILDREN: &str = r#"
    SELECT lower(child.name)
    FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main')
    WHERE child.type = 'table' AND lower("table") = ?"#;
const STORED_NAME: &str =
    "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND lower(name) = ?";
const COLUMNS_IN_MAIN: &str = "SELECT name FROM pragma_table_info(?, 'main')";
const COLUMNS_IN_TEMP: &str = "SELECT name FROM pragma_table_info(?, 'temp')";

/// The open transaction of a migration step, at one of its statements.
pub trait StepTransaction {
    /// The error of its front end.
    type Error;

    /// Runs the step's statement. It may be called again after a rollback to a savepoint.
    fn run_statement(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Runs another statement, and returns the values of all its rows.
    fn values(
        &self,
        sql: &str,
        parameters: Vec<Value>,
    ) -> impl Future<Output = Result<Vec<Value>, Self::Error>>;

    /// Whether a statement has failed with `SQLITE_CONSTRAINT`.
    fn violates_constraint(error: &Self::Error) -> bool;

    /// The error with which the step fails for this reason.
    fn rejection(reason: String) -> Self::Error;
}

/// The circumstances in which a statement of a step runs.
#[derive(Clone, Copy, Debug)]
pub struct StepContext {
    /// Whether the step may count on a `DROP TABLE` to delete child rows.
    pub expects_cascades: bool,
    /// Whether a `DROP TABLE` runs with foreign keys off.
    pub keeps_children: bool,
}

/// Runs the statements of a step.
pub struct Rebuilds {
    outline: Outline,
    restores: Arc<Restores>,
    /// What `restores` was before each statement that has run.
    earlier: Vec<Arc<Restores>>,
}

impl Rebuilds {
    /// For a step with these statements.
    pub fn new<'a>(statements: impl Iterator<Item = &'a str>) -> Self {
        Self {
            outline: Outline::new(statements),
            restores: Arc::default(),
            earlier: Vec::new(),
        }
    }

    /// The table that the statement at this place drops.
    pub fn dropped_table(&self, place: usize) -> Option<&str> {
        match self.outline.action(place) {
            Action::Drop { table, .. } => Some(table),
            _ => None,
        }
    }

    /// Runs the statement at this place: the next one, or an earlier one to retry a transaction.
    ///
    /// # Errors
    /// Those of the transaction, or a rejection of the step. Either way it must be rolled back.
    pub async fn run<T: StepTransaction>(
        &mut self,
        tx: &T,
        place: usize,
        context: StepContext,
    ) -> Result<(), T::Error> {
        self.return_to(place);
        self.earlier.resize(place + 1, Arc::clone(&self.restores));
        self.run_action(tx, place, context).await?;
        if self.outline.is_last(place) {
            Arc::make_mut(&mut self.restores).check_keys(tx).await?;
        }
        Ok(())
    }

    async fn run_action<T: StepTransaction>(
        &mut self,
        tx: &T,
        place: usize,
        context: StepContext,
    ) -> Result<(), T::Error> {
        match self.outline.action(place).clone() {
            Action::Drop { table, schema } => {
                let mut keeps_children = context.keeps_children;
                if is_in_main(tx, schema.as_deref(), &table).await? {
                    if context.expects_cascades {
                        self.expect_restores(tx, place, &table).await?;
                    }
                    keeps_children |= self.redirect_if_renamed(tx, place, &table).await?;
                }
                match keeps_children {
                    true => without_foreign_keys(tx, tx.run_statement()).await?,
                    false => tx.run_statement().await?,
                }
                (Arc::make_mut(&mut self.restores).forget_deleted(tx, place)).await
            }
            Action::Insert(table) if self.restores.has(place) => {
                (Arc::make_mut(&mut self.restores).run(tx, &table, place)).await
            }
            Action::Insert(table) => self.restores.insert(tx, &table, place).await,
            Action::Rename { from, to } => {
                Arc::make_mut(&mut self.restores).rename(&from, &to);
                tx.run_statement().await
            }
            Action::Commit => {
                Arc::make_mut(&mut self.restores).check_keys(tx).await?;
                tx.run_statement().await
            }
            Action::Rollback(start) => {
                self.return_to(start);
                tx.run_statement().await
            }
            _ => tx.run_statement().await,
        }
    }

    /// Forgets the drops and restores from this place on, because they are rolled back.
    fn return_to(&mut self, place: usize) {
        if let Some(earlier) = self.earlier.get(place) {
            self.restores = Arc::clone(earlier);
        }
    }

    /// Notes the inserts that may restore the children of a table.
    async fn expect_restores<T: StepTransaction>(
        &mut self,
        tx: &T,
        place: usize,
        table: &str,
    ) -> Result<(), T::Error> {
        let parent = self.outline.replacement(place).unwrap_or(table);
        let descendants = names(tx, DESCENDANTS, table).await?;
        Arc::make_mut(&mut self.restores).keep(&descendants);
        let emptied = [&descendants[..], &[table.to_owned()]].concat();
        for child in descendants {
            let inserts = self.outline.restores(place, parent, &child);
            if inserts.is_empty() {
                continue;
            }
            let rows_kept = count(tx, &in_main(&child)).await?;
            let rows_due = count_cascading(tx, &child, &emptied).await?;
            for (at, is_from_plain_copy) in inserts.into_iter().filter(|_| rows_due > 0) {
                let restore = Restore {
                    drop: place,
                    child: child.clone(),
                    rows_kept,
                    rows_due,
                    is_from_plain_copy,
                };
                Arc::make_mut(&mut self.restores).expect(at, restore);
            }
        }
        Ok(())
    }

    /// If the step has renamed the table and replaces it, points its children to the replacement.
    /// Returns true if so. SQLite would leave them without a parent table.
    async fn redirect_if_renamed<T: StepTransaction>(
        &self,
        tx: &T,
        place: usize,
        table: &str,
    ) -> Result<bool, T::Error> {
        let children = names(tx, CHILDREN, table).await?;
        match self.outline.replacement(place) {
            Some(parent) if parent != table && !children.is_empty() => {
                redirect_children(tx, table, parent).await.map(|()| true)
            }
            None if self.outline.is_taken_later(place, table)
                && (children.iter()).any(|it| !self.outline.is_dropped_later(place, it)) =>
            {
                Err(T::rejection(format!(
                    "it would give the child tables of {table} to the table that it later renames \
                     to that name. Use another temporary name"
                )))
            }
            _ => Ok(false),
        }
    }
}

/// The number of rows that have a cascading key to one of the `parents`.
async fn count_cascading<T: StepTransaction>(
    tx: &T,
    table: &str,
    parents: &[String],
) -> Result<i64, T::Error> {
    let mut rows = format!("{} WHERE 0", in_main(table));
    for key in names(tx, CASCADING_KEYS, table).await?.chunks_exact(2) {
        if parents.contains(&key[0]) {
            rows += &format!(" OR {} NOTNULL", quoted(&key[1]));
        }
    }
    count(tx, &rows).await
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

async fn without_foreign_keys<T: StepTransaction, R>(
    tx: &T,
    work: impl Future<Output = Result<R, T::Error>>,
) -> Result<R, T::Error> {
    let undo = switch(tx, FOREIGN_KEYS, false).await?;
    let result = work.await?;
    run_if_any(tx, undo.as_deref()).await.map(|()| result)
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

//! Runs the statements of a migration step that rebuilds a table with children.
//!
//! The session's settings decide whether a `DROP TABLE` keeps the child rows, unless the step has
//! renamed the table first. No other statement is changed or skipped, because the text of a step
//! cannot show whether an insert is meant to restore the kept rows or to add to them.

mod outline;

use ringlite_replica::Error;
use ringlite_replica::rows::Value;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use self::outline::{Action, Outline};

const FOREIGN_KEYS: &str = "foreign_keys";
const CASCADING_KEYS: &str =
    r#"SELECT "from" FROM pragma_foreign_key_list(?, 'main') WHERE on_delete = 'CASCADE'"#;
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

    /// Runs the step's statement.
    fn run_statement(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Runs another statement, and returns the values of all its rows.
    fn values(
        &self,
        sql: &str,
        parameters: Vec<Value>,
    ) -> impl Future<Output = Result<Vec<Value>, Self::Error>>;

    /// Ringlite's error within one of the front end.
    fn cause(error: &Self::Error) -> Option<&Error>;

    /// The front end's error with this cause.
    fn error(cause: Error) -> Self::Error;
}

/// Runs the statements of a step.
pub struct Rebuilds {
    outline: Outline,
}

impl Rebuilds {
    /// For a step with these statements.
    pub fn new<'a>(statements: impl Iterator<Item = &'a str>) -> Self {
        Self {
            outline: Outline::new(statements),
        }
    }

    /// The table that the statement at this place drops.
    pub fn dropped_table(&self, place: usize) -> Option<&str> {
        match self.outline.action(place) {
            Action::Drop { table, .. } => Some(table),
            _ => None,
        }
    }

    /// Runs the statement at this place. With `keeps_children`, a `DROP TABLE` runs with foreign
    /// keys off.
    ///
    /// # Errors
    /// Those of the transaction, or a rejection of the step. Either way it must be rolled back.
    pub async fn run<T: StepTransaction>(
        &self,
        tx: &T,
        place: usize,
        keeps_children: bool,
    ) -> Result<(), T::Error> {
        match self.outline.action(place) {
            Action::Drop { table, schema } => {
                let is_redirected = is_in_main(tx, schema.as_deref(), table).await?
                    && self.redirect_if_renamed(tx, place, table).await?;
                match keeps_children || is_redirected {
                    true => run_without_foreign_keys(tx).await,
                    false => tx.run_statement().await,
                }
            }
            Action::Insert(table) => match tx.run_statement().await {
                Ok(()) => Ok(()),
                Err(error) => Err(self.explain_conflict(tx, place, table, error).await),
            },
            _ => tx.run_statement().await,
        }
    }

    /// Adds advice to the error of an insert that may have met the rows which a rebuild has kept.
    async fn explain_conflict<T: StepTransaction>(
        &self,
        tx: &T,
        place: usize,
        table: &str,
        error: T::Error,
    ) -> T::Error {
        let Some(cause) = T::cause(&error).filter(|it| it.is_unique_violation()) else {
            return error;
        };
        if !self.outline.rebuilds_another_before(place, table) {
            return error;
        }
        // The query fails if the conflict has rolled back the transaction.
        if (names(tx, CASCADING_KEYS, table).await).is_ok_and(|keys| keys.is_empty()) {
            return error;
        }
        T::error(Error::Sqlite {
            code: cause.code(),
            message: format!(
                "{cause}. By default, Ringlite keeps the child rows of a rebuilt table. If this \
                 insert restores the rows of {table}, remove it. To replace them instead, first \
                 delete them, which also deletes their own children"
            ),
        })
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
                let reason = format!(
                    "it would give the child tables of {table} to the table that it later renames \
                     to that name. Use another temporary name"
                );
                Err(T::error(Error::misuse(ffi::SQLITE_ABORT, reason)))
            }
            _ => Ok(false),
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

async fn run_without_foreign_keys<T: StepTransaction>(tx: &T) -> Result<(), T::Error> {
    let undo = switch(tx, FOREIGN_KEYS, false).await?;
    tx.run_statement().await?;
    run_if_any(tx, undo.as_deref()).await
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

fn in_main(table: &str) -> String {
    format!("main.{}", quoted(table))
}

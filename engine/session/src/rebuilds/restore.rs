//! Runs an insert that may restore child rows, which a drop has kept unlike in SQLite.
//!
//! The text of a step cannot prove that it is a restore, so no kept row is ever deleted for it. The
//! insert is tried on the emptied table, and rolled back. If that brings only rows which the table
//! already has, the insert is skipped. Otherwise it adds to them, unless it takes its rows from a
//! plain copy of them. Then either result could be wrong, and the step's author has to decide.

use std::collections::BTreeMap;

use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{is_one_of, tokens};

use super::{
    COLUMNS_IN_MAIN, FOREIGN_KEYS, StepTransaction, count, in_main, names, run_if_any, switch,
};

const SAVEPOINT: &str = "ringlite_restore";
const KEPT: &str = "temp.ringlite_kept_rows";
const TRIGGER_TEXTS: &str = "
    SELECT sql FROM (SELECT * FROM main.sqlite_schema UNION ALL SELECT * FROM temp.sqlite_schema)
    WHERE type = 'trigger' AND lower(tbl_name) = ?";

pub(super) struct Restore {
    /// The name of the table at the drop.
    child: String,
    /// The number of its rows at the drop.
    rows_kept: i64,
    /// How many of those SQLite would have deleted.
    rows_due: i64,
    is_from_plain_copy: bool,
    /// How many of them the insert would have brought back, if it was skipped.
    rows_skipped: i64,
}

impl Restore {
    pub(super) fn new(
        child: &str,
        rows_kept: i64,
        rows_due: i64,
        is_from_plain_copy: bool,
    ) -> Self {
        Self {
            child: child.to_owned(),
            rows_kept,
            rows_due,
            is_from_plain_copy,
            rows_skipped: 0,
        }
    }
}

/// What an insert does to the table with its kept rows.
#[derive(PartialEq, Eq)]
enum Effect {
    Nothing,
    Replaces,
    Adds,
}

/// What it brings to the emptied table.
enum Rows {
    Nothing,
    /// This many of the kept rows.
    Kept(i64),
    Other,
}

/// Runs or skips the insert at this place.
pub(super) async fn run<T: StepTransaction>(
    tx: &T,
    table: &str,
    place: usize,
    restores: &mut BTreeMap<usize, Restore>,
) -> Result<(), T::Error> {
    let (restore, rows) = (&restores[&place], count(tx, &in_main(table)).await?);
    // The step has deleted rows itself, or its drop has cascaded.
    if rows < restore.rows_kept {
        return tx.run_statement().await;
    }
    execute(tx, &format!("SAVEPOINT {SAVEPOINT}")).await?;
    let effect = insert(tx, table, rows).await;
    if matches!(effect, Ok(Effect::Replaces)) {
        return execute(tx, &format!("RELEASE {SAVEPOINT}")).await;
    }
    let has_no_effect = roll_back(tx, effect)
        .await?
        .is_ok_and(|it| it == Effect::Nothing);
    let undo = switch(tx, FOREIGN_KEYS, false).await?;
    let brought = roll_back(tx, insert_into_emptied(tx, table).await).await?;
    run_if_any(tx, undo.as_deref()).await?;
    execute(tx, &format!("RELEASE {SAVEPOINT}")).await?;
    match brought {
        Ok(Rows::Kept(rows)) if !has_no_effect => {
            restores
                .entry(place)
                .and_modify(|it| it.rows_skipped = rows);
            check_skipped(tx, table, place, restores).await
        }
        Ok(Rows::Other) if restore.is_from_plain_copy => {
            Err(unclear::<T>(table, "some would be changed"))
        }
        Err(error) if restore.is_from_plain_copy && !has_no_effect => Err(error),
        _ => tx.run_statement().await,
    }
}

async fn insert<T: StepTransaction>(tx: &T, table: &str, rows: i64) -> Result<Effect, T::Error> {
    tx.run_statement().await?;
    if count(tx, &in_main(table)).await? > rows {
        return Ok(Effect::Adds);
    }
    Ok(match count(tx, "(SELECT 1 WHERE changes())").await? {
        0 => Effect::Nothing,
        _ => Effect::Replaces,
    })
}

async fn insert_into_emptied<T: StepTransaction>(tx: &T, table: &str) -> Result<Rows, T::Error> {
    let (columns, table) = (names(tx, COLUMNS_IN_MAIN, table).await?, in_main(table));
    execute(tx, &format!("CREATE TABLE {KEPT} AS SELECT * FROM {table}")).await?;
    execute(tx, &format!("DELETE FROM {table}")).await?;
    tx.run_statement().await?;
    // Equal rows are numbered, so that each has to match a row of its own.
    let binary = |name: &String| format!("{} COLLATE BINARY", quoted(name));
    let columns = Vec::from_iter(columns.iter().map(binary)).join(", ");
    let [brought, kept] = [&table, KEPT].map(|rows| {
        format!("SELECT {columns}, row_number() OVER (PARTITION BY {columns}) FROM {rows}")
    });
    let other = count(tx, &format!("({brought} EXCEPT {kept})")).await?;
    Ok(match (count(tx, &table).await?, other) {
        (0, _) => Rows::Nothing,
        (rows, 0) => Rows::Kept(rows),
        _ => Rows::Other,
    })
}

/// Fails if the table's restores, being skipped, leave another result than in SQLite.
async fn check_skipped<T: StepTransaction>(
    tx: &T,
    table: &str,
    place: usize,
    restores: &BTreeMap<usize, Restore>,
) -> Result<(), T::Error> {
    let triggers = names(tx, TRIGGER_TEXTS, table).await?;
    let may_fire = |sql: &String| tokens(sql).any(|word| is_one_of(word, &["INSERT", "DELETE"]));
    if triggers.iter().any(may_fire) {
        return Err(unclear::<T>(table, "that might fire its triggers"));
    }
    let this = &restores[&place];
    let parts = || restores.iter().filter(|(_, it)| it.child == this.child);
    let is_last = parts().all(|(at, _)| *at <= place);
    if is_last && parts().map(|(_, it)| it.rows_skipped).sum::<i64>() < this.rows_due {
        return Err(unclear::<T>(table, "some would be missing"));
    }
    Ok(())
}

/// Undoes a trial, and returns its result. If its error has ended the transaction, fails with that.
async fn roll_back<T: StepTransaction, R>(
    tx: &T,
    result: Result<R, T::Error>,
) -> Result<Result<R, T::Error>, T::Error> {
    match execute(tx, &format!("ROLLBACK TO {SAVEPOINT}")).await {
        Ok(()) => Ok(result),
        Err(error) => result.and(Err(error)),
    }
}

async fn execute<T: StepTransaction>(tx: &T, sql: &str) -> Result<(), T::Error> {
    tx.values(sql, Vec::new()).await.map(drop)
}

fn unclear<T: StepTransaction>(table: &str, problem: &str) -> T::Error {
    T::rejection(format!(
        "it seems to restore the rows of {table}, but {problem}. Ringlite keeps the child rows of \
         a rebuilt table. If the INSERT adds to them, move it to a later step. If it is meant to \
         replace them, first delete them from {table}"
    ))
}

//! Runs an insert that may restore child rows, which a drop has kept unlike in SQLite.
//!
//! The text of a step cannot prove that it is a restore, so no kept row is ever deleted for it. The
//! insert is tried on the emptied table, and rolled back. If that brings only rows which the table
//! already has, the insert is skipped. Otherwise it adds to them, unless it brings a whole plain
//! copy of them. Then either result could be wrong, and the step's author has to decide.

use std::collections::{BTreeMap, BTreeSet};

use ringlite_syntax::literal::quoted;
use ringlite_syntax::tokens::{is_one_of, tokens};

use super::{
    COLUMNS_IN_MAIN, DESCENDANTS, StepTransaction, count, in_main, names, without_foreign_keys,
};

const SAVEPOINT: &str = "ringlite_restore";
const KEPT: &str = "temp.ringlite_kept_rows";
/// The commit itself deals with the children of a table that is dropped for good.
const PARENT_WITHOUT_MATCH: &str = "
    SELECT parent FROM pragma_foreign_key_check(?, 'main')
    WHERE lower(parent) IN (SELECT lower(name) FROM main.sqlite_schema) LIMIT 1";
const TRIGGER_TEXTS: &str = "
    SELECT sql FROM (SELECT * FROM main.sqlite_schema UNION ALL SELECT * FROM temp.sqlite_schema)
    WHERE type = 'trigger' AND lower(tbl_name) = ?";

/// What is known at a drop about a later insert.
#[derive(Clone)]
pub(super) struct Restore {
    /// The place of the drop.
    pub(super) drop: usize,
    /// The name of the table at that time.
    pub(super) child: String,
    pub(super) rows_kept: i64,
    /// How many of them have a key through which SQLite's drop would have cascaded.
    pub(super) rows_due: i64,
    pub(super) is_from_plain_copy: bool,
}

/// What a trial shows about such an insert.
enum Trial {
    /// It is no restore, has no rows, or violates a constraint.
    Adds,
    /// It would bring back this many of the kept rows.
    Restores(i64),
    /// It ignores or replaces the kept rows, so it does not count on their deletion.
    Overwrites,
    /// It seems to be a restore, but cannot be skipped for this reason.
    Unclear(&'static str),
}

/// What has become of such an insert.
#[derive(Clone, Copy)]
enum Outcome {
    /// It has added this many rows from a plain copy.
    Ran(i64),
    /// It would have brought back this many of the kept rows.
    Skipped(i64),
}

#[derive(Clone, Default)]
pub(super) struct Restores {
    /// The inserts that may restore kept rows, by their places.
    inserts: BTreeMap<usize, (Restore, Option<Outcome>)>,
    /// The tables into which the open transaction has skipped an insert.
    skipped: BTreeSet<String>,
    /// The tables that may have rows which they would not have in SQLite.
    kept: BTreeSet<String>,
}

impl Restores {
    pub(super) fn expect(&mut self, place: usize, restore: Restore) {
        self.inserts.insert(place, (restore, None));
    }

    /// Notes the tables that a drop would have reached in SQLite.
    pub(super) fn keep(&mut self, tables: &[String]) {
        self.kept.extend(tables.iter().cloned());
    }

    /// The old name stays too, because the step may copy the rows to a new table of that name.
    pub(super) fn rename(&mut self, from: &str, to: &str) {
        for tables in [&mut self.skipped, &mut self.kept] {
            if tables.contains(from) {
                tables.insert(to.to_owned());
            }
        }
    }

    pub(super) fn has(&self, place: usize) -> bool {
        self.inserts.contains_key(&place)
    }

    /// Follows the drop at this place, which may have deleted the rows after all.
    pub(super) async fn forget_deleted<T: StepTransaction>(
        &mut self,
        tx: &T,
        place: usize,
    ) -> Result<(), T::Error> {
        let restores = self.inserts.values().map(|(restore, _)| restore);
        let kept = restores.filter(|it| it.drop == place);
        let kept = BTreeMap::from_iter(kept.map(|it| (it.child.clone(), it.rows_kept)));
        for (child, rows) in kept {
            if count(tx, &in_main(&child)).await? < rows {
                self.forget(&child);
            }
        }
        Ok(())
    }

    fn forget(&mut self, child: &str) {
        self.inserts
            .retain(|_, (restore, _)| restore.child != child);
    }

    /// Runs or skips the insert at this place.
    pub(super) async fn run<T: StepTransaction>(
        &mut self,
        tx: &T,
        table: &str,
        place: usize,
    ) -> Result<(), T::Error> {
        let (restore, rows) = (&self.inserts[&place].0, count(tx, &in_main(table)).await?);
        let (child, rows_due) = (restore.child.clone(), restore.rows_due);
        if rows < restore.rows_kept {
            // The step has deleted rows itself.
            self.forget(&child);
            return self.insert(tx, table, place).await;
        }
        // Foreign keys are off, so that emptying the table does not reach its children.
        let outcome = match without_foreign_keys(tx, trial(tx, table, rows, restore)).await? {
            Trial::Adds => {
                self.insert(tx, table, place).await?;
                let added = count(tx, &in_main(table)).await? - rows;
                Outcome::Ran(if restore.is_from_plain_copy { added } else { 0 })
            }
            Trial::Restores(rows) => {
                self.skipped.insert(table.to_owned());
                Outcome::Skipped(rows)
            }
            Trial::Overwrites => {
                self.forget(&child);
                return self.insert(tx, table, place).await;
            }
            Trial::Unclear(problem) => return Err(unclear::<T>(table, place, problem)),
        };
        self.inserts
            .entry(place)
            .and_modify(|it| it.1 = Some(outcome));
        let (mut rows_back, mut rows_copied, mut is_last) = (0, 0, true);
        for (_, outcome) in self.inserts.values().filter(|(it, _)| it.child == child) {
            match outcome {
                Some(Outcome::Skipped(rows)) => rows_back += rows,
                Some(Outcome::Ran(rows)) => rows_copied += rows,
                None => is_last = false,
            }
        }
        if rows_back >= rows_due {
            // The restore is complete, so later inserts add to it.
            self.kept.remove(table);
            self.forget(&child);
        } else if rows_back + rows_copied >= rows_due {
            return Err(unclear::<T>(table, place, "its parts would duplicate them"));
        } else if is_last && rows_back > 0 {
            return Err(unclear::<T>(table, place, "some would be missing"));
        }
        Ok(())
    }

    /// Runs an insert. If it replaces kept rows, that must not delete what the step has restored.
    pub(super) async fn insert<T: StepTransaction>(
        &self,
        tx: &T,
        table: &str,
        place: usize,
    ) -> Result<(), T::Error> {
        if self.skipped.is_empty() || !self.kept.contains(table) {
            return tx.run_statement().await;
        }
        let mut restored = Vec::new();
        for name in [names(tx, DESCENDANTS, table).await?, vec![table.to_owned()]].concat() {
            if self.skipped.contains(&name) {
                restored.push((count(tx, &in_main(&name)).await?, name));
            }
        }
        tx.run_statement().await?;
        for (rows, name) in restored {
            if count(tx, &in_main(&name)).await? < rows {
                let problem = format!("that would delete the restored rows of {name}");
                return Err(unclear::<T>(table, place, &problem));
            }
        }
        Ok(())
    }

    /// Before a commit, checks the foreign keys that the skipped inserts would have checked.
    pub(super) async fn check_keys<T: StepTransaction>(&mut self, tx: &T) -> Result<(), T::Error> {
        for table in std::mem::take(&mut self.skipped) {
            if !names(tx, COLUMNS_IN_MAIN, &table).await?.is_empty()
                && let Some(parent) = names(tx, PARENT_WITHOUT_MATCH, &table).await?.pop()
            {
                return Err(T::rejection(format!(
                    "it restores rows of {table} whose FOREIGN KEY has no match in {parent}"
                )));
            }
        }
        Ok(())
    }
}

/// Tries the insert into a table with this many rows, and rolls it back.
async fn trial<T: StepTransaction>(
    tx: &T,
    table: &str,
    rows: i64,
    restore: &Restore,
) -> Result<Trial, T::Error> {
    execute(tx, &format!("SAVEPOINT {SAVEPOINT}")).await?;
    let inserted = tx.run_statement().await;
    let added = match inserted {
        Ok(()) => Some(count(tx, &in_main(table)).await? - rows),
        Err(_) => None,
    };
    if let Err(error) = roll_back(tx).await {
        // The insert's error has ended the transaction.
        return inserted.and(Err(error));
    }
    let adds_nothing = added.is_some_and(|added| added <= 0);
    let is_partial = added.is_some_and(|added| added < restore.rows_due);
    let trial = if is_partial && !adds_nothing && !restore.is_from_plain_copy {
        Trial::Adds
    } else if has_triggers(tx, table).await? {
        Trial::Unclear("a trigger of that table contains INSERT or DELETE")
    } else {
        match trial_in_emptied(tx, table).await? {
            Trial::Restores(_) | Trial::Unclear(_) if adds_nothing => Trial::Overwrites,
            trial => trial,
        }
    };
    roll_back(tx).await?;
    execute(tx, &format!("RELEASE {SAVEPOINT}")).await?;
    Ok(match trial {
        Trial::Unclear(_) if is_partial || !restore.is_from_plain_copy => Trial::Adds,
        trial => trial,
    })
}

/// Runs the insert on the emptied table, as SQLite would, and compares its rows with the kept ones.
async fn trial_in_emptied<T: StepTransaction>(tx: &T, table: &str) -> Result<Trial, T::Error> {
    let (columns, table) = (names(tx, COLUMNS_IN_MAIN, table).await?, in_main(table));
    execute(tx, &format!("CREATE TABLE {KEPT} AS SELECT * FROM {table}")).await?;
    execute(tx, &format!("DELETE FROM {table}")).await?;
    match tx.run_statement().await {
        Err(error) if T::violates_constraint(&error) => {
            // This fails if the error has ended the transaction.
            let undone = roll_back(tx).await;
            return undone.map(|()| Trial::Adds).map_err(|_| error);
        }
        result => result?,
    }
    // Equal rows are numbered, so that each has to match a row of its own.
    let binary = |name: &String| format!("{0} COLLATE BINARY, typeof({0})", quoted(name));
    let columns = Vec::from_iter(columns.iter().map(binary)).join(", ");
    let [inserted, kept] = [&table, KEPT].map(|rows| {
        format!("SELECT {columns}, row_number() OVER (PARTITION BY {columns}) FROM {rows}")
    });
    let others = count(tx, &format!("({inserted} EXCEPT {kept})")).await?;
    Ok(match count(tx, &table).await? {
        0 => Trial::Adds,
        rows if others == 0 => Trial::Restores(rows),
        _ => Trial::Unclear("some would be changed"),
    })
}

/// Whether deleting or inserting rows may fire a trigger.
async fn has_triggers<T: StepTransaction>(tx: &T, table: &str) -> Result<bool, T::Error> {
    let may_fire = |sql: &String| tokens(sql).any(|word| is_one_of(word, &["INSERT", "DELETE"]));
    Ok(names(tx, TRIGGER_TEXTS, table).await?.iter().any(may_fire))
}

async fn roll_back<T: StepTransaction>(tx: &T) -> Result<(), T::Error> {
    execute(tx, &format!("ROLLBACK TO {SAVEPOINT}")).await
}

async fn execute<T: StepTransaction>(tx: &T, sql: &str) -> Result<(), T::Error> {
    tx.values(sql, Vec::new()).await.map(drop)
}

fn unclear<T: StepTransaction>(table: &str, place: usize, problem: &str) -> T::Error {
    T::rejection(format!(
        "it seems to restore the rows of {table} in statement {}, but {problem}. Ringlite keeps \
         the child rows of a rebuilt table. If the INSERT adds to them, move it to a later step. \
         If it is meant to replace them, first delete them from {table} with foreign keys off",
        place + 1
    ))
}

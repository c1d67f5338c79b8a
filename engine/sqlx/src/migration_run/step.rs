//! Runs one migration statement by statement, so that each of its transactions is fenced by the
//! lock, and can be retried after a leader change.

use std::time::Instant;

use ringlite_syntax::statement_text::{
    calls_function, controls_transaction, ends_transaction, first_keyword,
};
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use ringlite_types::pragmas::{Setting, Settings};
use ringlite_types::{RowLimit, Source, Value, Work};
use sqlx_core::Error;
use sqlx_core::migrate::{MigrateError, Migration};

use super::history::{History, State};
use super::lock::{Carried, Lock};
use super::settings::SavedSettings;
use super::waiting::{Waiting, aborted};
use crate::plan::{self, Plan, StepKind};
use crate::session::Session;

const SAVEPOINT: &str = "_sqlx_migration";
/// The PRAGMAs whose values are stored in the database.
const STORED: [&str; 4] = [
    "user_version",
    "application_id",
    "capture_changes",
    "change_retention",
];
/// Those that may take long.
const CHECKS: [&str; 3] = ["foreign_key_check", "integrity_check", "quick_check"];
const COUNTS: [&str; 3] = ["last_insert_rowid", "changes", "total_changes"];
/// The temporary objects whose loss no statement would notice: triggers, and those that hide a
/// permanent one.
const SILENT_TEMPORARIES: &str = "SELECT name FROM temp.sqlite_schema WHERE type = 'trigger' \
    OR type <> 'index' AND name NOT GLOB 'sqlite_*' \
    AND name COLLATE NOCASE IN (SELECT name FROM main.sqlite_schema)";
const DISCARDED_ROWS: RowLimit = RowLimit::Batches { bytes: 256 << 10 };

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Apply,
    Skip,
    Revert,
}

/// A point between two transactions, from which the step can continue.
#[derive(Clone, Copy, Default)]
struct Progress {
    statements: usize,
    settings: Settings,
}

pub(super) struct Step<'a> {
    session: &'a Session,
    history: History<'a>,
    lock: &'a mut Lock,
    waiting: &'a Waiting,
    original: SavedSettings,
    migration: &'a Migration,
    action: Action,
    plan: Plan,
    /// Whether it may commit before its end, and so needs a claim.
    has_parts: bool,
    /// Whether it is known to have its claim, at least in the open transaction.
    is_claimed: bool,
    committed: Progress,
    /// The last choice outside a transaction. No other reaches later steps.
    foreign_keys: Option<bool>,
    /// The [`SILENT_TEMPORARIES`] that the connection had before it.
    temporaries: Vec<Value>,
    started: Instant,
}

impl<'a> Step<'a> {
    pub(super) fn new(
        history: History<'a>,
        lock: &'a mut Lock,
        waiting: &'a Waiting,
        original: SavedSettings,
        migration: &'a Migration,
        action: Action,
    ) -> Result<Self, MigrateError> {
        let failed = |error| MigrateError::ExecuteMigration(error, migration.version);
        let sql = if action == Action::Skip {
            ""
        } else {
            migration.sql.as_str()
        };
        let (commits, settings) = (ends_transaction(sql), history.session.settings());
        if commits && waiting.is_nested() {
            let what = "it would end the caller's transaction: run the migrations outside of one";
            return Err(failed(aborted(what.to_owned())));
        }
        let plan = plan::plan(sql).map_err(failed)?;
        Ok(Self {
            session: history.session,
            history,
            lock,
            waiting,
            original,
            migration,
            action,
            plan,
            has_parts: commits || migration.no_tx,
            is_claimed: false,
            committed: Progress {
                settings,
                ..Progress::default()
            },
            foreign_keys: settings.foreign_keys(),
            temporaries: Vec::new(),
            started: Instant::now(),
        })
    }

    /// Fails with `Dirty` if another service has claimed it. It leaves no transaction open.
    pub(super) async fn run(mut self) -> Result<(), MigrateError> {
        loop {
            let result = self.attempt().await;
            if let Err(MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _)) =
                &result
                && self.waiting.retries_after(error).await
                && self.may_resume().await
            {
                continue;
            }
            if !matches!(result, Ok(true)) {
                self.roll_back().await;
            }
            result?;
            let lasting = self.lasting_settings();
            return Ok(self.waiting.retry(|| lasting.restore(self.session)).await?);
        }
    }

    /// The settings for the next step.
    fn lasting_settings(&self) -> SavedSettings {
        (self.original).then_with_foreign_keys(self.session.settings(), self.foreign_keys)
    }

    /// A rollback does not restore the counts of the last committed statement.
    async fn may_resume(&self) -> bool {
        let (done, rest) = self.plan.split_at(self.committed.statements);
        if !done.iter().any(may_write) {
            return true;
        }
        // A statement may call them through a trigger, a view or a default.
        let definitions = || self.session.rows("SELECT sql FROM main.sqlite_schema");
        let calls = |sql: &Value| matches!(sql, Value::Text(sql) if calls_function(sql, &COUNTS));
        !rest.iter().any(|it| calls_function(&it.sql, &COUNTS))
            && (self.waiting.retry(definitions).await)
                .is_ok_and(|rows| !rows.iter().flatten().any(calls))
    }

    /// Another run may continue after this step, and would lack what it has left on the connection.
    async fn check_temporaries(&self) -> Result<(), MigrateError> {
        let found = self.session.rows(SILENT_TEMPORARIES).await?.concat();
        let Some(Value::Text(name)) = found.iter().find(|it| !self.temporaries.contains(it)) else {
            return Ok(());
        };
        let what = format!(
            "a run that continues after a failure would silently lack the temporary object \
             {name:?}: drop it in this step"
        );
        let version = self.migration.version;
        Err(MigrateError::ExecuteMigration(aborted(what), version))
    }

    /// Runs the statements that have not committed. Returns false if another service has done so.
    async fn attempt(&mut self) -> Result<bool, MigrateError> {
        self.is_claimed = false;
        self.original
            .then(self.committed.settings)
            .restore(self.session)
            .await?;
        if self.committed.statements == 0 {
            self.begin().await?;
            if !self.is_due().await? {
                return Ok(false);
            }
            self.temporaries = self.session.rows(SILENT_TEMPORARIES).await?.concat();
            if self.migration.no_tx && !self.waiting.is_nested() {
                self.commit().await?;
            }
        }
        for place in self.committed.statements..self.plan.len() {
            if !self.run_statement(place).await? {
                return Ok(false);
            }
            if !self.session.in_transaction() {
                self.committed = Progress {
                    statements: place + 1,
                    settings: self.session.settings(),
                };
            }
        }
        if !self.session.in_transaction() {
            self.begin().await?;
        }
        self.check_temporaries().await?;
        let nanoseconds = self.started.elapsed().as_nanos();
        match self.action {
            Action::Revert => self.history.remove(self.migration.version).await?,
            _ => self.history.record(self.migration, nanoseconds).await?,
        }
        let carried = Carried {
            settings: self.lasting_settings().changed_since(self.original),
            history: self
                .history
                .fingerprint(self.action == Action::Revert)
                .await?,
        };
        self.lock.carry(carried).await?;
        self.commit().await?;
        Ok(true)
    }

    async fn run_statement(&mut self, place: usize) -> Result<bool, MigrateError> {
        let plan = Plan::clone(&self.plan);
        let (statement, version) = (&plan[place], self.migration.version);
        let (writes, was_outside) = (may_write(statement), !self.session.in_transaction());
        // A long read has the write lock too, so that the run's lock does not expire meanwhile.
        let reads = statement.kind == StepKind::Select || is_pragma(&statement.sql, &CHECKS);
        let is_wrapped = was_outside && (writes || reads);
        if is_wrapped {
            self.begin().await?;
        }
        if writes && self.has_parts && !self.is_claimed {
            if !self.is_due().await? {
                return Ok(false);
            }
            if !std::mem::replace(&mut self.is_claimed, true) {
                self.history
                    .claim(self.migration, self.lock.owner())
                    .await?;
            }
        }
        let failed = |error| MigrateError::ExecuteMigration(error, version);
        self.execute(statement).await.map_err(failed)?;
        if is_pragma(&statement.sql, &["foreign_keys"]) && is_pragma(&statement.sql, &["=", "("]) {
            self.follow_foreign_keys(was_outside).await?;
        }
        self.is_claimed &= !is_one_of(first_keyword(&statement.sql), &["ROLLBACK"]);
        match (was_outside, is_wrapped) {
            (false, _) => {}
            // It commits together with the step's row.
            (true, true) if place + 1 == plan.len() => {}
            (true, true) => self.commit().await.map_err(failed)?,
            (true, false) if self.session.in_transaction() => {
                // After reading the lock, a deferred transaction could conflict with other writers.
                let suspended = self.suspend_query_only().await?;
                self.history.take_write_lock().await?;
                self.enter(suspended).await?;
            }
            (true, false) => {}
        }
        Ok(true)
    }

    /// Follows a statement that has set `PRAGMA foreign_keys`.
    async fn follow_foreign_keys(&mut self, was_outside: bool) -> Result<(), Error> {
        if was_outside {
            self.foreign_keys = self.session.settings().foreign_keys();
        } else if self.foreign_keys == Some(false) {
            // SQLite would leave them off, so the step does not expect deletions to cascade.
            self.session.execute("PRAGMA foreign_keys = OFF").await?;
        }
        Ok(())
    }

    async fn execute(&self, statement: &plan::Step) -> Result<(), Error> {
        self.waiting.check()?;
        let parameters = statement.bind(&mut Vec::new(), false)?;
        let mut work = Work::Query {
            source: Source::text(&*statement.sql, parameters),
            limit: DISCARDED_ROWS,
        };
        loop {
            let reply = self.waiting.interruptible(self.session.run(work)).await?;
            if reply.into_rows().complete {
                return Ok(());
            }
            work = Work::Continue;
        }
    }

    /// Whether it is still to be done. A step in the caller's transaction runs without the lock.
    async fn is_due(&mut self) -> Result<bool, MigrateError> {
        let (version, reverts) = (self.migration.version, self.action == Action::Revert);
        match self.history.state(version).await? {
            State::Missing => Ok(!reverts),
            State::Claimed { owner } if owner == self.lock.owner() => {
                self.is_claimed = true;
                Ok(true)
            }
            State::Claimed { .. } => Err(MigrateError::Dirty(version)),
            State::Applied { checksum } if !reverts && checksum != *self.migration.checksum => {
                Err(MigrateError::VersionMismatch(version))
            }
            State::Applied { .. } => Ok(reverts),
        }
    }

    async fn begin(&mut self) -> Result<(), Error> {
        let sql = if self.waiting.is_nested() {
            &format!("SAVEPOINT {SAVEPOINT}")
        } else {
            "BEGIN IMMEDIATE"
        };
        let suspended = self.suspend_query_only().await?;
        self.session.execute(sql).await?;
        self.enter(suspended).await
    }

    /// A migration's own `query_only` must not keep the run from taking the write lock.
    async fn suspend_query_only(&self) -> Result<Option<Setting>, Error> {
        let current = self.original.then(self.session.settings());
        let is_query_only = |setting: &Setting| setting.name() == "query_only";
        let chosen = current
            .changed_since(self.original)
            .iter()
            .find(is_query_only);
        if chosen.is_some() {
            self.session.execute("PRAGMA query_only = OFF").await?;
        }
        Ok(chosen)
    }

    /// Prepares a transaction that has just begun, and applies the `suspended` setting again.
    async fn enter(&mut self, suspended: Option<Setting>) -> Result<(), Error> {
        self.lock.fence().await?;
        match suspended {
            Some(setting) => self.session.execute(&setting.statement()).await,
            None => Ok(()),
        }
    }

    async fn commit(&self) -> Result<(), Error> {
        if self.waiting.is_nested() {
            self.session.execute(&format!("RELEASE {SAVEPOINT}")).await
        } else {
            self.session.execute("COMMIT").await
        }
    }

    async fn roll_back(&self) {
        let undo = format!("ROLLBACK TO {SAVEPOINT}; RELEASE {SAVEPOINT}");
        if self.waiting.is_nested() {
            // It fails only if the caller's transaction is lost, or the savepoint was never set.
            drop(self.session.execute(&undo).await);
        } else {
            self.session.abort().await;
        }
    }
}

/// Whether a statement may change what the database contains.
fn may_write(statement: &plan::Step) -> bool {
    let (sql, others) = (&statement.sql, ["PRAGMA", "VACUUM", "ATTACH", "DETACH"]);
    is_pragma(sql, &STORED)
        || statement.kind != StepKind::Select
            && !controls_transaction(sql)
            && !is_one_of(first_keyword(sql), &others)
}

/// Whether it is a PRAGMA with one of these tokens.
fn is_pragma(sql: &str, names: &[&str]) -> bool {
    is_one_of(first_keyword(sql), &["PRAGMA"])
        && tokens(sql).any(|token| is_one_of(&unquoted(token), names))
}

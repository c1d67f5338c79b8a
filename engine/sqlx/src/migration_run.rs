//! One run of a migrator, while other services may run theirs. `docs/internals/sqlx.md` explains
//! the design.

mod history;
mod lock;
mod settings;
mod step;
mod waiting;

use std::sync::Arc;

use sqlx_core::Error;
use sqlx_core::migrate::{AppliedMigration, MigrateError, Migration};

use self::history::History;
use self::lock::Lock;
use self::settings::SavedSettings;
pub(crate) use self::step::Action;
use self::step::Step;
pub(crate) use self::waiting::Cancellation;
use self::waiting::Waiting;
use crate::session::Session;

/// One call of the migrator.
pub(crate) enum Task {
    CreateTable,
    /// Waits for a step that another service has begun. It fails if that was interrupted.
    AwaitOthers,
    List,
    Step(Migration, Action),
    End,
}

pub(crate) struct Run {
    session: Arc<Session>,
    lock: Lock,
    /// Those from before its first step.
    settings: Option<SavedSettings>,
    /// The steps that the migrator takes for applied, until the lock has confirmed them.
    listed: Vec<AppliedMigration>,
    cancellation: Arc<Cancellation>,
}

impl Run {
    pub(crate) fn new(session: Arc<Session>) -> Box<Self> {
        Box::new(Self {
            lock: Lock::new(Arc::clone(&session)),
            session,
            settings: None,
            listed: Vec::new(),
            cancellation: Arc::default(),
        })
    }

    /// The lock lasts from one task to the next, because a [`Task::End`] will follow.
    pub(crate) fn keeping_lock(mut self: Box<Self>) -> Box<Self> {
        self.lock.covers_run = true;
        self
    }

    pub(crate) fn cancellation(&self) -> Arc<Cancellation> {
        Arc::clone(&self.cancellation)
    }

    /// The result of [`Task::List`].
    pub(crate) fn listed(&self) -> &[AppliedMigration] {
        &self.listed
    }

    /// Whether [`Run::end`] has anything to do.
    pub(crate) fn is_active(&self) -> bool {
        self.lock.is_held() || self.settings.is_some()
    }

    /// An error or a cancellation ends the run.
    pub(crate) async fn perform(&mut self, table: &str, task: Task) -> Result<(), MigrateError> {
        let session = Arc::clone(&self.session);
        let history = History::new(&session, table);
        let waiting = Waiting::new(Arc::clone(&session), self.cancellation());
        let result = match &task {
            Task::CreateTable => waiting.retry(|| history.create()).await.map_err(Into::into),
            Task::AwaitOthers => self.await_others(history, &waiting).await,
            Task::List => {
                let applied = waiting.retry(|| history.applied()).await;
                applied
                    .map(|applied| self.listed = applied)
                    .map_err(Into::into)
            }
            Task::Step(migration, action) => self.step(history, &waiting, migration, *action).await,
            Task::End => {
                // The run has succeeded even if this fails, as it does on a read-only connection.
                drop(self.await_pragmas_of_another(&waiting).await);
                Ok(())
            }
        };
        if result.is_ok() && !self.lock.covers_run {
            self.lock.release().await;
        }
        if result.is_err() || matches!(task, Task::End) || waiting.check().is_err() {
            self.end().await;
        }
        result
    }

    /// Restores the connection's settings, and releases the lock.
    pub(crate) async fn end(&mut self) {
        if let Some(settings) = self.settings.take()
            && settings.restore(&self.session).await.is_err()
        {
            self.session.set_broken();
        }
        self.lock.release().await;
        self.lock = Lock::new(Arc::clone(&self.session));
    }

    /// A run that has crashed after its last step has left its lock. Taking that over keeps its
    /// PRAGMAs from the steps of the next release.
    async fn await_pragmas_of_another(&mut self, waiting: &Waiting) -> Result<(), Error> {
        if !waiting.is_nested() && waiting.retry(|| self.lock.has_pragmas_of_another()).await? {
            self.lock.acquire(waiting).await?;
        }
        Ok(())
    }

    async fn await_others(
        &mut self,
        history: History<'_>,
        waiting: &Waiting,
    ) -> Result<(), MigrateError> {
        let had_lock = self.lock.is_held();
        while let Some(version) = waiting.retry(|| history.first_claim()).await? {
            if waiting.is_nested() {
                if self.lock.read().await?.is_some() {
                    let what = "another service may be running a migration: to wait for it, run \
                                the migrations outside a transaction";
                    return Err(waiting::aborted(what.to_owned()).into());
                }
                return Err(MigrateError::Dirty(version));
            } else if self.lock.is_held() {
                return Err(MigrateError::Dirty(version));
            } else {
                self.lock.acquire(waiting).await?;
            }
        }
        // After a takeover the lock has PRAGMAs, which a third run would miss if it were released.
        if !had_lock && self.lock.carried().is_empty() {
            self.lock.release().await;
        }
        Ok(())
    }

    async fn step(
        &mut self,
        history: History<'_>,
        waiting: &Waiting,
        migration: &Migration,
        action: Action,
    ) -> Result<(), MigrateError> {
        let original = match self.settings {
            Some(original) => original,
            None => waiting.retry(|| SavedSettings::of(&self.session)).await?,
        };
        self.settings = Some(original);
        loop {
            // The caller's transaction may have the write lock, so it cannot wait for others.
            if !self.lock.is_held() && !waiting.is_nested() {
                self.lock.acquire(waiting).await?;
                self.await_others(history, waiting).await?;
                continue;
            }
            if self.lock.has_inheritance() {
                let reverts = action == Action::Revert;
                let fingerprint = waiting.retry(|| history.fingerprint(reverts)).await?;
                for setting in Vec::from_iter(self.lock.inherit(fingerprint).iter()) {
                    self.session.rows(&setting.statement()).await?;
                }
            }
            let listed = std::mem::take(&mut self.listed);
            if !listed.is_empty() {
                let now = waiting.retry(|| history.applied()).await?;
                match action {
                    Action::Revert => check_includes(&listed, &now)?,
                    Action::Apply | Action::Skip => check_includes(&now, &listed)?,
                }
            }
            let step = Step::new(
                history,
                &mut self.lock,
                waiting,
                original,
                migration,
                action,
            )?;
            match step.run().await {
                Err(MigrateError::Dirty(_)) => self.await_others(history, waiting).await?,
                result => return result,
            }
        }
    }
}

/// The migrator has chosen its steps before the run had the lock. Since then, other services must
/// have migrated only in the same direction.
fn check_includes(all: &[AppliedMigration], some: &[AppliedMigration]) -> Result<(), Error> {
    let mut versions = some.iter().map(|step| step.version);
    match versions.find(|version| all.iter().all(|step| step.version != *version)) {
        Some(version) => Err(waiting::aborted(format!(
            "another service has just run migration {version} in the other direction: start again"
        ))),
        None => Ok(()),
    }
}

//! The lock of a migration run: a view whose text names its owner, and which the owner renews.
//!
//! Each transaction of the owner checks the view under the write lock. Time therefore only decides
//! when others take the lock over, and never whether a commit is safe. Unlike a row, a view changes
//! neither `changes()` nor a change stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_session::machine::RecordedSettings;
use ringlite_types::pragmas::Settings;
use ringlite_types::{CODE_STATE_LOST, Value};
use sqlx_core::Error;

use super::waiting::{PAUSE, Waiting, aborted};
use crate::error::{RingliteError, is_retryable};
use crate::session::Session;

const VIEW: &str = "_sqlx_migration_lock";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The lock is taken over once it has not been renewed for this long. Only the pauses between
/// successful attempts count, and not the time in which the owner could not have renewed it.
const EXPIRY: Duration = Duration::from_secs(10);
/// A lock that a leader change left behind would pass its PRAGMAs on to a much later run.
const RELEASE_ATTEMPTS: usize = 3;

/// What the steps of a run leave to later ones. The view has it too, for a run that takes over.
#[derive(Clone, Copy, Default)]
pub(super) struct Carried {
    pub(super) settings: Settings,
    /// The [fingerprint](super::history::History::fingerprint) after the last of those steps.
    pub(super) history: u32,
}

const HISTORY: &str = "history ";

impl Carried {
    pub(super) fn is_empty(self) -> bool {
        self.settings == Settings::NONE
    }

    fn to_comment(self) -> String {
        let pragmas = self
            .settings
            .iter()
            .map(|setting| setting.statement() + ";");
        let (pragmas, history) = (String::from_iter(pragmas), self.history);
        format!("/* {pragmas} {HISTORY}{history} */")
    }

    fn of_view(text: &str) -> Self {
        let mut recorded = RecordedSettings::default();
        recorded.note_success(text.split("/*").nth(1).unwrap_or_default(), false);
        let history = text
            .split_once(HISTORY)
            .and_then(|(_, rest)| rest.split_once(' '));
        Self {
            history: history.map_or(0, |(number, _)| number.parse().unwrap_or_default()),
            settings: *recorded.get(),
        }
    }
}

pub(super) struct Lock {
    session: Arc<Session>,
    owner: i64,
    /// `None` unless it has been acquired.
    renewed: Option<Instant>,
    carried: Carried,
    /// Whether `carried` is that of an expired lock, and the session does not have it yet.
    is_inherited: bool,
    /// Whether it lasts for a whole run. Only then do PRAGMAs pass from one owner to the next.
    pub(super) covers_run: bool,
}

impl Lock {
    pub(super) fn new(session: Arc<Session>) -> Self {
        Self {
            session,
            owner: random(),
            renewed: None,
            carried: Carried::default(),
            is_inherited: false,
            covers_run: false,
        }
    }

    /// A positive number that identifies the run.
    pub(super) fn owner(&self) -> i64 {
        self.owner
    }

    /// Whether it has been acquired. It may have been taken over since.
    pub(super) fn is_held(&self) -> bool {
        self.renewed.is_some()
    }

    pub(super) fn carried(&self) -> Carried {
        self.carried
    }

    /// Whether the run has taken over settings, and must call [`Lock::inherit`] before a step.
    pub(super) fn has_inheritance(&self) -> bool {
        self.is_inherited && !self.carried.is_empty()
    }

    /// Returns the settings of the expired lock, if the history still has the same fingerprint.
    /// After a repair by hand, or for another migrator, they do not apply.
    pub(super) fn inherit(&mut self, history: u32) -> Settings {
        self.is_inherited = false;
        if self.carried.history != history {
            self.carried = Carried::default();
        }
        self.carried.settings
    }

    /// Stores that in the open transaction.
    pub(super) async fn carry(&mut self, carried: Carried) -> Result<(), Error> {
        (self.carried, self.is_inherited) = (carried, false);
        if self.is_held() {
            self.write().await
        } else {
            Ok(())
        }
    }

    pub(super) async fn acquire(&mut self, waiting: &Waiting) -> Result<(), Error> {
        let (mut seen, mut unchanged) = (String::new(), Duration::ZERO);
        let own = self.carried;
        loop {
            let expired = (unchanged >= EXPIRY).then_some(&seen);
            let inherited = expired.filter(|_| self.covers_run);
            self.carried = inherited.map_or(own, |text| Carried::of_view(text));
            match waiting.retry(|| self.try_acquire(expired)).await? {
                None => break,
                Some(text) if text == seen => unchanged += PAUSE,
                Some(text) => (seen, unchanged) = (text, Duration::ZERO),
            }
            waiting.pause().await?;
        }
        self.renewed = Some(Instant::now());
        self.is_inherited |= self.covers_run && unchanged >= EXPIRY;
        Ok(())
    }

    /// Returns the text of the view if another run has the lock.
    async fn try_acquire(&self, expired: Option<&String>) -> Result<Option<String>, Error> {
        self.session.execute("BEGIN IMMEDIATE").await?;
        let other = self.read().await?.filter(|text| Some(text) != expired);
        if other.is_none() {
            self.write().await?;
        }
        self.session.execute("COMMIT").await?;
        Ok(other)
    }

    /// Fails if another run has taken the lock. Otherwise none can before this transaction commits.
    pub(super) async fn fence(&mut self) -> Result<(), Error> {
        let Some(renewed) = self.renewed else {
            return Ok(());
        };
        if !self.is_owner().await? {
            self.renewed = None;
            return Err(aborted(format!(
                "another service has taken over the lock for migrations, because this one had \
                 stalled for {EXPIRY:?}: run the migrations again"
            )));
        }
        if renewed.elapsed() >= RENEWAL_INTERVAL {
            self.write().await?;
            self.renewed = Some(Instant::now());
        }
        Ok(())
    }

    /// If this fails, the lock expires.
    pub(super) async fn release(&mut self) {
        if self.renewed.take().is_none() {
            return;
        }
        for _ in 0..RELEASE_ATTEMPTS {
            let Err(error) = self.try_release().await else {
                return;
            };
            self.session.abort().await;
            if RingliteError::of(&error).is_some_and(|it| it.inner().code() == CODE_STATE_LOST) {
                self.session = Arc::new(self.session.fork());
            } else if !is_retryable(&error) {
                return;
            }
        }
    }

    async fn try_release(&self) -> Result<(), Error> {
        self.session.execute("BEGIN IMMEDIATE").await?;
        if self.is_owner().await? {
            self.session
                .execute(&format!("DROP VIEW main.{VIEW}"))
                .await?;
        }
        self.session.execute("COMMIT").await
    }

    /// Whether another run has the lock, with PRAGMAs that a takeover would inherit.
    pub(super) async fn has_pragmas_of_another(&self) -> Result<bool, Error> {
        let has_pragmas = |text: String| !Carried::of_view(&text).is_empty();
        Ok(!self.is_held() && self.read().await?.is_some_and(has_pragmas))
    }

    async fn is_owner(&self) -> Result<bool, Error> {
        let own = format!("SELECT {} AS owner", self.owner);
        Ok(self.read().await?.is_some_and(|text| text.contains(&own)))
    }

    /// The text of the view, if any run has the lock.
    pub(super) async fn read(&self) -> Result<Option<String>, Error> {
        let sql = format!("SELECT sql FROM main.sqlite_schema WHERE name = '{VIEW}'");
        Ok(match self.session.rows(&sql).await?.concat().pop() {
            Some(Value::Text(text)) => Some(text),
            _ => None,
        })
    }

    async fn write(&self) -> Result<(), Error> {
        let carried = if self.covers_run {
            self.carried
        } else {
            Carried::default()
        };
        let (owner, renewal, carried) = (self.owner, random(), carried.to_comment());
        let sql = format!(
            "DROP VIEW IF EXISTS main.{VIEW}; \
             CREATE VIEW main.{VIEW} AS SELECT {owner} AS owner, {carried} {renewal} AS renewal"
        );
        self.session.execute(&sql).await
    }
}

/// The hasher's keys are random numbers from the operating system.
fn random() -> i64 {
    use std::hash::{BuildHasher as _, RandomState};
    (RandomState::new().hash_one(()) >> 1).cast_signed().max(1)
}

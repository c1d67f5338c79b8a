//! Undoes the PRAGMAs of migrations.

use std::sync::atomic::Ordering::Relaxed;

use ringlite_replica::rows::Value;
use ringlite_sql::settings::Settings;
use sqlx_core::Error;

use crate::session::Session;

/// The settings of a session at some moment.
#[derive(Clone, Copy)]
pub(super) struct SavedSettings {
    chosen: Settings,
    /// Whether they were enforced, by choice or by default.
    pub(super) has_foreign_keys: bool,
}

impl SavedSettings {
    pub(super) async fn of(session: &Session) -> Result<Self, Error> {
        let (mut chosen, has_foreign_keys) = (session.settings(), has_foreign_keys(session).await?);
        if has_foreign_keys && session.imitates_default.load(Relaxed) {
            chosen = chosen.with_foreign_keys(None);
        }
        Ok(Self {
            chosen,
            has_foreign_keys,
        })
    }

    /// Later settings of the same session.
    pub(super) fn then(self, chosen: Settings) -> Self {
        Self { chosen, ..self }
    }

    /// The same with this choice about foreign keys. Switching them back on restores the default,
    /// with which a later rebuild keeps its child rows.
    pub(super) fn then_with_foreign_keys(self, chosen: Settings, choice: Option<bool>) -> Self {
        let choice = choice.filter(|are_on| *are_on != self.has_foreign_keys);
        self.then(chosen.with_foreign_keys(choice.or(self.chosen.foreign_keys())))
    }

    /// Those that differ from earlier ones.
    pub(super) fn changed_since(self, earlier: Self) -> Settings {
        let mut changed = Settings::NONE;
        for setting in self.chosen.iter() {
            if earlier.chosen.iter().all(|known| known != setting) {
                changed.set(setting);
            }
        }
        changed
    }

    /// Whether foreign keys were on only by default, and the session has now switched them on.
    pub(super) fn has_lost_default(self, session: &Session) -> bool {
        self.has_foreign_keys
            && self.chosen.foreign_keys().is_none()
            && session.settings().foreign_keys() == Some(true)
    }

    pub(super) async fn restore(self, session: &Session) -> Result<(), Error> {
        let current = session.settings();
        if current == self.chosen {
            return Ok(());
        }
        // No PRAGMA returns foreign keys to their default, so a new session is better.
        if !session.in_transaction() && !session.backend().session.has_private_state() {
            session.replace(self.chosen);
            return Ok(());
        }
        for setting in Vec::from_iter(current.changes_to(&self.chosen)) {
            session.rows(&setting.statement()).await?;
        }
        if current.foreign_keys() != self.chosen.foreign_keys() {
            let are_on = self.chosen.foreign_keys().unwrap_or(self.has_foreign_keys);
            let is_default = self.chosen.foreign_keys().is_none();
            session
                .imitates_default
                .store(are_on && is_default, Relaxed);
            session
                .rows(&format!("PRAGMA foreign_keys = {are_on}"))
                .await?;
        }
        Ok(())
    }
}

async fn has_foreign_keys(session: &Session) -> Result<bool, Error> {
    Ok(session.rows("PRAGMA foreign_keys").await? == [[Value::Integer(1)]])
}

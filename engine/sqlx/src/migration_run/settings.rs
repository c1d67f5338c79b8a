//! Undoes the PRAGMAs of migrations.

use ringlite_types::Value;
use ringlite_types::pragmas::{Setting, Settings};
use sqlx_core::Error;

use crate::session::Session;

/// The settings of a session at some moment.
#[derive(Clone, Copy)]
pub(super) struct SavedSettings {
    chosen: Settings,
    /// Whether they were enforced, by choice or by default.
    has_foreign_keys: bool,
}

impl SavedSettings {
    pub(super) async fn of(session: &Session) -> Result<Self, Error> {
        Ok(Self {
            chosen: session.settings(),
            has_foreign_keys: has_foreign_keys(session).await?,
        })
    }

    /// Later settings of the same session.
    pub(super) fn then(self, chosen: Settings) -> Self {
        Self { chosen, ..self }
    }

    /// The same with this choice about foreign keys.
    pub(super) fn then_with_foreign_keys(self, mut chosen: Settings, choice: Option<bool>) -> Self {
        let are_on = choice.unwrap_or(self.has_foreign_keys);
        if chosen.foreign_keys() == Some(!are_on) {
            chosen.set(Setting::foreign_keys(are_on));
        }
        self.then(chosen)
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

    pub(super) async fn restore(self, session: &Session) -> Result<(), Error> {
        let current = session.settings();
        if current == self.chosen {
            return Ok(());
        }
        // No PRAGMA returns foreign keys to their default, so a new session is better.
        if !session.in_transaction() && !session.backend().session.calls().has_private_state() {
            session.replace(self.chosen);
            return Ok(());
        }
        for setting in Vec::from_iter(current.changes_to(&self.chosen)) {
            session.rows(&setting.statement()).await?;
        }
        if current.foreign_keys() != self.chosen.foreign_keys() {
            let are_on = self.chosen.foreign_keys().unwrap_or(self.has_foreign_keys);
            session
                .rows(&Setting::foreign_keys(are_on).statement())
                .await?;
        }
        Ok(())
    }
}

async fn has_foreign_keys(session: &Session) -> Result<bool, Error> {
    Ok(session.rows("PRAGMA foreign_keys").await? == [[Value::Integer(1)]])
}

//! Applies the settings of a session to its connection.

use ringlite_replica::Error;
use rusqlite::config::DbConfig;
use rusqlite::ffi;

use super::super::authorizer;
use super::super::settings::{Environment, Setting, Settings};
use super::super::statement::{Control, Statement};
use super::super::subject::Subject;
use super::connection_setup::cannot_open;
use super::{SqlSession, marks};

/// What a session tracks about its settings. Their values are recorded by the authorizer, because
/// SQLite applies a PRAGMA when it compiles it.
#[derive(Default)]
pub(super) struct Configuration {
    pub(super) environment: Environment,
    /// The default for foreign keys when the open transaction began.
    default_in_transaction: bool,
    /// Whether foreign keys have been off in the open transaction.
    were_off_in_transaction: bool,
    /// The settings that have applied to a statement.
    used: Settings,
    /// The other settings that differ from their defaults.
    unused: Settings,
    has_unused: bool,
    /// The settings since the last other statement that can leave or remove a mark.
    pub(super) trailing: Vec<Setting>,
}

impl SqlSession {
    /// Gives a new session what all sessions of its node have.
    pub(in super::super) fn follow(&mut self, environment: &Environment) -> Result<(), Error> {
        self.configuration.get_mut().environment = environment.clone();
        let watch = Some(&self.stopper.watch);
        let registered = environment.functions.register(&self.connection, watch);
        registered.map_err(|error| cannot_open(&self.database, &error))
    }

    pub(super) fn environment(&self) -> Environment {
        self.configuration.borrow().environment.clone()
    }

    /// Replaces all settings of the connection.
    pub(in super::super) fn adopt(&self, wanted: &Settings) -> Result<(), Error> {
        self.configuration.borrow_mut().used = Settings::NONE;
        let current = authorizer::settings(&self.connection);
        if current == *wanted {
            return Ok(());
        }
        for setting in current.changes_to(wanted) {
            self.run_own(&setting.statement())?;
        }
        authorizer::set_settings(&self.connection, *wanted);
        Ok(())
    }

    /// Whether all settings have the values of a new connection.
    pub(super) fn has_initial_settings(&self) -> bool {
        let settings = authorizer::settings(&self.connection);
        let default = self.configuration.borrow().environment.foreign_keys.get();
        settings == Settings::NONE || settings.iter().all(|at| at.is_initial(default))
    }

    /// Switches foreign keys to the session's choice, or else to the default. Unlike the PRAGMA,
    /// this also works within a transaction. Returns whether they are on by default only, or
    /// by a PRAGMA that SQLite would have ignored for the rest of a transaction that had them off.
    pub(super) fn apply_foreign_keys(&self) -> Result<bool, Error> {
        let mut configuration = self.configuration.borrow_mut();
        if !self.in_transaction() {
            configuration.default_in_transaction = configuration.environment.foreign_keys.get();
            configuration.were_off_in_transaction = false;
        }
        let chosen = authorizer::foreign_keys(&self.connection);
        let is_on = chosen.unwrap_or(configuration.default_in_transaction);
        self.switch(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on)?;
        configuration.were_off_in_transaction |= !is_on;
        Ok(is_on && (chosen.is_none() || configuration.were_off_in_transaction))
    }

    /// Sets a flag of the connection. If it changes, SQLite recompiles all statements.
    pub(super) fn switch(&self, flag: DbConfig, is_on: bool) -> Result<(), Error> {
        let switched = self.connection.set_db_config(flag, is_on);
        let failed = |error: rusqlite::Error| Error::misuse(ffi::SQLITE_ERROR, error.to_string());
        switched.map(drop).map_err(failed)
    }

    /// A statement has started.
    ///
    /// # Errors
    /// It is a PRAGMA that SQLite has ignored.
    pub(super) fn note_settings(&self, statement: &Statement) -> Result<(), Error> {
        let configuration = &mut *self.configuration.borrow_mut();
        match statement.subject() {
            Some(Subject::Setting(setting)) => {
                self.check_encoding(*setting)?;
                if marks::concerns(*setting) {
                    (configuration.trailing).retain(|at| at.name() != setting.name());
                    configuration.trailing.push(*setting);
                }
                configuration.unused.unset(*setting);
                if !setting.is_hint() && !setting.is_initial(configuration.default_in_transaction) {
                    configuration.unused.set(*setting);
                    configuration.has_unused = true;
                }
            }
            Some(Subject::OtherPragma) => {}
            _ => {
                configuration.trailing.clear();
                if std::mem::take(&mut configuration.has_unused) {
                    let unused = std::mem::take(&mut configuration.unused);
                    unused.iter().for_each(|at| configuration.used.set(at));
                }
            }
        }
        Ok(())
    }

    fn check_encoding(&self, setting: Setting) -> Result<(), Error> {
        if !setting.is_encoding() {
            return Ok(());
        }
        let current = self.own_texts("PRAGMA encoding")?.concat().concat();
        if Setting::parse(None, setting.name(), &current) == Some(setting) {
            return Ok(());
        }
        let mut settings = authorizer::settings(&self.connection);
        settings.unset(setting);
        authorizer::set_settings(&self.connection, settings);
        Err(Error::Sqlite {
            code: ffi::SQLITE_ERROR,
            message: format!(
                "the encoding of this database is {current}; it can be chosen only before the \
                 first table is created"
            ),
        })
    }

    /// For a session that ends with its HTTP request.
    ///
    /// # Errors
    /// Those of [`SqlSession::reject_unused_setting`].
    pub(super) fn check_settings_used(&self) -> Result<(), Error> {
        self.reject_unused_setting(
            "its HTTP request, so send it in the same request as the statements that need it, \
             before them",
        )
    }

    /// The same at the COMMIT of a transaction of the Rust API, which has a session of its own.
    pub(super) fn check_transaction_settings(&self, statement: &Statement) -> Result<(), Error> {
        let is_only_transaction = self.options.is_transaction || self.was_lent;
        if !is_only_transaction || statement.control() != Some(Control::Commit) {
            return Ok(());
        }
        self.reject_unused_setting(
            "this transaction, so run it before the statements that need it, or with \
             `Database::execute` for all later transactions",
        )
    }

    /// # Errors
    /// A setting was changed and no statement has run with it, so that the caller presumably
    /// expects it to last longer than it does.
    fn reject_unused_setting(&self, advice: &str) -> Result<(), Error> {
        let configuration = &mut *self.configuration.borrow_mut();
        let used = std::mem::take(&mut configuration.used);
        let unused = std::mem::take(&mut configuration.unused);
        let Some(setting) = unused.iter().find(|setting| !used.has(*setting)) else {
            return Ok(());
        };
        Err(Error::Sqlite {
            code: ffi::SQLITE_ERROR,
            message: format!(
                "PRAGMA {} has no effect here: a setting lasts until the end of {advice}",
                setting.name()
            ),
        })
    }
}

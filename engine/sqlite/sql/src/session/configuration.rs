//! Applies the settings of a session to its connection.

use std::sync::atomic::Ordering;

use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::Error;
use ringlite_types::pragmas::{Setting, Settings};
use rusqlite::config::DbConfig;
use rusqlite::ffi;

use super::connection::SessionConnection;
use super::deferred_violations::{self, DeferredViolations};
use crate::authorizer;
use crate::statement::{Control, Statement};
use crate::subject::{Subject, TableName};
use crate::verb::Verb;

/// Tracks the use of a session's settings. Their values are recorded by the authorizer, because
/// SQLite applies a PRAGMA when it compiles it.
#[derive(Default)]
pub(super) struct Configuration {
    /// The default for foreign keys when the open transaction began.
    default_in_transaction: bool,
    /// The session's own settings at that time.
    at_begin: Settings,
    /// The settings that have applied to a statement.
    used: Settings,
    /// The other settings that differ from their defaults.
    unused: Settings,
    has_unused: bool,
    violations: DeferredViolations,
}

impl Configuration {
    /// Replaces all settings of the connection.
    pub(super) fn replace(
        &mut self,
        connection: &SessionConnection,
        wanted: &Settings,
    ) -> Result<(), Error> {
        self.used = Settings::NONE;
        apply(connection, wanted)
    }

    /// Restores the settings with which the last transaction began, so that it can run again.
    pub(super) fn rewind(&self, connection: &SessionConnection) -> Result<(), Error> {
        apply(connection, &self.at_begin)
    }

    /// Sets foreign keys up for a client's statement.
    ///
    /// # Errors
    /// It would commit a violation that SQLite has lost count of.
    pub(super) fn before_statement(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
    ) -> Result<(), Error> {
        let is_exempt = is_exempt(connection, statement)?;
        self.apply_foreign_keys(connection, is_exempt)?;
        let is_exempt = is_exempt && !enforces_drops(connection);
        (self.violations).before_statement(connection, statement, is_exempt)
    }

    /// Switches foreign keys to the session's choice, or else to the default. Unlike the PRAGMA,
    /// this also works within a transaction.
    ///
    /// Migration tools rebuild a table by copying, dropping and renaming, and rely on SQLite's
    /// default, in which foreign keys are off. So they are off for a DROP or an ALTER
    /// (`is_exempt`), unless the session has asked for them.
    pub(super) fn apply_foreign_keys(
        &mut self,
        connection: &SessionConnection,
        is_exempt: bool,
    ) -> Result<(), Error> {
        self.follow_pragma_in_transaction(connection);
        let chosen = authorizer::foreign_keys(connection.sqlite());
        if !connection.in_transaction() {
            self.at_begin = authorizer::settings(connection.sqlite());
            if defers_foreign_keys(connection)? {
                self.at_begin.set(Setting::defer_foreign_keys(true));
            }
            self.default_in_transaction = connection.environment().foreign_keys.get();
        }
        let is_on = chosen.unwrap_or(self.default_in_transaction)
            && (!is_exempt || enforces_drops(connection));
        connection.set_flag(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on)
    }

    /// The authorizer has recorded a `PRAGMA foreign_keys` as if no transaction were open.
    fn follow_pragma_in_transaction(&self, connection: &SessionConnection) {
        if !connection.in_transaction() {
            return;
        }
        let current = authorizer::settings(connection.sqlite());
        let mut corrected = current.with_foreign_keys_of(&self.at_begin);
        if !behaves_as_sqlite(connection) {
            current
                .iter()
                .for_each(|it| corrected.set(it.in_transaction()));
        }
        if corrected != current {
            authorizer::set_settings(connection.sqlite(), corrected);
        }
    }

    /// Records that a statement has started.
    ///
    /// # Errors
    /// The statement is a PRAGMA that SQLite has ignored.
    pub(super) fn note_statement(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
    ) -> Result<(), Error> {
        match statement.subject() {
            Some(Subject::Setting(setting)) => {
                self.follow_pragma_in_transaction(connection);
                check_encoding(connection, *setting)?;
                self.unused.unset(*setting);
                if !setting.is_hint() && !setting.is_initial(self.default_in_transaction) {
                    self.unused.set(*setting);
                    self.has_unused = true;
                }
            }
            Some(Subject::OtherPragma) => {}
            _ => self.note_use(),
        }
        Ok(())
    }

    /// Records that a statement has run, or failed, with the current settings.
    pub(super) fn note_use(&mut self) {
        if std::mem::take(&mut self.has_unused) {
            let unused = std::mem::take(&mut self.unused);
            unused.iter().for_each(|at| self.used.set(at));
        }
    }

    /// Forgets which settings the statements so far have used.
    pub(super) fn forget_use(&mut self) {
        (self.used, self.unused) = (Settings::NONE, Settings::NONE);
    }

    /// A setting that was changed, and with which no statement has run. The caller presumably
    /// expects it to last longer than it does.
    pub(super) fn unused_setting(&self) -> Option<Setting> {
        let mut unused = self.unused.iter().filter(|_| self.has_unused);
        unused.find(|setting| !self.used.has(*setting))
    }

    /// Rejects an unused setting at the COMMIT of a transaction of the Rust API, which has a
    /// session of its own.
    pub(super) fn check_transaction_end(&mut self, statement: &Statement) -> Result<(), Error> {
        if statement.control() != Some(Control::Commit) {
            return Ok(());
        }
        let unused = self.unused_setting();
        (self.used, self.unused) = (Settings::NONE, Settings::NONE);
        let advice = "this transaction, so run it before the statements that need it, or with \
                      `Database::execute` for all later transactions";
        unused.map_or(Ok(()), |setting| Err(has_no_effect(setting, advice)))
    }
}

/// Whether the application expects the foreign keys of plain SQLite, as with dqlite.
fn behaves_as_sqlite(connection: &SessionConnection) -> bool {
    (connection.environment().pins_foreign_keys).load(Ordering::Relaxed)
}

/// Whether foreign keys, if they are on, also apply to DROP and ALTER TABLE.
pub(super) fn enforces_drops(connection: &SessionConnection) -> bool {
    behaves_as_sqlite(connection) || authorizer::settings(connection.sqlite()).enforces_drops()
}

/// Whether it is a DROP TABLE or an ALTER TABLE that is to run without foreign keys.
fn is_exempt(connection: &SessionConnection, statement: &Statement) -> Result<bool, Error> {
    match statement.subject() {
        // SQLite has to count the violations that disappear with the table.
        Some(Subject::DropTable(table)) if deferred_violations::are_counted(connection) => {
            Ok(!is_only_a_child(connection, table)?)
        }
        Some(Subject::DropTable(_) | Subject::AlterTable) => Ok(true),
        // `DROP TABLE IF EXISTS` looks like a VACUUM if the table was missing at compile time.
        _ => {
            Ok(statement.verb() == Verb::Vacuum
                && statement.text().is_some_and(|text| is_drop(&text)))
        }
    }
}

/// Whether no foreign key refers to it, and all its parents exist. SQLite would otherwise run
/// actions, or subtract violations that it has never counted.
fn is_only_a_child(connection: &SessionConnection, table: &TableName) -> Result<bool, Error> {
    let (internal, schema) = (connection.internal(), quoted(&table.schema));
    let names = format!("SELECT name FROM {schema}.sqlite_schema WHERE type = 'table'");
    let names = internal.texts(&names)?.concat();
    for child in &names {
        let keys = format!("PRAGMA {schema}.foreign_key_list({})", quoted(child));
        for key in internal.texts(&keys)? {
            let is_parent = |name: &String| name.eq_ignore_ascii_case(&key[2]);
            if is_parent(&table.name) || *child == table.name && !names.iter().any(is_parent) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Compiles the first statement of a text, as [`Statement::prepare`] does.
///
/// With foreign keys on, a DROP does not compile if a child has another parent that is missing in
/// the middle of a rebuild. If they apply to it, it fails again when it starts.
pub(super) fn compile(
    connection: &SessionConnection,
    sql: &str,
) -> Result<(Option<Statement>, usize), Error> {
    match Statement::prepare(connection.sqlite(), sql) {
        Err(error) if error.code() == ffi::SQLITE_ERROR && is_drop(sql) => {
            connection.set_flag(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
            Statement::prepare(connection.sqlite(), sql)
        }
        compiled => compiled,
    }
}

fn is_drop(sql: &str) -> bool {
    is_one_of(first_keyword(sql), &["DROP"])
}

/// The error for an unused setting. The advice begins with the scope of the setting.
pub(super) fn has_no_effect(setting: Setting, advice: &str) -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_ERROR,
        message: format!(
            "PRAGMA {} has no effect here: a setting lasts until the end of {advice}",
            setting.name()
        ),
    }
}

pub(super) fn set_cache_size(connection: &SessionConnection, size: i64) -> Result<(), Error> {
    (connection.internal()).run(&format!("PRAGMA cache_size = {size}"))
}

pub(super) fn apply(connection: &SessionConnection, wanted: &Settings) -> Result<(), Error> {
    let current = authorizer::settings(connection.sqlite());
    if current == *wanted {
        return Ok(());
    }
    for setting in current.changes_to(wanted) {
        connection.internal().run(&setting.statement())?;
        if setting.name() == "case_sensitive_like" && !wanted.has(setting) {
            // It has replaced the function `like`, which may have been the application's.
            authorizer::note_untracked_pragma(connection.sqlite());
        }
    }
    authorizer::set_settings(connection.sqlite(), *wanted);
    Ok(())
}

/// Whether `defer_foreign_keys` is on. When SQLite resets it, it keeps the statements that it has
/// compiled meanwhile. Those ignore `RESTRICT`, and keep their rows after a violation. Setting the
/// PRAGMA makes it compile them again.
pub(super) fn defers_foreign_keys(connection: &SessionConnection) -> Result<bool, Error> {
    if !authorizer::may_defer(connection.sqlite()) {
        return Ok(false);
    }
    let is_on = connection.internal().number("PRAGMA defer_foreign_keys")? != 0;
    if !is_on {
        (connection.internal()).run(&Setting::defer_foreign_keys(false).statement())?;
    }
    Ok(is_on)
}

fn check_encoding(connection: &SessionConnection, setting: Setting) -> Result<(), Error> {
    if !setting.is_encoding() {
        return Ok(());
    }
    let current = connection
        .internal()
        .texts("PRAGMA encoding")?
        .concat()
        .concat();
    if Setting::parse(None, setting.name(), &current) == Some(setting) {
        return Ok(());
    }
    let mut settings = authorizer::settings(connection.sqlite());
    settings.unset(setting);
    authorizer::set_settings(connection.sqlite(), settings);
    Err(Error::Sqlite {
        code: ffi::SQLITE_ERROR,
        message: format!(
            "the encoding of this database is {current}; it can be chosen only before the \
             first table is created"
        ),
    })
}

//! Marks: settings of a table rebuild that outlast their session.
//!
//! libSQL's clients open a stream for each statement. A migration tool's `PRAGMA foreign_keys =
//! OFF` would end with its stream, and the DROP of the rebuild would delete the child rows. So a
//! setting that ends a Hrana request is also stored in the database, for its user, until that user
//! resets it. It applies only to DROP TABLE and ALTER TABLE.

use ringlite_replica::Error;
use ringlite_runtime::leader_clock::Timestamp;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use super::Stop;
use super::adoption::allow_schema_writes;
use super::connection::SessionConnection;
use crate::access::{Access, Needs};
use crate::authorizer;
use crate::settings::Setting;
use crate::statement::{InternalStatements, literal};
use ringlite_users::Permissions;

/// The table exists only while there is a mark. Schema tools and dumps skip names that start with
/// `sqlite_`, and of those SQLite can drop the ones that continue with `stat`.
const TABLE: &str = "sqlite_state_ringlite";
const DEFINITION: &str = "(user TEXT, pragma TEXT, time INTEGER, period INTEGER, \
    period_time INTEGER, PRIMARY KEY (user, pragma)) WITHOUT ROWID";

pub(super) const FOREIGN_KEYS_OFF: &str = "foreign_keys";
pub(super) const LEGACY_ALTER_TABLE_ON: &str = "legacy_alter_table";

/// An older mark may have been left by a tool that has crashed or never resets it.
const AGE_MS_MAX: u64 = 60 * 60 * 1_000;
/// A younger one is not renewed, since some applications send the PRAGMA whenever they connect.
const RENEWAL_MS: u64 = 60 * 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    Absent,
    Valid,
    /// The mark is old, or a clock has jumped.
    Doubtful,
}

/// Whether a PRAGMA can leave or remove a mark.
pub(super) fn concerns(setting: Setting) -> bool {
    [FOREIGN_KEYS_OFF, LEGACY_ALTER_TABLE_ON].contains(&setting.name())
}

/// The marks of a session's user.
#[derive(Clone, Copy)]
pub(super) struct Marks<'a> {
    connection: &'a SessionConnection,
    /// `None` for the node itself, which has no marks.
    access: Option<&'a Access>,
}

impl<'a> Marks<'a> {
    pub(super) fn new(connection: &'a SessionConnection, access: Option<&'a Access>) -> Self {
        Self { connection, access }
    }

    /// The user's mark for a PRAGMA in a schema.
    pub(super) fn get(&self, schema: &str, pragma: &str) -> Result<Mark, Error> {
        Ok(match self.mark_age_ms(schema, pragma)? {
            None => Mark::Absent,
            Some(..AGE_MS_MAX) => Mark::Valid,
            Some(_) => Mark::Doubtful,
        })
    }

    fn mark_age_ms(&self, schema: &str, pragma: &str) -> Result<Option<u64>, Error> {
        let schema = quoted(schema);
        let exists = format!("SELECT count(*) FROM {schema}.sqlite_schema WHERE name = '{TABLE}'");
        if self.access.is_none() || self.connection.internal().number(&exists)? == 0 {
            return Ok(None);
        }
        let key = self.mark_key(pragma);
        let rows = self.connection.internal().texts(&format!(
            "SELECT time, period, period_time FROM {schema}.{TABLE} WHERE (user, pragma) = ({key})"
        ))?;
        Ok(rows.first().map(|row| {
            let [unix_ms, period, period_ms] = [0, 1, 2].map(|at| row[at].parse().unwrap_or(0));
            self.connection.environment().now().age_ms_of(Timestamp {
                unix_ms,
                period,
                period_ms,
            })
        }))
    }

    fn mark_key(&self, pragma: &str) -> String {
        let user = self.access.map(Access::user_name);
        format!("{}, '{pragma}'", literal(&user.unwrap_or_default()))
    }

    /// The statements that bring the marks up to date with `settings`, for [`write()`].
    pub(super) fn writes_for(&self, settings: &[Setting]) -> Result<Vec<String>, Error> {
        if settings.is_empty() || self.connection.in_transaction() || !self.may_leave_marks() {
            return Ok(Vec::new());
        }
        let writes = settings.iter().map(|setting| self.write_of_mark(*setting));
        writes.filter_map(Result::transpose).collect()
    }

    fn may_leave_marks(&self) -> bool {
        let mut needs = Needs::default();
        needs.add(Some("main"), Permissions::SCHEMA);
        let sqlite = self.connection.sqlite();
        self.access.is_some()
            && authorizer::check(sqlite, &mut needs).is_ok()
            && !authorizer::settings(sqlite).is_query_only()
    }

    /// The statement that records a setting, unless the marks already agree with it.
    fn write_of_mark(&self, setting: Setting) -> Result<Option<String>, Error> {
        let (environment, key) = (self.connection.environment(), self.mark_key(setting.name()));
        let age_ms = self.mark_age_ms("main", setting.name())?;
        if setting.is_initial(true) {
            let delete = format!("DELETE FROM main.{TABLE} WHERE (user, pragma) = ({key})");
            return Ok(age_ms.map(|_| delete));
        }
        if setting.is_initial(environment.foreign_keys.get())
            || matches!(age_ms, Some(..RENEWAL_MS))
        {
            return Ok(None);
        }
        let now = environment.now();
        Ok(Some(format!(
            "REPLACE INTO main.{TABLE} VALUES ({key}, {}, {}, {})",
            now.unix_ms, now.period, now.period_ms
        )))
    }
}

/// Runs the statements of [`Marks::writes_for`] in a transaction. `execute` has to be able to take
/// the write lock and commit.
pub(super) fn write(
    internal: &InternalStatements,
    writes: &[String],
    mut execute: impl FnMut(&str) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let sqlite = internal.connection();
    execute("BEGIN IMMEDIATE")?;
    let allow = |is_allowed| {
        let allowed = allow_schema_writes(sqlite, is_allowed);
        allowed.map_err(|error| Error::misuse(ffi::SQLITE_ERROR, error.to_string()))
    };
    // SQLite otherwise rejects the name.
    let create = format!("CREATE TABLE IF NOT EXISTS main.{TABLE} {DEFINITION}");
    let created = (allow(true).map_err(Stop::from)).and_then(|()| execute(&create));
    allow(false)?;
    created?;
    // A user's table may refer to this one, and its triggers must not run as the node.
    let settings = authorizer::settings(sqlite);
    let mut without_foreign_keys = settings;
    without_foreign_keys.set(Setting::FOREIGN_KEYS_OFF);
    authorizer::set_settings(sqlite, without_foreign_keys);
    let written = writes.iter().try_for_each(|sql| execute(sql));
    let written = written.and_then(|()| {
        let count = internal.number(&format!("SELECT count(*) FROM main.{TABLE}"))?;
        match count {
            0 => execute(&format!("DROP TABLE main.{TABLE}")),
            _ => Ok(()),
        }
    });
    authorizer::set_settings(sqlite, settings);
    written.and_then(|()| execute("COMMIT"))
}

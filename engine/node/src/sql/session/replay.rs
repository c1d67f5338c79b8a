//! Permission checks for the stored result of an idempotency key.
//!
//! A record does not list the permissions that its request has used. The repeated request has the
//! same statements, though, so they are compiled again under the current permissions.

use ringlite_raft::FormatLevel;
use ringlite_replica::request::{BatchAnswer, Work};
use ringlite_replica::{Error, Result, writes::WriteId};
use ringlite_syntax::statement_text::statement_starts;
use rusqlite::ffi;

use super::super::access::{Access, not_authorized};
use super::super::progress::Progress;
use super::super::statement::{Special, Statement};
use super::SqlSession;
use crate::users::Rights;

impl SqlSession {
    /// The user to store with a key. The key's hash covers only the name, which can be reused.
    pub(super) fn user_to_record(&self, id: WriteId) -> Option<i64> {
        let user = self.access.as_ref().filter(|_| id.is_key())?.user_id()?;
        (self.environment().format_level() >= FormatLevel::UNATTENDED).then_some(user)
    }

    /// Whether the session may get what was stored for `owner`'s attempt of `work`.
    pub(super) fn check_replay(
        &self,
        owner: Option<i64>,
        work: &Work,
        progress: &Progress,
    ) -> Result<()> {
        let Some(access) = &self.access else {
            return Ok(());
        };
        if owner.is_some() && owner != access.user_id() {
            return Err(not_authorized(
                "an earlier user of this name has executed this request with this \
                 Idempotency-Key: use another key to run it again",
            ));
        }
        let checked = match (work, progress) {
            (Work::Batch(batch), Progress::Batch(all) | Progress::PartialBatch(.., all)) => {
                let mut attached = Vec::new();
                let mut results = batch.statements.iter().zip(all);
                results.try_for_each(|(statement, (result, _))| {
                    self.check_result(access, &statement.sql, result, &mut attached)
                })
            }
            _ => access.check_one_of(Rights::READ, self.database.name()),
        };
        checked.map_err(|mut error| {
            if let Error::Sqlite {
                code: ffi::SQLITE_AUTH,
                message,
            } = &mut error
            {
                message.push_str(
                    "; the first request with this Idempotency-Key was executed, but its result is \
                     withheld",
                );
            }
            error
        })
    }

    /// `attached` collects the databases that the request has attached so far.
    fn check_result(
        &self,
        access: &Access,
        sql: &str,
        result: &BatchAnswer,
        attached: &mut Vec<String>,
    ) -> Result<()> {
        let (stored_error, has_data) = match result {
            BatchAnswer::Executed(_) | BatchAnswer::Failed(Error::ResultLost) => (None, false),
            // An error can quote a value.
            BatchAnswer::Failed(error) => (Some(error), true),
            BatchAnswer::Rows(_) => (None, true),
        };
        let reveals_nothing = stored_error
            .is_some_and(|it| it.code() == ffi::SQLITE_AUTH || *it == Error::OutcomeUnknown);
        let own = self.database.name();
        for text in statement_starts(sql) {
            if self.stopper.watch.must_stop() {
                return Err(Error::interrupted());
            }
            match Statement::prepare(&self.connection, text) {
                Ok((statement, _)) => {
                    if let Some(Special::Attach(name)) =
                        statement.as_ref().and_then(Statement::special)
                    {
                        attached.push(name.to_string());
                    }
                }
                Err(error) if reveals_nothing || Some(&error) == stored_error => {}
                Err(error) if error.code() & 0xff != ffi::SQLITE_ERROR => return Err(error),
                // The schema has changed, or the statement uses an attached or temporary table.
                Err(_) if has_data => access.check_one_of(Rights::READ, own)?,
                Err(_) if attached.is_empty() => {
                    access.check_one_of(Rights::WRITE | Rights::SCHEMA, own)?;
                }
                Err(_) => {}
            }
        }
        // Nothing is attached here, so it is unknown which database a statement has used.
        let mut used = attached.iter().filter(|_| !reveals_nothing);
        used.try_for_each(|name| match has_data {
            true => access.check_one_of(Rights::READ, name),
            false => access.check_any(name),
        })
    }
}

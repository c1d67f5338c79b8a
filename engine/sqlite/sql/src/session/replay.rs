//! Permission checks for the stored result of an idempotency key.
//!
//! A record does not list the permissions that its request has used. The repeated request has the
//! same statements, though, so they are compiled again under the current permissions.

use ringlite_syntax::statement_text::statement_starts;
use ringlite_types::{Error, Result, StatementResult, Work};
use ringlite_users::Permissions;
use rusqlite::ffi;

use super::connection::SessionConnection;
use super::script::Script;
use crate::access::{Access, not_authorized};
use crate::progress::Progress;
use crate::statement::{Special, Statement};

/// Checks that the account may receive the result that was stored for `owner`'s attempt of `work`.
pub(super) fn check_replay(
    connection: &SessionConnection,
    access: Option<&Access>,
    owner: Option<i64>,
    work: &Work,
    progress: &Progress,
) -> Result<()> {
    let Some(access) = access else {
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
                check_result(connection, access, &statement.sql, result, &mut attached)
            })
        }
        _ => access.check_one_of(Permissions::READ, connection.database().name()),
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
    connection: &SessionConnection,
    access: &Access,
    sql: &str,
    result: &StatementResult,
    attached: &mut Vec<String>,
) -> Result<()> {
    let (stored_error, has_data) = match result {
        StatementResult::Executed(_) | StatementResult::Failed(Error::ResultLost) => (None, false),
        // An error can quote a value.
        StatementResult::Failed(error) => (Some(error), true),
        StatementResult::Rows(_) => (None, true),
    };
    let reveals_nothing = stored_error
        .is_some_and(|it| it.code() == ffi::SQLITE_AUTH || *it == Error::OutcomeUnknown);
    let own = connection.database().name();
    let Ok(script) = Script::new(sql) else {
        return Ok(());
    };
    for text in statement_starts(sql) {
        if connection.watch().must_stop() {
            return Err(Error::interrupted());
        }
        match Statement::prepare(
            connection.sqlite(),
            script.for_sqlite(sql.len() - text.len()),
        ) {
            Ok((statement, _)) => {
                if let Some(Special::Attach(name)) = statement.as_ref().and_then(Statement::special)
                {
                    attached.push(name.to_string());
                }
            }
            Err(error) if reveals_nothing || Some(&error) == stored_error => {}
            Err(error) if error.code() & 0xff != ffi::SQLITE_ERROR => return Err(error),
            // The schema has changed, or the statement uses an attached or temporary table.
            Err(_) if has_data => access.check_one_of(Permissions::READ, own)?,
            Err(_) if attached.is_empty() => {
                access.check_one_of(Permissions::WRITE | Permissions::SCHEMA, own)?;
            }
            Err(_) => {}
        }
    }
    // Nothing is attached here, so it is unknown which database a statement has used.
    let mut used = attached.iter().filter(|_| !reveals_nothing);
    used.try_for_each(|name| {
        if has_data {
            access.check_one_of(Permissions::READ, name)
        } else {
            access.check_any(name)
        }
    })
}

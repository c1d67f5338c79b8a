//! Compatibility with the conventions of dqlite's client libraries.

use ringlite_protocol::{FailureCode, Response};
use ringlite_replica::Input;
use ringlite_syntax::statement_text::is_single_commit;
use ringlite_types::pragmas::{Setting, Settings};
use ringlite_types::{Source, Work};

use super::{ClientConnection, ShardRequest};

/// The parameters of go-sqlite3 that abbreviate the name of a PRAGMA.
const ABBREVIATIONS: [(&str, &str); 4] = [
    ("cslike", "case_sensitive_like"),
    ("defer_fk", "defer_foreign_keys"),
    ("fk", "foreign_keys"),
    ("rt", "recursive_triggers"),
];

/// The database's name without the parameters of a SQLite driver (`app.db?_busy_timeout=5000`) or
/// the prefix of a URI, which many clients add.
pub(super) fn plain_name(name: String) -> String {
    let plain = name.strip_prefix("file:").unwrap_or(&name);
    let Some((plain, settings)) = plain.split_once('?') else {
        return plain.to_owned();
    };
    if settings.split('&').any(|setting| setting == "mode=memory") {
        // No database has this name, so the OPEN fails.
        name
    } else {
        plain.to_owned()
    }
}

/// Puts SQLite's own text into a busy error, including a write conflict. Applications such as LXD
/// retry if they find it.
pub(super) fn with_busy_text(mut response: Response) -> Response {
    const BUSY_TEXT: &str = "database is locked";
    if let Response::Failure { code, message } = &mut response
        && *code & 0xff == FailureCode::Busy as u64
        && !message.contains(BUSY_TEXT)
    {
        *message = format!("{BUSY_TEXT}: {message}");
    }
    response
}

/// The session settings among the parameters of a name: `_foreign_keys=on` as in go-sqlite3,
/// `_pragma=foreign_keys(1)` as in modernc.org/sqlite, and `mode=ro`. Other parameters are hints.
///
/// # Errors
/// The parameter whose value is invalid.
fn settings_in(name: &str) -> Result<Settings, String> {
    let (_, parameters) = name.split_once('?').unwrap_or_default();
    let mut settings = Settings::NONE;
    for (key, value) in form_urlencoded::parse(parameters.as_bytes()) {
        let (pragma, value) = match (&*key, key.strip_prefix('_')) {
            ("mode", _) if value == "ro" => ("query_only", "on"),
            ("_pragma", _) => value.split_once(['(', '=']).unwrap_or_default(),
            (_, Some(short)) => {
                let known = ABBREVIATIONS.iter().find(|(known, _)| *known == short);
                (known.map_or(short, |(_, pragma)| pragma), &*value)
            }
            _ => continue,
        };
        let (pragma, value) = (pragma.trim(), value.trim_matches([')', ' ', '\'', '"']));
        match Setting::parse(None, pragma, value) {
            // SQLite would take a mistyped "on" for "off".
            Some(setting) if setting.is_spelled_by(value) => settings.set(setting),
            Some(_) => return Err(format!("{key}={value}")),
            None => {}
        }
    }
    Ok(settings)
}

impl ClientConnection {
    /// Opens a database, applies the settings in its full `name`, and responds.
    pub(super) async fn open_with_settings(
        &mut self,
        name: &str,
        open: ShardRequest,
    ) -> std::io::Result<()> {
        let settings = match settings_in(name) {
            Ok(Settings::NONE) => return self.respond(open).await,
            Ok(settings) => settings,
            Err(parameter) => {
                let message = format!("invalid parameter {parameter:?}: use on or off");
                return self
                    .write(Response::failure(FailureCode::Parse, message))
                    .await;
            }
        };
        let mut outcome = self.submit_and_wait(open).await?;
        for setting in settings.iter() {
            if outcome.reply.is_err() {
                break;
            }
            let query = Work::query(&setting.statement(), Vec::new());
            let applied = self.submit_and_wait(ShardRequest::Sql(query)).await?;
            outcome.is_interrupted |= applied.is_interrupted;
            if applied.reply.is_err() {
                // The session must not continue without the setting.
                let session = self.session;
                self.shard.push(Input::SessionClosed { session });
                (self.is_open, self.forwarding) = (false, None);
                outcome.reply = applied.reply;
            }
        }
        self.write(Response::of_reply(outcome.reply)).await?;
        if outcome.is_interrupted {
            self.write(Response::Empty).await
        } else {
            Ok(())
        }
    }
}

/// The code for a failure after some rows. For a prepared statement, dqlite's Go client panics on
/// the codes that mean a broken connection.
pub(super) fn code_after_rows(code: u64) -> u64 {
    let breaks = [
        FailureCode::NotFound as u64,
        FailureCode::NotLeader as u64,
        FailureCode::LeadershipLost as u64,
    ];
    if breaks.contains(&code) {
        u64::from(rusqlite::ffi::SQLITE_ABORT.cast_unsigned())
    } else {
        code
    }
}

/// Whether a request ends a transaction, and does nothing else.
pub(super) fn is_commit(request: &ShardRequest) -> bool {
    matches!(request, ShardRequest::Sql(Work::Execute(Source::Text { sql, .. }))
        if is_single_commit(sql))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_conflict_has_the_text_of_a_busy_error() {
        let conflict = |message: &str| Response::Failure {
            code: rusqlite::ffi::SQLITE_BUSY_SNAPSHOT as u64,
            message: message.into(),
        };
        let explained = with_busy_text(conflict("a conflict"));
        assert_eq!(explained, conflict("database is locked: a conflict"));
    }

    #[test]
    fn a_name_may_have_settings_for_plain_sqlite() {
        for (asked, expected) in [
            ("app.db", "app.db"),
            ("app.db?_foreign_keys=on&_busy_timeout=5000", "app.db"),
            ("file:app.db?cache=shared", "app.db"),
            ("file:app.db", "app.db"),
            (
                "file:x?mode=memory&cache=shared",
                "file:x?mode=memory&cache=shared",
            ),
            (":memory:", ":memory:"),
        ] {
            assert_eq!(plain_name(asked.to_owned()), expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_name_is_accepted_or_rejected(name in "a\\?(_fk|_pragma|[=&()%2' ä]|on){0,12}") {
            drop(settings_in(&name));
        }
    }
}

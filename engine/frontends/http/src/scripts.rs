//! Runs an uploaded SQL script in batches, in one session, so that its size does not matter.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use hyper::StatusCode;
use ringlite_os::text_file::TextFile;
use ringlite_replica::request::Request;
use ringlite_router::DedicatedSession;
use ringlite_runtime::executor;
use ringlite_sql::memory::{BatchMemory, Reservation};
use ringlite_syntax::dump_load::{
    DumpLoader, STATEMENT_BYTES_MAX, Step, VirtualTable, foreign_key_advice,
};
use ringlite_syntax::script_file::{Piece, ScriptFile};
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Error, Executed, Reply, Result, StatementResult, Value, Work,
};
use rusqlite::ffi;
use serde_json::json;

use super::Http;
use super::operations::{bad_request, leading_shard};
use super::requests::{RequestContext, database_of, json_response, status_of};
use super::responses::{Response, plain};
use super::scratch::ScratchFile;

/// The most text that one read of the script gives, and so the size of a large batch.
const CHUNK_BYTES: usize = 256 << 10;

/// Runs the script up to its first error, if this node leads.
pub(super) async fn run(
    http: &Http,
    context: &RequestContext,
    file: &Arc<ScratchFile>,
) -> Result<Response> {
    let database = database_of(&context.parameters);
    leading_shard(http, database)?;
    let _running = http.batches.begin_write(database)?;
    // A body that cannot be split into statements changes nothing.
    let mut reader = open(file).await?;
    while let (rest, Some(_)) = read(reader).await? {
        reader = rest;
    }
    let reader = open(file).await?;
    let mut load = Load {
        session: http.batches.dedicated(context.account, database)?,
        time_max: context.parameters.time_max(),
        started: Instant::now(),
        has_run: false,
        counts: Executed::default(),
    };
    load.session.open().await?;
    let ran = match load.run(reader).await {
        // Without users, the statement is one that nobody may run.
        Err(error) if error.code() == ffi::SQLITE_AUTH && !http.node.shards.users().has_any() => {
            Ok(Some(error))
        }
        ran => ran,
    };
    let status = match ran {
        Ok(None) => StatusCode::OK,
        _ => StatusCode::BAD_REQUEST,
    };
    let result = match ran {
        Ok(Some(error)) => {
            let message = error.to_string();
            json!({"error": format!("{message}{}", foreign_key_advice(&message))})
        }
        Ok(None) => {
            let mut counts = serde_json::Map::new();
            if load.counts.last_insert_rowid != 0 {
                counts.insert(
                    "last_insert_id".into(),
                    load.counts.last_insert_rowid.into(),
                );
            }
            if load.counts.changes != 0 {
                counts.insert("rows_affected".into(), load.counts.changes.into());
            }
            counts.into()
        }
        // A part of the script may be committed, so the status must not invite a retry.
        Err(error) if would_invite_retry(&error, load.has_run) => {
            let text = format!("the load was aborted and may be partly committed: {error}");
            return Ok(plain(StatusCode::CONFLICT, text));
        }
        Err(error) => return Err(error),
    };
    let mut response = json!({"results": [result]});
    if context.parameters.has("timings") {
        response["time"] = load.started.elapsed().as_secs_f64().into();
    }
    let mut response = json_response(&context.parameters, response.to_string());
    *response.status_mut() = status;
    Ok(response)
}

struct Load<'a> {
    session: DedicatedSession<'a>,
    /// `db_timeout`, in nanoseconds, for the whole script.
    time_max: Option<u64>,
    started: Instant,
    has_run: bool,
    /// Those of the last statement that changed rows.
    counts: Executed,
}

impl Load<'_> {
    /// Returns the error of the statement that failed, if one did. Other failures are an `Err`.
    async fn run(&mut self, mut reader: Box<Reader>) -> Result<Option<Error>> {
        loop {
            let texts;
            (reader, texts) = read(reader).await?;
            let Some(texts) = texts else {
                break;
            };
            for Text {
                statement,
                may_fail,
            } in texts
            {
                match self.execute(statement).await? {
                    Some(error) if is_environmental(&error) => return Err(error),
                    Some(_) if may_fail && self.session.in_transaction() => {}
                    Some(error)
                        if reader.script.is_at_end() && self.is_truncation(&error).await? =>
                    {
                        return Err(truncated());
                    }
                    Some(error) => return Ok(Some(error)),
                    None => {}
                }
            }
        }
        if self.roll_back().await? {
            Err(truncated())
        } else {
            Ok(None)
        }
    }

    /// Whether the last statement, which has no semicolon, failed because the rest is missing.
    async fn is_truncation(&mut self, error: &Error) -> Result<bool> {
        let message = error.to_string();
        let is_unfinished =
            ["incomplete input", "unrecognized token"].map(|it| message.starts_with(it));
        Ok(self.roll_back().await? || is_unfinished.contains(&true))
    }

    /// Returns whether a transaction was open.
    async fn roll_back(&mut self) -> Result<bool> {
        // After the last commit, a change of the leader must not fail the load.
        if !self.session.in_transaction() {
            return Ok(false);
        }
        self.time_max = None;
        match self
            .execute(text("ROLLBACK".into(), Vec::new()).statement)
            .await?
        {
            Some(error) if is_environmental(&error) => Err(error),
            error => Ok(error.is_none()),
        }
    }

    async fn execute(&mut self, text: BatchStatement) -> Result<Option<Error>> {
        let elapsed = u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let batch = Batch {
            keeps_transaction: true,
            meter: Some(Arc::new(BatchMemory::default())),
            time_max: self
                .time_max
                .map(|time| time.saturating_sub(elapsed).max(1)),
            ..Batch::new([text].into(), BatchUse::Execute)
        };
        let reply = self.session.send(Request::Sql(Work::Batch(batch))).await?;
        self.has_run = true;
        let Reply::Batch { mut answers, .. } = reply else {
            unreachable!("unexpected reply to a batch: {reply:?}");
        };
        match answers.pop() {
            Some((StatementResult::Failed(error), _)) => return Ok(Some(error)),
            Some((StatementResult::Executed(counts), _)) if counts != Executed::default() => {
                self.counts = counts;
            }
            _ => {}
        }
        Ok(None)
    }
}

/// A full disk and the client's own errors keep their status, except the advice to split it.
fn would_invite_retry(error: &Error, has_run: bool) -> bool {
    match error {
        Error::Sqlite { .. } | Error::Misuse { .. } => match status_of(error) {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::PAYLOAD_TOO_LARGE => has_run,
            status => status == StatusCode::INTERNAL_SERVER_ERROR,
        },
        _ => has_run,
    }
}

/// Whether the cause of an error is the node or the user's permissions rather than the statement.
fn is_environmental(error: &Error) -> bool {
    let of_statements = [
        ffi::SQLITE_ERROR,
        ffi::SQLITE_CONSTRAINT,
        ffi::SQLITE_MISMATCH,
        ffi::SQLITE_RANGE,
        ffi::SQLITE_TOOBIG,
    ];
    !of_statements.contains(&(error.code() & 0xff))
}

fn truncated() -> Error {
    bad_request(
        "the script ends inside a statement or a transaction, which was rolled back; its earlier \
         commits remain: check whether the file is truncated",
    )
}

/// Statements that are sent together.
struct Text {
    statement: BatchStatement,
    /// Whether the load continues after an error in them.
    may_fail: bool,
}

fn text(sql: String, parameters: Vec<Value>) -> Text {
    let statement = BatchStatement {
        // With a NUL at its end, SQLite does not copy the rest of the text for each statement.
        sql: (sql + "\0").into(),
        parameters,
        ..BatchStatement::default()
    };
    Text {
        statement,
        may_fail: false,
    }
}

async fn open(file: &Arc<ScratchFile>) -> Result<Box<Reader>> {
    let file = Arc::clone(file);
    executor::unblock(move || Reader::open(&file)).await
}

async fn read(mut reader: Box<Reader>) -> Result<(Box<Reader>, Option<Vec<Text>>)> {
    executor::unblock(move || reader.read().map(|texts| (reader, texts))).await
}

/// Turns the file into texts to execute. It blocks.
struct Reader {
    script: ScriptFile<TextFile<File>>,
    loader: DumpLoader,
    /// For a statement that is longer than a chunk.
    memory: Reservation,
    is_statement_complete: bool,
}

impl Reader {
    fn open(file: &ScratchFile) -> Result<Box<Self>> {
        let text = TextFile::new(file.reopen()?, None).map_err(|error| unreadable(&error))?;
        Ok(Box::new(Self {
            script: ScriptFile::new(text, STATEMENT_BYTES_MAX),
            loader: DumpLoader::default(),
            memory: Reservation::default(),
            is_statement_complete: false,
        }))
    }

    /// The statements that the next chunk completes, joined into few texts. `None` at the end.
    fn read(&mut self) -> Result<Option<Vec<Text>>> {
        if self.is_statement_complete {
            self.memory = Reservation::default();
        }
        // Once as it is read, and once as it is executed.
        self.memory.grow(2 * CHUNK_BYTES)?;
        let Some(pieces) = self
            .script
            .next_pieces()
            .map_err(|error| unreadable(&error))?
        else {
            return Ok(None);
        };
        self.is_statement_complete = !pieces.is_empty();
        let (mut texts, mut joined) = (Vec::new(), String::new());
        for piece in pieces {
            let statement = match piece {
                Piece::Statement(statement) => statement,
                Piece::Command(line) => {
                    return Err(bad_request(format!(
                        "{:.80} is a shell command, not SQL",
                        line.trim()
                    )));
                }
            };
            let sql = statement.sql().ok_or_else(|| {
                let line = statement.line;
                bad_request(format!(
                    "the body is neither a SQLite file nor SQL in UTF-8 (line {line})"
                ))
            })?;
            match self.loader.next(&sql) {
                Step::Skip => {}
                Step::Run(sql, parameters) if parameters.is_empty() && sql.len() < CHUNK_BYTES => {
                    joined.push_str(&sql);
                }
                Step::Run(sql, parameters) => {
                    texts.push(text(std::mem::take(&mut joined), Vec::new()));
                    texts.push(text(sql.into_owned(), parameters));
                }
                Step::Commit(tables) => {
                    joined.extend(tables.iter().map(|table| table.adoption() + ";"));
                    for rebuilding in tables.iter().filter_map(VirtualTable::rebuilding) {
                        texts.push(text(std::mem::take(&mut joined), Vec::new()));
                        texts.push(Text {
                            may_fail: true,
                            ..text(rebuilding, Vec::new())
                        });
                    }
                    joined.push_str(&sql);
                }
            }
        }
        texts.push(text(joined, Vec::new()));
        texts.retain(|text| &*text.statement.sql != "\0");
        Ok(Some(texts))
    }
}

fn unreadable(error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge => bad_request(error.to_string()),
        _ => super::scratch::file_error(error),
    }
}

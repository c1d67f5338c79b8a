//! Runs queued writes as ordinary requests, here or at the leader, and interprets the responses.
//!
//! The leader's own queue is not used: a write that waits there is lost with the leader.

use std::rc::Rc;
use std::time::{Duration, Instant};

use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, header};
use ringlite_runtime::executor;
use ringlite_sql::memory::{self, HEAP_IN_USE, HEAP_PARTLY_IN_USE, NO_ROOM_FOR_SESSION};
use ringlite_types::{BatchUse, CODE_OUTCOME_UNKNOWN, Error};
use rusqlite::ffi;

use super::super::parameters::Parameters;
use super::super::relay::{Forwardable, ProbeFirst};
use super::super::requests::RequestContext;
use super::super::responses::{Body, Response, plain};
use super::super::{Http, merging, queries};
use super::Queued;

const RETRY_AFTER: Duration = Duration::from_millis(20);
const RETRY_FOR_MEMORY_AFTER: Duration = Duration::from_millis(250);
/// How long a write waits for memory that it may not need, or that may never suffice.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long it waits while other sessions hold much of the heap. Later writes wait behind it.
const HEAP_WAIT_MAX: Duration = Duration::from_secs(60);
/// Longer error messages are truncated.
const MESSAGE_BYTES_MAX: usize = 400;
const UNKNOWN_CAUSE: &str = "the leader failed or a statement timed out";

/// Why a valid queued write may be missing from the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The leader failed during the write, or the write timed out after a part had committed.
    Unknown,
    /// The write was denied or could not be completed.
    Failed(StatusCode, Rc<str>),
}

impl Loss {
    /// The response to the `wait` of the lost write.
    pub(super) fn of_own_write(&self) -> Response {
        match self {
            Self::Unknown => plain(
                StatusCode::CONFLICT,
                format!(
                    "the outcome is unknown: {UNKNOWN_CAUSE}. Earlier queued writes may be missing \
                     too. Check the data before sending them again"
                ),
            ),
            Self::Failed(status, message) => plain(*status, &**message),
        }
    }

    /// The response to a later `wait`. Clients do not retry its status automatically.
    pub(super) fn of_earlier_write(&self) -> Response {
        let reason = match self {
            Self::Unknown => &format!("the outcome is unknown, because {UNKNOWN_CAUSE}"),
            Self::Failed(_, message) => &**message,
        };
        let message = format!(
            "earlier queued writes may be missing: {reason}. The statements of this request were \
             executed. Check the data before sending any write again"
        );
        plain(StatusCode::CONFLICT, message)
    }
}

/// The result of one request.
enum Outcome {
    Done,
    NotExecuted,
    /// A statement is invalid. As in rqlite, that is only logged.
    Invalid(String),
    /// An operator has cancelled it.
    Cancelled {
        /// The position of the statement that was running, if the leader has reported it.
        statement: Option<usize>,
        message: String,
    },
    Lost(Loss),
}

/// Runs a group of writes in one transaction, or one by one if that is rolled back. A write
/// that may be the reason for a cancellation does not run again. Returns the loss of each.
pub(super) async fn deliver(
    http: &Rc<Http>,
    database: &str,
    group: &[Queued],
) -> Vec<Option<Loss>> {
    let unknown = |count: usize| {
        warn!(
            "the outcome of {count} queued writes to {database:?} is unknown, because \
             {UNKNOWN_CAUSE}. They will not be retried"
        );
    };
    let mut cancelled = None;
    if group[0].can_merge {
        let body = merging::merge(group.iter().map(|write| &write.body));
        let options = merging::options(group.iter().map(|write| write.statement_count));
        match run(http, &group[0], body, Some(&options)).await {
            Outcome::Done => return vec![None; group.len()],
            Outcome::Lost(Loss::Unknown) => {
                unknown(group.len());
                let loss = |write: &Queued| (!write.body.is_empty()).then_some(Loss::Unknown);
                return group.iter().map(loss).collect();
            }
            Outcome::Cancelled { statement, message } => cancelled = Some((statement, message)),
            _ => {}
        }
    }
    let (mut losses, mut statements) = (Vec::new(), 0..0);
    for write in group {
        statements = statements.end..statements.end + write.statement_count;
        let has = |statement: Option<usize>| {
            statement.map_or(!statements.is_empty(), |position| {
                statements.contains(&position)
            })
        };
        let outcome = match cancelled.clone() {
            Some((statement, message)) if has(statement) => {
                Outcome::Cancelled { statement, message }
            }
            _ => run(http, write, write.body.clone(), None).await,
        };
        match &outcome {
            Outcome::Invalid(message) | Outcome::Cancelled { message, .. } => {
                log_failure(database, message);
            }
            Outcome::Lost(Loss::Failed(_, message)) => log_failure(database, message),
            Outcome::Lost(Loss::Unknown) => unknown(1),
            Outcome::Done | Outcome::NotExecuted => {}
        }
        losses.push(match outcome {
            Outcome::Lost(loss) => Some(loss),
            Outcome::Cancelled { message, .. } => {
                Some(Loss::Failed(StatusCode::CONFLICT, message.into()))
            }
            _ => None,
        });
    }
    losses
}

/// Logs only the messages that consist of names, because others may have values.
fn log_failure(database: &str, message: &str) {
    const OF_NAMES: [&str; 5] = [
        "no such table: ",
        "no such function: ",
        "UNIQUE constraint failed: ",
        "NOT NULL constraint failed: ",
        "FOREIGN KEY constraint failed",
    ];
    if OF_NAMES.iter().any(|start| message.starts_with(start)) {
        warn!("a queued write to {database:?} failed: {message}");
    } else {
        warn!("a queued write to {database:?} failed: send it without `queue` for the error");
    }
}

/// Sends `body` with the options of `write` until it is executed, however long that takes. A
/// merged request has further options.
async fn run(http: &Rc<Http>, write: &Queued, body: Bytes, merged: Option<&str>) -> Outcome {
    if body.is_empty() {
        return Outcome::Done;
    }
    let query = format!("{}{}", write.options, merged.unwrap_or_default());
    let kind = if write.is_text {
        "text/plain"
    } else {
        "application/json"
    };
    let request = Request::post(format!("/db/execute?{query}"))
        .header(header::CONTENT_TYPE, kind)
        .extension(ProbeFirst);
    let (Ok(request), Ok(parameters)) = (request.body(()), Parameters::of(&query)) else {
        let loss = Loss::Failed(StatusCode::BAD_REQUEST, "the URL is invalid".into());
        return Outcome::Lost(loss);
    };
    let is_transaction = parameters.has("transaction");
    let mut context = RequestContext {
        parameters,
        principal: write.principal.clone(),
        account: write.client.0,
        address: write.client.1,
        is_forwarded: false,
        tag: None,
        has_created: false.into(),
    };
    let (mut parts, ()) = request.into_parts();
    if let Some(key) = &write.idempotency_key {
        parts.headers.insert(queries::IDEMPOTENCY_KEY, key.clone());
    }
    let (request, mut short_since) = (Forwardable { parts, body }, None);
    // It could not be retried, since it may commit in parts.
    let may_wait = || write.queued_at.elapsed() < MEMORY_WAIT_MAX;
    while !write.can_merge && memory::is_heap_nearly_full() && may_wait() {
        executor::sleep(RETRY_AFTER).await;
    }
    loop {
        // The write was acknowledged, so a change of its user's password must not lose it. Nor
        // must a repair of the users' file.
        let users = http.node.shards.users();
        while users.is_starting() {
            executor::sleep(RETRY_AFTER).await;
        }
        context.account = users.account(&write.principal);
        let response = queries::execute(http, &context, BatchUse::Execute, &request).await;
        match interpret(response, is_transaction).await {
            Outcome::NotExecuted => executor::sleep(RETRY_AFTER).await,
            // Only a merged write is known to be one transaction, which has been rolled back.
            Outcome::Lost(Loss::Failed(_, message))
                if merged.is_some() && lacks_memory_for_now(&message, &mut short_since) =>
            {
                executor::sleep(RETRY_FOR_MEMORY_AFTER).await;
            }
            outcome => return outcome,
        }
    }
}

/// `since` is when the write first ran out of memory.
fn lacks_memory_for_now(message: &str, since: &mut Option<Instant>) -> bool {
    let mut waited = || since.get_or_insert_with(Instant::now).elapsed();
    message.ends_with(HEAP_PARTLY_IN_USE) && waited() < MEMORY_WAIT_MAX
        || message.ends_with(HEAP_IN_USE) && waited() < HEAP_WAIT_MAX
        || message.ends_with(NO_ROOM_FOR_SESSION)
}

async fn interpret(response: Response, is_transaction: bool) -> Outcome {
    let (head, body) = response.into_parts();
    match head.status {
        StatusCode::OK => {}
        StatusCode::SERVICE_UNAVAILABLE => return Outcome::NotExecuted,
        status => {
            let message = text_after(b"", body).await.flatten().unwrap_or_default();
            return Outcome::Lost(Loss::Failed(status, message.trim_end().into()));
        }
    }
    // Quotes within strings are escaped, so this occurs only at the start of a failed result.
    let message = match text_after(br#"{"error":""#, body).await {
        None => return Outcome::Lost(Loss::Unknown),
        Some(None) => return Outcome::Done,
        Some(Some(rest)) => rest.split("\"}").next().unwrap_or_default().to_owned(),
    };
    let number = |name| head.headers.get(name)?.to_str().ok()?.parse::<i32>().ok();
    let (code, statement) = (
        number(queries::ERROR_CODE).unwrap_or(ffi::SQLITE_ERROR),
        number(queries::CANCELLED_STATEMENT),
    );
    let error = Error::Sqlite {
        code,
        message: message.clone(),
    };
    if error.is_cancellation() {
        let statement = statement.and_then(|position| position.try_into().ok());
        return Outcome::Cancelled { statement, message };
    }
    let status = match code {
        CODE_OUTCOME_UNKNOWN => return Outcome::Lost(Loss::Unknown),
        code if code == Error::ResultLost.code() => return Outcome::Done,
        // It may be valid, and only exceed this node's memory.
        ffi::SQLITE_TOOBIG => StatusCode::CONFLICT,
        code if queries::is_invalid_statement(code) => return Outcome::Invalid(message),
        code if code & 0xff == ffi::SQLITE_BUSY && is_transaction => return Outcome::NotExecuted,
        ffi::SQLITE_AUTH => StatusCode::UNAUTHORIZED,
        _ => StatusCode::CONFLICT,
    };
    Outcome::Lost(Loss::Failed(status, message.into()))
}

/// The start of the text after the first `marker` in a body of any size. `None` if the body is
/// truncated before it.
async fn text_after(marker: &[u8], mut body: Body) -> Option<Option<String>> {
    let mut window = Vec::new();
    let mut is_found = marker.is_empty();
    while !is_found || window.len() < MESSAGE_BYTES_MAX {
        let frame = match body.frame().await {
            Some(Ok(frame)) => frame,
            Some(Err(_)) if !is_found => return None,
            _ => break,
        };
        window.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if !is_found {
            let found = window.windows(marker.len()).position(|at| at == marker);
            is_found = found.is_some();
            let unneeded = window.len().saturating_sub(marker.len());
            window.drain(..found.map_or(unneeded, |at| at + marker.len()));
        }
    }
    window.truncate(MESSAGE_BYTES_MAX);
    Some(is_found.then(|| String::from_utf8_lossy(&window).into_owned()))
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use futures_lite::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    fn outcome_of(code: i32, json: &'static str, chunk_bytes: usize) -> Outcome {
        let chunks = json.as_bytes().chunks(chunk_bytes);
        let frames = chunks.map(|chunk| Ok(Frame::data(Bytes::from_static(chunk))));
        let body = StreamBody::new(stream::iter(frames)).boxed_unsync();
        let mut response = Response::new(body);
        (response.headers_mut()).insert(queries::ERROR_CODE, code.into());
        block_on(interpret(response, false))
    }

    #[test]
    fn responses_are_understood_in_any_chunks() {
        for chunk_bytes in 1..70 {
            let outcome = |code, json| outcome_of(code, json, chunk_bytes);
            let quoted = outcome(0, r#"{"results":[{"values":[["{\"error\":\"x"]]}]}"#);
            assert!(matches!(quoted, Outcome::Done));
            let invalid = outcome(1, r#"{"results":[{},{"error":"no such table: t"}]}"#);
            assert!(matches!(invalid, Outcome::Invalid(text) if text == "no such table: t"));
            let unknown = outcome(CODE_OUTCOME_UNKNOWN, r#"{"results":[{"error":"a"}]}"#);
            assert!(matches!(unknown, Outcome::Lost(Loss::Unknown)));
            let json = r#"{"results":[{"error":"an operator has stopped the a"}]}"#;
            let cancelled = outcome(ffi::SQLITE_INTERRUPT, json);
            assert!(matches!(
                cancelled,
                Outcome::Cancelled {
                    statement: None,
                    ..
                }
            ));
        }
    }
}

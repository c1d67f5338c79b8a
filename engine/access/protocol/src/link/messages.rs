//! The requests and responses of a link's calls.
//!
//! A request starts with a [`Header`]. Fields are words, and texts and byte strings are laid out
//! like dqlite's BLOBs.

use std::sync::Arc;

use ringlite_types::{
    Batch, BatchStatement, Error, Principal, Reply, RowLimit, SessionReport, Source, StatementId,
    TransactionState, Work, WriteTag, split_declared_types,
};

use crate::body::{BodyReader, check_string, put_blob, put_u64};
use crate::session_report::{self, REPORT_BYTES};
use crate::{FRAME_HEADER_BYTES, FrameHeader, Response, WORD_BYTES, WireError, principal, tuple};

/// What a request is, and for which session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type.
    pub kind: Kind,
    /// The session's number, which the follower chooses. It is 0 for HTTP.
    pub session: u64,
    /// The number of the session's request that this is, or refers to.
    pub serial: u64,
}

/// The types of requests. The numbers are the wire encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A [`Run`] follows. Cancelling the call cancels the statement, if that only reads.
    Run = 1,
    /// Interrupts the session's statement. No response.
    Interrupt = 2,
    /// Rolls back the transaction that the request has begun. No response.
    Abandon = 3,
    /// Ends the session. No response.
    Close = 4,
    /// An [`HttpRequest`] follows, and then its body.
    Http = 5,
}

/// A request in a session.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    /// The follower's term when it sent the request, or 0.
    pub term: u64,
    /// Only in the session's first request.
    pub open: Option<Open>,
    /// Makes the work run at most once.
    pub tag: Option<WriteTag>,
    /// `None` only opens the session.
    pub work: Option<Work>,
    /// Whether the caller has issued it in a transaction.
    pub in_transaction: bool,
}

/// How to open a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// Its user. Only cluster members may name one.
    pub principal: Principal,
    /// Its database.
    pub database: String,
    /// Those of dqlite's OPEN.
    pub flags: u64,
    /// Statements that must succeed before any work runs.
    pub setup: Vec<String>,
}

/// The start of the response to a [`Run`]. One [`Response`] of dqlite's protocol follows, or
/// several with batches of rows. A batch has an empty one, and then one for each statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStatus {
    /// The session's transaction after the request; `None` if the request has not reached it.
    pub transaction: Option<TransactionState>,
    /// Whether the session may differ from a new one.
    pub has_state: bool,
    /// Whether the session could not be opened, so that the work has not run.
    pub has_open_failed: bool,
    /// Whether the session has ended, with its transaction.
    pub has_ended: bool,
    /// A log index that includes all that the request has committed.
    pub index: u64,
    /// Only if the flags of the session's [`Open`] have requested it.
    pub report: Option<SessionReport>,
}

/// The start of a relayed HTTP request. Its headers name its user and its write id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    /// Its method.
    pub method: String,
    /// Its path and query.
    pub target: String,
    /// Names and values.
    pub headers: Vec<(String, Vec<u8>)>,
}

/// The start of the response to an [`HttpRequest`]. Its body follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The length of the body, if it is known.
    pub body_bytes: Option<u64>,
    /// Names and values.
    pub headers: Vec<(String, Vec<u8>)>,
}

/// The error for a malformed request, or work of an unknown kind.
pub const INVALID: WireError = WireError::UnknownRequest { kind: 0 };

/// The kinds of work.
const NO_WORK: u64 = 0;
const EXECUTE: u64 = 1;
const QUERY_WHOLE: u64 = 2;
const QUERY_BATCHES: u64 = 3;
const CONTINUE: u64 = 4;
const END_QUERY: u64 = 5;
const PREPARE: u64 = 6;
const FINALIZE: u64 = 7;
const CALL: u64 = 8;
const BATCH: u64 = 9;
const SERIES: u64 = 10;
/// In place of the number of rows that a statement of a batch must change.
const ANY_CHANGES: u64 = u64::MAX;
/// Added to the kind of work.
const IN_TRANSACTION: u64 = 1 << 8;
/// A byte of [`RunStatus`], without which version 0.4.0 never adds [`IN_TRANSACTION`].
const UNDERSTANDS_MARKS: u8 = 1;
/// In place of a statement's id: SQL text follows.
const TEXT: u64 = u64::MAX;

impl Header {
    /// Its encoded length.
    pub const BYTES: usize = 3 * WORD_BYTES;

    /// Starts a request.
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        for word in [self.kind as u64, self.session, self.serial] {
            put_u64(&mut out, word);
        }
        out
    }

    /// Reads the start of a request. Returns `None` if it is short, or its type is unknown.
    pub fn decode(request: &[u8]) -> Option<Self> {
        use Kind::{Abandon, Close, Http, Interrupt, Run};
        let mut reader = BodyReader::new(request);
        let mut word = || reader.u64("the header").ok();
        let (kind, session, serial) = (word()?, word()?, word()?);
        let mut kinds = [Run, Interrupt, Abandon, Close, Http].into_iter();
        Some(Self {
            kind: kinds.find(|known| *known as u64 == kind)?,
            session,
            serial,
        })
    }
}

impl Run {
    /// Appends a `Run` with these fields.
    ///
    /// # Errors
    /// The work has too many parameters, or its SQL contains NUL.
    pub fn encode(
        (term, open, tag, work): (u64, Option<&Open>, Option<WriteTag>, Option<&Work>),
        in_transaction: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), WireError> {
        put_u64(out, term);
        put_u64(out, open.is_some().into());
        if let Some(open) = open {
            principal::put(&open.principal, out);
            put_blob(out, open.database.as_bytes());
            put_u64(out, open.flags);
            put_u64(out, open.setup.len() as u64);
            (open.setup.iter()).for_each(|sql| put_blob(out, sql.as_bytes()));
        }
        put_tag(out, tag);
        put_work(out, work, in_transaction)
    }

    /// Reads what follows the [`Header`].
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let reader = &mut BodyReader::new(body);
        let term = reader.u64("the term")?;
        let open = (reader.u64("the flags")? != 0).then(|| read_open(reader));
        let (open, tag) = (open.transpose()?, read_tag(reader)?);
        let kind = reader.u64("the work")?;
        Ok(Self {
            term,
            open,
            tag,
            work: read_work(reader, kind & !IN_TRANSACTION)?,
            in_transaction: kind & IN_TRANSACTION != 0,
        })
    }
}

fn read_open(reader: &mut BodyReader<'_>) -> Result<Open, WireError> {
    let principal = principal::read(reader)?;
    let database = reader.counted_text("the database")?.to_owned();
    let flags = reader.u64("the flags")?;
    let setup = (0..reader.count(WORD_BYTES, "the setup")?)
        .map(|_| reader.counted_text("the setup").map(str::to_owned));
    Ok(Open {
        setup: setup.collect::<Result<_, _>>()?,
        principal,
        database,
        flags,
    })
}

fn put_tag(out: &mut Vec<u8>, tag: Option<WriteTag>) {
    match tag {
        Some(tag) => put_blob(out, &tag.to_bytes()),
        None => put_blob(out, &[]),
    }
}

fn read_tag(reader: &mut BodyReader<'_>) -> Result<Option<WriteTag>, WireError> {
    match reader.blob("the tag")? {
        [] => Ok(None),
        bytes => WriteTag::from_bytes(bytes).map(Some).ok_or(INVALID),
    }
}

/// Work is a word for its kind, a word for its argument, and for some kinds a source or a text.
fn put_work(out: &mut Vec<u8>, work: Option<&Work>, in_transaction: bool) -> Result<(), WireError> {
    let (kind, argument) = match work {
        None => (NO_WORK, 0),
        Some(Work::Execute(_)) => (EXECUTE, 0),
        Some(Work::Query { limit, .. }) => match *limit {
            RowLimit::Whole { bytes_max } => (QUERY_WHOLE, bytes_max as u64),
            RowLimit::Batches { bytes } => (QUERY_BATCHES, bytes as u64),
        },
        Some(Work::Continue) => (CONTINUE, 0),
        Some(Work::Interrupt) => (END_QUERY, 0),
        Some(Work::Prepare { allow_tail, .. }) => (PREPARE, u64::from(*allow_tail)),
        Some(Work::Finalize(statement)) => (FINALIZE, statement.0.into()),
        Some(Work::Call { .. }) => (CALL, 0),
        Some(Work::Batch(batch)) if batch.is_atomic => (BATCH, 0),
        Some(Work::Batch(batch)) if batch.is_series => (SERIES, 0),
        Some(other) => unreachable!("{other:?} is not forwarded"),
    };
    put_u64(out, kind | if in_transaction { IN_TRANSACTION } else { 0 });
    put_u64(out, argument);
    match work {
        Some(Work::Execute(source) | Work::Query { source, .. }) => put_source(out, source)?,
        Some(Work::Prepare { sql, .. }) => put_blob(out, sql.as_bytes()),
        Some(Work::Call { name, input }) => {
            put_blob(out, name.as_bytes());
            put_blob(out, input);
        }
        Some(Work::Batch(batch)) => put_batch(out, batch)?,
        _ => {}
    }
    Ok(())
}

fn put_batch(out: &mut Vec<u8>, batch: &Batch) -> Result<(), WireError> {
    put_u64(out, batch.statements.len() as u64);
    for statement in &*batch.statements {
        let changes = statement.required_changes;
        // No statement changes that many rows, so this one still fails.
        put_u64(
            out,
            changes.map_or(ANY_CHANGES, |it| it.min(ANY_CHANGES - 1)),
        );
        check_string(&statement.sql, "the SQL")?;
        put_blob(out, statement.sql.as_bytes());
        let mut parameters = Vec::new();
        put_u64(
            out,
            tuple::put_parameters(&mut parameters, &statement.parameters)?.into(),
        );
        put_blob(out, &parameters);
    }
    Ok(())
}

fn read_statements(reader: &mut BodyReader<'_>) -> Result<Arc<[BatchStatement]>, WireError> {
    let statements = (0..reader.count(4 * WORD_BYTES, "the batch")?).map(|_| {
        let changes = Some(reader.u64("the changes")?).filter(|it| *it != ANY_CHANGES);
        let sql = reader.counted_text("the SQL")?.into();
        let schema = u8::from(reader.u64("the schema of the parameters")? != 0);
        let parameters = &mut BodyReader::new(reader.blob("the parameters")?);
        Ok(BatchStatement {
            sql,
            parameters: tuple::parameters(parameters, schema)?,
            named: Vec::new(),
            required_changes: changes,
        })
    });
    statements.collect()
}

fn read_work(reader: &mut BodyReader<'_>, kind: u64) -> Result<Option<Work>, WireError> {
    let argument = reader.u64("the argument of the work")?;
    let bytes = usize::try_from(argument).unwrap_or(usize::MAX);
    Ok(Some(match kind {
        NO_WORK => return Ok(None),
        EXECUTE => Work::Execute(read_source(reader)?),
        QUERY_WHOLE | QUERY_BATCHES => Work::Query {
            source: read_source(reader)?,
            limit: match kind {
                QUERY_WHOLE => RowLimit::Whole { bytes_max: bytes },
                _ => RowLimit::Batches { bytes },
            },
        },
        CONTINUE => Work::Continue,
        END_QUERY => Work::Interrupt,
        PREPARE => Work::Prepare {
            sql: reader.counted_text("the SQL")?.into(),
            allow_tail: argument != 0,
        },
        FINALIZE => Work::Finalize(statement_id(argument)?),
        CALL => Work::Call {
            name: reader.counted_text("the procedure")?.into(),
            input: reader.blob("the input")?.into(),
        },
        BATCH => Work::Batch(Batch::atomic(read_statements(reader)?)),
        SERIES => Work::Batch(Batch::series(read_statements(reader)?)),
        _ => return Err(INVALID),
    }))
}

fn statement_id(word: u64) -> Result<StatementId, WireError> {
    u32::try_from(word).map(StatementId).map_err(|_| INVALID)
}

fn put_source(out: &mut Vec<u8>, source: &Source) -> Result<(), WireError> {
    let (Source::Prepared { parameters, .. } | Source::Text { parameters, .. }) = source;
    match source {
        Source::Prepared { statement, .. } => put_u64(out, statement.0.into()),
        Source::Text { sql, .. } => {
            check_string(sql, "the SQL")?;
            put_u64(out, TEXT);
            put_blob(out, sql.as_bytes());
        }
    }
    let schema_at = out.len();
    put_u64(out, 0);
    out[schema_at] = tuple::put_parameters(out, parameters)?;
    Ok(())
}

fn read_source(reader: &mut BodyReader<'_>) -> Result<Source, WireError> {
    let statement = reader.u64("the statement")?;
    let sql = (statement == TEXT).then(|| reader.counted_text("the SQL").map(Arc::<str>::from));
    let sql = sql.transpose()?;
    let schema = u8::from(reader.u64("the schema of the parameters")? != 0);
    let parameters = tuple::parameters(reader, schema)?;
    Ok(match sql {
        Some(sql) => Source::text(sql, parameters),
        None => Source::Prepared {
            statement: statement_id(statement)?,
            parameters,
        },
    })
}

impl RunStatus {
    /// Its encoded length.
    pub fn bytes(&self) -> usize {
        2 * WORD_BYTES + self.report.map_or(0, |_| REPORT_BYTES)
    }

    /// Starts a response.
    pub fn encode(self) -> Vec<u8> {
        let transaction = match self.transaction {
            None => 0,
            Some(TransactionState::None) => 1,
            Some(TransactionState::Open) => 2,
            Some(TransactionState::Begun) => 3,
        };
        let mut out = Vec::with_capacity(128);
        out.extend([
            transaction,
            self.has_state.into(),
            self.has_open_failed.into(),
            self.has_ended.into(),
            UNDERSTANDS_MARKS,
            self.report.is_some().into(),
            0,
            0,
        ]);
        put_u64(&mut out, self.index);
        if let Some(report) = self.report {
            session_report::put(report, &mut out);
        }
        out
    }

    /// Reads the start of a response. Returns `None` if it is too short.
    pub fn decode(response: &[u8]) -> Option<Self> {
        let (
            &[
                transaction,
                has_state,
                has_open_failed,
                has_ended,
                _,
                has_report,
                ..,
            ],
            rest,
        ) = response.split_first_chunk::<WORD_BYTES>()?;
        Some(Self {
            transaction: match transaction {
                1 => Some(TransactionState::None),
                2 => Some(TransactionState::Open),
                3 => Some(TransactionState::Begun),
                _ => None,
            },
            has_state: has_state != 0,
            has_open_failed: has_open_failed != 0,
            has_ended: has_ended != 0,
            index: u64::from_le_bytes(*rest.first_chunk()?),
            report: session_report::read(&rest[WORD_BYTES..]).filter(|_| has_report != 0),
        })
    }
}

/// Reads the responses that follow a [`RunStatus`], and joins their rows. Returns `None` if they
/// are malformed. `declares_types`: the session's [`Open`] has requested declared types.
pub fn decode_reply(mut responses: &[u8], declares_types: bool) -> Option<Result<Reply, Error>> {
    let mut earlier_rows = Vec::new();
    loop {
        match take_reply(&mut responses)? {
            Ok(Reply::Done) if !responses.is_empty() => {
                let mut results = Vec::new();
                while !responses.is_empty() {
                    results.push(take_reply(&mut responses)?);
                }
                return Some(Ok(Reply::Results(results)));
            }
            Ok(Reply::Rows(batch)) if !responses.is_empty() => earlier_rows.extend(batch.rows),
            Ok(Reply::Rows(mut batch)) => {
                if !earlier_rows.is_empty() {
                    earlier_rows.append(&mut batch.rows);
                    batch.rows = earlier_rows;
                }
                if declares_types {
                    batch.columns = split_declared_types(&batch.columns);
                }
                return Some(Ok(Reply::Rows(batch)));
            }
            reply => return Some(reply),
        }
    }
}

fn take_reply(responses: &mut &[u8]) -> Option<Result<Reply, Error>> {
    let (header, mut rest) = responses.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let header = FrameHeader::parse(*header);
    let body = rest.split_off(..header.body_bytes(u64::MAX).ok()?)?;
    *responses = rest;
    Response::decode(header.kind, header.schema, body)
        .ok()?
        .into_reply()
}

impl HttpRequest {
    /// Encodes the request up to its body, with its [`Header`].
    pub fn encode(&self) -> Vec<u8> {
        let (kind, session, serial) = (Kind::Http, 0, 0);
        let mut out = Header {
            kind,
            session,
            serial,
        }
        .encode();
        put_blob(&mut out, self.method.as_bytes());
        put_blob(&mut out, self.target.as_bytes());
        put_headers(&mut out, &self.headers);
        out
    }

    /// Reads a whole request. Also returns the offset of its body.
    ///
    /// # Errors
    /// It is malformed.
    pub fn decode(request: &[u8]) -> Result<(Self, usize), WireError> {
        let reader = &mut BodyReader::new(request);
        reader.bytes(Header::BYTES as u64, "the header")?;
        let head = Self {
            method: reader.counted_text("the method")?.to_owned(),
            target: reader.counted_text("the target")?.to_owned(),
            headers: read_headers(reader)?,
        };
        Ok((head, request.len() - reader.left()))
    }
}

impl HttpResponse {
    /// Encodes the response up to its body.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(512);
        put_u64(&mut out, self.status.into());
        put_u64(&mut out, self.body_bytes.unwrap_or(u64::MAX));
        put_headers(&mut out, &self.headers);
        out
    }

    /// Reads the start of a response. Also returns the offset of its body.
    ///
    /// # Errors
    /// It is malformed, or incomplete.
    pub fn decode(response: &[u8]) -> Result<(Self, usize), WireError> {
        let reader = &mut BodyReader::new(response);
        let head = Self {
            status: u16::try_from(reader.u64("the status")?).map_err(|_| INVALID)?,
            body_bytes: Some(reader.u64("the length")?).filter(|bytes| *bytes != u64::MAX),
            headers: read_headers(reader)?,
        };
        Ok((head, response.len() - reader.left()))
    }
}

fn put_headers(out: &mut Vec<u8>, headers: &[(String, Vec<u8>)]) {
    put_u64(out, headers.len() as u64);
    for (name, value) in headers {
        put_blob(out, name.as_bytes());
        put_blob(out, value);
    }
}

fn read_headers(reader: &mut BodyReader<'_>) -> Result<Vec<(String, Vec<u8>)>, WireError> {
    const FIELD: &str = "the headers";
    (0..reader.count(2 * WORD_BYTES, FIELD)?)
        .map(|_| {
            Ok((
                reader.counted_text(FIELD)?.into(),
                reader.blob(FIELD)?.into(),
            ))
        })
        .collect()
}

#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn decode_anything(bytes: &[u8]) {
    let _ = (Header::decode(bytes), RunStatus::decode(bytes));
    drop((Run::decode(bytes), decode_reply(bytes, true)));
    drop((HttpRequest::decode(bytes), HttpResponse::decode(bytes)));
}

//! Runs the requests of a pipeline in a stream.

use std::iter::{repeat_n, repeat_with};
use std::sync::Arc;

use ringlite_router::{BatchResults, StreamSession};
use ringlite_session::machine::{Attempted, Failure};
use ringlite_sql::memory::{
    BatchMemory, Exhausted, Reservation, has_room_for_statement, large_budget_bytes,
};
use ringlite_syntax::nesting::Nesting;
use ringlite_syntax::statement_kind::{StatementKind, StatementText};
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Batch, BatchUse, Error, ErrorKind, Executed, Nanoseconds, StatementResult};

use super::chain::Chain;
use super::errors::Problem;
use super::look_ahead::Rest;
use super::prepared::{Outcome, Output, Prepared, begins_read_only, classify};
use super::request::{Condition, Request, Sql, Statement, Step};
use super::script::{commits_in_steps, is_unsafe_to_repeat, next_part};
use super::streams::{Abort, Stream};
use crate::Http;
use crate::pacer::Pacer;
use crate::requests::RequestContext;

/// A stream may store this much, even if all together have reached their limit.
const TEXTS_BYTES_ASSURED: usize = 4 << 10;
/// The limits for the stored SQL of a stream. `@libsql/client` stores up to 450 KB unasked.
const TEXTS_MAX: usize = 1_024;
const TEXTS_BYTES_MAX: usize = 512 << 10;
/// Smaller results share one reservation, because the budget favours small ones.
const SHARED_RESULT_BYTES_MAX: usize = 1 << 20;

/// The response to one request of a pipeline.
pub(super) enum Answer {
    Execute(Outcome),
    /// `None` for a step that was skipped.
    Batch(Vec<Option<Outcome>>),
    Describe(Box<Description>),
    Autocommit(bool),
    /// A response without fields, by its type.
    Done(&'static str),
    Failed(Problem),
}

pub(super) struct Description {
    pub(super) text: StatementText,
    pub(super) is_explain: bool,
    /// Its rows have the columns.
    pub(super) output: Output,
}

/// The memory of a request's results, which it holds until its response is written.
#[derive(Default)]
pub(super) struct ResultMemory {
    /// That of the small results, as of the last statement.
    shared: Reservation,
    large: Vec<Arc<BatchMemory>>,
}

/// One HTTP request in a stream.
pub(super) struct Execution<'a> {
    http: &'a Http,
    context: &'a RequestContext,
    stream: &'a mut Stream,
    /// Whether a statement has run, so that the request cannot be sent to another node.
    has_run: bool,
    /// False after a chain has failed. Otherwise each failure would prepare the next steps again.
    may_chain: bool,
    /// The transaction that the client expects, although its BEGIN has failed or was not reached.
    missing: Nesting,
    pacer: Pacer,
    /// The memory of the request and its large results, and the size of its small results so far.
    request_bytes: usize,
    result_bytes: usize,
    results: ResultMemory,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        http: &'a Http,
        context: &'a RequestContext,
        stream: &'a mut Stream,
        request_bytes: usize,
    ) -> Self {
        Self {
            http,
            context,
            stream,
            has_run: false,
            may_chain: true,
            missing: Nesting::default(),
            pacer: Pacer::new(),
            request_bytes,
            result_bytes: 0,
            results: ResultMemory::default(),
        }
    }

    /// Also returns the memory of the results.
    ///
    /// # Errors
    /// The session has ended before any statement has run.
    pub(super) async fn run_all(
        mut self,
        requests: &[Request],
    ) -> Attempted<(Vec<Answer>, ResultMemory)> {
        let mut answers = Vec::with_capacity(requests.len());
        for (number, request) in requests.iter().enumerate() {
            answers.push(self.answer(request, &requests[number + 1..]).await?);
            self.pacer.yield_if_due().await;
        }
        Ok((answers, self.results))
    }

    async fn answer(&mut self, request: &Request, later: &[Request]) -> Attempted<Answer> {
        Ok(match request {
            Request::Execute(statement) => Answer::Execute(self.execute(statement, later).await?),
            Request::Batch(steps) => Answer::Batch(self.batch(steps, later).await?),
            Request::Sequence(statement) => match self.sql_of(statement) {
                Ok(sql) => self.sequence(&sql, later).await?,
                Err(problem) => Answer::Failed(problem),
            },
            Request::Describe(statement) => self.describe(statement).await?,
            Request::StoreSql(id, sql) => {
                (self.store(*id, sql)).map_or_else(Answer::Failed, |()| Answer::Done("store_sql"))
            }
            Request::CloseSql(id) => {
                let bytes = self.stream.texts.remove(id).map_or(0, |text| text.len());
                (self.stream.text_memory).set(self.stream.text_memory.bytes() - bytes);
                Answer::Done("close_sql")
            }
            Request::GetAutocommit => Answer::Autocommit(self.is_autocommit()),
            Request::Close => Answer::Done("close"),
        })
    }

    fn is_autocommit(&self) -> bool {
        !self.stream.in_transaction()
    }

    fn store(&mut self, id: i32, Sql(sql): &Sql) -> Result<(), Problem> {
        let texts = &mut self.stream.texts;
        if texts.contains_key(&id) {
            return Err(Problem::of_request(format!("the SQL id {id} is in use")));
        }
        let bytes = self.stream.text_memory.bytes() + sql.len();
        if texts.len() >= TEXTS_MAX || bytes > TEXTS_BYTES_MAX {
            let message = "a stream stores at most 1024 texts of 512 KiB in total: close some";
            return Err(Problem::new("SQL_STORE_TOO_MANY", message));
        }
        if bytes > TEXTS_BYTES_ASSURED && !has_room_for_statement(sql.len()) {
            let message = "this node has no memory for more stored SQL: close some, or retry later";
            return Err(Problem::new("SQL_STORE_TOO_MANY", message));
        }
        texts.insert(id, Arc::clone(sql));
        self.stream.text_memory.set(bytes);
        Ok(())
    }

    fn sql_of(&self, statement: &Statement) -> Result<Arc<str>, Problem> {
        match (&statement.sql, statement.sql_id) {
            (Some(Sql(sql)), None) => Ok(Arc::clone(sql)),
            (None, Some(id)) => self.stream.texts.get(&id).cloned().ok_or_else(|| {
                Problem::new(
                    "SQL_NOT_FOUND",
                    format!("no SQL is stored with the id {id}"),
                )
            }),
            _ => Err(Problem::of_request("send either `sql` or `sql_id`")),
        }
    }

    async fn prepare(&self, statement: &Statement) -> Result<Prepared, Problem> {
        Prepared::new(&self.sql_of(statement)?, statement).await
    }

    async fn execute(&mut self, statement: &Statement, later: &[Request]) -> Attempted<Outcome> {
        let outcome = match self.prepare(statement).await {
            Ok(prepared) => {
                let mut chain = Chain::of_one(prepared);
                self.look_ahead(&mut chain, "", &[], later);
                self.run(chain).await?.swap_remove(0)
            }
            Err(problem) => Err(problem),
        };
        if outcome.is_err() {
            self.note_not_run(statement);
        }
        Ok(outcome)
    }

    /// Makes a plain BEGIN that runs alone take the write lock, if the rest of its HTTP request
    /// could otherwise conflict.
    fn look_ahead(&self, chain: &mut Chain, script: &str, steps: &[Step], requests: &[Request]) {
        if chain.only_begins() {
            let rest = Rest {
                script,
                steps,
                requests,
            };
            chain.locks_early = rest.reads_before_writing(&self.stream.texts);
        }
    }

    fn note_not_run(&mut self, statement: &Statement) {
        if let Ok(sql) = self.sql_of(statement) {
            self.note_text_not_run(&sql);
        }
    }

    /// The rest of the request may rely on a transaction that this SQL should have begun.
    fn note_text_not_run(&mut self, sql: &str) {
        if self.is_autocommit() {
            self.missing.follow(sql);
        }
    }

    fn new_chain(&self, first: Prepared) -> Chain {
        if self.may_chain && self.stream.abort.is_none() && !self.missing.is_open() {
            Chain::new(first, self.stream.in_transaction())
        } else {
            Chain::of_one(first)
        }
    }

    async fn batch(
        &mut self,
        steps: &[Step],
        later: &[Request],
    ) -> Attempted<Vec<Option<Outcome>>> {
        let mut outcomes = Vec::with_capacity(steps.len());
        let mut has_failed = false;
        while let Some(step) = steps.get(outcomes.len()) {
            has_failed |= matches!(outcomes.last(), Some(Some(Err(_))));
            self.pacer.yield_if_due().await;
            if !is_due(step, &outcomes, self.is_autocommit()) {
                // It counts if only a failure has prevented it.
                let is_missing = self.missing.is_open();
                if (has_failed || is_missing) && is_due(step, &[], !is_missing) {
                    self.note_not_run(&step.stmt);
                }
                outcomes.push(None);
                continue;
            }
            let mut chain = match self.prepare(&step.stmt).await {
                Ok(first) => self.new_chain(first),
                Err(problem) => {
                    self.note_not_run(&step.stmt);
                    outcomes.push(Some(Err(problem)));
                    continue;
                }
            };
            while chain.is_open()
                && let Some(next) = steps.get(outcomes.len() + chain.steps.len())
                && is_due(next, &outcomes, false)
                && let Ok(prepared) = self.prepare(&next.stmt).await
                && chain.push(prepared)
            {
                self.pacer.yield_if_due().await;
            }
            chain.decide_locking();
            self.look_ahead(&mut chain, "", &steps[outcomes.len() + 1..], later);
            outcomes.extend(self.run(chain).await?.into_iter().map(Some));
            if let Some(Some(Err(_))) = outcomes.last() {
                self.note_not_run(&steps[outcomes.len() - 1].stmt);
            }
        }
        Ok(outcomes)
    }

    /// Runs a script until a statement fails.
    async fn sequence(&mut self, script: &Arc<str>, later: &[Request]) -> Attempted<Answer> {
        let mut from = 0;
        let mut has_committed = false;
        while let Some((first, end)) = next_part(script, from).await {
            let (start, rest, was_open) = (from, &script[from..], !self.is_autocommit());
            let mut chain = match first {
                Ok(first) => self.new_chain(first),
                Err(problem) => {
                    self.note_text_not_run(rest);
                    return Ok(Answer::Failed(problem));
                }
            };
            from = end;
            self.look_ahead(&mut chain, &script[from..], &[], later);
            while chain.is_open()
                && let Some((Ok(next), end)) = next_part(script, from).await
                && chain.push(next)
            {
                from = end;
            }
            if let Some(Err(problem)) = self.run(chain).await?.pop() {
                self.note_text_not_run(rest);
                // Other errors that invite a retry precede a part's first statement.
                has_committed |=
                    problem.is_out_of_memory() && commits_in_steps(&script[start..from], was_open);
                return Ok(Answer::Failed(if has_committed {
                    problem.after_commit()
                } else {
                    problem
                }));
            }
            has_committed |=
                self.is_autocommit() && is_unsafe_to_repeat(&script[start..from], was_open);
            self.pacer.yield_if_due().await;
        }
        Ok(Answer::Done("sequence"))
    }

    async fn describe(&mut self, statement: &Statement) -> Attempted<Answer> {
        let classified = async {
            let sql = self.sql_of(statement)?;
            let text = classify(&sql).await?;
            Ok::<_, Problem>((sql, text))
        };
        let (sql, text) = match classified.await {
            Ok(classified) => classified,
            Err(problem) => return Ok(Answer::Failed(problem)),
        };
        let text_bytes = 2 * sql.len() + size_of_val(text.parameters());
        let is_explain = is_one_of(first_keyword(&sql), &["EXPLAIN"]);
        let sql = if begins_read_only(&sql) {
            "BEGIN".into()
        } else {
            sql
        };
        let outcome = self
            .run_one(Prepared::without_values(sql, BatchUse::Check))
            .await?;
        Ok(match outcome {
            Ok(output) => {
                self.result_bytes += text_bytes;
                Answer::Describe(Box::new(Description {
                    text,
                    is_explain,
                    output,
                }))
            }
            Err(problem) => Answer::Failed(problem),
        })
    }

    async fn run_one(&mut self, prepared: Prepared) -> Attempted<Outcome> {
        Ok(self.run(Chain::of_one(prepared)).await?.swap_remove(0))
    }

    /// Runs a chain if the results so far fit into the memory budget. Returns the outcomes of its
    /// steps up to the first failure.
    async fn run(&mut self, chain: Chain) -> Attempted<Vec<Outcome>> {
        let reserved = match self.request_bytes + self.result_bytes {
            bytes if bytes <= large_budget_bytes() => self.results.shared.resize(self.result_bytes),
            _ => Err(Exhausted::Always),
        };
        // A rollback releases the write lock, and has no result.
        if let Err(exhausted) = reserved
            && chain.steps[0].kind != StatementKind::Rollback
        {
            self.may_chain = false;
            return Ok(vec![Err(exhausted.into())]);
        }
        let (is_long, first) = (chain.steps.len() > 1, &chain.steps[0]);
        if first.begins() {
            self.missing = Nesting::default();
            self.stream.abort.take_if(|abort| *abort == Abort::AtBegin);
        }
        let outcomes = match &chain.steps[..] {
            [first, ..] if self.stream.abort.is_some() => vec![self.run_aborted(first)],
            _ if self.missing.is_open() && !first.ends() => vec![Err(Problem::begin_failed())],
            [_] if chain.locks_early && self.is_autocommit() => {
                Box::pin(self.begin_with_lock(chain)).await?
            }
            _ => self.run_in_session(chain).await?,
        };
        if let Some(Err(problem)) = outcomes.last() {
            self.result_bytes += problem.message.len();
            self.may_chain &= !is_long;
        }
        Ok(outcomes)
    }

    /// Runs a plain BEGIN as BEGIN IMMEDIATE. The client relies on its success, so a lock timeout
    /// aborts the transaction. After another failure it runs as it is, and the transaction's first
    /// write gets the error.
    async fn begin_with_lock(&mut self, begin: Chain) -> Attempted<Vec<Outcome>> {
        let immediate = Prepared::without_values("BEGIN IMMEDIATE".into(), BatchUse::Both);
        let outcomes = self.run_in_session(Chain::of_one(immediate)).await?;
        let has_timed_out = matches!(&outcomes[0], Err(it) if it.code == "SQLITE_BUSY");
        self.stream.abort = has_timed_out.then_some(Abort::AtBegin);
        if outcomes[0].is_ok() || has_timed_out || self.stream.session.is_none() {
            Ok(outcomes)
        } else {
            self.run_in_session(begin).await
        }
    }

    /// Only a rollback succeeds after an error has ended the transaction. The client may already
    /// have sent more of it, which must not autocommit.
    fn run_aborted(&mut self, prepared: &Prepared) -> Outcome {
        self.stream.abort.take_if(|_| prepared.ends());
        match prepared.kind {
            StatementKind::Rollback if prepared.ends() => prepared.outcome(done(), |_| {}),
            _ => Err(Problem::transaction_aborted()),
        }
    }

    async fn run_in_session(&mut self, mut chain: Chain) -> Attempted<Vec<Outcome>> {
        let Some(session) = &mut self.stream.session else {
            self.may_chain = false;
            return Ok(vec![Err(Problem::stream_expired())]);
        };
        let (mut batch, memory) = chain.batch(self.request_bytes + self.result_bytes);
        batch.rows_max = self.context.parameters.rows_max();
        let was_open = session.in_transaction();
        let only_begins = !was_open && chain.only_begins();
        if only_begins {
            batch = plain_begin();
        }
        let begins_read_only = chain.steps[0].begins_read_only && !was_open;
        let is_read_only = self.stream.is_read_only || begins_read_only;
        if is_read_only && batch.usage != BatchUse::Check {
            batch.usage = BatchUse::Query;
        }
        let results = match session.run(&self.http.batches, batch).await {
            Ok(Ok(_)) if only_begins => vec![done()],
            // The client has sent a plain BEGIN, and relies on its success.
            Ok(Ok(mut results))
                if chain.locks_early && results.len() == 1 && chain.steps.len() > 1 =>
            {
                results.insert(0, done());
                results
            }
            Ok(Ok(results)) => results,
            Ok(Err(error)) => self.fail_chain(&chain, error).await,
            Err(failure @ (Failure::NotExecuted | Failure::OpenFailed(_))) if !self.has_run => {
                return Err(failure);
            }
            Err(failure) => {
                self.stream.session = None;
                let error = match failure {
                    Failure::NotExecuted => Error::NotLeader { leader: None },
                    Failure::Unknown { .. } => Error::OutcomeUnknown,
                    Failure::OpenFailed(error) | Failure::Final(error) => error,
                };
                self.fail_chain(&chain, error).await
            }
        };
        self.has_run |= !only_begins;
        let is_open = (self.stream.session.as_ref()).map(StreamSession::in_transaction);
        let has_failed = matches!(results.last(), Some((StatementResult::Failed(_), _)));
        self.stream.is_read_only = is_read_only && is_open == Some(true);
        let is_aborted = has_failed
            && (was_open || only_begins || results.len() > 1)
            && is_open == Some(false)
            && !chain.steps[results.len() - 1].commits();
        self.stream.abort = is_aborted.then_some(Abort::Later);
        match memory.bytes() {
            bytes @ ..=SHARED_RESULT_BYTES_MAX => self.result_bytes += bytes,
            bytes => {
                self.request_bytes += bytes;
                self.results.large.push(memory);
            }
        }
        let report = |error: &Error| self.context.report_denial(self.http, error);
        let mut outcomes = Vec::with_capacity(results.len());
        for (step, result) in chain.steps.iter().zip(results) {
            outcomes.push(step.outcome(result, report));
            self.pacer.yield_if_due().await;
        }
        Ok(outcomes)
    }

    /// The results of a chain whose batch has failed as a whole, at an unknown step. The first
    /// statement within the transaction gets the error. If later ones may have run, the transaction
    /// is rolled back. If it may have committed, all of its statements get the error.
    ///
    /// As in SQLite, a transaction stays open if its first write does not get the lock.
    async fn fail_chain(&mut self, chain: &Chain, error: Error) -> BatchResults {
        let (steps, failed) = (&chain.steps, |error| (StatementResult::Failed(error), 0));
        let is_open = (self.stream.session.as_ref()).is_some_and(StreamSession::in_transaction);
        let lacks_lock = error.kind() == ErrorKind::WriteLockTimeout;
        let is_of_begin = !is_open && lacks_lock && steps[0].begins_with_lock();
        let begun = usize::from(steps.len() > 1 && steps[0].begins() && !is_of_begin);
        let correction = match (is_open, lacks_lock) {
            (true, false) if steps.len() > begun + 1 => {
                let rollback = Prepared::without_values("ROLLBACK".into(), BatchUse::Execute);
                Some(rollback.batch(0).0)
            }
            // The shard has rolled back the transaction that the failed batch began.
            (false, true) if steps[0].is_plain_begin() => Some(plain_begin()),
            _ => None,
        };
        if let Some((batch, session)) = correction.zip(self.stream.session.as_mut()) {
            let ran = session.run(&self.http.batches, batch).await;
            if ran.is_err() || session.in_transaction() == is_open {
                self.stream.session = None;
            }
        }
        let may_have_committed = matches!(error, Error::OutcomeUnknown)
            && steps[steps.len() - 1].kind == StatementKind::Commit;
        let failures = if may_have_committed {
            steps.len() - begun
        } else {
            1
        };
        let begin = repeat_with(done).take(begun);
        begin.chain(repeat_n(error, failures).map(failed)).collect()
    }
}

/// A plain BEGIN, as a transaction without statements. Its reply does not wait for a quorum.
fn plain_begin() -> Batch {
    Batch {
        is_transaction: true,
        ..Batch::new(Arc::default(), BatchUse::Both)
    }
}

/// The result of a statement that has only begun or ended a transaction.
pub(super) fn done() -> (StatementResult, Nanoseconds) {
    (StatementResult::Executed(Executed::default()), 0)
}

/// Whether the condition of a step holds. A step that was skipped counts as failed, and one after
/// the `earlier` ones as successful: it precedes this step in a chain.
fn is_due(step: &Step, earlier: &[Option<Outcome>], is_autocommit: bool) -> bool {
    fn holds(condition: &Condition, is_ok: &impl Fn(usize) -> bool, is_autocommit: bool) -> bool {
        let inner_holds = |inner| holds(inner, is_ok, is_autocommit);
        match condition {
            Condition::Ok(step) => is_ok(*step),
            Condition::Error(step) => !is_ok(*step),
            Condition::Not(inner) => !inner_holds(inner),
            Condition::And(all) => all.iter().all(inner_holds),
            Condition::Or(any) => any.iter().any(inner_holds),
            Condition::IsAutocommit => is_autocommit,
        }
    }
    let is_ok = |step: usize| matches!(earlier.get(step), None | Some(Some(Ok(_))));
    (step.condition.as_ref()).is_none_or(|condition| holds(condition, &is_ok, is_autocommit))
}

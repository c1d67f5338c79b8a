//! Runs the requests of a pipeline in a stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use ringlite_api::{StatementKind, StatementText};
use ringlite_node::machine::memory::{Exhausted, LARGE_BUDGET_BYTES, Reservation};
use ringlite_replica::Error;
use ringlite_replica::request::{BatchAnswer, BatchUse, Executed};
use ringlite_session::{Attempted, BatchMemory, Failure};
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;

use super::errors::Problem;
use super::prepared::{Outcome, Output, Prepared, begins_read_only, classify};
use super::request::{Condition, Request, Sql, Statement, Step};
use super::script::{Part, next_part};
use super::streams::Stream;
use crate::Http;
use crate::requests::RequestContext;

/// The limits for the stored SQL of a stream. `@libsql/client` stores up to 450 KB unasked.
const TEXTS_MAX: usize = 1_024;
const TEXTS_BYTES_MAX: usize = 512 << 10;
/// Steps that need no shard would otherwise keep the thread from other connections.
const YIELD_INTERVAL: Duration = Duration::from_micros(500);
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
    yielded_at: Instant,
    /// Whether no statement of the request follows the current one.
    is_last: bool,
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
            yielded_at: Instant::now(),
            is_last: false,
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
        let runs = |request: &Request| {
            matches!(
                request,
                Request::Execute(_) | Request::Batch(_) | Request::Sequence(_)
            )
        };
        let last = requests.iter().rposition(runs);
        for (number, request) in requests.iter().enumerate() {
            self.is_last = Some(number) == last;
            answers.push(self.answer(request).await?);
            self.yield_if_due().await;
        }
        Ok((answers, self.results))
    }

    async fn yield_if_due(&mut self) {
        if self.yielded_at.elapsed() >= YIELD_INTERVAL {
            yield_now().await;
            self.yielded_at = Instant::now();
        }
    }

    async fn answer(&mut self, request: &Request) -> Attempted<Answer> {
        Ok(match request {
            Request::Execute(statement) => Answer::Execute(self.execute(statement).await?),
            Request::Batch(steps) => Answer::Batch(self.batch(steps).await?),
            Request::Sequence(statement) => match self.sql_of(statement) {
                Ok(sql) => self.sequence(&sql).await?,
                Err(problem) => Answer::Failed(problem),
            },
            Request::Describe(statement) => self.describe(statement).await?,
            Request::StoreSql(id, sql) => {
                (self.store(*id, sql)).map_or_else(Answer::Failed, |()| Answer::Done("store_sql"))
            }
            Request::CloseSql(id) => {
                self.stream.texts.remove(id);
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
        let bytes: usize = texts.values().chain([sql]).map(|text| text.len()).sum();
        if texts.len() >= TEXTS_MAX || bytes > TEXTS_BYTES_MAX {
            let message = "a stream stores at most 1024 texts of 512 KiB in total: close some";
            return Err(Problem::new("SQL_STORE_TOO_MANY", message));
        }
        texts.insert(id, Arc::clone(sql));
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

    async fn execute(&mut self, statement: &Statement) -> Attempted<Outcome> {
        let prepared = async { Prepared::new(&self.sql_of(statement)?, statement).await };
        match prepared.await {
            Ok(prepared) => self.run(&prepared).await,
            Err(problem) => Ok(Err(problem)),
        }
    }

    async fn batch(&mut self, steps: &[Step]) -> Attempted<Vec<Option<Outcome>>> {
        let mut outcomes = Vec::with_capacity(steps.len());
        let is_last_request = self.is_last;
        // Go's driver appends a step that rolls back after a failure.
        let rolls_back = |step: &Step| {
            let sql = step.stmt.sql.as_ref();
            sql.is_some_and(|Sql(sql)| is_one_of(first_keyword(sql), &["ROLLBACK"]))
        };
        let last = steps.iter().rposition(|step| !rolls_back(step));
        for Step { condition, stmt } in steps {
            self.is_last = is_last_request && Some(outcomes.len()) == last;
            let outcome = match condition {
                Some(condition) if !self.holds(condition, &outcomes) => None,
                _ => Some(self.execute(stmt).await?),
            };
            outcomes.push(outcome);
            self.yield_if_due().await;
        }
        Ok(outcomes)
    }

    /// Runs a script until a statement fails.
    async fn sequence(&mut self, script: &Arc<str>) -> Attempted<Answer> {
        let (mut from, is_last_request) = (0, self.is_last);
        while let Some((part, end)) = next_part(script, from).await {
            self.is_last = is_last_request && end == script.len();
            let prepared = match part {
                Part::Control(sql) => Prepared::new(&sql, &Statement::default()).await,
                Part::Other(sql) => Ok(Prepared::without_values(sql, BatchUse::Execute)),
            };
            let outcome = match prepared {
                Ok(prepared) => self.run(&prepared).await?,
                Err(problem) => Err(problem),
            };
            if let Err(problem) = outcome {
                return Ok(Answer::Failed(problem));
            }
            from = end;
        }
        Ok(Answer::Done("sequence"))
    }

    /// A step that was skipped counts as failed.
    fn holds(&self, condition: &Condition, earlier: &[Option<Outcome>]) -> bool {
        let is_ok = |step: usize| earlier[step].as_ref().is_some_and(Result::is_ok);
        match condition {
            Condition::Ok(step) => is_ok(*step),
            Condition::Error(step) => !is_ok(*step),
            Condition::Not(inner) => !self.holds(inner, earlier),
            Condition::And(all) => all.iter().all(|inner| self.holds(inner, earlier)),
            Condition::Or(any) => any.iter().any(|inner| self.holds(inner, earlier)),
            Condition::IsAutocommit => self.is_autocommit(),
        }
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
            .run(&Prepared::without_values(sql, BatchUse::Check))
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

    /// Runs a statement if the results so far fit into the memory budget.
    async fn run(&mut self, prepared: &Prepared) -> Attempted<Outcome> {
        let reserved = match self.request_bytes + self.result_bytes {
            ..=LARGE_BUDGET_BYTES => self.results.shared.resize(self.result_bytes),
            _ => Err(Exhausted::Always),
        };
        // A rollback releases the write lock, and has no result.
        if let Err(exhausted) = reserved
            && prepared.kind != StatementKind::Rollback
        {
            return Ok(Err(exhausted.into()));
        }
        let outcome = match self.stream.is_aborted {
            true => self.run_aborted(prepared),
            false => self.run_in_session(prepared).await?,
        };
        self.result_bytes += outcome.as_ref().err().map_or(0, |at| at.message.len());
        Ok(outcome)
    }

    /// Only a rollback succeeds after an error has ended the transaction. The client may already
    /// have sent more of it, which must not autocommit.
    fn run_aborted(&mut self, prepared: &Prepared) -> Outcome {
        use StatementKind::{Commit, Rollback};
        self.stream.is_aborted = !matches!(prepared.kind, Commit | Rollback);
        match prepared.kind {
            Rollback => {
                let done = (BatchAnswer::Executed(Executed::default()), 0);
                prepared.outcome(done, |_| {})
            }
            _ => Err(Problem::transaction_aborted()),
        }
    }

    async fn run_in_session(&mut self, prepared: &Prepared) -> Attempted<Outcome> {
        let Some(session) = &mut self.stream.session else {
            return Ok(Err(Problem::stream_expired()));
        };
        let (mut batch, memory) = prepared.batch(self.request_bytes + self.result_bytes);
        batch.leaves_marks = self.is_last;
        if self.stream.is_read_only && batch.usage != BatchUse::Check {
            batch.usage = BatchUse::Query;
        }
        let was_open = session.in_transaction();
        let ran = session.run(&self.http.batches, batch).await;
        self.stream.is_aborted = matches!(ran, Ok((BatchAnswer::Failed(_), _)))
            && was_open
            && !session.in_transaction()
            && prepared.kind != StatementKind::Commit;
        let has_begun =
            prepared.begins_read_only && matches!(ran, Ok((BatchAnswer::Executed(_), _)));
        self.stream.is_read_only =
            session.in_transaction() && (self.stream.is_read_only || has_begun);
        let result = match ran {
            Ok(result) => result,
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
                (BatchAnswer::Failed(error), 0)
            }
        };
        self.has_run = true;
        match memory.bytes() {
            bytes @ ..=SHARED_RESULT_BYTES_MAX => self.result_bytes += bytes,
            bytes => {
                self.request_bytes += bytes;
                self.results.large.push(memory);
            }
        }
        let report = |error: &Error| self.context.report_denial(self.http, error);
        Ok(prepared.outcome(result, report))
    }
}

//! Runs the requests of a pipeline in a stream.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use ringlite_api::{StatementKind, StatementText};
use ringlite_node::executor;
use ringlite_node::machine::memory::Reservation;
use ringlite_replica::Error;
use ringlite_replica::request::{
    Batch, BatchAnswer, BatchStatement, BatchUse, Executed, Nanoseconds,
};
use ringlite_replica::rows::{PackedRows, Value};
use ringlite_session::{Attempted, BatchMemory, Failure};
use ringlite_syntax::statement_text::{first_keyword, is_script};
use ringlite_syntax::tokens::{is_one_of, tokens};

use super::errors::Problem;
use super::request::{Condition, NamedArgument, Request, Sql, Statement, Step};
use super::script::{Part, next_part};
use super::streams::Stream;
use crate::Http;
use crate::queries::LARGE_BODY_BYTES;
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
    Failed(Outcome),
}

/// What has become of a statement.
pub(super) struct Outcome {
    pub(super) result: Result<Output, Problem>,
    memory: Option<Arc<BatchMemory>>,
}

pub(super) struct Output {
    pub(super) rows: Option<Box<PackedRows>>,
    pub(super) wants_rows: bool,
    /// Whether each of its rows is one that it has written.
    pub(super) has_returning: bool,
    pub(super) executed: Executed,
    pub(super) time: Nanoseconds,
}

pub(super) struct Description {
    pub(super) text: StatementText,
    pub(super) is_explain: bool,
    /// Its rows have the columns.
    pub(super) outcome: Outcome,
}

impl From<Problem> for Outcome {
    fn from(problem: Problem) -> Self {
        Self {
            result: Err(problem),
            memory: None,
        }
    }
}

/// A statement or script with its values, in the form that a shard runs.
pub(super) struct Prepared {
    statements: Arc<[BatchStatement]>,
    usage: BatchUse,
    kind: StatementKind,
    has_returning: bool,
    begins_read_only: bool,
}

impl Prepared {
    pub(super) async fn new(sql: &Arc<str>, statement: &Statement) -> Result<Self, Problem> {
        let text = classify(sql).await?;
        let begins_read_only = begins_read_only(sql);
        Ok(Self {
            statements: Arc::new([BatchStatement {
                sql: match begins_read_only {
                    true => "BEGIN".into(),
                    false => Arc::clone(sql),
                },
                parameters: arrange(text.parameters(), statement)?,
                named: Vec::new(),
            }]),
            usage: match statement.want_rows {
                Some(false) => BatchUse::Execute,
                _ => BatchUse::Both,
            },
            kind: text.kind(),
            has_returning: text.has_returning(),
            begins_read_only,
        })
    }

    fn without_values(sql: Arc<str>, usage: BatchUse) -> Self {
        let statement = BatchStatement {
            sql,
            ..BatchStatement::default()
        };
        Self {
            statements: Arc::new([statement]),
            usage,
            kind: StatementKind::Other,
            has_returning: false,
            begins_read_only: false,
        }
    }

    /// Whether it only reads or writes rows.
    pub(super) fn needs_no_session(&self) -> bool {
        use StatementKind::{Change, Insert, Select};
        matches!(self.kind, Select | Insert | Change)
    }

    /// Its batch, and the memory of that batch's result.
    pub(super) fn batch(&self) -> (Batch, Arc<BatchMemory>) {
        let memory = Arc::new(BatchMemory::default());
        let batch = Batch {
            meter: Some(Arc::clone(&memory) as _),
            ..Batch::new(Arc::clone(&self.statements), self.usage)
        };
        (batch, memory)
    }

    pub(super) fn outcome(
        &self,
        (answer, time): (BatchAnswer, Nanoseconds),
        memory: Arc<BatchMemory>,
        report: impl FnOnce(&Error),
    ) -> Outcome {
        let output = |rows, executed| Output {
            rows,
            wants_rows: self.usage != BatchUse::Execute,
            has_returning: self.has_returning,
            executed,
            time,
        };
        let result = match answer {
            BatchAnswer::Executed(executed) => Ok(output(None, executed)),
            BatchAnswer::Rows(rows) => {
                let executed = Executed {
                    last_insert_rowid: rows.last_insert_rowid,
                    changes: 0,
                };
                Ok(output(Some(rows), executed))
            }
            BatchAnswer::Failed(error) => {
                report(&error);
                Err(error.into())
            }
        };
        Outcome {
            result,
            memory: Some(memory),
        }
    }
}

async fn classify(sql: &Arc<str>) -> Result<StatementText, Problem> {
    let (is_long, sql) = (sql.len() > LARGE_BODY_BYTES, Arc::clone(sql));
    let classify = move || {
        StatementText::new(&sql).map_err(|error| match tokens(&sql).find(|token| *token != ";") {
            None => Problem::new("SQL_NO_STATEMENT", error.to_string()),
            Some(_) if is_script(&sql) => Problem::new("SQL_MANY_STATEMENTS", error.to_string()),
            Some(_) => error.into(),
        })
    };
    match is_long {
        true => executor::unblock(classify).await,
        false => classify(),
    }
}

/// Whether it is libSQL's `BEGIN [TRANSACTION] READONLY`.
fn begins_read_only(sql: &str) -> bool {
    let words = tokens(sql).filter(|token| !is_one_of(token, &["TRANSACTION", ";"]));
    is_one_of(first_keyword(sql), &["BEGIN"])
        && words.map(str::to_ascii_uppercase).eq(["BEGIN", "READONLY"])
}

/// The values for parameters with these names.
fn arrange(names: &[Option<String>], statement: &Statement) -> Result<Vec<Value>, Problem> {
    let invalid = |message: String| Problem::new("ARGS_INVALID", message);
    let positional = statement.args.as_deref().unwrap_or_default();
    let named = statement.named_args.as_deref().unwrap_or_default();
    if named.is_empty() && positional.len() == names.len() {
        return Ok(positional.iter().map(|value| value.0.clone()).collect());
    }
    if named.is_empty() || !positional.is_empty() {
        return Err(invalid(format!(
            "the statement takes {} values, all by position or all by name, but got {} and {}",
            names.len(),
            positional.len(),
            named.len()
        )));
    }
    let entry = |NamedArgument { name, value }: &'_ NamedArgument| (name.clone(), value.0.clone());
    let given: HashMap<_, _> = named.iter().map(entry).collect();
    let value = |(number, name): (usize, &Option<String>)| {
        let name = name.clone().unwrap_or_else(|| format!("?{number}"));
        let value = given.get(&name).or_else(|| given.get(&name[1..]));
        let missing = || invalid(format!("the parameter {name:.80} has no value"));
        value.cloned().ok_or_else(missing)
    };
    (1..).zip(names).map(value).collect()
}

/// One HTTP request in a stream.
pub(super) struct Execution<'a> {
    http: &'a Http,
    context: &'a RequestContext,
    stream: &'a mut Stream,
    /// Whether a statement has run, so that the request cannot be sent to another node.
    has_run: bool,
    yielded_at: Instant,
    /// The size of the small results so far, and their reservation as of the last statement.
    result_bytes: usize,
    results: Reservation,
}

impl<'a> Execution<'a> {
    pub(super) fn new(http: &'a Http, context: &'a RequestContext, stream: &'a mut Stream) -> Self {
        Self {
            http,
            context,
            stream,
            has_run: false,
            yielded_at: Instant::now(),
            result_bytes: 0,
            results: Reservation::default(),
        }
    }

    /// Also returns the memory of the small results.
    ///
    /// # Errors
    /// The session has ended before any statement has run.
    pub(super) async fn run_all(
        mut self,
        requests: &[Request],
    ) -> Attempted<(Vec<Answer>, Reservation)> {
        let mut answers = Vec::with_capacity(requests.len());
        for request in requests {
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
        let failed = |problem: Problem| Answer::Failed(problem.into());
        Ok(match request {
            Request::Execute(statement) => Answer::Execute(self.execute(statement).await?),
            Request::Batch(steps) => Answer::Batch(self.batch(steps).await?),
            Request::Sequence(statement) => match self.sql_of(statement) {
                Ok(sql) => self.sequence(&sql).await?,
                Err(problem) => failed(problem),
            },
            Request::Describe(statement) => self.describe(statement).await?,
            Request::StoreSql(id, sql) => {
                (self.store(*id, sql)).map_or_else(failed, |()| Answer::Done("store_sql"))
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
            Err(problem) => Ok(problem.into()),
        }
    }

    async fn batch(&mut self, steps: &[Step]) -> Attempted<Vec<Option<Outcome>>> {
        let mut outcomes = Vec::with_capacity(steps.len());
        for Step { condition, stmt } in steps {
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
        let mut from = 0;
        while let Some((part, end)) = next_part(script, from).await {
            let prepared = match part {
                Part::Control(sql) => Prepared::new(&sql, &Statement::default()).await,
                Part::Other(sql) => Ok(Prepared::without_values(sql, BatchUse::Execute)),
            };
            let outcome = match prepared {
                Ok(prepared) => self.run(&prepared).await?,
                Err(problem) => problem.into(),
            };
            if outcome.result.is_err() {
                return Ok(Answer::Failed(outcome));
            }
            from = end;
        }
        Ok(Answer::Done("sequence"))
    }

    /// A step that was skipped counts as failed.
    fn holds(&self, condition: &Condition, earlier: &[Option<Outcome>]) -> bool {
        let is_ok = |step: usize| earlier[step].as_ref().is_some_and(|at| at.result.is_ok());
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
            Err(problem) => return Ok(Answer::Failed(problem.into())),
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
        self.result_bytes += if outcome.result.is_ok() {
            text_bytes
        } else {
            0
        };
        Ok(match outcome.result {
            Ok(_) => Answer::Describe(Box::new(Description {
                text,
                is_explain,
                outcome,
            })),
            Err(_) => Answer::Failed(outcome),
        })
    }

    /// Runs a statement if the results so far fit into the memory budget.
    async fn run(&mut self, prepared: &Prepared) -> Attempted<Outcome> {
        if let Err(exhausted) = self.results.resize(self.result_bytes) {
            return Ok(Problem::from(exhausted).into());
        }
        let mut outcome = match self.stream.is_aborted {
            true => self.run_aborted(prepared),
            false => self.run_in_session(prepared).await?,
        };
        let is_small = |memory: &mut Arc<BatchMemory>| memory.bytes() <= SHARED_RESULT_BYTES_MAX;
        self.result_bytes += outcome
            .memory
            .take_if(is_small)
            .map_or(0, |small| small.bytes());
        self.result_bytes += outcome
            .result
            .as_ref()
            .err()
            .map_or(0, |error| error.message.len());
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
                prepared.outcome(done, Arc::default(), |_| {})
            }
            _ => Problem::transaction_aborted().into(),
        }
    }

    async fn run_in_session(&mut self, prepared: &Prepared) -> Attempted<Outcome> {
        let Some(session) = &mut self.stream.session else {
            return Ok(Problem::stream_expired().into());
        };
        let (mut batch, memory) = prepared.batch();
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
        let report = |error: &Error| self.context.report_denial(self.http, error);
        Ok(prepared.outcome(result, memory, report))
    }
}

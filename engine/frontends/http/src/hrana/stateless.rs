//! Pipelines that open a stream for one statement or one transaction, and close it.
//!
//! They need no stream, and run as one batch with a write id. So the next leader can complete them,
//! and a client's idempotency key takes effect.

use std::collections::HashMap;
use std::sync::Arc;

use ringlite_router::{BatchResults, only_selects};
use ringlite_sql::memory::BatchMemory;
use ringlite_syntax::statement_kind::StatementKind;
use ringlite_types::{Batch, BatchUse, Error, StatementResult};

use super::execution::{Answer, done};
use super::prepared::{Outcome, Prepared, Scope};
use super::request::{Condition, Parsed, Request, Sql, Statement, Step};
use crate::pacer::Pacer;

/// The statements of such a pipeline.
pub(super) struct Stateless {
    /// For a transaction, from its BEGIN to its COMMIT or ROLLBACK.
    steps: Vec<Prepared>,
    /// The place of the COMMIT among them.
    commit: Option<usize>,
}

impl Stateless {
    /// Without `has_id`, only a lone `execute` qualifies. The others lose nothing in a stream.
    pub(super) async fn of(parsed: &Parsed, has_id: bool) -> Option<Self> {
        let (None, [requests @ .., Request::Close]) = (&parsed.baton, &parsed.requests[..]) else {
            return None;
        };
        let mut texts = HashMap::new();
        let mut rest = requests;
        while has_id && let [Request::StoreSql(id, Sql(sql)), after @ ..] = rest {
            texts.insert(*id, sql);
            rest = after;
        }
        while has_id && let [before @ .., Request::CloseSql(_)] = rest {
            rest = before;
        }
        let prepare = async |statement: &Statement| {
            let sql = match (&statement.sql, statement.sql_id) {
                (Some(Sql(sql)), None) => sql,
                (None, Some(id)) => texts.get(&id)?,
                _ => return None,
            };
            Prepared::new(sql, statement).await.ok()
        };
        let mut steps = Vec::new();
        let commit = match rest {
            [Request::Execute(statement)] => {
                steps.push(prepare(statement).await.filter(Prepared::needs_no_stream)?);
                None
            }
            [Request::Batch(all)] if has_id => {
                let mut pacer = Pacer::new();
                for step in all {
                    steps.push(prepare(&step.stmt).await?);
                    pacer.yield_if_due().await;
                }
                Some(commit_of(all, &steps)?)
            }
            _ => return None,
        };
        Some(Self { steps, commit })
    }

    pub(super) fn only_selects(&self) -> bool {
        only_selects(&self.batch(0).0)
    }

    /// Its batch, and the memory of that batch's results.
    pub(super) fn batch(&self, request_bytes: usize) -> (Batch, Arc<BatchMemory>) {
        let (mut batch, memory) = self.steps[0].batch(request_bytes);
        batch.counts = Some(Box::default());
        match self.commit {
            Some(commit) => {
                let inner = self.steps[1..commit].iter();
                batch.statements = inner.map(|step| step.statements[0].clone()).collect();
                (batch.usage, batch.is_transaction) = (BatchUse::Both, true);
            }
            None if self.steps[0].scope == Scope::Pragma => {
                // As at the end of a stream, a setting that nothing has used is no error.
                batch.keeps_transaction = true;
            }
            None => {}
        }
        (batch, memory)
    }

    /// The responses to the requests of its pipeline.
    pub(super) async fn answers(
        &self,
        requests: &[Request],
        results: BatchResults,
        report: impl Fn(&Error),
    ) -> Vec<Answer> {
        let mut outcomes = self.outcomes(results, report).await;
        let answer = |request: &Request| match request {
            Request::Execute(_) => {
                Answer::Execute((outcomes.pop().flatten()).expect("a statement has a result"))
            }
            Request::Batch(_) => Answer::Batch(std::mem::take(&mut outcomes)),
            Request::StoreSql(..) => Answer::Done("store_sql"),
            Request::CloseSql(_) => Answer::Done("close_sql"),
            _ => Answer::Done("close"),
        };
        requests.iter().map(answer).collect()
    }

    /// One for each step; `None` if its condition would have skipped it.
    async fn outcomes(
        &self,
        results: BatchResults,
        report: impl Fn(&Error),
    ) -> Vec<Option<Outcome>> {
        let has_failed = ringlite_router::errors(&results).any(|at| *at != Error::ResultLost);
        let done = || Some(done());
        // A transaction whose results are lost as a whole has still run all its steps.
        let lost = (!has_failed).then_some((StatementResult::Failed(Error::ResultLost), 0));
        let mut results = results.into_iter();
        let (mut outcomes, mut pacer) = (Vec::with_capacity(self.steps.len()), Pacer::new());
        for (number, step) in self.steps.iter().enumerate() {
            let result = match self.commit {
                Some(_) if number == 0 => done(),
                Some(commit) if number == commit => done().filter(|_| !has_failed),
                Some(commit) if number > commit => done().filter(|_| has_failed),
                _ => results.next().or_else(|| lost.clone()),
            };
            outcomes.push(result.map(|result| step.outcome(result, &report)));
            pacer.yield_if_due().await;
        }
        outcomes
    }
}

/// The place of the COMMIT, if the steps are a transaction that ends with its first failure.
fn commit_of(steps: &[Step], prepared: &[Prepared]) -> Option<usize> {
    let has_rollback = prepared.last()?.kind == StatementKind::Rollback;
    let commit = steps.len().checked_sub(1 + usize::from(has_rollback))?;
    let follows = |number: usize| {
        let condition = steps[number].condition.as_ref();
        condition.is_some_and(|condition| requires_only(condition, number - 1))
    };
    let rolls_back_failure = || match &steps[commit + 1].condition {
        Some(Condition::Error(step)) => *step == commit,
        Some(Condition::Not(inner)) => matches!(**inner, Condition::Ok(step) if step == commit),
        _ => false,
    };
    let is_inner = |step: &Prepared| matches!(step.scope, Scope::Rows | Scope::Schema);
    let is_transaction = commit > 1
        && prepared[0].scope == Scope::Begin
        && matches!(steps[0].condition, None | Some(Condition::IsAutocommit))
        && prepared[1..commit].iter().all(is_inner)
        && prepared[commit].kind == StatementKind::Commit
        && (1..=commit).all(follows)
        && (!has_rollback || rolls_back_failure());
    is_transaction.then_some(commit)
}

/// Whether a condition within a transaction holds exactly if the step `previous` has succeeded.
fn requires_only(condition: &Condition, previous: usize) -> bool {
    let is_previous = |at: &Condition| matches!(at, Condition::Ok(step) if *step == previous);
    let is_implied = |at: &Condition| match at {
        Condition::Not(inner) => matches!(**inner, Condition::IsAutocommit),
        at => matches!(at, Condition::Ok(_)),
    };
    match condition {
        Condition::And(all) => all.iter().any(is_previous) && all.iter().all(is_implied),
        condition => is_previous(condition),
    }
}

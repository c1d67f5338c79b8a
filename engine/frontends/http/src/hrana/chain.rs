//! Consecutive statements of one transaction that go to the shard as one batch.
//!
//! Sent alone, the statement that takes a transaction's snapshot waits for a quorum before the next
//! one can run. A chain from BEGIN to COMMIT waits only for its commit. It ends at its first
//! failure, after which the conditions of the remaining steps decide as usual.

use std::sync::Arc;

use ringlite_sql::memory::BatchMemory;
use ringlite_syntax::statement_kind::StatementKind;
use ringlite_types::{Batch, BatchUse};

use super::prepared::{Prepared, Scope};

/// Bounds the work of building and answering one chain between two yields.
const STEPS_MAX: usize = 1_024;

/// At least one statement.
pub(super) struct Chain {
    pub(super) steps: Vec<Prepared>,
    /// Whether another statement may follow.
    is_open: bool,
    /// That of its queries, once it has one. Other statements return the same with any.
    usage: Option<BatchUse>,
    /// Whether its plain BEGIN runs as BEGIN IMMEDIATE.
    pub(super) locks_early: bool,
}

impl Chain {
    /// A statement that nothing follows.
    pub(super) fn of_one(step: Prepared) -> Self {
        Self {
            usage: step.usage_of_rows(),
            steps: vec![step],
            is_open: false,
            locks_early: false,
        }
    }

    /// Statements outside a transaction commit one by one, and are never chained: after a failure
    /// of the whole batch, the client could not be told which of them have committed.
    pub(super) fn new(first: Prepared, in_transaction: bool) -> Self {
        Self {
            is_open: if in_transaction {
                is_inner(&first)
            } else {
                first.begins() || first.is_savepoint()
            },
            ..Self::of_one(first)
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open && !self.locks_early && self.steps.len() < STEPS_MAX
    }

    /// Appends a statement to an open chain. Returns false if it has to run separately.
    pub(super) fn push(&mut self, step: Prepared) -> bool {
        let usage = step.usage_of_rows();
        let conflicts = self.usage.zip(usage).is_some_and(|(own, new)| own != new);
        let fits = !conflicts && (is_inner(&step) || step.kind == StatementKind::Commit);
        self.is_open = fits && is_inner(&step);
        if fits {
            self.usage = self.usage.or(usage);
            self.steps.push(step);
        }
        fits
    }

    /// After a plain BEGIN and a SELECT, the replica predicts whether the transaction will write,
    /// but only if that SELECT starts a batch. A chain that shows the answer needs no prediction.
    pub(super) fn decide_locking(&mut self) {
        let is_select = |step: &Prepared| step.kind == StatementKind::Select;
        let [begin, first, rest @ ..] = &self.steps[..] else {
            return;
        };
        if !begin.is_plain_begin() || !is_select(first) {
            return;
        }
        self.locks_early = rest.iter().any(|step| is_inner(step) && !is_select(step));
        if !self.locks_early && rest.last().is_none_or(is_inner) {
            self.steps.truncate(1);
        }
    }

    /// Whether it is a plain BEGIN that runs alone.
    pub(super) fn only_begins(&self) -> bool {
        matches!(&self.steps[..], [only] if only.is_plain_begin())
    }

    /// Its batch, which takes the values of its steps, and the memory of that batch's results. Its
    /// request already has `request_bytes`.
    pub(super) fn batch(&mut self, request_bytes: usize) -> (Batch, Arc<BatchMemory>) {
        let (mut batch, memory) = self.steps[0].batch(request_bytes);
        if self.steps.len() > 1 {
            batch.statements = Arc::default();
            let mut statements = Vec::from_iter(self.steps.iter_mut().map(Prepared::take));
            if self.locks_early {
                statements[0].sql = "BEGIN IMMEDIATE".into();
            }
            (batch.statements, batch.is_chain) = (statements.into(), true);
            batch.usage = self.usage.unwrap_or(BatchUse::Both);
        }
        (batch, memory)
    }
}

/// Whether a statement that succeeds within a transaction leaves it open.
fn is_inner(step: &Prepared) -> bool {
    matches!(step.scope, Scope::Rows | Scope::Schema | Scope::Script)
}

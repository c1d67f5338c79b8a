//! Lists and cancels the running statements of a node, and reports the totals of all statements.

use std::sync::Arc;

use ringlite_protocol::Principal;
use ringlite_replica::{Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::Cancelled;
use ringlite_types::Account;
use ringlite_types::statistics::{RunningStatement, StatementTotal};

use super::Shard;
use super::commands::ShardCommand;
use super::handles::Shards;

impl Shard {
    /// The running statements of this shard's sessions and readers, and its lock holders.
    pub(crate) fn running_statements(&self) -> Vec<RunningStatement> {
        let holders = self.with_replica(Replica::lock_holders);
        let mut all = self.sql.borrow().running_statements(&holders);
        (self.handle().readers).for_each_stopper(|reader| all.extend(reader.running_statement()));
        let mut all = RunningStatement::ranked(all);
        for statement in &mut all {
            statement.node = self.peers.identity().node;
            statement.user = match self.shards.users().principal(Account(statement.account)) {
                Principal::Certificate { name } | Principal::User { name, .. } => Some(name),
                _ => None,
            };
        }
        all
    }

    /// Cancels one of them. Returns false if none has this id.
    pub(super) fn cancel_statement(&self, id: u64) -> bool {
        let holders = self.with_replica(Replica::lock_holders);
        let cancelled = self.sql.borrow().cancel_statement(id, &holders);
        if let Some(Cancelled::Holder(session)) = cancelled {
            // Queued requests could otherwise commit this transaction, and begin another.
            self.step(Input::HolderCancelled { session });
            self.activity.request_iteration();
        }
        let mut is_found = cancelled.is_some();
        (self.handle().readers).for_each_stopper(|reader| is_found |= reader.cancel(id));
        is_found
    }
}

impl Shards {
    /// The running statements and the lock holders of all shards.
    pub(crate) async fn running_statements(&self) -> Vec<RunningStatement> {
        RunningStatement::ranked(self.query(ShardCommand::RunningStatements).await.concat())
    }

    /// Cancels a running statement or a lock holder. Returns false if none has this id.
    pub async fn cancel_statement(&self, id: u64) -> bool {
        let cancel = |reply| ShardCommand::CancelStatement(id, reply);
        self.query(cancel).await.contains(&true)
    }

    /// The totals of the node's most expensive statements. No permissions apply.
    pub async fn report_statement_totals(&self) -> Vec<StatementTotal> {
        let totals = Arc::clone(self.statement_totals());
        executor::unblock(move || totals.report()).await
    }
}

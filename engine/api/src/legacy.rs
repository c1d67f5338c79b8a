//! The transaction API of the first release. It keeps working, and is hidden from the documentation
//! in favour of [`Database::write`], [`Database::begin`] and [`Database::with_attached`].

#![allow(missing_docs, reason = "the items are hidden")]

use std::fmt;

use futures_lite::future::block_on;
use ringlite_replica::Result;
use ringlite_replica::request::{Executed, Reply, Work};
use ringlite_session::{InterruptHandle, Mode};

use crate::database::Database;
use crate::parameters::Parameters;
use crate::rows::Rows;

#[doc(hidden)]
pub struct Transaction(ringlite_session::Transaction);

#[doc(hidden)]
impl Database {
    pub fn transaction(&self) -> Result<Transaction> {
        self.transaction_over(&[])
    }

    pub fn transaction_over(&self, others: &[&str]) -> Result<Transaction> {
        block_on(self.session.begin(others, Mode::Blocking)).map(Transaction)
    }

    pub async fn transaction_async(&self) -> Result<Transaction> {
        self.transaction_over_async(&[]).await
    }

    pub async fn transaction_over_async(&self, others: &[&str]) -> Result<Transaction> {
        (self.session.begin(others, Mode::Async).await).map(Transaction)
    }
}

impl Transaction {
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.0.session().interrupt_handle()
    }

    pub fn execute(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        let work = Work::execute(sql, parameters.bind_to(sql)?);
        block_on(self.0.run(work, Mode::Blocking)).map(Reply::into_executed)
    }

    pub async fn execute_async(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        let work = Work::execute(sql, parameters.bind_to(sql)?);
        self.0
            .run(work, Mode::Async)
            .await
            .map(Reply::into_executed)
    }

    pub fn query(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        let work = Work::query(sql, parameters.bind_to(sql)?);
        block_on(self.0.run(work, Mode::Blocking)).map(Rows::of_reply)
    }

    pub async fn query_async(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        let work = Work::query(sql, parameters.bind_to(sql)?);
        self.0.run(work, Mode::Async).await.map(Rows::of_reply)
    }

    pub fn commit(self) -> Result<()> {
        block_on(self.0.commit(Mode::Blocking))
    }

    pub async fn commit_async(self) -> Result<()> {
        self.0.commit(Mode::Async).await
    }

    pub fn rollback(self) -> Result<()> {
        block_on(self.0.rollback(Mode::Blocking))
    }

    pub async fn rollback_async(self) -> Result<()> {
        self.0.rollback(Mode::Async).await
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

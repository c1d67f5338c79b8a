//! Calls of procedures: [`Database::call`].

use std::sync::Arc;

use futures_lite::future::block_on;
use ringlite_client::{Procedure, ProcedureError};
use ringlite_router::Mode;
use ringlite_sql::procedures::Procedures as _;
use ringlite_types::{CODE_NO_PROCEDURE, Error, Work};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::database::Database;
use crate::tx::Tx;

/// Why a procedure that runs as a closure is rolled back.
enum RolledBack {
    /// Its own error, encoded.
    Rejected(Vec<u8>),
    Failed(Error),
}

impl From<Error> for RolledBack {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Database {
    /// Calls a procedure that was [registered](crate::NodeBuilder::procedure) on the nodes. The
    /// leader runs it like a closure of [`Database::write`], so it takes one round trip from any
    /// node. It takes effect exactly once, and its result survives a failover.
    ///
    /// If the leader lacks the procedure, as during a rolling deploy, this node runs its own as a
    /// closure. So does a handle with attached databases.
    ///
    /// # Errors
    /// Those of the procedure and of [`Database::write`]. Also fails if `BEGIN` has opened a
    /// transaction on this handle.
    pub fn call<Input: Serialize, Output: DeserializeOwned, Rejection: DeserializeOwned>(
        &self,
        procedure: Procedure<Input, Output, Rejection>,
        input: &Input,
    ) -> Result<Output, ProcedureError<Rejection>> {
        let work = procedure.encode_input(input)?;
        procedure.decode_result(&block_on(self.call_encoded(work, Mode::Blocking))?)
    }

    /// Async version of [`Database::call`]. If the future is dropped, the call may still commit.
    ///
    /// # Errors
    /// See [`Database::call`].
    pub async fn call_async<
        Input: Serialize,
        Output: DeserializeOwned,
        Rejection: DeserializeOwned,
    >(
        &self,
        procedure: Procedure<Input, Output, Rejection>,
        input: &Input,
    ) -> Result<Output, ProcedureError<Rejection>> {
        let work = procedure.encode_input(input)?;
        procedure.decode_result(&self.call_encoded(work, Mode::Async).await?)
    }

    async fn call_encoded(&self, work: Work, mode: Mode) -> Result<Vec<u8>, Error> {
        let Work::Call { name, input } = work.clone() else {
            unreachable!("a procedure's work is a call");
        };
        if !self.session.has_attached() {
            match self.session.run(work, mode).await {
                // The leader has looked for an earlier attempt first, so nothing has committed.
                Err(error) if error.code() == CODE_NO_PROCEDURE && self.procedures.has(&name) => {}
                reply => return Ok(reply?.into_output()),
            }
        }
        let procedures = Arc::clone(&self.procedures);
        let closure = move |tx: &Tx<'_>| match procedures.run_in(tx, &name, &input)? {
            output if output.commits => Ok(output.bytes),
            output => Err(RolledBack::Rejected(output.bytes)),
        };
        let result = match mode {
            Mode::Blocking => self.try_write(closure),
            Mode::Async => Box::pin(self.try_write_async(closure)).await,
        };
        match result {
            Ok(bytes) | Err(RolledBack::Rejected(bytes)) => Ok(bytes),
            Err(RolledBack::Failed(error)) => Err(error),
        }
    }
}

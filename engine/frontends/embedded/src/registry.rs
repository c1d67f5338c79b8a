//! The procedures that an application has registered on a node.

use std::collections::HashMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use ringlite_client::{Procedure, ProcedureError};
use ringlite_router::Connection;
use ringlite_sql::direct::Direct;
use ringlite_sql::procedures::{Output, Procedures};
use ringlite_types::Error;
use rusqlite::ffi;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::tx::Tx;

/// A procedure whose input and output are encoded.
type Body = dyn Fn(&Tx<'_>, &[u8]) -> Result<Output, Error> + Send + Sync;

#[derive(Clone, Default)]
pub(crate) struct Registry {
    bodies: HashMap<&'static str, Arc<Body>>,
    /// A name that was registered twice.
    pub(crate) duplicate: Option<&'static str>,
}

impl Registry {
    pub(crate) fn add<
        I: DeserializeOwned + 'static,
        O: Serialize + 'static,
        R: Serialize + 'static,
    >(
        &mut self,
        procedure: Procedure<I, O, R>,
        body: impl Fn(&Tx<'_>, I) -> Result<O, ProcedureError<R>> + Send + Sync + 'static,
    ) {
        let encoded = move |tx: &Tx<'_>, input: &[u8]| {
            let result = match body(tx, procedure.decode_input(input)?) {
                Ok(output) => Ok(output),
                Err(ProcedureError::Application(rejection)) => Err(rejection),
                Err(ProcedureError::Database(error)) => return Err(error),
            };
            let (bytes, commits) = (procedure.encode_result(&result)?, result.is_ok());
            Ok(Output { bytes, commits })
        };
        if self
            .bodies
            .insert(procedure.name(), Arc::new(encoded))
            .is_some()
        {
            self.duplicate = Some(procedure.name());
        }
    }

    /// Runs a procedure in an open transaction. A panic becomes an error.
    pub(crate) fn run_in(&self, tx: &Tx<'_>, name: &str, input: &[u8]) -> Result<Output, Error> {
        let body = self
            .bodies
            .get(name)
            .ok_or_else(|| Error::no_procedure(name))?;
        catch_unwind(AssertUnwindSafe(|| body(tx, input))).unwrap_or_else(|_| {
            // The caller must not see the data in its message. The panic hook has printed that.
            let what = format!("the procedure {name:?} has panicked, and was rolled back");
            Err(Error::misuse(ffi::SQLITE_ERROR, what))
        })
    }
}

impl Procedures for Registry {
    fn has(&self, name: &str) -> bool {
        self.bodies.contains_key(name)
    }

    fn run(&self, name: &str, transaction: &Direct, input: &[u8]) -> Result<Output, Error> {
        self.run_in(&Tx::for_write(Connection::Direct(transaction)), name, input)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.bodies.keys()).finish()
    }
}

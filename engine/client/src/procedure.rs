//! The names, types and encoding of procedures.

use std::fmt;
use std::marker::PhantomData;

use ringlite_types::{Error, OUTPUT_BYTES_MAX, Work};
use rusqlite::ffi;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize as _, Serialize};
use serde_value::Value;

/// The name and the types of a procedure: a transaction that runs on the leader, wherever it is
/// called. Declare it once as a constant, so that a wrong name or type does not compile.
///
/// ```no_run
/// use ringlite::{Node, Procedure, ProcedureError, Statements};
///
/// /// Takes an item and a quantity, and returns the remaining stock, or the reason why not.
/// const SELL: Procedure<(String, i64), i64, String> = Procedure::new("sell");
///
/// let builder = Node::builder("data").procedure(SELL, |tx, (item, quantity)| {
///     let sql = "UPDATE stock SET count = count - ?2 WHERE item = ?1 AND count >= ?2 \
///                RETURNING count";
///     let left = tx.query_row(sql, (&item, quantity), |row| row.get(0))?;
///     left.ok_or_else(|| ProcedureError::Application(format!("{item} is sold out")))
/// });
/// let node = builder.start()?;
/// let left = node.database("shop")?.call(SELL, &("tea".into(), 2))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Values travel as MessagePack, with the names of their fields, so two versions of an application
/// can share a procedure by serde's rules. The encoded output or error is limited to 16 KiB.
/// `Some(None)` and `Some(())` are rejected, because they would arrive as `None`.
pub struct Procedure<Input, Output, Rejection = ()> {
    name: &'static str,
    types: PhantomData<fn(Input) -> Result<Output, Rejection>>,
}

/// Why a procedure has no output.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProcedureError<Rejection> {
    /// The procedure has returned its own error, and was rolled back.
    #[error("the procedure has rejected the call: {0:?}")]
    Application(Rejection),
    /// A statement or the call has failed, or the procedure has panicked.
    #[error(transparent)]
    Database(#[from] Error),
}

impl<Input, Output, Rejection> Procedure<Input, Output, Rejection> {
    /// A procedure that all nodes and clients know by this name.
    pub const fn new(name: &'static str) -> Self {
        let types = PhantomData;
        Self { name, types }
    }

    /// Its name.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

#[doc(hidden)]
impl<Input, Output, Rejection> Procedure<Input, Output, Rejection> {
    pub fn encode_input(self, input: &Input) -> Result<Work, Error>
    where
        Input: Serialize,
    {
        let input = encode(input);
        let input = input.map_err(|error| self.mismatch("cannot encode its input", &error))?;
        let (name, input) = (self.name.into(), input.into());
        Ok(Work::Call { name, input })
    }

    pub fn decode_input(self, input: &[u8]) -> Result<Input, Error>
    where
        Input: DeserializeOwned,
    {
        decode(input).map_err(|it| self.mismatch("cannot decode its input", &it))
    }

    pub fn encode_result(self, result: &Result<Output, Rejection>) -> Result<Vec<u8>, Error>
    where
        Output: Serialize,
        Rejection: Serialize,
    {
        let bytes = encode(result);
        let bytes = bytes.map_err(|error| self.mismatch("cannot encode its result", &error))?;
        if bytes.len() > OUTPUT_BYTES_MAX {
            let what = format!(
                "the procedure {:?} was rolled back, because its result has {} bytes and the limit \
                 is {OUTPUT_BYTES_MAX}: return less, and query the rest afterwards",
                self.name,
                bytes.len()
            );
            return Err(Error::misuse(ffi::SQLITE_TOOBIG, what));
        }
        Ok(bytes)
    }

    pub fn decode_result(self, bytes: &[u8]) -> Result<Output, ProcedureError<Rejection>>
    where
        Output: DeserializeOwned,
        Rejection: DeserializeOwned,
    {
        const WHAT: &str = "has run and may have committed, but its result has another type";
        let result: Result<_, _> = decode(bytes).map_err(|error| self.mismatch(WHAT, &error))?;
        result.map_err(ProcedureError::Application)
    }

    fn mismatch(self, what: &str, error: &dyn fmt::Display) -> Error {
        let what = format!("the procedure {:?} {what}: {error}", self.name);
        Error::misuse(ffi::SQLITE_MISMATCH, what)
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    const NIL: u8 = 0xc0;
    let mut bytes = Vec::new();
    // serde decodes tagged enums and flattened fields as if every format were human-readable.
    let serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
    let encoded = value.serialize(&mut serializer.with_human_readable());
    encoded.map_err(|error| error.to_string())?;
    check_depth(&bytes)?;
    if bytes.contains(&NIL) && serde_value::to_value(value).is_ok_and(|it| loses_some(&it, false)) {
        return Err("Some(None) and Some(()) would arrive as None: use an enum or a bool".into());
    }
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    check_depth(bytes)?;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    T::deserialize(&mut deserializer).map_err(|error| error.to_string())
}

/// Decoding is recursive, and must not overflow the stack of a node's thread.
fn check_depth(bytes: &[u8]) -> Result<(), String> {
    const DEPTH_MAX: usize = 128;
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(DEPTH_MAX);
    match IgnoredAny::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::DepthLimitExceeded) => Err(format!(
            "it is nested {DEPTH_MAX} or more levels deep: use a flat list"
        )),
        checked => checked.map(drop).map_err(|error| error.to_string()),
    }
}

/// Whether a value has a `Some` whose content is encoded like `None`.
fn loses_some(value: &Value, is_in_some: bool) -> bool {
    match value {
        Value::Unit | Value::Option(None) => is_in_some,
        Value::Option(Some(content)) => loses_some(content, true),
        Value::Newtype(content) => loses_some(content, is_in_some),
        Value::Seq(items) => items.iter().any(|item| loses_some(item, false)),
        Value::Map(map) => (map.keys().chain(map.values())).any(|item| loses_some(item, false)),
        _ => false,
    }
}

impl<Input, Output, Rejection> Clone for Procedure<Input, Output, Rejection> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Input, Output, Rejection> Copy for Procedure<Input, Output, Rejection> {}

impl<Input, Output, Rejection> fmt::Debug for Procedure<Input, Output, Rejection> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Procedure").field(&self.name).finish()
    }
}

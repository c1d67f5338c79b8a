//! Parses the body of a request.
//!
//! Objects with a `type` are read as flat structs. serde's tagged enums would first copy all their
//! fields, also unknown ones, into many times the memory.

use std::sync::Arc;

use data_encoding::BASE64_NOPAD;
use ringlite_sql::memory::{Exhausted, Reservation, large_budget_bytes};
use ringlite_types::Value;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::errors::Problem;

/// The limit on the JSON objects of a body: requests, steps, conditions and values.
const OBJECTS_MAX: usize = 1_000_000;
/// The memory of such an object apart from its texts. A step's includes its result.
const OBJECT_BYTES: usize = 256;
const CONDITION_DEPTH_MAX: usize = 32;
const UNPAIRED_SURROGATE: &str =
    "a text has an unpaired UTF-16 surrogate: do not cut a string within a character";

/// A valid body. That of a cursor has one request, its batch.
pub(super) struct Parsed {
    pub(super) baton: Option<String>,
    pub(super) requests: Vec<Request>,
    pub(super) memory: Arc<Reservation>,
    /// That memory and the body's own.
    pub(super) bytes: usize,
}

#[derive(Deserialize)]
struct Body {
    baton: Option<String>,
    requests: Option<Vec<Request>>,
    batch: Option<Batch>,
}

#[derive(Deserialize)]
#[serde(try_from = "RequestFields")]
pub(super) enum Request {
    Execute(Statement),
    Batch(Vec<Step>),
    Sequence(Statement),
    Describe(Statement),
    StoreSql(i32, Sql),
    CloseSql(i32),
    GetAutocommit,
    Close,
}

#[derive(Deserialize)]
struct RequestFields {
    #[serde(rename = "type")]
    kind: String,
    stmt: Option<Statement>,
    batch: Option<Batch>,
    sql: Option<Sql>,
    sql_id: Option<i32>,
}

#[derive(Deserialize)]
struct Batch {
    steps: Vec<Step>,
}

#[derive(Deserialize)]
pub(super) struct Step {
    pub(super) condition: Option<Condition>,
    pub(super) stmt: Statement,
}

#[derive(Default, Deserialize)]
pub(super) struct Statement {
    pub(super) sql: Option<Sql>,
    pub(super) sql_id: Option<i32>,
    pub(super) args: Option<Vec<Argument>>,
    pub(super) named_args: Option<Vec<NamedArgument>>,
    pub(super) want_rows: Option<bool>,
}

#[derive(Clone, Deserialize)]
#[serde(from = "String")]
pub(super) struct Sql(pub(super) Arc<str>);

#[derive(Deserialize)]
pub(super) struct NamedArgument {
    pub(super) name: String,
    pub(super) value: Argument,
}

#[derive(Deserialize)]
#[serde(try_from = "ValueFields")]
pub(super) struct Argument(pub(super) Value);

#[derive(Deserialize)]
struct ValueFields {
    #[serde(rename = "type")]
    kind: String,
    /// serde_json's own conversion of a float is not exact.
    value: Option<Box<RawValue>>,
    base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(try_from = "ConditionFields")]
pub(super) enum Condition {
    Ok(usize),
    Error(usize),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    IsAutocommit,
}

#[derive(Deserialize)]
struct ConditionFields {
    #[serde(rename = "type")]
    kind: String,
    step: Option<usize>,
    cond: Option<Box<Condition>>,
    conds: Option<Vec<Condition>>,
}

impl From<String> for Sql {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, String> {
    field.ok_or_else(|| format!("missing field `{name}`"))
}

impl TryFrom<RequestFields> for Request {
    type Error = String;

    fn try_from(fields: RequestFields) -> Result<Self, String> {
        let text = || Statement {
            sql: fields.sql.clone(),
            sql_id: fields.sql_id,
            ..Statement::default()
        };
        let id = || required(fields.sql_id, "sql_id");
        Ok(match fields.kind.as_str() {
            "execute" => Self::Execute(required(fields.stmt, "stmt")?),
            "batch" => Self::Batch(required(fields.batch, "batch")?.steps),
            "sequence" => Self::Sequence(text()),
            "describe" => Self::Describe(text()),
            "store_sql" => Self::StoreSql(id()?, required(fields.sql, "sql")?),
            "close_sql" => Self::CloseSql(id()?),
            "get_autocommit" => Self::GetAutocommit,
            "close" => Self::Close,
            other => return Err(format!("unknown request type `{other:.40}`")),
        })
    }
}

impl TryFrom<ValueFields> for Argument {
    type Error = String;

    fn try_from(fields: ValueFields) -> Result<Self, String> {
        let json = fields.value.as_deref().map_or("", RawValue::get);
        let value = match fields.kind.as_str() {
            "null" => Some(Value::Null),
            "integer" => json.trim_matches('"').parse().ok().map(Value::Integer),
            "float" => json.parse().ok().map(Value::Real),
            "text" => match serde_json::from_str(json) {
                // The string's syntax has been checked, except for this.
                Err(_) if json.starts_with('"') => return Err(UNPAIRED_SURROGATE.into()),
                text => text.ok().map(Value::Text),
            },
            "blob" => {
                let text = required(fields.base64, "base64")?;
                let bytes = BASE64_NOPAD.decode(text.trim_end_matches('=').as_bytes());
                bytes.ok().map(Value::Blob)
            }
            other => return Err(format!("unknown value type `{other:.40}`")),
        };
        let invalid = || format!("a value is not a valid {}", fields.kind);
        value.map(Self).ok_or_else(invalid)
    }
}

impl TryFrom<ConditionFields> for Condition {
    type Error = String;

    fn try_from(fields: ConditionFields) -> Result<Self, String> {
        Ok(match fields.kind.as_str() {
            "ok" => Self::Ok(required(fields.step, "step")?),
            "error" => Self::Error(required(fields.step, "step")?),
            "not" => Self::Not(required(fields.cond, "cond")?),
            "and" => Self::And(required(fields.conds, "conds")?),
            "or" => Self::Or(required(fields.conds, "conds")?),
            "is_autocommit" => Self::IsAutocommit,
            other => return Err(format!("unknown condition type `{other:.40}`")),
        })
    }
}

impl Condition {
    /// Checks the condition of the step with the number `own`.
    fn check(&self, own: usize, depth: usize) -> Result<(), Problem> {
        match self {
            _ if depth > CONDITION_DEPTH_MAX => Err(too_deep()),
            Self::Ok(step) | Self::Error(step) if *step >= own => Err(Problem::of_request(
                format!("the condition of step {own} refers to step {step}, not to an earlier one"),
            )),
            Self::Not(inner) => inner.check(own, depth + 1),
            Self::And(all) | Self::Or(all) => {
                all.iter().try_for_each(|at| at.check(own, depth + 1))
            }
            _ => Ok(()),
        }
    }
}

fn too_deep() -> Problem {
    Problem::of_request(format!(
        "conditions are nested more than {CONDITION_DEPTH_MAX} deep: flatten them"
    ))
}

/// At least the number of objects that parsing will keep.
fn count_objects(body: &[u8]) -> usize {
    let (mut rest, mut count) = (body, 0);
    while let Some(at) = memchr::memchr3(b'{', b'[', b'"', rest) {
        let found = rest[at];
        rest = &rest[at + 1..];
        match (found, rest.trim_ascii_start().first()) {
            (b'"', _) => rest = after_string(rest),
            // serde also reads an array as a struct.
            (b'{', _) | (b'[', Some(b'"' | b'n')) => count += 1,
            _ => {}
        }
    }
    count
}

/// What follows the closing quote of a JSON string.
fn after_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', rest) {
        if rest[at] == b'"' {
            return &rest[at + 1..];
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    &[]
}

pub(super) fn parse(body: &[u8], is_cursor: bool) -> Result<Parsed, Problem> {
    let objects = count_objects(body);
    if objects > OBJECTS_MAX {
        return Err(Problem::of_request(format!(
            "more than {OBJECTS_MAX} steps, conditions and values: split the request"
        )));
    }
    // A text is unescaped, and copied once more for its statement.
    let parsed_bytes = objects * OBJECT_BYTES + 2 * body.len();
    let bytes = parsed_bytes + body.len();
    if bytes > large_budget_bytes() {
        return Err(Exhausted::Always.into());
    }
    let memory = Reservation::new(parsed_bytes)?;
    let body: Body = serde_json::from_slice(body).map_err(|error| match error.to_string() {
        text if text.starts_with("recursion limit") => too_deep(),
        text => Problem::of_request(format!("invalid request: {text:.200}")),
    })?;
    let requests = if is_cursor {
        required(body.batch, "batch").map(|batch| vec![Request::Batch(batch.steps)])
    } else {
        required(body.requests, "requests")
    };
    let requests = requests.map_err(Problem::of_request)?;
    for (number, request) in requests.iter().enumerate() {
        match request {
            Request::Close if number + 1 < requests.len() => {
                return Err(Problem::of_request("`close` must be the last request"));
            }
            Request::Batch(steps) => {
                for (own, step) in steps.iter().enumerate() {
                    step.condition.iter().try_for_each(|at| at.check(own, 1))?;
                }
            }
            _ => {}
        }
    }
    Ok(Parsed {
        baton: body.baton.filter(|baton| !baton.is_empty()),
        requests,
        memory: Arc::new(memory),
        bytes,
    })
}

//! Responses of all front ends in one form, and their comparison.
//!
//! A response is a JSON object. A success may have `columns`, `types`, `rows`, `changes` and
//! `rowid`, and a failure has `error` and perhaps `code`. The model sets all fields, and a front
//! end those that its protocol reports.

use ringlite::client::Executed;
use ringlite::{Column, Value};
use serde_json::json;

pub(super) type Response = serde_json::Value;

pub(super) fn done() -> Response {
    json!({})
}

pub(super) fn executed(executed: Executed) -> Response {
    json!({"changes": executed.changes, "rowid": executed.last_insert_rowid})
}

pub(super) fn rows(columns: &[Column], rows: &[Vec<Value>]) -> Response {
    let columns = Vec::from_iter(columns.iter().map(|column| &column.name));
    json!({"columns": columns, "rows": json_rows(rows)})
}

pub(super) fn failure(code: i32, message: &str) -> Response {
    json!({"error": message, "code": code})
}

/// Expects an error that SQLite does not have, whose message contains these words.
pub(super) fn rejection(words: &str) -> Response {
    json!({"error": words, "is_excerpt": true})
}

pub(super) fn has_failed(response: &Response) -> bool {
    response.get("error").is_some()
}

pub(super) fn json_rows(rows: &[Vec<Value>]) -> serde_json::Value {
    rows.iter().map(|row| json_values(row)).collect()
}

pub(super) fn json_values(values: &[Value]) -> serde_json::Value {
    let convert = |value: &Value| match value {
        Value::Null => json!(null),
        Value::Integer(integer) => json!(integer),
        Value::Text(text) => json!(text),
        other => json!(format!("{other:?}")),
    };
    values.iter().map(convert).collect()
}

pub(super) fn matches(found: &Response, expected: &Response) -> bool {
    if expected["is_excerpt"] == true {
        let words = expected["error"].as_str().unwrap();
        return found["error"].as_str().is_some_and(|it| it.contains(words));
    }
    let is_plan = expected["columns"][2] == "notused";
    let [found, expected] = &[found, expected].map(|it| without_costs(it, is_plan));
    let mut fields = found.as_object().unwrap().iter();
    has_failed(found) == has_failed(expected)
        && fields.all(|(name, value)| expected.get(name) == Some(value))
}

/// The cost in a query plan also depends on which connection has created or dropped an index.
fn without_costs(response: &Response, is_plan: bool) -> Response {
    let mut response = response.clone();
    if is_plan {
        let rows = response.get_mut("rows").and_then(Response::as_array_mut);
        rows.into_iter().flatten().for_each(|row| row[2] = json!(0));
    }
    response
}

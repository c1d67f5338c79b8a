//! Other forms of a value, for the types whose serde format differs from what SQLite stores.
//!
//! serde does not reveal the target type, and `#[serde(flatten)]` hides even its kind. So a value
//! that a type rejects is offered again in these forms. A form that other types would accept too
//! is offered only to those that it is meant for.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use ringlite_types::Value;
use serde_json::{Value as Json, json};

/// No timestamp is longer.
const TIMESTAMP_BYTES_MAX: usize = 48;

/// The forms of `value`, in the order in which to try them. `expected` is how the type that has
/// rejected it describes itself, if it does.
pub(super) fn of(value: &Value, expected: &str) -> Vec<Json> {
    let is_time_crate = ["DateTime`", "`Date`", "`Time`"]
        .iter()
        .any(|it| expected.ends_with(it));
    let mut forms = match value {
        // A `String` would accept the text of a timestamp too.
        Value::Integer(seconds) if is_time_crate || expected.contains("date and time") => {
            let time = jiff::Timestamp::from_second(*seconds).ok();
            time.map_or(Vec::new(), |time| {
                of_date_time(Offset::UTC.to_datetime(time), Some(Offset::UTC))
            })
        }
        Value::Integer(number) => return vec![json!(*number != 0)],
        Value::Blob(bytes) if expected == "a sequence" || expected.starts_with("an array") => {
            return vec![json!(bytes)];
        }
        Value::Text(text) if text.len() <= TIMESTAMP_BYTES_MAX => of_text(text),
        _ => Vec::new(),
    };
    // Any list of numbers would accept those of a time.
    forms.retain(|form| is_time_crate || !form.is_array());
    forms
}

fn of_text(text: &str) -> Vec<Json> {
    match Pieces::parse(text) {
        Ok(pieces) => match pieces.time() {
            Some(time) => of_date_time(pieces.date().to_datetime(time), pieces.to_numeric_offset()),
            None => vec![json!(date_numbers(pieces.date()))],
        },
        Err(_) => text.parse().map_or(Vec::new(), |time| {
            vec![json!(time_text(time)), json!(time_numbers(time))]
        }),
    }
}

/// The forms of chrono and jiff, and those of the time crate with and without its feature
/// `serde-human-readable`. A time without an offset is UTC, as `CURRENT_TIMESTAMP` is.
fn of_date_time(local: DateTime, offset: Option<Offset>) -> Vec<Json> {
    let text = format!("{} {}", local.date(), time_text(local.time()));
    let numbers = [&date_numbers(local.date())[..], &time_numbers(local.time())].concat();
    let seconds = offset.map_or(0, Offset::seconds);
    let (sign, parts) = (
        if seconds < 0 { '-' } else { '+' },
        [seconds / 3600, seconds / 60 % 60],
    );
    let zone = format!("{sign}{:02}:{:02}", parts[0].abs(), parts[1].abs());
    let mut forms = Vec::new();
    if offset.is_none() {
        forms.push(json!(local.to_string()));
    }
    forms.push(json!(format!("{local}{zone}")));
    if offset.is_none() {
        forms.extend([json!(text), json!(numbers)]);
    }
    forms.push(json!(format!("{text} {zone}:00")));
    forms.push(json!([&numbers[..], &parts, &[0]].concat()));
    forms
}

fn time_text(time: Time) -> String {
    format!("{time:.9}")
}

fn date_numbers(date: Date) -> [i32; 2] {
    [date.year().into(), date.day_of_year().into()]
}

fn time_numbers(time: Time) -> [i32; 4] {
    let [hour, minute, second] = [time.hour(), time.minute(), time.second()].map(i32::from);
    [hour, minute, second, time.subsec_nanosecond()]
}

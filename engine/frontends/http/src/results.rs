//! Serializes statement results in rqlite's JSON formats.

mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use ringlite_protocol::is_time;
use ringlite_types::{
    BatchUse, Error, Executed, Nanoseconds, PackedRows, StatementResult, ValueRef,
};
pub(super) use writer::{JsonWriter, LargeResult, pretty, respond};

use super::parameters::Parameters;

/// Larger Unix timestamps are interpreted as milliseconds.
const SECONDS_MAX: u64 = 1_000_000_000_000;
/// Longer strings are never timestamps.
const TIME_BYTES_MAX: usize = 64;
/// From this magnitude on, the shortest decimal form of a REAL parses as a different integer.
const EXACT_INTEGER_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// The output options of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Form {
    is_associative: bool,
    has_blob_arrays: bool,
    has_times: bool,
    is_query: bool,
}

impl Form {
    pub(super) fn of(parameters: &Parameters, usage: BatchUse) -> Self {
        Self {
            is_associative: parameters.has("associative"),
            has_blob_arrays: parameters.has("blob_array"),
            has_times: parameters.has("timings"),
            is_query: usage == BatchUse::Query,
        }
    }
}

/// Writes the array of all results.
pub(super) async fn write_results(
    out: &mut JsonWriter,
    results: Vec<(StatementResult, Nanoseconds)>,
    form: Form,
) {
    out.raw("[");
    for (number, (result, time)) in results.into_iter().enumerate() {
        out.raw(if number == 0 { "{" } else { ",{" });
        let has_fields = match result {
            StatementResult::Executed(executed) => write_counts(out, executed, form),
            StatementResult::Failed(error) => {
                if form.is_associative && form.is_query {
                    out.raw("\"rows\":[],");
                }
                out.raw("\"error\":");
                out.string(message_of(error).as_bytes()).await;
                true
            }
            StatementResult::Rows(rows) => {
                // Boxed, so that the responses to writes stay small.
                Box::pin(write_rows(out, &rows, form)).await;
                true
            }
        };
        if form.has_times {
            out.raw(if has_fields {
                ",\"time\":"
            } else {
                "\"time\":"
            });
            write_real(out, Duration::from_nanos(time).as_secs_f64());
        }
        out.raw("}");
        out.flush_if_full().await;
    }
    out.raw("]");
}

/// The text of an error. SQLite's can quote a value of any size, so it is not copied.
pub(super) fn message_of(error: Error) -> String {
    match error {
        Error::Sqlite { message, .. } => message,
        error => error.to_string(),
    }
}

/// Returns whether it wrote a field.
fn write_counts(out: &mut JsonWriter, executed: Executed, form: Form) -> bool {
    let (rowid, changes) = (executed.last_insert_rowid, executed.changes);
    let mut comma = "";
    if rowid != 0 {
        out.raw("\"last_insert_id\":");
        out.integer(rowid);
        comma = ",";
    }
    if changes != 0 {
        out.raw(comma);
        out.raw("\"rows_affected\":");
        out.integer(changes);
        comma = ",";
    }
    if form.is_associative {
        out.display(format_args!("{comma}\"rows\":null"));
        comma = ",";
    }
    !comma.is_empty()
}

/// A column of a result, and how its values are written.
struct Field<'a> {
    column: usize,
    name: &'a str,
    /// The entry in `types`.
    kind: String,
    is_boolean: bool,
    is_time: bool,
    has_text_blobs: bool,
}

impl<'a> Field<'a> {
    /// As in rqlite, a column without a declared type has that of its first value, and its BLOBs
    /// are text. Unlike rqlite, they stay BLOBs if one of them is not UTF-8.
    fn new(rows: &'a PackedRows, column: usize, first: Option<ValueRef<'_>>) -> Self {
        let declared = rows.declared[column].to_lowercase();
        let is_binary = declared.is_empty() && rows.is_binary(column);
        let kind = match first.filter(|_| declared.is_empty()) {
            None | Some(ValueRef::Null) => declared,
            Some(ValueRef::Integer(_)) => "integer".into(),
            Some(ValueRef::Real(_)) => "real".into(),
            Some(ValueRef::Blob(_)) if is_binary => "blob".into(),
            Some(ValueRef::Text(_) | ValueRef::Blob(_)) => "text".into(),
        };
        Self {
            column,
            name: &rows.columns[column].name,
            is_boolean: kind == "boolean",
            is_time: ["timestamp", "datetime", "date"].contains(&kind.as_str()),
            has_text_blobs: is_text(&kind) && !is_binary,
            kind,
        }
    }
}

fn fields_of(rows: &PackedRows, form: Form) -> Vec<Field<'_>> {
    let mut first = rows.values();
    let fields = (0..rows.columns.len()).map(|column| Field::new(rows, column, first.next()));
    if !form.is_associative {
        return fields.collect();
    }
    // Sorted by name, and the last column of a name wins.
    let mut by_name = BTreeMap::new();
    for field in fields {
        by_name.insert(field.name, field);
    }
    by_name.into_values().collect()
}

async fn write_rows(out: &mut JsonWriter, rows: &PackedRows, form: Form) {
    let fields = fields_of(rows, form);
    let (open, close) = if form.is_associative {
        ("{", "}")
    } else {
        ("[", "]")
    };
    if !form.is_associative {
        out.raw("\"columns\":[");
        for (number, field) in fields.iter().enumerate() {
            begin_item(out, number, field, form).await;
            out.string(field.name.as_bytes()).await;
        }
        out.raw("],");
    }
    out.raw("\"types\":");
    out.raw(open);
    for (number, field) in fields.iter().enumerate() {
        begin_item(out, number, field, form).await;
        out.string(field.kind.as_bytes()).await;
    }
    out.raw(close);
    let mut values = rows.values();
    match form.is_associative {
        true => out.raw(",\"rows\":["),
        false if values.clone().next().is_none() => return,
        false => out.raw(",\"values\":["),
    }
    let mut row = Vec::with_capacity(rows.columns.len());
    for comma in std::iter::once("").chain(std::iter::repeat(",")) {
        row.clear();
        row.extend(values.by_ref().take(rows.columns.len()));
        if row.is_empty() {
            break;
        }
        out.raw(comma);
        out.raw(open);
        for (number, field) in fields.iter().enumerate() {
            begin_item(out, number, field, form).await;
            write_value(out, row[field.column], field, form).await;
        }
        out.raw(close);
    }
    out.raw("]");
}

/// Writes the comma and, in an object, the key.
async fn begin_item(out: &mut JsonWriter, number: usize, field: &Field<'_>, form: Form) {
    out.flush_if_full().await;
    if number > 0 {
        out.raw(",");
    }
    if form.is_associative {
        out.string(field.name.as_bytes()).await;
        out.raw(":");
    }
}

async fn write_value(out: &mut JsonWriter, value: ValueRef<'_>, field: &Field<'_>, form: Form) {
    if let ValueRef::Blob(blob) = value {
        out.flush_before(blob.len()).await;
    }
    let time = match value {
        ValueRef::Integer(value) if field.is_time => time_of(value),
        ValueRef::Text(value) if field.is_time => rfc3339(value),
        _ => None,
    };
    match time.as_deref().map_or(value, ValueRef::from) {
        ValueRef::Null => out.raw("null"),
        ValueRef::Integer(value) if field.is_boolean => out.display(value > 0),
        ValueRef::Integer(value) => out.integer(value),
        ValueRef::Real(value) => write_real(out, value),
        ValueRef::Text(text) => out.string(text).await,
        ValueRef::Blob(blob) if field.has_text_blobs && std::str::from_utf8(blob).is_ok() => {
            out.string(blob).await;
        }
        ValueRef::Blob(blob) if form.has_blob_arrays => out.byte_array(blob).await,
        ValueRef::Blob(blob) => out.base64(&data_encoding::BASE64, blob).await,
    }
}

/// Whether a BLOB in a column of this type is returned as a string.
fn is_text(declared: &str) -> bool {
    let kinds = [
        "varchar",
        "varying character",
        "nchar",
        "native character",
        "nvarchar",
        "clob",
    ];
    ["", "text", "json"].contains(&declared) || kinds.iter().any(|kind| declared.starts_with(kind))
}

/// Writes a REAL as Go does, unless a client would then read a different number.
fn write_real(out: &mut JsonWriter, value: f64) {
    let size = value.abs();
    if value.is_infinite() {
        // JSON has no infinity. This overflows to it.
        out.raw(if value > 0.0 { "9e999" } else { "-9e999" });
    } else if value == 0.0 {
        out.raw(if value.is_sign_negative() {
            "-0.0"
        } else {
            "0"
        });
    } else if size >= EXACT_INTEGER_MAX {
        out.raw(&format!("{value:e}").replace('e', "e+"));
    } else if size < 1e-6 {
        out.display(format_args!("{value:e}"));
    } else {
        out.display(value);
    }
}

/// Formats a Unix timestamp, in seconds or milliseconds, as RFC 3339.
fn time_of(value: i64) -> Option<String> {
    let nanoseconds = if value.unsigned_abs() > SECONDS_MAX {
        i128::from(value) * 1_000_000
    } else {
        i128::from(value) * 1_000_000_000
    };
    let time = jiff::Timestamp::from_nanosecond(nanoseconds).ok()?;
    // RFC 3339 has no years before 0.
    Some(time.to_string()).filter(|text| !text.starts_with('-'))
}

/// Converts a TEXT value to RFC 3339, if it is a valid timestamp.
fn rfc3339(value: &[u8]) -> Option<String> {
    let value = Some(value).filter(|value| value.len() <= TIME_BYTES_MAX)?;
    let value = std::str::from_utf8(value).ok().filter(|at| is_time(at))?;
    let (date, time) = value.split_at(10);
    let time = time.trim_start_matches([' ', 'T']);
    let zone = time.find(['Z', '+', '-']).unwrap_or(time.len());
    let (time, zone) = time.split_at(zone);
    let time = match time.len() {
        0 => "00:00:00".to_owned(),
        5 => format!("{time}:00"),
        _ if time.contains('.') => time.trim_end_matches('0').trim_end_matches('.').to_owned(),
        _ => time.to_owned(),
    };
    let zone = match zone {
        "" | "+00:00" | "-00:00" => "Z",
        zone => zone,
    };
    Some(format!("{date}T{time}{zone}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn real(value: f64) -> String {
        writer::written(false, move |mut out| async move {
            write_real(&mut out, value);
            out
        })
    }

    #[test]
    fn numbers_and_times_are_written_as_rqlite_does() {
        for (value, expected) in [
            (1.0, "1"),
            (1.5, "1.5"),
            (-0.1, "-0.1"),
            (1e15, "1000000000000000"),
            (1e21, "1e+21"),
            (1.5e-7, "1.5e-7"),
            (0.0, "0"),
            (-0.0, "-0.0"),
            (f64::NEG_INFINITY, "-9e999"),
        ] {
            assert_eq!(real(value), expected);
        }
        for (value, expected) in [
            ("2020-01-01 00:00:00", "2020-01-01T00:00:00Z"),
            ("2020-01-01", "2020-01-01T00:00:00Z"),
            ("2020-01-01T12:30", "2020-01-01T12:30:00Z"),
            ("2020-01-01 12:30:59.120", "2020-01-01T12:30:59.12Z"),
            ("2020-01-01 12:30:59+02:00", "2020-01-01T12:30:59+02:00"),
            ("2020-01-01 12:30:59+00:00", "2020-01-01T12:30:59Z"),
        ] {
            assert_eq!(rfc3339(value.as_bytes()).unwrap(), expected);
        }
        assert_eq!(rfc3339(b"yesterday"), None);
        let seconds = time_of(1_577_836_800).unwrap();
        assert_eq!(seconds, "2020-01-01T00:00:00Z");
        assert_eq!(time_of(1_577_836_800_000).unwrap(), seconds);
        assert_eq!((time_of(i64::MAX), time_of(i64::MIN)), (None, None));
    }

    proptest! {
        #[test]
        fn a_real_keeps_its_bits(value in any::<f64>(), whole in any::<i64>()) {
            for value in [value, whole as f64, (whole >> 10) as f64] {
                let text = real(value);
                prop_assert_eq!(text.parse::<f64>().unwrap().to_bits(), value.to_bits());
                // Many clients read digits without a point as an integer.
                if let Ok(integer) = text.parse::<i128>() {
                    prop_assert_eq!(integer, value as i128);
                }
            }
        }
    }
}

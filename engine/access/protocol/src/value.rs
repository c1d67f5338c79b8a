//! Values and their type codes.

use ringlite_types::{ColumnKind, Value};

use super::body::{BodyReader, put_blob, put_f64, put_i64, put_text, put_u64};
use super::dialect::Dialect;
use super::error::WireError;
use super::time_text::is_time;

/// The last second of the year 9999. A larger value is not in seconds, but perhaps milliseconds.
const UNIX_TIME_MAX: i64 = 253_402_300_799;

/// The type code of a TEXT that contains NUL, in the extended dialect: a length and bytes.
const COUNTED_TEXT: u8 = 6;

/// How a value is encoded. The first five are SQLite's storage classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum TypeCode {
    /// A signed 64-bit integer.
    Integer = 1,
    /// An IEEE-754 double.
    Float = 2,
    /// NUL-terminated UTF-8.
    Text = 3,
    /// A length and bytes.
    Blob = 4,
    /// One word, which is ignored.
    Null = 5,
    /// An INTEGER in a column declared as a time: seconds since 1970.
    UnixTime = 9,
    /// A TEXT in a column declared as a time.
    Iso8601 = 10,
    /// An INTEGER in a column declared BOOLEAN.
    Boolean = 11,
}

impl TypeCode {
    /// The type with this code, if there is one.
    pub fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Integer,
            2 => Self::Float,
            3 => Self::Text,
            4 => Self::Blob,
            5 => Self::Null,
            9 => Self::UnixTime,
            10 => Self::Iso8601,
            11 => Self::Boolean,
            _ => return None,
        })
    }

    /// Returns the type with which a server sends `value` in a column of `kind`.
    ///
    /// The storage class decides, unless the declared type gives the value a meaning. A value that
    /// does not suit its column, such as a REAL or an invalid time string in a DATETIME column,
    /// keeps its storage class, and NULL is always NULL. dqlite aborts on the former, and its older
    /// versions send "" or 0 for the latter.
    pub fn of(value: &Value, kind: ColumnKind) -> Self {
        match (value, kind) {
            (Value::Integer(seconds), ColumnKind::DateTime) if *seconds <= UNIX_TIME_MAX => {
                Self::UnixTime
            }
            (Value::Text(text), ColumnKind::DateTime) if is_time(text) => Self::Iso8601,
            (Value::Integer(_), ColumnKind::Boolean) => Self::Boolean,
            (Value::Integer(_), _) => Self::Integer,
            (Value::Real(_), _) => Self::Float,
            (Value::Text(_), _) => Self::Text,
            (Value::Blob(_), _) => Self::Blob,
            (Value::Null, _) => Self::Null,
        }
    }
}

/// Whether dqlite's encoding of TEXT cannot represent the value.
pub fn is_text_with_nul(value: &Value) -> bool {
    matches!(value, Value::Text(text) if text.contains('\0'))
}

/// Appends a value of a column of `kind`, and returns its type code.
pub(super) fn put_value(
    out: &mut Vec<u8>,
    value: &Value,
    kind: ColumnKind,
    dialect: Dialect,
) -> u8 {
    match value {
        Value::Null => put_u64(out, 0),
        Value::Integer(integer) => put_i64(out, *integer),
        Value::Real(real) => put_f64(out, *real),
        Value::Text(text) if is_text_with_nul(value) => {
            put_blob(out, text.as_bytes());
            return match dialect {
                Dialect::Dqlite => TypeCode::Blob as u8,
                Dialect::Extended => COUNTED_TEXT,
            };
        }
        Value::Text(text) => put_text(out, text),
        Value::Blob(bytes) => put_blob(out, bytes),
    }
    TypeCode::of(value, kind) as u8
}

/// Reads a parameter: code 10 binds as TEXT and 11 as INTEGER 0 or 1; 9 is not accepted.
pub(super) fn parameter(
    reader: &mut BodyReader<'_>,
    index: usize,
    code: u8,
) -> Result<Value, WireError> {
    const FIELD: &str = "a parameter";
    Ok(match TypeCode::from_code(code) {
        Some(TypeCode::Integer) => Value::Integer(reader.i64(FIELD)?),
        Some(TypeCode::Float) => Value::Real(reader.f64(FIELD)?),
        Some(TypeCode::Text | TypeCode::Iso8601) => {
            Value::Text(reader.parameter_text(FIELD)?.to_owned())
        }
        None if code == COUNTED_TEXT => Value::Text(reader.counted_text(FIELD)?.to_owned()),
        Some(TypeCode::Blob) => Value::Blob(reader.blob(FIELD)?.to_vec()),
        Some(TypeCode::Null) => {
            reader.u64(FIELD)?;
            Value::Null
        }
        Some(TypeCode::Boolean) => Value::Integer(i64::from(reader.u64(FIELD)? != 0)),
        Some(TypeCode::UnixTime) | None => {
            return Err(WireError::RefusedParameterType {
                index: index + 1,
                code,
            });
        }
    })
}

/// Reads a value of a row. The special codes are decoded to their storage class.
///
/// A TEXT that is not UTF-8 (SQLite stores any bytes) becomes a BLOB, so that nothing is lost.
pub(super) fn column_value(
    reader: &mut BodyReader<'_>,
    column: usize,
    code: u8,
) -> Result<Value, WireError> {
    const FIELD: &str = "a column value";
    Ok(match TypeCode::from_code(code) {
        Some(TypeCode::Integer | TypeCode::UnixTime | TypeCode::Boolean) => {
            Value::Integer(reader.i64(FIELD)?)
        }
        Some(TypeCode::Float) => Value::Real(reader.f64(FIELD)?),
        Some(TypeCode::Text | TypeCode::Iso8601) => {
            let bytes = reader.text_bytes(FIELD)?;
            match std::str::from_utf8(bytes) {
                Ok(text) => Value::Text(text.to_owned()),
                Err(_) => Value::Blob(bytes.to_vec()),
            }
        }
        Some(TypeCode::Blob) => Value::Blob(reader.blob(FIELD)?.to_vec()),
        Some(TypeCode::Null) => {
            reader.u64(FIELD)?;
            Value::Null
        }
        None if code == COUNTED_TEXT => Value::Text(reader.counted_text(FIELD)?.to_owned()),
        None => return Err(WireError::UnknownColumnType { column, code }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_declared_type_affects_only_values_that_suit_it() {
        use ColumnKind::{Boolean, DateTime, Plain};
        let cases = [
            (Value::Integer(1), [1, 9, 11]),
            (Value::Real(1.5), [2, 2, 2]),
            (Value::Integer(UNIX_TIME_MAX + 1), [1, 1, 11]),
            (Value::Text("x".into()), [3, 3, 3]),
            (Value::Text("2024-01-01".into()), [3, 10, 3]),
            (Value::Blob(vec![1]), [4, 4, 4]),
            (Value::Null, [5, 5, 5]),
        ];
        for (value, codes) in cases {
            let found = [Plain, DateTime, Boolean].map(|kind| TypeCode::of(&value, kind) as u8);
            assert_eq!(found, codes, "{value:?}");
        }
    }

    #[test]
    fn text_with_nul_keeps_its_bytes_in_both_dialects() {
        let text = Value::Text("a\0b".into());
        let blob = Value::Blob(b"a\0b".to_vec());
        for (dialect, expected) in [(Dialect::Extended, &text), (Dialect::Dqlite, &blob)] {
            let mut out = Vec::new();
            let code = put_value(&mut out, &text, ColumnKind::DateTime, dialect);
            let found = column_value(&mut BodyReader::new(&out), 0, code);
            assert_eq!(found.as_ref(), Ok(expected));
        }
    }

    #[test]
    fn a_parameter_that_continues_in_its_padding_is_rejected() {
        let read = |body: &[u8]| parameter(&mut BodyReader::new(body), 0, 3);
        assert_eq!(read(b"a\0b\0\0\0\0\0"), Err(WireError::NulInText));
        assert_eq!(read(b"a\0\0\0\0\0\0\0"), Ok(Value::Text("a".into())));
    }

    #[test]
    fn type_codes_round_trip() {
        for code in 0..=u8::MAX {
            if let Some(known) = TypeCode::from_code(code) {
                assert_eq!(known as u8, code);
            }
        }
    }

    #[test]
    fn parameters_of_the_special_types() {
        let read = |body: &[u8], code| parameter(&mut BodyReader::new(body), 2, code);
        assert_eq!(read(&7u64.to_le_bytes(), 11), Ok(Value::Integer(1)));
        assert_eq!(read(&0u64.to_le_bytes(), 11), Ok(Value::Integer(0)));
        assert_eq!(read(b"2024\0...", 10), Ok(Value::Text("2024".into())));
        for code in [0, 7, 9, 12, 255] {
            let error = read(&[0; 8], code).unwrap_err();
            assert_eq!(error, WireError::RefusedParameterType { index: 3, code });
            assert_eq!(
                (error.failure_code(), error.closes_connection()),
                (1, false)
            );
        }
    }

    #[test]
    fn invalid_utf8_is_a_blob_in_a_row_and_an_error_in_a_parameter() {
        let body = [0xff, 0xfe, 0, 0, 0, 0, 0, 0];
        let value = column_value(&mut BodyReader::new(&body), 0, 3);
        assert_eq!(value, Ok(Value::Blob(vec![0xff, 0xfe])));
        let error = parameter(&mut BodyReader::new(&body), 0, 3).unwrap_err();
        assert_eq!(
            (error.failure_code(), error.closes_connection()),
            (1, false)
        );
    }
}

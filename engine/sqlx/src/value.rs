//! Values of results, and their types.

use std::borrow::Cow;
use std::fmt;

use rusqlite::types::{FromSql, Value};
use sqlx_core::error::BoxDynError;
use sqlx_core::type_info::TypeInfo;

use crate::Ringlite;

/// A SQL type. A value has one of SQLite's five storage classes; the others describe Rust types and
/// declared columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each is the SQL type of its name")]
pub enum RingliteTypeInfo {
    Null,
    Integer,
    Real,
    Text,
    Blob,
    Boolean,
    Date,
    Time,
    DateTime,
}

impl RingliteTypeInfo {
    /// The names that sqlx knows come first, and then SQLite's rules for affinity.
    pub(crate) fn of_declared(name: &str) -> Self {
        let name = name.to_ascii_uppercase();
        let affinities = [
            (&["INT"][..], Self::Integer),
            (&["CHAR", "CLOB", "TEXT"], Self::Text),
            (&["BLOB"], Self::Blob),
            (&["REAL", "FLOA", "DOUB"], Self::Real),
        ];
        match &*name {
            "BOOL" | "BOOLEAN" => Self::Boolean,
            "DATE" => Self::Date,
            "TIME" => Self::Time,
            "DATETIME" | "TIMESTAMP" => Self::DateTime,
            _ => (affinities.iter())
                .find(|(parts, _)| parts.iter().any(|part| name.contains(part)))
                .map_or(Self::Null, |(_, info)| *info),
        }
    }

    pub(crate) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Integer(_) => Self::Integer,
            Value::Real(_) => Self::Real,
            Value::Text(_) => Self::Text,
            Value::Blob(_) => Self::Blob,
        }
    }
}

impl TypeInfo for RingliteTypeInfo {
    fn is_null(&self) -> bool {
        *self == Self::Null
    }

    fn name(&self) -> &str {
        match self {
            Self::Null => "NULL",
            Self::Integer => "INTEGER",
            Self::Real => "REAL",
            Self::Text => "TEXT",
            Self::Blob => "BLOB",
            Self::Boolean => "BOOLEAN",
            Self::Date => "DATE",
            Self::Time => "TIME",
            Self::DateTime => "DATETIME",
        }
    }
}

impl fmt::Display for RingliteTypeInfo {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.name())
    }
}

/// A value of a result.
#[derive(Clone, Debug)]
pub struct RingliteValue(Value, RingliteTypeInfo);

/// A value within a row.
#[derive(Clone, Copy, Debug)]
pub struct RingliteValueRef<'r>(pub(crate) &'r Value, RingliteTypeInfo);

impl PartialEq for RingliteValue {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl PartialEq for RingliteValueRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

/// As in the SQLite driver, NULL decodes as zero or as empty, unless the target is an `Option`.
/// Other storage classes get here only through the unchecked methods, which `query!` uses too.
impl<'r> RingliteValueRef<'r> {
    /// A NULL has the type of its column.
    pub(crate) fn new(value: &'r Value, column: RingliteTypeInfo) -> Self {
        match value {
            Value::Null => Self(value, column),
            _ => Self(value, RingliteTypeInfo::of(value)),
        }
    }

    pub(crate) fn integer(self) -> Result<i64, BoxDynError> {
        match self.0 {
            Value::Null => Ok(0),
            Value::Integer(number) => Ok(*number),
            Value::Real(number) => Ok(*number as i64),
            Value::Text(text) if let Ok(number) = text.parse() => Ok(number),
            Value::Text(_) | Value::Blob(_) => self.cast("INTEGER"),
        }
    }

    pub(crate) fn real(self) -> Result<f64, BoxDynError> {
        match self.0 {
            Value::Null => Ok(0.0),
            Value::Integer(number) => Ok(*number as f64),
            Value::Real(number) => Ok(*number),
            // Unlike SQLite, Rust also parses "inf" and "NaN".
            Value::Text(text) if let Ok(number @ f64::MIN..=f64::MAX) = text.parse() => Ok(number),
            Value::Text(_) | Value::Blob(_) => self.cast("REAL"),
        }
    }

    /// Leaves a rare conversion to SQLite, because only it is sure to choose the same digits.
    fn cast<T: FromSql>(self, class: &str) -> Result<T, BoxDynError> {
        let sqlite = rusqlite::Connection::open_in_memory()?;
        let sql = format!("SELECT CAST(? AS {class})");
        Ok(sqlite.query_one(&sql, [self.0], |row| row.get(0))?)
    }

    /// Unlike [`bytes`](Self::bytes), it converts a number to its text.
    pub(crate) fn converted_bytes(self) -> Result<Cow<'r, [u8]>, BoxDynError> {
        match self.0 {
            Value::Integer(_) | Value::Real(_) => Ok(self.string()?.into_bytes().into()),
            _ => self.bytes().map(Cow::Borrowed),
        }
    }

    pub(crate) fn bytes(self) -> Result<&'r [u8], BoxDynError> {
        match self.0 {
            Value::Null => Ok(&[]),
            Value::Text(text) => Ok(text.as_bytes()),
            Value::Blob(bytes) => Ok(bytes),
            Value::Integer(_) | Value::Real(_) => Err("expected TEXT or BLOB, not a number".into()),
        }
    }

    pub(crate) fn text(self) -> Result<&'r str, BoxDynError> {
        match self.0 {
            Value::Text(text) => Ok(text),
            _ => Ok(std::str::from_utf8(self.bytes()?)?),
        }
    }

    pub(crate) fn string(self) -> Result<String, BoxDynError> {
        match self.0 {
            Value::Integer(number) => Ok(number.to_string()),
            Value::Real(_) => self.cast("TEXT"),
            _ => self.text().map(str::to_owned),
        }
    }
}

impl sqlx_core::value::Value for RingliteValue {
    type Database = Ringlite;

    fn as_ref(&self) -> RingliteValueRef<'_> {
        RingliteValueRef(&self.0, self.1)
    }

    fn type_info(&self) -> Cow<'_, RingliteTypeInfo> {
        Cow::Owned(self.1)
    }

    fn is_null(&self) -> bool {
        self.0 == Value::Null
    }
}

impl<'r> sqlx_core::value::ValueRef<'r> for RingliteValueRef<'r> {
    type Database = Ringlite;

    fn to_owned(&self) -> RingliteValue {
        RingliteValue(self.0.clone(), self.1)
    }

    fn type_info(&self) -> Cow<'_, RingliteTypeInfo> {
        Cow::Owned(self.1)
    }

    fn is_null(&self) -> bool {
        *self.0 == Value::Null
    }
}

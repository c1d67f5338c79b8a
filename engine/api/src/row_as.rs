//! Deserializing rows into structs, tuples and single values with serde.
//!
//! Types that SQLite lacks are converted: a bool from 0 or 1, a unit variant from its name, and a
//! list of bytes from a BLOB.

use ringlite_replica::{Error, rows::Value};
use rusqlite::types::FromSql;
use serde::de::value::SeqDeserializer;
use serde::de::{Deserialize, Error as _, Unexpected, Visitor};
use serde::de::{DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess};
use serde::forward_to_deserialize_any;

use super::rows::Row;

impl<'a> Row<'a> {
    /// Deserializes the row: into a struct or map by column name, into a tuple by position, or from
    /// a single column into its value.
    ///
    /// Columns without a matching field are ignored. A field without a column is an error, unless
    /// it is an `Option` or has a default.
    ///
    /// ```
    /// #[derive(serde::Deserialize)]
    /// struct Reading {
    ///     sensor: String,
    ///     celsius: Option<f64>,
    /// }
    ///
    /// fn sensors(rows: &ringlite::Rows) -> ringlite::Result<Vec<String>> {
    ///     let sensor = |row: ringlite::Row<'_>| Ok(row.to::<Reading>()?.sensor);
    ///     rows.iter().map(sensor).collect()
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails if the row does not match the type. The message names the column.
    pub fn to<T: Deserialize<'a>>(&self) -> Result<T, Error> {
        T::deserialize(Columns::of(self)).map_err(|mismatch| {
            let mismatch = match self.columns() {
                [only] => mismatch.within(format_args!("column {:?}", only.name)),
                all => mismatch.within(format_args!("a row of {} columns", all.len())),
            };
            Error::misuse(rusqlite::ffi::SQLITE_MISMATCH, mismatch.what)
        })
    }
}

/// Deserializes a field with [`FromSql`], as [`Row::get`] does. Use it for types whose serde format
/// differs from rusqlite's, such as `chrono::NaiveDateTime` and `serde_json::Value`.
///
/// ```
/// use ringlite::Value;
///
/// #[derive(serde::Deserialize)]
/// struct Reading {
///     sensor: String,
///     #[serde(deserialize_with = "ringlite::from_sql")]
///     anything: Value,
/// }
/// ```
///
/// # Errors
/// Fails if the value does not match the type.
pub fn from_sql<'de, D: Deserializer<'de>, T: FromSql>(column: D) -> Result<T, D::Error> {
    let value = column.deserialize_any(ValueVisitor)?;
    T::column_result((&value).into()).map_err(D::Error::custom)
}

/// Deserializes a SQLite value without conversion.
struct ValueVisitor;

impl Visitor<'_> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a SQLite value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Integer(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Real(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_bytes<E>(self, blob: &[u8]) -> Result<Value, E> {
        Ok(Value::Blob(blob.to_owned()))
    }
}

/// The reason why a row does not match a type.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
struct Mismatch {
    what: String,
    /// Whether the message already names the column.
    has_location: bool,
}

impl Mismatch {
    fn within(self, place: std::fmt::Arguments<'_>) -> Self {
        match self.has_location {
            true => self,
            false => Self {
                what: format!("{place}: {}", self.what),
                has_location: true,
            },
        }
    }
}

impl serde::de::Error for Mismatch {
    fn custom<T: std::fmt::Display>(what: T) -> Self {
        Self {
            what: what.to_string(),
            has_location: false,
        }
    }

    fn missing_field(field: &'static str) -> Self {
        Self {
            what: format!("there is no column {field:?} in the result"),
            has_location: true,
        }
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self {
            what: format!("two columns of the result are named {field:?}: rename one with AS"),
            has_location: true,
        }
    }
}

/// The columns of a row that were not read yet.
struct Columns<'de> {
    row: Row<'de>,
    next: usize,
    /// The field names of the target struct.
    fields: &'static [&'static str],
}

impl<'de> Columns<'de> {
    fn of(row: &Row<'de>) -> Self {
        Self {
            row: *row,
            next: 0,
            fields: &[],
        }
    }

    fn is_empty(&self) -> bool {
        self.next == self.row.values().len()
    }

    fn only(&self) -> Option<Cell<'de>> {
        match self.row.values() {
            [only] => Some(Cell(only)),
            _ => None,
        }
    }

    /// The next column's name, as the struct spells it: SQL names are case-insensitive.
    fn name(&self) -> &'de str {
        let name = self.row.columns()[self.next].name.as_str();
        let in_any_case = |field: &&&str| field.eq_ignore_ascii_case(name);
        match self.fields.contains(&name) {
            true => name,
            false => self.fields.iter().find(in_any_case).unwrap_or(&name),
        }
    }

    fn take<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        let place = self.next;
        self.next += 1;
        let value = seed.deserialize(Cell(&self.row.values()[place]));
        value.map_err(|mismatch| {
            let name = &self.row.columns()[place].name;
            mismatch.within(format_args!("column {name:?}"))
        })
    }
}

impl<'de> MapAccess<'de> for Columns<'de> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        match self.is_empty() {
            true => Ok(None),
            false => seed.deserialize(self.name().into_deserializer()).map(Some),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        self.take(seed)
    }
}

impl<'de> SeqAccess<'de> for Columns<'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        match self.is_empty() {
            true => Ok(None),
            false => self.take(seed).map(Some),
        }
    }
}

/// Forwards these methods to the row's value if it has exactly one column.
macro_rules! as_value {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            match self.only() {
                Some(value) => value.$method(visitor),
                None => visitor.visit_map(self),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Columns<'de> {
    type Error = Mismatch;

    as_value!(deserialize_any deserialize_bool deserialize_string deserialize_seq);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.only() {
            Some(Cell(Value::Null)) => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        let columns = self.row.values().len();
        match self.only() {
            // A list of bytes, for instance.
            Some(value) if length != 1 => value.deserialize_tuple(length, visitor),
            _ if length != columns => Err(Mismatch::invalid_length(columns, &visitor)),
            _ => visitor.visit_seq(self),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_map(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.fields = fields;
        visitor.visit_map(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.only() {
            Some(value) => value.deserialize_enum(name, variants, visitor),
            None => visitor.visit_map(self),
        }
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct
        identifier ignored_any
    }
}

/// One value of a row.
struct Cell<'de>(&'de Value);

impl<'de> Deserializer<'de> for Cell<'de> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Integer(value) => visitor.visit_i64(*value),
            Value::Real(value) => visitor.visit_f64(*value),
            Value::Text(text) => visitor.visit_borrowed_str(text),
            Value::Blob(blob) => visitor.visit_borrowed_bytes(blob),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Integer(value @ 0..=1) => visitor.visit_bool(*value == 1),
            _ => self.deserialize_any(visitor),
        }
    }

    /// Rejects BLOBs, which serde would accept as strings if they happen to be valid UTF-8.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Blob(blob) => Err(Mismatch::invalid_type(Unexpected::Bytes(blob), &visitor)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let Value::Blob(blob) = self.0 else {
            return self.deserialize_any(visitor);
        };
        let mut bytes = SeqDeserializer::new(blob.iter().copied());
        let value = visitor.visit_seq(&mut bytes)?;
        bytes.end()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Text(text) => visitor.visit_enum(text.as_str().into_deserializer()),
            _ => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct
        tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests;

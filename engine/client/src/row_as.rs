//! Deserializing rows into structs, tuples and single values with serde.
//!
//! Types that SQLite lacks are converted as [`Row::get`] converts them: a bool from an integer, a
//! list of bytes from a BLOB, and times and JSON from text. A unit variant is read from its name.

mod conversions;
mod retries;

use std::any::type_name;

use ringlite_types::{Error, Value};
use rusqlite::types::FromSql;
use serde::de::value::SeqDeserializer;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, SeqAccess,
    Unexpected, Visitor,
};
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
        let plain = T::deserialize(Columns::new(self, &[], &[]));
        plain
            .or_else(|error| retries::deserialize(self, error))
            .map_err(|mismatch| {
                let mismatch = match self.columns() {
                    [only] => mismatch.within(format_args!("column {:?}", only.name)),
                    all => mismatch.within(format_args!("a row of {} columns", all.len())),
                };
                Error::misuse(rusqlite::ffi::SQLITE_MISMATCH, mismatch.what)
            })
    }
}

/// Deserializes a field with [`FromSql`], as [`Row::get`] does. Use it for a type that has no
/// `Deserialize`, or whose serde format differs from its SQL format.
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
#[derive(Clone, Debug, Default, thiserror::Error)]
#[error("{what}")]
struct Mismatch {
    what: String,
    /// Whether the message already names the column.
    has_location: bool,
    /// The column whose value was rejected, if that is known.
    column: Option<usize>,
    /// The column whose probe was rejected.
    probe: Option<usize>,
    /// The description of a type that has rejected the kind of a value.
    expected: String,
    missing_field: Option<&'static str>,
}

impl Mismatch {
    fn within(self, place: std::fmt::Arguments<'_>) -> Self {
        if self.has_location {
            self
        } else {
            Self {
                what: format!("{place}: {}", self.what),
                has_location: true,
                ..self
            }
        }
    }

    fn in_column(mut self, row: &Row<'_>, column: usize) -> Self {
        self.column = Some(column);
        self.within(format_args!("column {:?}", row.columns()[column].name))
    }
}

impl serde::de::Error for Mismatch {
    fn custom<T: std::fmt::Display>(what: T) -> Self {
        Self {
            what: what.to_string(),
            ..Self::default()
        }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn serde::de::Expected) -> Self {
        Self {
            expected: expected.to_string(),
            probe: match found {
                Unexpected::Float(value) => retries::column_of_probe(value),
                _ => None,
            },
            ..Self::custom(format_args!("invalid type: {found}, expected {expected}"))
        }
    }

    fn missing_field(field: &'static str) -> Self {
        Self {
            what: format!("there is no column {field:?} in the result"),
            has_location: true,
            missing_field: Some(field),
            ..Self::default()
        }
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self {
            what: format!("two columns of the result are named {field:?}: rename one with AS"),
            has_location: true,
            ..Self::default()
        }
    }
}

/// How a column's value is offered to its type.
#[derive(Clone)]
enum Form {
    Plain,
    Probe,
    Converted(serde_json::Value),
}

/// The columns of a row that were not read yet.
struct Columns<'de, 'a> {
    row: Row<'de>,
    next: usize,
    /// Empty if all are plain.
    forms: &'a [Form],
    /// The field names of the target struct.
    fields: &'a [&'static str],
    /// Whether the current column has a type of its own. In a map, all have the same.
    is_typed: bool,
}

impl<'de, 'a> Columns<'de, 'a> {
    fn new(row: &Row<'de>, forms: &'a [Form], fields: &'a [&'static str]) -> Self {
        Self {
            row: *row,
            next: 0,
            forms,
            fields,
            is_typed: true,
        }
    }

    fn is_empty(&self) -> bool {
        self.next == self.row.values().len()
    }

    /// Reads a column, and names it in an error.
    fn read<T>(
        &self,
        column: usize,
        read: impl FnOnce(Cell<'de, 'a>) -> Result<T, Mismatch>,
    ) -> Result<T, Mismatch> {
        let cell = Cell {
            value: &self.row.values()[column],
            form: self.forms.get(column).unwrap_or(&Form::Plain),
            column,
            is_typed: self.is_typed,
        };
        read(cell).map_err(|mismatch| mismatch.in_column(&self.row, column))
    }

    fn has_one(&self) -> bool {
        self.row.values().len() == 1
    }

    /// The next column's name, as the struct spells it: SQL names are case-insensitive.
    fn name(&self) -> &'de str {
        let name = self.row.columns()[self.next].name.as_str();
        let in_any_case = |field: &&&str| field.eq_ignore_ascii_case(name);
        if self.fields.contains(&name) {
            name
        } else {
            self.fields.iter().find(in_any_case).unwrap_or(&name)
        }
    }

    fn take<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        self.next += 1;
        self.read(self.next - 1, |cell| seed.deserialize(cell))
    }
}

impl<'de> MapAccess<'de> for Columns<'de, '_> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        if self.is_empty() {
            Ok(None)
        } else {
            let (name, is_field) = (self.name(), &mut self.is_typed);
            seed.deserialize(Name { name, is_field }).map(Some)
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        self.take(seed)
    }
}

impl<'de> SeqAccess<'de> for Columns<'de, '_> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        if self.is_empty() {
            Ok(None)
        } else {
            self.take(seed).map(Some)
        }
    }
}

/// Forwards these methods to the row's value if it has exactly one column.
macro_rules! as_value {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            match self.has_one() {
                true => self.read(0, |cell| cell.$method(visitor)),
                false => visitor.visit_map(self),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Columns<'de, '_> {
    type Error = Mismatch;

    as_value!(deserialize_any deserialize_bool deserialize_string deserialize_seq);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.row.values() {
            [Value::Null] => visitor.visit_none(),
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
        match columns {
            // A list of bytes, for instance.
            1 if length != 1 => self.read(0, |cell| cell.deserialize_tuple(length, visitor)),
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
        if self.has_one() {
            self.read(0, |cell| cell.deserialize_enum(name, variants, visitor))
        } else {
            visitor.visit_map(self)
        }
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct
        identifier ignored_any
    }
}

/// The name of a column. It records whether it is read as the field of a struct.
struct Name<'de, 'a> {
    name: &'de str,
    is_field: &'a mut bool,
}

impl<'de> Deserializer<'de> for Name<'de, '_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        *self.is_field = false;
        visitor.visit_str(self.name)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        *self.is_field = true;
        visitor.visit_str(self.name)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        *self.is_field = false;
        visitor.visit_enum(self.name.into_deserializer())
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct ignored_any
    }
}

/// One value of a row.
struct Cell<'de, 'a> {
    value: &'de Value,
    form: &'a Form,
    column: usize,
    is_typed: bool,
}

impl<'de> Cell<'de, '_> {
    /// The value, unless it is offered in another form.
    fn plain(&self) -> Option<&'de Value> {
        matches!(self.form, Form::Plain).then_some(self.value)
    }

    /// The document in a value that is read as `serde_json::Value`, which would accept any text as
    /// a string. Only its name identifies that type here.
    fn document<T>(&self, bytes: &[u8]) -> Option<serde_json::Value> {
        let is_wanted = self.is_typed && type_name::<T>() == type_name::<serde_json::Value>();
        is_wanted
            .then(|| serde_json::from_slice(bytes).ok())
            .flatten()
    }
}

impl<'de> Deserializer<'de> for Cell<'de, '_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match (self.form, self.value) {
            (Form::Probe, _) => visitor.visit_f64(retries::PROBE_BASE + self.column as f64),
            (Form::Converted(form), _) => {
                (form.clone().deserialize_any(visitor)).map_err(Mismatch::custom)
            }
            (_, Value::Null) => visitor.visit_unit(),
            (_, Value::Integer(value)) => visitor.visit_i64(*value),
            (_, Value::Real(value)) => visitor.visit_f64(*value),
            (_, Value::Text(text)) => match self.document::<V::Value>(text.as_bytes()) {
                Some(document) => document.deserialize_any(visitor).map_err(Mismatch::custom),
                None => visitor.visit_borrowed_str(text),
            },
            (_, Value::Blob(blob)) => match self.document::<V::Value>(blob) {
                Some(document) => document.deserialize_any(visitor).map_err(Mismatch::custom),
                None => visitor.visit_borrowed_bytes(blob),
            },
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.plain() {
            Some(Value::Integer(value)) => visitor.visit_bool(*value != 0),
            _ => self.deserialize_any(visitor),
        }
    }

    /// Rejects BLOBs, which serde would accept as strings if they happen to be valid UTF-8.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.plain() {
            Some(Value::Blob(blob)) => {
                Err(Mismatch::invalid_type(Unexpected::Bytes(blob), &visitor))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.plain() {
            Some(Value::Null) => visitor.visit_none(),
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
        let Some(Value::Blob(blob)) = self.plain() else {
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
        match self.plain() {
            Some(Value::Text(text)) => visitor.visit_enum(text.as_str().into_deserializer()),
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

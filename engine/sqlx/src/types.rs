//! Conversions between Rust types and SQL values. They store the same values as the SQLite driver,
//! so that either driver reads what the other has written.

#[cfg(feature = "chrono")]
mod chrono;
#[cfg(feature = "time")]
mod time;
#[cfg(any(feature = "chrono", feature = "time"))]
mod timestamp;

use std::borrow::Cow;
use std::fmt::Display;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;

use rusqlite::types::Value;
use sqlx_core::error::BoxDynError;
use sqlx_core::types::Text;

/// Declares the SQL type of Rust types, and the further ones from which they can be decoded.
macro_rules! sql_type {
    ($([$($generics:tt)*] $rust:ty),+ => $sql:ident $others:tt) => {$(
        impl<$($generics)*> sqlx_core::types::Type<$crate::Ringlite> for $rust {
            fn type_info() -> $crate::RingliteTypeInfo {
                $crate::RingliteTypeInfo::$sql
            }

            fn compatible(other: &$crate::RingliteTypeInfo) -> bool {
                use $crate::RingliteTypeInfo::*;
                *other == $sql || $others.contains(other)
            }
        }
    )+};
}

/// Implements `Encode` with an expression that converts a reference.
macro_rules! encode {
    ($([$($generics:tt)*] $rust:ty),+ => |$it:ident| $value:expr) => {$(
        impl<$($generics)*> sqlx_core::encode::Encode<'_, $crate::Ringlite> for $rust {
            fn encode_by_ref(
                &self,
                values: &mut Vec<rusqlite::types::Value>,
            ) -> Result<sqlx_core::encode::IsNull, sqlx_core::error::BoxDynError> {
                let $it = self;
                values.push($value);
                Ok(sqlx_core::encode::IsNull::No)
            }
        }
    )+};
}

/// Implements `Decode` with an expression that converts a `RingliteValueRef`. The generics must
/// include the row's lifetime, `'r`.
macro_rules! decode {
    ($([$row:lifetime $($generics:tt)*] $rust:ty),+ => |$it:ident| $result:expr) => {$(
        impl<$row $($generics)*> sqlx_core::decode::Decode<$row, $crate::Ringlite> for $rust {
            fn decode(
                $it: $crate::RingliteValueRef<$row>,
            ) -> Result<Self, sqlx_core::error::BoxDynError> {
                $result
            }
        }
    )+};
}

#[cfg(any(feature = "chrono", feature = "time"))]
use {decode, encode, sql_type};

sql_type!([] bool => Boolean [Integer]);
encode!([] bool => |it| Value::Integer((*it).into()));
decode!(['r] bool => |it| Ok(it.integer()? != 0));

sql_type!([] i8, [] i16, [] i32, [] i64, [] u8, [] u16, [] u32, [] u64 => Integer []);
encode!([] i8, [] i16, [] i32, [] u8, [] u16, [] u32 => |it| Value::Integer((*it).into()));
encode!([] i64 => |it| Value::Integer(*it));
decode!(['r] i8, ['r] i16, ['r] i32, ['r] u8, ['r] u16, ['r] u32, ['r] u64 => |it| {
    Ok(it.integer()?.try_into()?)
});
decode!(['r] i64 => |it| it.integer());

sql_type!([] f32, [] f64 => Real []);
encode!([] f32 => |it| Value::Real((*it).into()));
encode!([] f64 => |it| Value::Real(*it));
decode!(['r] f32 => |it| Ok(it.real()? as f32));
decode!(['r] f64 => |it| it.real());

sql_type!([] str, [] String, [T] Text<T> => Text []);
encode!([] &str, [] String, [] Box<str>, [] Cow<'_, str>, [] Arc<str>, [] Rc<str> => |it| {
    Value::Text(it[..].to_owned())
});
encode!([T: Display] Text<T> => |it| Value::Text(it.0.to_string()));
decode!(['r] &'r str => |it| it.text());
decode!(['r] String => |it| it.string());
decode!(['r, T: FromStr<Err: Into<BoxDynError>>] Text<T> => |it| {
    it.string()?.parse().map(Text).map_err(Into::into)
});

sql_type!([] [u8], [] Vec<u8>, [const N: usize] [u8; N] => Blob [Text]);
encode!(
    [] &[u8], [] Vec<u8>, [] Box<[u8]>, [] Cow<'_, [u8]>, [] Arc<[u8]>, [] Rc<[u8]>,
    [const N: usize] [u8; N] => |it| Value::Blob(it.to_vec())
);
decode!(['r] &'r [u8] => |it| it.bytes());
decode!(['r] Vec<u8> => |it| it.converted_bytes().map(Cow::into_owned));
decode!(['r, const N: usize] [u8; N] => |it| Ok(it.converted_bytes()?[..].try_into()?));

#[cfg(feature = "json")]
mod json {
    use serde::{Deserialize, Serialize};
    use serde_json::Deserializer;
    use sqlx_core::types::Json;

    use super::{Cow, Value};

    sql_type!([T] Json<T> => Text [Blob]);
    encode!([T: Serialize] Json<T> => |it| Value::Text(serde_json::to_string(&it.0)?));
    decode!(['r, T: 'r + Deserialize<'r>] Json<T> => |it| {
        Ok(Json(match it.converted_bytes()? {
            Cow::Borrowed(bytes) => serde_json::from_slice(bytes)?,
            // A column of type JSON has numeric affinity, so it stores `5` as a number.
            Cow::Owned(digits) => T::deserialize(&mut Deserializer::from_reader(&*digits))?,
        }))
    });
}

#[cfg(feature = "uuid")]
mod uuids {
    use uuid::Uuid;
    use uuid::fmt::{Hyphenated, Simple};

    use super::Value;

    sql_type!([] Uuid => Blob [Text]);
    encode!([] Uuid => |it| Value::Blob(it.as_bytes().to_vec()));
    decode!(['r] Uuid => |it| Ok(Uuid::from_slice(it.bytes()?)?));

    sql_type!([] Hyphenated, [] Simple => Text []);
    encode!([] Hyphenated, [] Simple => |it| Value::Text(it.to_string()));
    decode!(['r] Hyphenated, ['r] Simple => |it| Ok(Uuid::parse_str(it.text()?)?.into()));
}

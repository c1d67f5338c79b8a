//! Converts Rust values to statement parameters: [`ToValue`] and the `params!` macro.

use ringlite_replica::Result;
use ringlite_replica::rows::Value;
use rusqlite::ToSql;

use crate::params::{Given, Params};

/// A type that can be bound to a statement parameter.
pub trait ToValue {
    /// Converts it to a SQLite value.
    fn to_value(&self) -> Value;
}

macro_rules! integer {
    ($($type:ty),*) => {$(
        impl ToValue for $type {
            fn to_value(&self) -> Value {
                Value::Integer(i64::from(*self))
            }
        }
    )*};
}

integer!(bool, i8, i16, i32, i64, u8, u16, u32);

macro_rules! real {
    ($($type:ty),*) => {$(
        impl ToValue for $type {
            fn to_value(&self) -> Value {
                Value::Real(f64::from(*self))
            }
        }
    )*};
}

real!(f32, f64);

impl ToValue for str {
    fn to_value(&self) -> Value {
        Value::Text(self.to_owned())
    }
}

impl ToValue for String {
    fn to_value(&self) -> Value {
        Value::Text(self.clone())
    }
}

impl ToValue for [u8] {
    fn to_value(&self) -> Value {
        Value::Blob(self.to_vec())
    }
}

impl<const N: usize> ToValue for [u8; N] {
    fn to_value(&self) -> Value {
        Value::Blob(self.to_vec())
    }
}

impl ToValue for Vec<u8> {
    fn to_value(&self) -> Value {
        Value::Blob(self.clone())
    }
}

impl ToValue for Value {
    fn to_value(&self) -> Value {
        self.clone()
    }
}

impl<T: ToValue> ToValue for Option<T> {
    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Null, ToValue::to_value)
    }
}

impl<T: ToValue + ?Sized> ToValue for &T {
    fn to_value(&self) -> Value {
        (**self).to_value()
    }
}

/// The bound of `execute` and `query` since the first release. It covers most types of [`Params`].
#[doc(hidden)]
pub trait Parameters {
    /// Returns the values in parameter order.
    fn into_values(self) -> Vec<Value>;

    /// Returns the values for the parameters of `sql`.
    fn bind_to(self, _sql: &str) -> Result<Vec<Value>>
    where
        Self: Sized,
    {
        Ok(self.into_values())
    }
}

/// Implements [`Parameters`] for types of [`Params`], whose order can depend on the statement.
macro_rules! from_params {
    ($([$($generics:tt)*] $type:ty;)+) => {$(
        impl<$($generics)*> Parameters for $type {
            fn into_values(self) -> Vec<Value> {
                match self.into_given() {
                    Ok(given) if given.named.is_empty() => given.positional,
                    _ => panic!("named or invalid parameters: use Params::into_given"),
                }
            }

            fn bind_to(self, sql: &str) -> Result<Vec<Value>> {
                self.into_given()?.in_order_of(sql)
            }
        }
    )+};
}

// No slices: released programs rely on `&[Value]` being the only one, to infer its element type.
from_params! {
    [] Given;
    [T: ToSql + ?Sized, const N: usize] &[&T; N];
    [T: ToSql + ?Sized, const N: usize] &[(&str, &T); N];
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        from_params! { [$first: ToSql, $($rest: ToSql),*] ($first, $($rest),*); }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L M N O P);

impl Parameters for () {
    fn into_values(self) -> Vec<Value> {
        Vec::new()
    }
}

impl Parameters for Vec<Value> {
    fn into_values(self) -> Vec<Value> {
        self
    }
}

impl Parameters for &[Value] {
    fn into_values(self) -> Vec<Value> {
        self.to_vec()
    }
}

impl<T: ToValue, const N: usize> Parameters for [T; N] {
    fn into_values(self) -> Vec<Value> {
        self.iter().map(ToValue::to_value).collect()
    }
}

/// Builds positional parameters from values of any types that implement [`ToValue`].
///
/// ```
/// let values = ringlite::params![1, "two", 3.0, None::<i64>, vec![5u8]];
/// assert_eq!(values.len(), 5);
/// ```
#[macro_export]
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        ::std::vec![$($crate::ToValue::to_value(&$value)),*] as ::std::vec::Vec<$crate::Value>
    };
}

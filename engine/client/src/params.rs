//! Parameters in the style of rusqlite.

pub(super) mod to_value;

use std::cmp::Ordering;

use ringlite_syntax::placeholders;
use ringlite_syntax::script::Script;
use ringlite_types::{Error, Result, Value};
use rusqlite::types::{ToSql, ToSqlOutput};

/// The parameters of one statement: `()`, a tuple, an array, a slice of [`ToSql`],
/// [`rusqlite::named_params!`], [`params!`](crate::params) or a list of values.
///
/// ```
/// use ringlite::{Params, rusqlite::named_params};
///
/// assert!((1, "two", 3.0, None::<i64>).into_given().is_ok());
/// assert!(named_params! { ":id": 1 }.into_given().is_ok());
/// ```
pub trait Params {
    /// Converts the parameters to SQLite values.
    ///
    /// # Errors
    /// Fails if SQLite cannot store one of them.
    fn into_given(self) -> Result<Given>;
}

/// The converted parameters of one call, both positional and named.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Given {
    pub(crate) positional: Vec<Value>,
    /// The names have their prefix, as in `:id`.
    pub(crate) named: Vec<(String, Value)>,
}

impl Given {
    /// Returns the values in parameter order, for a statement that another node compiles.
    ///
    /// # Errors
    /// Those of [`Given::values_for`]. Also fails unless `sql` is exactly one statement.
    #[doc(hidden)]
    pub fn in_order_of(self, sql: &str) -> Result<Vec<Value>> {
        let mut script = Script::default();
        let complete = script.push(sql).len();
        // The same messages as from a node that compiles the statement.
        let rejected = |what| Err(Error::misuse(rusqlite::ffi::SQLITE_ERROR, what));
        match complete + usize::from(script.finish().is_some()) {
            0 => return rejected("empty statement"),
            1 => {}
            _ => return rejected("nonempty statement tail"),
        }
        let names = placeholders::names(sql)?;
        self.values_for(names.len(), |number| names[number - 1])
    }

    /// The same for a text that may be a script if it has no parameters.
    #[doc(hidden)]
    pub fn for_script(self, sql: &str) -> Result<Vec<Value>> {
        if self == Self::default() && !placeholders::has_any(sql) {
            return Ok(Vec::new());
        }
        self.in_order_of(sql)
    }

    /// Returns the values for a statement's `count` parameters, in order. `name` maps a parameter's
    /// number, counted from 1 as in SQLite, to its name.
    ///
    /// # Errors
    /// Fails if a parameter has no value, or a value has no parameter.
    #[doc(hidden)]
    pub fn values_for<N: AsRef<str>>(
        self,
        count: usize,
        name: impl Fn(usize) -> Option<N>,
    ) -> Result<Vec<Value>> {
        let rejected = |what| Err(Error::misuse(rusqlite::ffi::SQLITE_RANGE, what));
        let name_of = |number| match name(number) {
            Some(name) => name.as_ref().to_owned(),
            None => format!("?{number}"),
        };
        let Self {
            positional,
            mut named,
        } = self;
        let given = positional.len();
        if named.is_empty() {
            return match given.cmp(&count) {
                Ordering::Equal => Ok(positional),
                Ordering::Less => rejected(format!(
                    "the statement takes {count} parameters, and none was given for {}",
                    name_of(given + 1)
                )),
                Ordering::Greater => rejected(format!(
                    "the statement takes {count} parameters, and {given} were given"
                )),
            };
        }
        let names: Vec<_> = (1..=count).map(name_of).collect();
        if let Some((name, _)) = named.iter().find(|(name, _)| !names.contains(name)) {
            return rejected(format!(
                "the statement has no parameter {name:?} (include the prefix, as in \":id\")"
            ));
        }
        let mut values = Vec::with_capacity(count);
        for name in names {
            match named.iter().position(|(known, _)| *known == name) {
                Some(index) => values.push(named.swap_remove(index).1),
                None => return rejected(format!("no value for the parameter {name}")),
            }
        }
        match named.first() {
            Some((name, _)) => rejected(format!("the parameter {name} was given two values")),
            None => Ok(values),
        }
    }
}

fn to_value(value: &(impl ToSql + ?Sized)) -> Result<Value> {
    let rejected = |what: String| Error::misuse(rusqlite::ffi::SQLITE_MISMATCH, what);
    match value
        .to_sql()
        .map_err(|error| rejected(error.to_string()))?
    {
        ToSqlOutput::Borrowed(value) => value
            .try_into()
            .map_err(|error: rusqlite::types::FromSqlError| rejected(error.to_string())),
        ToSqlOutput::Owned(value) => Ok(value),
        _ => Err(rejected("unsupported parameter type".into())),
    }
}

fn in_order<T: ToSql>(values: impl IntoIterator<Item = T>) -> Result<Given> {
    let values = values.into_iter().map(|value| to_value(&value));
    Ok(Given {
        positional: values.collect::<Result<_>>()?,
        named: Vec::new(),
    })
}

fn by_name<T: ToSql>(values: &[(&str, T)]) -> Result<Given> {
    let named = values
        .iter()
        .map(|(name, value)| Ok(((*name).to_owned(), to_value(value)?)));
    Ok(Given {
        positional: Vec::new(),
        named: named.collect::<Result<_>>()?,
    })
}

impl Params for () {
    fn into_given(self) -> Result<Given> {
        Ok(Given::default())
    }
}

impl Params for Given {
    fn into_given(self) -> Result<Given> {
        Ok(self)
    }
}

impl Params for Vec<Value> {
    fn into_given(self) -> Result<Given> {
        Ok(Given {
            positional: self,
            named: Vec::new(),
        })
    }
}

impl Params for [&(dyn ToSql + Send + Sync); 0] {
    fn into_given(self) -> Result<Given> {
        Ok(Given::default())
    }
}

/// One impl per length, as in rusqlite: with a generic one, the type of `[]` could not be inferred.
macro_rules! array {
    ($($length:literal)+) => {$(
        impl<T: ToSql> Params for [T; $length] {
            fn into_given(self) -> Result<Given> {
                in_order(&self)
            }
        }
    )+};
}

array!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16);
array!(17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32);

impl<T: ToSql + ?Sized, const N: usize> Params for &[&T; N] {
    fn into_given(self) -> Result<Given> {
        in_order(self)
    }
}

impl Params for &[&dyn ToSql] {
    fn into_given(self) -> Result<Given> {
        in_order(self)
    }
}

impl Params for &[Value] {
    fn into_given(self) -> Result<Given> {
        self.to_vec().into_given()
    }
}

impl<T: ToSql> Params for &[(&str, T)] {
    fn into_given(self) -> Result<Given> {
        by_name(self)
    }
}

impl<T: ToSql + ?Sized, const N: usize> Params for &[(&str, &T); N] {
    fn into_given(self) -> Result<Given> {
        by_name(self)
    }
}

macro_rules! tuple {
    ($($name:ident)+) => {
        impl<$($name: ToSql),+> Params for ($($name,)+) {
            fn into_given(self) -> Result<Given> {
                #[allow(non_snake_case, reason = "each is named as its type")]
                let ($($name,)+) = self;
                Ok(Given {
                    positional: vec![$(to_value(&$name)?),+],
                    named: Vec::new(),
                })
            }
        }
    };
}

tuple!(A);
tuple!(A B);
tuple!(A B C);
tuple!(A B C D);
tuple!(A B C D E);
tuple!(A B C D E F);
tuple!(A B C D E F G);
tuple!(A B C D E F G H);
tuple!(A B C D E F G H I);
tuple!(A B C D E F G H I J);
tuple!(A B C D E F G H I J K);
tuple!(A B C D E F G H I J K L);
tuple!(A B C D E F G H I J K L M);
tuple!(A B C D E F G H I J K L M N);
tuple!(A B C D E F G H I J K L M N O);
tuple!(A B C D E F G H I J K L M N O P);

#[cfg(test)]
mod tests {
    use std::result::Result;

    use rusqlite::named_params;

    use super::*;

    fn values(sql: &str, parameters: impl Params) -> Result<Vec<Value>, String> {
        let given = parameters.into_given().unwrap();
        given.in_order_of(sql).map_err(|error| error.to_string())
    }

    fn integers(values: &[i64]) -> Result<Vec<Value>, String> {
        Ok(values.iter().copied().map(Value::Integer).collect())
    }

    #[test]
    fn values_come_in_the_order_of_the_parameters() {
        assert_eq!(values("SELECT 1", ()), integers(&[]));
        assert_eq!(values("SELECT ?, :a, ?", (1, 2, 3)), integers(&[1, 2, 3]));
        assert_eq!(values("SELECT ?2, ?1, ?2", [1, 2]), integers(&[1, 2]));
        let named = named_params! { ":a": 1, "@b": 2, "$c": 3 };
        assert_eq!(values("SELECT $c, :a, @b, :a", named), integers(&[3, 1, 2]));
    }

    #[test]
    fn only_a_script_without_parameters_needs_no_values() {
        let bind = |sql| Given::default().for_script(sql).ok();
        assert_eq!(bind("SELECT '?'; SELECT 2 -- :a"), Some(Vec::new()));
        assert_eq!(bind("SELECT 1; SELECT :a"), None);
        assert_eq!(bind("SELECT ?"), None);
    }

    #[test]
    fn errors_name_the_missing_or_extra_value() {
        let cases = [
            (
                values("SELECT :a, :b", [1]),
                "the statement takes 2 parameters, and none was given for :b",
            ),
            (
                values("SELECT ?, ?", ()),
                "the statement takes 2 parameters, and none was given for ?1",
            ),
            (
                values("SELECT ?", (1, 2)),
                "the statement takes 1 parameters, and 2 were given",
            ),
            (
                values("SELECT :a, :b", named_params! { ":a": 1 }),
                "no value for the parameter :b",
            ),
            (
                values("SELECT :a", named_params! { "a": 1 }),
                "the statement has no parameter \"a\" (include the prefix, as in \":id\")",
            ),
            (
                values("SELECT :a", named_params! { ":a": 1, ":a": 2 }),
                "the parameter :a was given two values",
            ),
            (values("SELECT ?; SELECT 2", [1]), "nonempty statement tail"),
            (values("/* ? */ ;", ()), "empty statement"),
        ];
        for (rejected, expected) in cases {
            assert_eq!(rejected, Err(expected.into()));
        }
    }
}

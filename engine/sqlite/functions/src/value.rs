//! Arguments, results and errors.

use std::borrow::Cow;
use std::fmt;

const EXCERPT_CHARACTERS_MAX: usize = 80;

/// A SQL value passed to a function.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Argument<'a> {
    /// NULL.
    Null,
    /// An INTEGER.
    Integer(i64),
    /// A REAL.
    Real(f64),
    /// A TEXT value. SQLite does not guarantee that it is valid UTF-8.
    Text(&'a [u8]),
    /// A BLOB.
    Blob(&'a [u8]),
}

/// A SQL value returned by a function.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// NULL.
    Null,
    /// An INTEGER.
    Integer(i64),
    /// A REAL.
    Real(f64),
    /// A TEXT value.
    Text(String),
    /// A BLOB.
    Blob(Vec<u8>),
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason that a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The result would exceed [`Limits::result_bytes_max`].
    TooBig,
    /// An argument is invalid. The message has the cause and the remedy, but no function name.
    Invalid(String),
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::TooBig => "string or blob too big",
            Self::Invalid(message) => message,
        })
    }
}

impl std::error::Error for Error {}

/// The limits of the connection that calls a function.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum size of a result whose size depends on the arguments.
    pub result_bytes_max: usize,
}

impl Limits {
    pub(crate) fn check(&self, result_bytes: usize) -> Result<()> {
        if result_bytes > self.result_bytes_max.min(isize::MAX.unsigned_abs()) {
            return Err(Error::TooBig);
        }
        Ok(())
    }
}

impl<'a> Argument<'a> {
    /// The string, if this is a valid TEXT value.
    pub(crate) fn as_str(self) -> Option<&'a str> {
        match self {
            Self::Text(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// Converts the value to a string. Numbers have Python's format.
    pub(crate) fn to_text(self) -> Result<Cow<'a, str>> {
        match self {
            Self::Null => Err(self.unexpected("a string")),
            Self::Integer(integer) => Ok(integer.to_string().into()),
            Self::Real(real) => Ok(format_real(real).into()),
            Self::Text(bytes) | Self::Blob(bytes) => str::from_utf8(bytes)
                .map(Cow::Borrowed)
                .map_err(|_| self.unexpected("valid UTF-8")),
        }
    }

    pub(crate) fn to_integer(self) -> Result<i64> {
        match self {
            Self::Integer(integer) => Ok(integer),
            _ => Err(self.unexpected("an INTEGER")),
        }
    }

    pub(crate) fn to_real(self) -> Result<f64> {
        match self {
            Self::Integer(integer) => Ok(integer as f64),
            Self::Real(real) => Ok(real),
            _ => Err(self.unexpected("an INTEGER or a REAL")),
        }
    }

    pub(crate) fn unexpected(self, expected: &str) -> Error {
        let found = match self {
            Self::Null => "NULL".to_owned(),
            Self::Integer(integer) => integer.to_string(),
            Self::Real(real) => format_real(real),
            Self::Text(bytes) => format!("'{}'", excerpt(bytes)),
            Self::Blob(bytes) => format!("(a BLOB of {} bytes)", bytes.len()),
        };
        Error::Invalid(format!("invalid argument {found}: pass {expected}"))
    }
}

/// The start of a client's string, for an error message.
pub(crate) fn excerpt(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    let start = &bytes[..bytes.len().min(4 * EXCERPT_CHARACTERS_MAX)];
    String::from_utf8_lossy(start)
        .chars()
        .take(EXCERPT_CHARACTERS_MAX)
        .map(|character| if character == '\0' { ' ' } else { character })
        .collect()
}

pub(crate) fn has_null(arguments: &[Argument<'_>]) -> bool {
    arguments.contains(&Argument::Null)
}

pub(crate) fn exactly<'a, const N: usize>(arguments: &[Argument<'a>]) -> Result<[Argument<'a>; N]> {
    arguments.try_into().map_err(|_| {
        let count = arguments.len();
        Error::Invalid(format!("wrong number of arguments ({count}): pass {N}"))
    })
}

/// Python differs from Rust only in the exponent, which has a sign and at least two digits.
fn format_real(real: f64) -> String {
    let text = format!("{real:?}");
    match text.split_once('e').map(|(a, b)| (a, b.parse::<i32>())) {
        Some((mantissa, Ok(exponent))) => format!("{mantissa}e{exponent:+03}"),
        _ => text,
    }
}

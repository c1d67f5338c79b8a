//! The table of scalar functions.

use uuid::Uuid;

use crate::value::{Argument, Limits, Output, Result, has_null};
use crate::{arithmetic, datetime, regexp, strings, time_zone};

type IsSlow = fn(&[Argument<'_>]) -> bool;
type Call = fn(&[Argument<'_>], &Limits) -> Result<Output>;

/// A scalar SQL function.
#[derive(Debug)]
pub struct Scalar {
    /// The name in SQL.
    pub name: &'static str,
    /// The number of arguments.
    pub arguments: i32,
    /// Whether the function may be used in indexes and generated columns.
    pub is_deterministic: bool,
    /// Whether one call can take milliseconds or read a file even with small arguments.
    pub is_slow: fn(&[Argument<'_>]) -> bool,
    /// Computes the result.
    pub call: fn(&[Argument<'_>], &Limits) -> Result<Output>,
}

/// All scalar functions.
pub static SCALARS: &[Scalar] = &[
    fast("django_date_extract", 2, datetime::date_extract),
    zoned("django_date_trunc", 4, datetime::date_trunc),
    zoned("django_datetime_cast_date", 3, datetime::cast_date),
    zoned("django_datetime_cast_time", 3, datetime::cast_time),
    zoned("django_datetime_extract", 4, datetime::datetime_extract),
    zoned("django_datetime_trunc", 4, datetime::datetime_trunc),
    fast("django_time_extract", 2, datetime::time_extract),
    zoned("django_time_trunc", 4, datetime::time_trunc),
    fast("django_time_diff", 2, arithmetic::time_diff),
    fast("django_timestamp_diff", 2, arithmetic::timestamp_diff),
    fast("django_format_dtdelta", 3, arithmetic::combine),
    scalar("regexp", 2, regexp::regexp, |values| !has_null(values)),
    fast("bitxor", 2, arithmetic::bitxor),
    fast("cot", 1, arithmetic::cot),
    scalar("lpad", 3, strings::lpad, strings::is_long_padding),
    scalar("rpad", 3, strings::rpad, strings::is_long_padding),
    scalar("repeat", 2, strings::repeat, strings::is_long_repetition),
    fast("reverse", 1, strings::reverse),
    fast("md5", 1, strings::hash::<md5::Md5>),
    fast("sha1", 1, strings::sha1),
    fast("sha224", 1, strings::hash::<sha2::Sha224>),
    fast("sha256", 1, strings::hash::<sha2::Sha256>),
    fast("sha384", 1, strings::hash::<sha2::Sha384>),
    fast("sha512", 1, strings::hash::<sha2::Sha512>),
    random("rand", |_, _| Ok(Output::Real(fastrand::f64()))),
    random("uuidv4", |_, _| Ok(hexadecimal(Uuid::new_v4()))),
    random("uuidv7", |_, _| Ok(hexadecimal(Uuid::now_v7()))),
];

const fn random(name: &'static str, call: Call) -> Scalar {
    Scalar {
        is_deterministic: false,
        ..fast(name, 0, call)
    }
}

/// Django stores a UUID without dashes.
fn hexadecimal(uuid: Uuid) -> Output {
    Output::Text(uuid.simple().to_string())
}

const fn scalar(name: &'static str, arguments: i32, call: Call, is_slow: IsSlow) -> Scalar {
    Scalar {
        name,
        arguments,
        is_deterministic: true,
        is_slow,
        call,
    }
}

const fn fast(name: &'static str, arguments: i32, call: Call) -> Scalar {
    scalar(name, arguments, call, |_| false)
}

/// The result depends on the time zone database. Django still declares these functions
/// deterministic, and its migrations use them in indexes.
const fn zoned(name: &'static str, arguments: i32, call: Call) -> Scalar {
    scalar(name, arguments, call, time_zone::may_read_file)
}

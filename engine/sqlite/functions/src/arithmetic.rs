//! Arithmetic on numbers, timestamps and durations. Django stores a duration as microseconds.

use jiff::SignedDuration;

use crate::calendar::{Moment, format_date, format_datetime, parse_moment, parse_time, shift};
use crate::value::{Argument, Error, Limits, Output, Result, exactly, has_null};

const DAY_MICROSECONDS: i128 = 86_400_000_000;

pub(crate) fn bitxor(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [left, right] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    Ok(Output::Integer(left.to_integer()? ^ right.to_integer()?))
}

pub(crate) fn cot(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [angle] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let radians = angle.to_real()?;
    if radians == 0.0 || !radians.is_finite() {
        return Err(angle.unexpected("a finite angle other than 0"));
    }
    Ok(Output::Real(1.0 / radians.tan()))
}

pub(crate) fn time_diff(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [left, right] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let parse = |value: Argument<'_>| {
        let time = value.as_str().and_then(parse_time);
        time.ok_or_else(|| value.unexpected("a time as 'HH:MM:SS'"))
    };
    let difference = parse(left)?.duration_since(parse(right)?);
    Ok(Output::Integer(difference.as_micros() as i64))
}

pub(crate) fn timestamp_diff(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [left, right] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let parse = |value: Argument<'_>| {
        parse_moment(value).ok_or_else(|| value.unexpected("a timestamp as 'YYYY-MM-DD HH:MM:SS'"))
    };
    Ok(Output::Integer(difference(parse(left)?, parse(right)?)))
}

/// Ten thousand years have fewer than 2^59 microseconds.
fn difference(left: Moment, right: Moment) -> i64 {
    left.datetime.duration_since(right.datetime).as_micros() as i64
}

/// Applies the operator in the first argument to the other two.
pub(crate) fn combine(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let [operator, left, right] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    match (operator.as_str().map(str::trim), left, right) {
        (Some("+"), ..) => add(left, 1, right),
        (Some("-"), ..) => add(left, -1, right),
        (Some("*"), Argument::Integer(a), Argument::Integer(b)) => a
            .checked_mul(b)
            .map(Output::Integer)
            .ok_or_else(|| right.unexpected("a smaller factor, to avoid an integer overflow")),
        (Some("*"), ..) => Ok(real(left.to_real()? * right.to_real()?)),
        (Some("/"), ..) if right.to_real()? == 0.0 => {
            Err(right.unexpected("a divisor other than 0"))
        }
        (Some("/"), ..) => Ok(real(left.to_real()? / right.to_real()?)),
        _ => Err(operator.unexpected("'+', '-', '*' or '/'")),
    }
}

/// SQL has no NaN.
pub(crate) fn real(value: f64) -> Output {
    if value.is_nan() {
        Output::Null
    } else {
        Output::Real(value)
    }
}

enum Operand {
    Microseconds(i128),
    Moment(Moment),
}

fn add(left: Argument<'_>, sign: i128, right: Argument<'_>) -> Result<Output> {
    let operand = |value| match value {
        Argument::Integer(microseconds) => Some(Operand::Microseconds(microseconds.into())),
        _ => parse_moment(value).map(Operand::Moment),
    };
    let (Some(left), Some(right)) = (operand(left), operand(right)) else {
        return Ok(Output::Null);
    };
    let text = match (left, sign, right) {
        (Operand::Microseconds(a), _, Operand::Microseconds(b)) => format_duration(a + sign * b),
        (Operand::Moment(moment), _, Operand::Microseconds(duration))
        | (Operand::Microseconds(duration), 1, Operand::Moment(moment)) => {
            format_shifted(moment, sign, duration)?
        }
        (Operand::Moment(a), -1, Operand::Moment(b)) => format_duration(difference(a, b).into()),
        _ => {
            let message = "cannot add two dates or subtract a date from a duration: pass a \
                           duration in microseconds as the last argument";
            return Err(Error::Invalid(message.to_owned()));
        }
    };
    Ok(Output::Text(text))
}

fn format_shifted(moment: Moment, sign: i128, microseconds: i128) -> Result<String> {
    // For a date, Python rounds the duration down to whole days before it applies the sign.
    let unit = if moment.has_time { 1 } else { DAY_MICROSECONDS };
    let microseconds = sign * microseconds.div_euclid(unit) * unit;
    // A duration beyond 64 bits gives a date that is out of range in either direction.
    let duration = SignedDuration::from_micros(microseconds.try_into().unwrap_or(i64::MAX));
    let shifted = shift(moment.datetime, duration)?;
    Ok(if moment.has_time {
        format_datetime(shifted)
    } else {
        format_date(shifted.date())
    })
}

/// Python's format, in which only the days are negative: `-1 day, 23:59:59.999999`.
fn format_duration(microseconds: i128) -> String {
    let days = match microseconds.div_euclid(DAY_MICROSECONDS) {
        0 => String::new(),
        days @ (1 | -1) => format!("{days} day, "),
        days => format!("{days} days, "),
    };
    let fraction = match microseconds.rem_euclid(1_000_000) {
        0 => String::new(),
        fraction => format!(".{fraction:06}"),
    };
    let seconds = microseconds.rem_euclid(DAY_MICROSECONDS) / 1_000_000;
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{days}{hour}:{minute:02}:{second:02}{fraction}")
}

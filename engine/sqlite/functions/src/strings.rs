//! Padding, repetition, reversal and hashes. Lengths count Unicode code points.

use data_encoding::HEXLOWER;
use sha2::Digest;

use crate::value::{Argument, Limits, Output, Result, exactly, has_null};

/// Building a result of this size takes well under a millisecond.
const FAST_RESULT_BYTES_MAX: i64 = 64 << 10;

pub(crate) fn is_long_padding(arguments: &[Argument<'_>]) -> bool {
    matches!(arguments, [_, Argument::Integer(length), _] if *length > FAST_RESULT_BYTES_MAX / 4)
}

pub(crate) fn is_long_repetition(arguments: &[Argument<'_>]) -> bool {
    let [value, Argument::Integer(count)] = arguments else {
        return false;
    };
    let value_bytes = match value {
        Argument::Text(bytes) | Argument::Blob(bytes) => bytes.len() as i64,
        // The longest number, as a string.
        _ => 24,
    };
    count.saturating_mul(value_bytes) > FAST_RESULT_BYTES_MAX
}

pub(crate) fn lpad(arguments: &[Argument<'_>], limits: &Limits) -> Result<Output> {
    pad(arguments, limits, |padded, text| padded.push_str(text))
}

pub(crate) fn rpad(arguments: &[Argument<'_>], limits: &Limits) -> Result<Output> {
    pad(arguments, limits, |padded, text| padded.insert_str(0, text))
}

fn pad(arguments: &[Argument<'_>], limits: &Limits, join: fn(&mut String, &str)) -> Result<Output> {
    let [text, length, fill] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let (text, length, fill) = (text.to_text()?, length.to_integer()?, fill.to_text()?);
    let (text_length, fill_length) = (text.chars().count(), fill.chars().count());
    // As in a Python slice, a negative length counts from the end.
    let length = match length {
        ..0 => text_length.saturating_sub(to_count(length.saturating_neg())),
        _ => to_count(length),
    };
    if length <= text_length || fill_length == 0 {
        let result = prefix(&text, length);
        limits.check(result.len())?;
        return Ok(Output::Text(result.to_owned()));
    }
    let missing = length - text_length;
    let (copies, rest) = (missing / fill_length, prefix(&fill, missing % fill_length));
    let result_bytes = copies
        .saturating_mul(fill.len())
        .saturating_add(rest.len() + text.len());
    limits.check(result_bytes)?;
    let mut result = fill.repeat(copies);
    result.reserve_exact(result_bytes - result.len());
    result.push_str(rest);
    join(&mut result, &text);
    Ok(Output::Text(result))
}

fn prefix(text: &str, length: usize) -> &str {
    let end = text.char_indices().nth(length);
    end.map_or(text, |(index, _)| &text[..index])
}

fn to_count(integer: i64) -> usize {
    integer.max(0).try_into().unwrap_or(usize::MAX)
}

pub(crate) fn repeat(arguments: &[Argument<'_>], limits: &Limits) -> Result<Output> {
    let [value, count] = exactly(arguments)?;
    if has_null(arguments) {
        return Ok(Output::Null);
    }
    let count = to_count(count.to_integer()?);
    if let Argument::Blob(bytes) = value {
        limits.check(bytes.len().saturating_mul(count))?;
        return Ok(Output::Blob(bytes.repeat(count)));
    }
    let text = value.to_text()?;
    limits.check(text.len().saturating_mul(count))?;
    Ok(Output::Text(text.repeat(count)))
}

pub(crate) fn reverse(arguments: &[Argument<'_>], limits: &Limits) -> Result<Output> {
    match exactly(arguments)? {
        [Argument::Null] => Ok(Output::Null),
        [Argument::Blob(bytes)] => {
            limits.check(bytes.len())?;
            Ok(Output::Blob(bytes.iter().rev().copied().collect()))
        }
        [value] => {
            let text = value.to_text()?;
            limits.check(text.len())?;
            Ok(Output::Text(text.chars().rev().collect()))
        }
    }
}

pub(crate) fn hash<D: Digest>(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    hash_with(arguments, |bytes| D::digest(bytes))
}

pub(crate) fn sha1(arguments: &[Argument<'_>], _: &Limits) -> Result<Output> {
    let algorithm = &ring::digest::SHA1_FOR_LEGACY_USE_ONLY;
    hash_with(arguments, |bytes| ring::digest::digest(algorithm, bytes))
}

fn hash_with<T: AsRef<[u8]>>(
    arguments: &[Argument<'_>],
    hash: impl Fn(&[u8]) -> T,
) -> Result<Output> {
    let digest = match exactly(arguments)? {
        [Argument::Null] => return Ok(Output::Null),
        [Argument::Text(bytes) | Argument::Blob(bytes)] => hash(bytes),
        [number] => hash(number.to_text()?.as_bytes()),
    };
    Ok(Output::Text(HEXLOWER.encode(digest.as_ref())))
}

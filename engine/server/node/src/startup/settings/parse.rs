//! One parser for each type of value. All sources of settings use the same notation.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use ringlite_raft::NodeId;
use ringlite_types::NodeAddress;
use ringlite_vfs::Extension;

/// A value, or the reason why its text is invalid.
pub(super) type Parsed<T> = Result<T, String>;

pub(super) fn boolean(text: &str) -> Parsed<bool> {
    match text.trim().to_lowercase().as_str() {
        "true" | "t" | "on" | "yes" | "y" | "1" => Ok(true),
        "false" | "f" | "off" | "no" | "n" | "0" => Ok(false),
        _ => Err("expected true or false, or on or off".into()),
    }
}

pub(super) fn integer(text: &str, min: u64, max: u64) -> Parsed<u64> {
    match text.trim().parse() {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        _ if max == u64::MAX => Err("expected a non-negative integer".into()),
        _ => Err(format!("expected an integer from {min} to {max}")),
    }
}

/// A number of bytes, with an optional unit.
pub(super) fn size(text: &str, min: u64, max: u64) -> Parsed<u64> {
    let (min, max) = (ByteSize(min), ByteSize(max));
    match text.trim().parse() {
        Ok(size) if (min..=max).contains(&size) => Ok(size.as_u64()),
        Ok(size) => Err(format!("expected a size from {min} to {max}, not {size}")),
        Err(_) => Err("expected a size such as 64MiB or 512KiB".into()),
    }
}

/// A duration. Only 0 needs no unit.
pub(super) fn time(text: &str, max: Duration) -> Parsed<Duration> {
    match humantime::parse_duration(text.trim()) {
        Ok(time) if time <= max => Ok(time),
        Ok(_) => Err(format!("expected at most {max:?}")),
        Err(_) => Err("expected a duration with a unit, such as 30s or 250ms".into()),
    }
}

pub(super) fn choice(text: &str, choices: &[&'static str]) -> Parsed<&'static str> {
    let mut all = choices.iter().copied();
    all.find(|choice| choice.eq_ignore_ascii_case(text.trim()))
        .ok_or_else(|| format!("expected one of {}", choices.join(", ")))
}

pub(super) fn string(text: &str) -> Parsed<String> {
    match text.trim() {
        "" => Err("a value is empty".into()),
        text => Ok(text.to_owned()),
    }
}

pub(super) fn path(text: impl AsRef<OsStr>) -> Parsed<PathBuf> {
    match text.as_ref() {
        text if text.is_empty() => Err("the path is empty".into()),
        text => Ok(text.into()),
    }
}

/// Comma-separated items. An empty string is an empty list.
pub(super) fn list<T>(text: &str, item: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    text.trim().split_terminator(',').map(item).collect()
}

/// `ID=HOST:PORT`.
pub(super) fn member(text: &str) -> Parsed<NodeAddress> {
    let parts = text.split_once('=');
    let (id, address) = parts.ok_or("a member is ID=HOST:PORT, such as 1=127.0.0.1:9001")?;
    let id = integer(id, 0, u64::MAX)
        .map_err(|_| format!("{id:?} is not a node id: expected a number from 1"))?;
    Ok(NodeAddress {
        id: NodeId(id),
        address: string(address)?,
    })
}

/// `PATH` or `PATH:ENTRYPOINT`. The part after the last colon is an entry point if it could be the
/// name of a C function.
pub(super) fn extension(text: &str) -> Parsed<Extension> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let parts = text.rsplit_once(':').filter(|(_, name)| is_name(name));
    Ok(Extension {
        path: path(parts.map_or(text, |(path, _)| path))?,
        entry_point: parts.map(|(_, name)| name.to_owned()),
    })
}

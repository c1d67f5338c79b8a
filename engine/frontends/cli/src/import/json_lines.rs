//! The rows of JSON Lines: an object in each line, whose keys are the columns.
//!
//! Values keep the types that JSON gives them. `true` and `false` are 1 and 0, as in SQLite. An
//! array, an object and an integer of more than 64 bits are texts, just as they stand.

use std::collections::HashMap;
use std::io::{self, BufRead};

use ringlite_types::Value;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::options::{Options, Type};
use super::source::{self, Source, not_utf8};
use super::target::{self, Target};
use super::type_inference::Reading;
use super::{COLUMNS_MAX, ImportError, ROW_BYTES_MAX, Result, Rows, TakeRow, shown};

/// A real has every integer up to this one.
const EXACT_MAX: u64 = 1 << 53;

pub(super) struct JsonLines<'a> {
    options: &'a Options,
    columns: Vec<Column>,
    /// The column of each key; `None` for one that is left out.
    places: HashMap<String, Option<usize>>,
}

#[derive(Default)]
struct Column {
    name: String,
    /// The last line that has a value for it.
    line: u64,
    has_texts: bool,
    has_reals: bool,
    has_integers: bool,
    has_large: bool,
    /// That of an existing column.
    kind: Option<Type>,
}

impl Column {
    /// JSON has no BLOBs and no infinity. An existing column reads them as the shell prints them.
    fn converted(&self, value: Value) -> Value {
        match (&value, self.kind) {
            (Value::Text(text), Some(Type::Blob)) => Reading::Blob.value(text).unwrap_or(value),
            (Value::Text(text), Some(Type::Boolean)) => {
                Reading::Boolean.value(text).unwrap_or(value)
            }
            (Value::Text(text), Some(Type::Real)) if text == "inf" => Value::Real(f64::INFINITY),
            (Value::Text(text), Some(Type::Real)) if text == "-inf" => {
                Value::Real(f64::NEG_INFINITY)
            }
            _ => value,
        }
    }
}

/// Whether the file is JSON, by its options or by how it begins.
pub(super) fn is_json(source: &Source, options: &Options) -> Result<bool> {
    if options.json || options.csv || options.ascii || options.separator.is_some() {
        return Ok(options.json);
    }
    let mut text = source.text()?;
    // A comment may stand before it.
    let lines = text
        .fill_buf()?
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .map(<[u8]>::trim_ascii);
    let mut lines = lines.filter(|line| !line.is_empty()).take(2);
    let begins_object = |line: &[u8]| {
        let signs = line.iter().filter(|byte| !byte.is_ascii_whitespace());
        let start: Vec<_> = signs.copied().take(2).collect();
        [&b"{\""[..], b"{}", b"[{", b"{", b"["].contains(&start.as_slice())
    };
    Ok(lines.any(begins_object))
}

impl<'a> JsonLines<'a> {
    /// Reads all of the file, and finds its columns.
    pub(super) fn read(source: &Source, options: &'a Options, target: &Target) -> Result<Self> {
        if options.types.iter().any(|(_, kind)| *kind != Type::Skip) {
            let why = "JSON has its own types: --type can only skip a key";
            return Err(ImportError::Usage(why.into()));
        }
        let mut file = Self {
            options,
            columns: Vec::new(),
            places: HashMap::new(),
        };
        each_object(source, options, |line, members| {
            for (key, value) in members {
                let Some(place) = file.place(&key, target)? else {
                    continue;
                };
                let column = &mut file.columns[place];
                if std::mem::replace(&mut column.line, line) == line {
                    let name = shown(&column.name);
                    return Err(ImportError::File(format!(
                        "line {line} has two values for the column {name}: rename a key"
                    )));
                }
                match value {
                    Value::Integer(integer) => {
                        column.has_integers = true;
                        column.has_large |= integer.unsigned_abs() > EXACT_MAX;
                    }
                    Value::Real(_) => column.has_reals = true,
                    Value::Text(_) => column.has_texts = true,
                    _ => {}
                }
            }
            Ok(())
        })?;
        Ok(file)
    }

    fn place(&mut self, key: &str, target: &Target) -> Result<Option<usize>> {
        if let Some(place) = self.places.get(key) {
            return Ok(*place);
        }
        if self.places.len() > 2 * COLUMNS_MAX {
            return Err(ImportError::File(format!(
                "its objects have more keys than the {COLUMNS_MAX} columns that a table may have"
            )));
        }
        let name = match target.column(key) {
            _ if self.options.type_of(key).is_some() => None,
            Some(column) => Some(column.name.clone()),
            None if target.is_new() => Some(key.replace('\0', "")),
            None => return Err(ImportError::File(target.lacks(key))),
        };
        let place = name.map(|name| {
            let known = self
                .columns
                .iter()
                .position(|at| at.name.eq_ignore_ascii_case(&name));
            known.unwrap_or_else(|| {
                self.columns.push(Column {
                    name,
                    kind: target.column(key).and_then(target::Column::kind),
                    ..Column::default()
                });
                self.columns.len() - 1
            })
        });
        self.places.insert(key.to_owned(), place);
        Ok(place)
    }
}

impl Rows for JsonLines<'_> {
    /// A column without a type keeps each value as it is.
    fn columns(&self) -> Vec<(String, &'static str)> {
        let declared = |at: &Column| match (at.has_texts, at.has_reals, at.has_integers) {
            (true, false, false) => "TEXT",
            (false, false, true) => "INTEGER",
            (false, true, _) if !at.has_large => "REAL",
            _ => "",
        };
        self.columns
            .iter()
            .map(|at| (at.name.clone(), declared(at)))
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    fn each(&self, source: &Source, take: &mut TakeRow<'_>) -> Result<()> {
        each_object(source, self.options, |line, members| {
            let mut row = vec![Value::Null; self.columns.len()];
            for (key, value) in members {
                if let Some(place) = self.places.get(&key).ok_or_else(source::changed)? {
                    row[*place] = self.columns[*place].converted(value);
                }
            }
            take(line, &mut row)
        })
    }
}

fn each_object(
    source: &Source,
    options: &Options,
    mut take: impl FnMut(u64, Vec<(String, Value)>) -> Result<()>,
) -> Result<()> {
    let (mut input, mut bytes) = (source.text()?, Vec::new());
    for line in 1.. {
        bytes.clear();
        match read_line(&mut input, &mut bytes)? {
            0 => break,
            ROW_BYTES_MAX.. => {
                let what = format!("has more than {} MiB", ROW_BYTES_MAX >> 20);
                return Err(no_object(line, &what));
            }
            _ if line <= options.skip || options.omits(line) || bytes.trim_ascii().is_empty() => {}
            _ => {
                let text = std::str::from_utf8(&bytes).map_err(|_| not_utf8(line))?;
                let Members(mut members) =
                    serde_json::from_str(text.trim_end()).map_err(|error| {
                        let rest = text.get(error.column().saturating_sub(1)..).unwrap_or(text);
                        no_object(
                            line,
                            &format!("is not a JSON object at {}", shown(rest.trim_end())),
                        )
                    })?;
                for (_, value) in &mut members {
                    if matches!(value, Value::Text(text) if options.null.contains(text)) {
                        *value = Value::Null;
                    }
                }
                take(line, members)?;
            }
        }
    }
    Ok(())
}

/// Reads up to LF, CR LF or CR, or until [`ROW_BYTES_MAX`] is reached. Returns the length.
fn read_line(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<usize> {
    while line.len() < ROW_BYTES_MAX {
        let available = input.fill_buf()?;
        let end = memchr::memchr2(b'\n', b'\r', available);
        let taken = end.map_or(available.len(), |at| at + 1);
        line.extend_from_slice(&available[..taken]);
        input.consume(taken);
        if end.is_some() || taken == 0 {
            break;
        }
    }
    if line.ends_with(b"\r") && input.fill_buf()?.starts_with(b"\n") {
        input.consume(1);
    }
    Ok(line.len())
}

fn no_object(line: u64, what: &str) -> ImportError {
    ImportError::File(format!(
        "line {line} {what}. --omit {line} skips it; `jq -c '.[]'` converts an array to lines, and \
         `jq -c .` multi-line objects; --csv reads it as CSV"
    ))
}

/// Those of an object, in their order.
struct Members(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Self;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut map: M) -> std::result::Result<Self, M::Error> {
        while let Some((key, raw)) = map.next_entry::<String, &RawValue>()? {
            let text = raw.get();
            let value = match text.as_bytes()[0] {
                b'n' => Value::Null,
                b't' | b'f' => Value::Integer((text == "true").into()),
                b'"' => Value::Text(serde_json::from_str(text).map_err(serde::de::Error::custom)?),
                b'{' | b'[' => Value::Text(text.to_owned()),
                _ if text.contains(['.', 'e', 'E']) => {
                    Value::Real(text.parse().map_err(serde::de::Error::custom)?)
                }
                _ => text
                    .parse()
                    .map_or_else(|_| Value::Text(text.to_owned()), Value::Integer),
            };
            self.0.push((key, value));
        }
        Ok(self)
    }
}

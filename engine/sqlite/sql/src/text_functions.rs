//! Linear-time replacements for SQLite's `instr`, `replace` and `trim`. The originals are quadratic
//! and cannot be interrupted, so strings of a few megabytes could occupy a core for hours.

mod random_blob;
pub(crate) mod zero_blob;

use std::ffi::{CStr, c_int};

use memchr::memmem;
use rusqlite::{Connection, ffi};

use super::functions::{Callback, Defined, PURE, register};
use super::limits::TRIMMED_BYTES_MAX;
use super::watch::allocations::before_processing;

/// The SQL name, the number of arguments and the implementation of each function.
static FUNCTIONS: [(&CStr, c_int, Callback); 6] = [
    (c"instr", 2, instr),
    (c"replace", 3, replace),
    (c"ltrim", 2, trim::<true, false>),
    (c"rtrim", 2, trim::<false, true>),
    (c"trim", 2, trim::<true, true>),
    (c"zeroblob", 1, zero_blob::zero_blob),
];

type Value = ffi::sqlite3_value;

/// Replaces SQLite's functions.
pub(super) fn add(connection: &Connection, defined: &Defined) -> rusqlite::Result<()> {
    for (name, arguments, function) in FUNCTIONS {
        if defined.has(name.to_bytes(), arguments) {
            continue;
        }
        // SAFETY: the function takes no user data.
        unsafe {
            register(
                connection,
                name,
                arguments,
                PURE,
                function,
                std::ptr::null_mut(),
            )?;
        }
    }
    random_blob::add(connection)
}

/// An argument as text. `None` if it is NULL, or if the conversion runs out of memory.
///
/// # Safety
/// The value must belong to the current call. The text must not outlive the call, and the value
/// must not be converted to another type meanwhile.
unsafe fn text<'call>(value: *mut Value) -> Option<&'call [u8]> {
    // SAFETY: guaranteed by the caller. The length is valid only after the conversion to text. The
    // value may be null if copying it ran out of memory: there is then no text, and the length must
    // not be requested.
    unsafe {
        let start = ffi::sqlite3_value_text(value);
        if start.is_null() {
            return None;
        }
        let bytes = ffi::sqlite3_value_bytes(value);
        Some(std::slice::from_raw_parts(start, bytes as usize))
    }
}

/// Sets a text as the function's result.
///
/// # Safety
/// The context must belong to the current call.
unsafe fn set_result(context: *mut ffi::sqlite3_context, text: &[u8]) {
    // SAFETY: guaranteed by the caller. SQLite copies the text.
    unsafe {
        ffi::sqlite3_result_text64(
            context,
            text.as_ptr().cast(),
            text.len() as u64,
            ffi::SQLITE_TRANSIENT(),
            ffi::SQLITE_UTF8 as u8,
        );
    }
}

/// A copy of a value, which can be converted to text while the original remains a BLOB.
struct Copied(*mut Value);

impl Drop for Copied {
    fn drop(&mut self) {
        // SAFETY: this struct owns the value. Null is allowed.
        unsafe { ffi::sqlite3_value_free(self.0) };
    }
}

unsafe extern "C" fn instr(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut Value,
) {
    // SAFETY: SQLite calls this with two values, which live as long as the call, as the copies do.
    unsafe {
        let values = [*arguments, *arguments.add(1)];
        let kinds = values.map(|value| ffi::sqlite3_value_type(value));
        if kinds.contains(&ffi::SQLITE_NULL) {
            return;
        }
        let blobs = kinds.iter().filter(|kind| **kind == ffi::SQLITE_BLOB);
        let copies;
        let found = match blobs.count() {
            2 => {
                let [input, needle] = values.map(|value| {
                    let bytes = ffi::sqlite3_value_bytes(value) as usize;
                    match ffi::sqlite3_value_blob(value) {
                        // An empty BLOB.
                        start if start.is_null() => &[][..],
                        start => std::slice::from_raw_parts(start.cast::<u8>(), bytes),
                    }
                });
                Some(position_in_bytes(input, needle))
            }
            blobs => {
                let texts = match blobs {
                    0 => values.map(|value| text(value)),
                    _ => {
                        copies = values.map(|value| Copied(ffi::sqlite3_value_dup(value)));
                        [&copies[0], &copies[1]].map(|copy| text(copy.0))
                    }
                };
                let [input, needle] = texts;
                input
                    .zip(needle)
                    .map(|(input, needle)| position_in_text(input, needle))
            }
        };
        match found {
            Some(position) => ffi::sqlite3_result_int64(context, position as i64),
            None => ffi::sqlite3_result_error_nomem(context),
        }
    }
}

/// The position of `needle`, counting from 1, or 0 if it does not occur.
fn position_in_bytes(input: &[u8], needle: &[u8]) -> usize {
    memmem::find(input, needle).map_or(0, |at| at + 1)
}

/// Whether a byte is a UTF-8 continuation byte.
fn is_continuation(byte: &u8) -> bool {
    byte & 0xc0 == 0x80
}

/// Like [`position_in_bytes`], in characters. A match must start at a character boundary.
fn position_in_text(input: &[u8], needle: &[u8]) -> usize {
    if needle.first().is_some_and(is_continuation) {
        // Malformed: only the first character of a text can start with such a byte.
        return usize::from(input.starts_with(needle));
    }
    let Some(at) = memmem::find(input, needle) else {
        return 0;
    };
    let before = input.get(1..=at).unwrap_or_default();
    1 + before.iter().filter(|byte| !is_continuation(byte)).count()
}

unsafe extern "C" fn replace(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut Value,
) {
    // SAFETY: SQLite calls this with three values, which live as long as the call.
    unsafe {
        let [input, needle] = [0, 1].map(|position| text(*arguments.add(position)));
        let (Some(input), Some(needle)) = (input, needle) else {
            return;
        };
        if needle.first().is_none_or(|first| *first == 0) {
            return set_result(context, input);
        }
        let Some(replacement) = text(*arguments.add(2)) else {
            return;
        };
        let connection = ffi::sqlite3_context_db_handle(context);
        let bytes_max = ffi::sqlite3_limit(connection, ffi::SQLITE_LIMIT_LENGTH, -1);
        match replaced(input, needle, replacement, bytes_max as usize) {
            Some(text) => set_result(context, &text),
            None => ffi::sqlite3_result_error_toobig(context),
        }
    }
}

/// `None` if the result would exceed `bytes_max`.
fn replaced(input: &[u8], needle: &[u8], replacement: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(input.len());
    let mut rest = 0;
    for at in memmem::find_iter(input, needle) {
        let bytes = text.len() + (at - rest) + replacement.len();
        if bytes > text.capacity() {
            before_processing(bytes);
        }
        text.extend_from_slice(&input[rest..at]);
        text.extend_from_slice(replacement);
        rest = at + needle.len();
        if text.len() > bytes_max {
            return None;
        }
    }
    text.extend_from_slice(&input[rest..]);
    (text.len() <= bytes_max).then_some(text)
}

unsafe extern "C" fn trim<const LEFT: bool, const RIGHT: bool>(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut Value,
) {
    // SAFETY: SQLite calls this with two values, which live as long as the call.
    unsafe {
        let [input, set] = [0, 1].map(|position| text(*arguments.add(position)));
        let (Some(mut input), Some(set)) = (input, set) else {
            return;
        };
        if set.len() > TRIMMED_BYTES_MAX {
            return ffi::sqlite3_result_error_toobig(context);
        }
        let set = Characters::of(set);
        if LEFT {
            input = set.trim_start(input);
        }
        if RIGHT {
            input = set.trim_end(input);
        }
        set_result(context, input);
    }
}

/// A set of characters, as a trie. A malformed character may be long, and a prefix of others.
struct Characters {
    /// First a branch for each possible first byte. Then 64 for each prefix of a longer character:
    /// one for each continuation byte.
    branches: Vec<Branch>,
}

/// The node of the trie for a sequence of bytes.
#[derive(Clone, Copy, Default)]
struct Branch {
    /// The position of this character in the set, counting from 1, or 0 if it is not in the set.
    position: u32,
    /// The index of the branches for the next byte, or 0 if no character continues.
    next: u32,
}

impl Characters {
    /// The characters of a text, up to its first NUL. As in SQLite, a multi-byte character includes
    /// all the continuation bytes that follow it.
    fn of(text: &[u8]) -> Self {
        let mut branches = vec![Branch::default(); 256];
        let mut positions = 1..;
        let mut rest = text.split(|byte| *byte == 0).next().unwrap_or_default();
        while let Some((first, others)) = rest.split_first() {
            let tail = others.iter().take_while(|byte| is_continuation(byte));
            let (tail, others) = others.split_at(if *first >= 0xc0 { tail.count() } else { 0 });
            let mut at = usize::from(*first);
            for byte in tail {
                if branches[at].next == 0 {
                    branches[at].next = branches.len() as u32;
                    branches.resize(branches.len() + 64, Branch::default());
                }
                at = branches[at].next as usize + usize::from(byte & 0x3f);
            }
            let position = positions.next().unwrap_or(u32::MAX);
            if branches[at].position == 0 {
                branches[at].position = position;
            }
            rest = others;
        }
        Self { branches }
    }

    /// The position and length of each character that is a prefix of `text`, shortest first.
    fn at_start_of(&self, text: &[u8]) -> impl Iterator<Item = (u32, usize)> {
        let mut next = 0;
        let prefixes = text.iter().zip(1..).map_while(move |(byte, length)| {
            let at = match length {
                1 => usize::from(*byte),
                _ if next == 0 || !is_continuation(byte) => return None,
                _ => next as usize + usize::from(byte & 0x3f),
            };
            let branch = self.branches[at];
            next = branch.next;
            Some((branch.position, length))
        });
        prefixes.filter(|(position, _)| *position > 0)
    }

    /// Whether a byte is an ASCII character of the set. It cannot be part of a longer character.
    fn includes_ascii(&self, byte: &u8) -> bool {
        byte.is_ascii() && self.branches[usize::from(*byte)].position > 0
    }

    /// Removes leading characters. If several match, the first in the set is removed.
    fn trim_start<'all>(&self, mut text: &'all [u8]) -> &'all [u8] {
        loop {
            let start = text.iter().position(|byte| !self.includes_ascii(byte));
            text = &text[start.unwrap_or(text.len())..];
            let Some((_, length)) = self.at_start_of(text).min() else {
                return text;
            };
            text = &text[length..];
        }
    }

    /// Removes trailing characters in the same way.
    fn trim_end<'all>(&self, mut text: &'all [u8]) -> &'all [u8] {
        let mut prefixes = Vec::new();
        while let Some(last) = text.iter().rposition(|byte| !self.includes_ascii(byte)) {
            text = &text[..=last];
            let start = text
                .iter()
                .rposition(|byte| !is_continuation(byte))
                .unwrap_or(0);
            prefixes.clear();
            prefixes.extend(self.at_start_of(&text[start..]));
            // A match is either all that remains of this character, or its last byte.
            while text.len() > start {
                let length = text.len() - start;
                let rest = prefixes.pop_if(|(_, prefix)| *prefix == length);
                let byte = self.at_start_of(&text[text.len() - 1..]).next();
                let Some((_, length)) = rest.into_iter().chain(byte).min() else {
                    return text;
                };
                text = &text[..text.len() - length];
            }
        }
        &[]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rusqlite::types::Value;

    use super::*;

    /// SQLite returns null if a copy runs out of memory, and requesting its length would crash.
    #[test]
    fn a_failed_copy_has_no_text() {
        // SAFETY: null is allowed.
        assert_eq!(unsafe { text(std::ptr::null_mut()) }, None);
    }

    /// Texts from a small alphabet, so that they occur in each other. Some are malformed or contain
    /// NUL.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let parts = prop::sample::select(vec!["a", "b", "ab", "\u{e4}", "\u{20ac}", "\0"]);
        let whole = prop::collection::vec(parts, 0..8).prop_map(|all| all.concat().into_bytes());
        let odd = prop::sample::select(vec![b'a', 0x80, 0x80, 0xa4, 0xc3, 0xe2]);
        let with_nul = prop::sample::select(vec![b'a', 0, 0x80, 0xc3]);
        prop_oneof![
            2 => whole,
            2 => prop::collection::vec(odd, 0..12),
            1 => prop::collection::vec(with_nul, 0..6),
        ]
    }

    /// A value and its placeholder, which may cast it to possibly malformed text.
    fn argument() -> impl Strategy<Value = (&'static str, Value)> {
        prop_oneof![
            6 => bytes().prop_map(|bytes| ("CAST(? AS TEXT)", Value::Blob(bytes))),
            2 => bytes().prop_map(|bytes| ("?", Value::Blob(bytes))),
            1 => (-20_i64..20).prop_map(|number| ("?", Value::Integer(number))),
            1 => Just(("?", Value::Real(1.5))),
            1 => Just(("?", Value::Null)),
        ]
    }

    /// SQLite's own functions take hours for each of these.
    #[test]
    fn large_arguments_take_linear_time() {
        let connection = Connection::open_in_memory().unwrap();
        add(&connection, &Defined::default()).unwrap();
        let same = "b".repeat(4 << 20);
        let malformed = |continued| [&[0xc3][..], &vec![0x80; continued]].concat();
        // Characters of many lengths, each of which a text could begin or end with.
        let lengths: Vec<u8> = (1..350).flat_map(malformed).collect();
        let texts = [
            lengths.repeat(64),
            lengths,
            // One character, of which each byte could start a match.
            malformed(4 << 20),
        ];
        for (sql, expected) in [
            ("instr(?1 || ?1, ?1 || 'a')", 0),
            ("length(replace(?1 || ?1, ?1 || 'a', ''))", 8 << 20),
            (
                "length(trim(?1, substr(replace(?1, 'b', 'a'), 1, 60000) || 'b'))",
                0,
            ),
            ("length(trim(?1, 'b' || CAST(?3 AS TEXT)))", 0),
            ("length(rtrim(CAST(?2 AS TEXT), CAST(?3 AS TEXT)))", 0),
            (
                "length(trim(CAST(?2 AS TEXT), CAST(x'80' || ?3 AS TEXT)))",
                0,
            ),
            (
                "length(trim(CAST(?4 AS TEXT), CAST(x'80' || ?3 AS TEXT)))",
                0,
            ),
        ] {
            let mut statement = connection.prepare(&format!("SELECT {sql}")).unwrap();
            statement.raw_bind_parameter(1, &same).unwrap();
            for (position, text) in (2..=statement.parameter_count()).zip(&texts) {
                statement.raw_bind_parameter(position, text).unwrap();
            }
            let mut rows = statement.raw_query();
            let found: i64 = rows.next().unwrap().unwrap().get(0).unwrap();
            assert_eq!(found, expected, "{sql}");
        }
    }

    #[test]
    fn trim_rejects_a_long_list_of_characters() {
        let connection = Connection::open_in_memory().unwrap();
        add(&connection, &Defined::default()).unwrap();
        let trim = |bytes: usize| {
            let call = "SELECT trim('b', ?)";
            connection.query_row(call, ["b".repeat(bytes)], |row| row.get::<_, String>(0))
        };
        assert_eq!(trim(TRIMMED_BYTES_MAX).unwrap(), "");
        let rejected = trim(TRIMMED_BYTES_MAX + 1).unwrap_err();
        assert_eq!(
            rejected.sqlite_error().unwrap().extended_code,
            ffi::SQLITE_TOOBIG
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn results_match_those_of_sqlite(
            function in prop::sample::select(vec!["instr", "replace", "ltrim", "rtrim", "trim"]),
            arguments in [argument(), argument(), argument()],
        ) {
            let count = if function == "replace" { 3 } else { 2 };
            let arguments = &arguments[..count];
            let placeholders: Vec<&str> = arguments.iter().map(|(sql, _)| *sql).collect();
            let call = format!("{function}({})", placeholders.join(", "));
            let sql = format!("SELECT typeof(x), CAST(x AS BLOB) FROM (SELECT {call} AS x)");
            let run = |connection: &Connection| -> (String, Value) {
                let values = arguments.iter().map(|(_, value)| value);
                let row = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
                connection.query_row(&sql, rusqlite::params_from_iter(values), row).unwrap()
            };
            let [own, plain] = [(); 2].map(|()| Connection::open_in_memory().unwrap());
            add(&own, &Defined::default()).unwrap();
            prop_assert_eq!(run(&own), run(&plain));
        }
    }
}

//! Linear-time replacements for SQLite's `instr`, `replace` and `trim`. The originals are quadratic
//! and cannot be interrupted, so strings of a few megabytes could occupy a core for hours.

mod random_blob;

use std::ffi::{CStr, c_int};

use memchr::memmem;
use rusqlite::{Connection, ffi};

use super::functions::{Callback, Defined, PURE, register};
use super::limits::TRIMMED_BYTES_MAX;
use super::watch::allocations::before_processing;

/// The name of each in SQL, its number of arguments, and what it does.
static FUNCTIONS: [(&CStr, c_int, Callback); 5] = [
    (c"instr", 2, instr),
    (c"replace", 3, replace),
    (c"ltrim", 2, trim::<true, false>),
    (c"rtrim", 2, trim::<false, true>),
    (c"trim", 2, trim::<true, true>),
];

type Value = ffi::sqlite3_value;

/// Puts the functions in the place of SQLite's.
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

/// An argument as text; `None` if it is NULL, or there is no memory for it.
///
/// # Safety
/// The value is one of the running call, which ends before the text is used no longer, and is taken
/// as nothing else meanwhile.
unsafe fn text<'call>(value: *mut Value) -> Option<&'call [u8]> {
    // SAFETY: as the caller vouches. The length is that of the text only after it was asked for.
    // The value may be null, a copy that there was no memory for: then there is no text, and SQLite
    // tells no length.
    unsafe {
        let start = ffi::sqlite3_value_text(value);
        if start.is_null() {
            return None;
        }
        let bytes = ffi::sqlite3_value_bytes(value);
        Some(std::slice::from_raw_parts(start, bytes as usize))
    }
}

/// Gives a text back.
///
/// # Safety
/// The context is that of the running call.
unsafe fn answer(context: *mut ffi::sqlite3_context, text: &[u8]) {
    // SAFETY: as the caller vouches; SQLite copies the text.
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

/// A copy of a value, which may be taken as text while the original stays the blob that it is.
struct Copied(*mut Value);

impl Drop for Copied {
    fn drop(&mut self) {
        // SAFETY: it is this one's own. Null is allowed.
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
                let [within, what] = values.map(|value| {
                    let bytes = ffi::sqlite3_value_bytes(value) as usize;
                    match ffi::sqlite3_value_blob(value) {
                        // An empty one.
                        start if start.is_null() => &[][..],
                        start => std::slice::from_raw_parts(start.cast::<u8>(), bytes),
                    }
                });
                Some(place_of_bytes(within, what))
            }
            blobs => {
                let texts = match blobs {
                    0 => values.map(|value| text(value)),
                    _ => {
                        copies = values.map(|value| Copied(ffi::sqlite3_value_dup(value)));
                        [&copies[0], &copies[1]].map(|copy| text(copy.0))
                    }
                };
                let [within, what] = texts;
                within
                    .zip(what)
                    .map(|(within, what)| place_of_text(within, what))
            }
        };
        match found {
            Some(place) => ffi::sqlite3_result_int64(context, place as i64),
            None => ffi::sqlite3_result_error_nomem(context),
        }
    }
}

/// From 1 on; 0 if it is not there.
fn place_of_bytes(within: &[u8], what: &[u8]) -> usize {
    memmem::find(within, what).map_or(0, |at| at + 1)
}

/// Whether a byte is of a character that has begun before.
fn continues(byte: &u8) -> bool {
    byte & 0xc0 == 0x80
}

/// The same in characters, of which only whole ones are looked at.
fn place_of_text(within: &[u8], what: &[u8]) -> usize {
    if what.first().is_some_and(continues) {
        // Malformed: no character but the first one of a text can begin like this.
        return usize::from(within.starts_with(what));
    }
    let Some(at) = memmem::find(within, what) else {
        return 0;
    };
    let before = within.get(1..=at).unwrap_or_default();
    1 + before.iter().filter(|byte| !continues(byte)).count()
}

unsafe extern "C" fn replace(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut Value,
) {
    // SAFETY: SQLite calls this with three values, which live as long as the call.
    unsafe {
        let [within, what] = [0, 1].map(|place| text(*arguments.add(place)));
        let (Some(within), Some(what)) = (within, what) else {
            return;
        };
        if what.first().is_none_or(|first| *first == 0) {
            return answer(context, within);
        }
        let Some(by) = text(*arguments.add(2)) else {
            return;
        };
        let connection = ffi::sqlite3_context_db_handle(context);
        let bytes_max = ffi::sqlite3_limit(connection, ffi::SQLITE_LIMIT_LENGTH, -1);
        match replaced(within, what, by, bytes_max as usize) {
            Some(text) => answer(context, &text),
            None => ffi::sqlite3_result_error_toobig(context),
        }
    }
}

/// `None` if it would be too long.
fn replaced(within: &[u8], what: &[u8], by: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(within.len());
    let mut rest = 0;
    for at in memmem::find_iter(within, what) {
        let bytes = text.len() + (at - rest) + by.len();
        if bytes > text.capacity() {
            before_processing(bytes);
        }
        text.extend_from_slice(&within[rest..at]);
        text.extend_from_slice(by);
        rest = at + what.len();
        if text.len() > bytes_max {
            return None;
        }
    }
    text.extend_from_slice(&within[rest..]);
    (text.len() <= bytes_max).then_some(text)
}

unsafe extern "C" fn trim<const LEFT: bool, const RIGHT: bool>(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut Value,
) {
    // SAFETY: SQLite calls this with two values, which live as long as the call.
    unsafe {
        let [within, set] = [0, 1].map(|place| text(*arguments.add(place)));
        let (Some(mut within), Some(set)) = (within, set) else {
            return;
        };
        if set.len() > TRIMMED_BYTES_MAX {
            return ffi::sqlite3_result_error_toobig(context);
        }
        let set = Characters::of(set);
        if LEFT {
            within = set.trim_start(within);
        }
        if RIGHT {
            within = set.trim_end(within);
        }
        answer(context, within);
    }
}

/// A set of characters. A malformed one may be long, and others may begin with it.
struct Characters {
    /// First one for each byte that a character can begin with. Then 64 for each beginning of a
    /// longer one: one for each byte that can come next.
    branches: Vec<Branch>,
}

/// Where some bytes lead.
#[derive(Clone, Copy, Default)]
struct Branch {
    /// The place in the set of the character that they are, from 1 on; 0 if they are none.
    place: u32,
    /// Where the branches of the next byte begin; 0 if no character goes on.
    next: u32,
}

impl Characters {
    /// Those of a text, which ends with a NUL. As in SQLite, all bytes that can continue a
    /// character of several bytes belong to it.
    fn of(text: &[u8]) -> Self {
        let mut branches = vec![Branch::default(); 256];
        let mut places = 1..;
        let mut rest = text.split(|byte| *byte == 0).next().unwrap_or_default();
        while let Some((first, others)) = rest.split_first() {
            let tail = others.iter().take_while(|byte| continues(byte));
            let (tail, others) = others.split_at(if *first >= 0xc0 { tail.count() } else { 0 });
            let mut at = usize::from(*first);
            for byte in tail {
                if branches[at].next == 0 {
                    branches[at].next = branches.len() as u32;
                    branches.resize(branches.len() + 64, Branch::default());
                }
                at = branches[at].next as usize + usize::from(byte & 0x3f);
            }
            let place = places.next().unwrap_or(u32::MAX);
            if branches[at].place == 0 {
                branches[at].place = place;
            }
            rest = others;
        }
        Self { branches }
    }

    /// Those that a text begins with, the shortest first: their places in the set, and lengths.
    fn at_start_of(&self, text: &[u8]) -> impl Iterator<Item = (u32, usize)> {
        let mut next = 0;
        let beginnings = text.iter().zip(1..).map_while(move |(byte, length)| {
            let at = match length {
                1 => usize::from(*byte),
                _ if next == 0 || !continues(byte) => return None,
                _ => next as usize + usize::from(byte & 0x3f),
            };
            let branch = self.branches[at];
            next = branch.next;
            Some((branch.place, length))
        });
        beginnings.filter(|(place, _)| *place > 0)
    }

    /// Whether a byte is one of them, and nothing else can be that has it in it.
    fn includes_ascii(&self, byte: &u8) -> bool {
        byte.is_ascii() && self.branches[usize::from(*byte)].place > 0
    }

    /// A text without those at its start. Of several that fit, the first one in the set goes.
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

    /// The same at its end.
    fn trim_end<'all>(&self, mut text: &'all [u8]) -> &'all [u8] {
        let mut beginnings = Vec::new();
        while let Some(last) = text.iter().rposition(|byte| !self.includes_ascii(byte)) {
            text = &text[..=last];
            let start = text.iter().rposition(|byte| !continues(byte)).unwrap_or(0);
            beginnings.clear();
            beginnings.extend(self.at_start_of(&text[start..]));
            // One that fits is all that is left of this character, or its last byte.
            while text.len() > start {
                let length = text.len() - start;
                let rest = beginnings.pop_if(|(_, beginning)| *beginning == length);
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

    /// SQLite gives null where it has no memory for a copy, and would end the process if asked for
    /// its length.
    #[test]
    fn a_copy_that_there_is_no_memory_for_has_no_text() {
        // SAFETY: null is allowed.
        assert_eq!(unsafe { text(std::ptr::null_mut()) }, None);
    }

    /// Texts of few characters, so that they are found in each other; malformed ones, and those
    /// with a NUL, too.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let pieces = prop::sample::select(vec!["a", "b", "ab", "\u{e4}", "\u{20ac}", "\0"]);
        let whole = prop::collection::vec(pieces, 0..8).prop_map(|all| all.concat().into_bytes());
        let odd = prop::sample::select(vec![b'a', 0x80, 0x80, 0xa4, 0xc3, 0xe2]);
        let with_nul = prop::sample::select(vec![b'a', 0, 0x80, 0xc3]);
        prop_oneof![
            2 => whole,
            2 => prop::collection::vec(odd, 0..12),
            1 => prop::collection::vec(with_nul, 0..6),
        ]
    }

    /// How a value is given: as text, though it may be malformed, or as it is.
    fn argument() -> impl Strategy<Value = (&'static str, Value)> {
        prop_oneof![
            6 => bytes().prop_map(|bytes| ("CAST(? AS TEXT)", Value::Blob(bytes))),
            2 => bytes().prop_map(|bytes| ("?", Value::Blob(bytes))),
            1 => (-20_i64..20).prop_map(|number| ("?", Value::Integer(number))),
            1 => Just(("?", Value::Real(1.5))),
            1 => Just(("?", Value::Null)),
        ]
    }

    /// SQLite's own take hours for each of these.
    #[test]
    fn large_arguments_take_no_time_to_speak_of() {
        let connection = Connection::open_in_memory().unwrap();
        add(&connection, &Defined::default()).unwrap();
        let same = "b".repeat(4 << 20);
        let malformed = |continued| [&[0xc3][..], &vec![0x80; continued]].concat();
        // Characters of many lengths, each of which a text could begin or end with.
        let lengths: Vec<u8> = (1..350).flat_map(malformed).collect();
        let texts = [
            lengths.repeat(64),
            lengths,
            // One character, where each byte of the other text could begin.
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
            for (place, text) in (2..=statement.parameter_count()).zip(&texts) {
                statement.raw_bind_parameter(place, text).unwrap();
            }
            let mut rows = statement.raw_query();
            let found: i64 = rows.next().unwrap().unwrap().get(0).unwrap();
            assert_eq!(found, expected, "{sql}");
        }
    }

    #[test]
    fn trim_refuses_a_long_list_of_characters() {
        let connection = Connection::open_in_memory().unwrap();
        add(&connection, &Defined::default()).unwrap();
        let trim = |bytes: usize| {
            let call = "SELECT trim('b', ?)";
            connection.query_row(call, ["b".repeat(bytes)], |row| row.get::<_, String>(0))
        };
        assert_eq!(trim(TRIMMED_BYTES_MAX).unwrap(), "");
        let refused = trim(TRIMMED_BYTES_MAX + 1).unwrap_err();
        assert_eq!(
            refused.sqlite_error().unwrap().extended_code,
            ffi::SQLITE_TOOBIG
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn they_do_what_those_of_sqlite_do(
            function in prop::sample::select(vec!["instr", "replace", "ltrim", "rtrim", "trim"]),
            arguments in [argument(), argument(), argument()],
        ) {
            let count = if function == "replace" { 3 } else { 2 };
            let arguments = &arguments[..count];
            let said: Vec<&str> = arguments.iter().map(|(said, _)| *said).collect();
            let call = format!("{function}({})", said.join(", "));
            let sql = format!("SELECT typeof(x), CAST(x AS BLOB) FROM (SELECT {call} AS x)");
            let ask = |connection: &Connection| -> (String, Value) {
                let values = arguments.iter().map(|(_, value)| value);
                let row = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
                connection.query_row(&sql, rusqlite::params_from_iter(values), row).unwrap()
            };
            let [own, plain] = [(); 2].map(|()| Connection::open_in_memory().unwrap());
            add(&own, &Defined::default()).unwrap();
            prop_assert_eq!(ask(&own), ask(&plain));
        }
    }
}

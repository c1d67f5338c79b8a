//! Normalises a statement: removes its values, so that all its calls have the same text.

use std::ops::Range;

use crate::tokens::{all_tokens, first_token, is_blank, is_one_of, unquoted};

/// A normalised text ends with `...` once it is this long.
const BYTES_MAX: usize = 16 << 10;
/// How many quoted names of a statement are remembered, such as its aliases.
const NAMES_MAX: usize = 64;

/// No expression can follow these keywords, with the exceptions in [`Normaliser::is_name`].
const BEFORE_NAME: &[&str] = &[
    "AS",
    "FROM",
    "JOIN",
    "UPDATE",
    "SET",
    "TABLE",
    "INDEX",
    "VIEW",
    "TRIGGER",
    "COLUMN",
    "WITH",
    "EXISTS",
    "RECURSIVE",
    "REFERENCES",
];

/// The text of a valid statement without its comments, and with `?` for each literal and parameter.
/// Repeated items of an `IN` list and repeated rows of `VALUES` appear once.
///
/// SQLite takes an unknown name in double quotes for a string. So where an expression may stand,
/// such a token is kept only if `is_column` accepts its name.
pub fn normalise(sql: &str, is_column: impl Fn(&str) -> bool) -> String {
    let mut normaliser = Normaliser {
        out: String::with_capacity(sql.len().min(256)),
        ..Normaliser::default()
    };
    let mut follows_blank = false;
    for token in all_tokens(sql) {
        if is_blank(token) || token == "\0" || token == ";" && normaliser.out.is_empty() {
            follows_blank = true;
            continue;
        }
        if let Some(rest) = normaliser.hidden_rest(token) {
            normaliser.out.push_str(rest);
            break;
        }
        let is_value = if token.starts_with('"') {
            let rest = &sql[token.as_ptr().addr() - sql.as_ptr().addr() + token.len()..];
            !normaliser.is_name(token, rest) && !is_column(&unquoted(token))
        } else {
            is_literal(token) || normaliser.is_bare_value(token)
        };
        let token = if is_value { "?" } else { token };
        if normaliser.out.len() + token.len() > BYTES_MAX {
            normaliser.out.push_str("...");
            break;
        }
        normaliser.add(token, follows_blank);
        follows_blank = false;
    }
    let mut out = normaliser.out;
    out.truncate(out.trim_end_matches([';', ' ']).len());
    out
}

/// A hash of a statement without its strings, integers and comments. Statements with the same hash
/// and columns have the same normalised form, and it is much cheaper. `None` if the text has a `$`
/// outside quotes, which may or may not start a token.
pub fn fingerprint(sql: &str) -> Option<u64> {
    // FNV-1a.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let (mut bytes, mut is_in_word) = (sql.as_bytes().iter(), false);
    let mut hash = 0xcbf2_9ce4_8422_2325;
    while let Some(mut byte) = bytes.next().copied() {
        let rest = bytes.as_slice();
        match (byte, rest) {
            (b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.., _) => is_in_word = true,
            (b'0'..=b'9', _) if is_in_word => {}
            (b'0'..=b'9', _) => {
                let digits = rest.iter().take_while(|it| it.is_ascii_digit()).count();
                (byte, bytes) = (b'0', rest[digits..].iter());
            }
            (b'\'', _) => {
                bytes = rest[memchr::memchr(b'\'', rest)? + 1..].iter();
                is_in_word = false;
            }
            (b'$', _) => return None,
            (b'"' | b'`' | b'[' | b':' | b'@' | b'#', _)
            | (b'-', [b'-', ..])
            | (b'/', [b'*', ..]) => {
                let (token, _) = first_token(&sql[sql.len() - rest.len() - 1..])?;
                (bytes, is_in_word) = (rest[token.len() - 1..].iter(), false);
                let kept = if is_blank(token) { "/**/" } else { token };
                hash = kept.bytes().fold(hash, mix);
                continue;
            }
            _ => is_in_word = false,
        }
        hash = mix(hash, byte);
    }
    Some(hash)
}

/// Whether a token is a string, a BLOB, a number or a parameter.
fn is_literal(token: &str) -> bool {
    matches!(
        token.as_bytes(),
        [b'\'' | b'0'..=b'9' | b'?' | b':' | b'@' | b'$' | b'#', ..]
            | [b'.', _, ..]
            | [b'x' | b'X', b'\'', ..]
    )
}

/// Whether a token is punctuation that an operand follows.
fn is_operator(token: &str) -> bool {
    let first = token.as_bytes().first();
    first.is_some_and(|first| b"(,=<>!+-*/%|&~".contains(first))
}

/// The kind of a statement, as far as it has values that look like names.
#[derive(Clone, Copy, Default, PartialEq)]
enum Kind {
    #[default]
    Unknown,
    Pragma,
    Create,
    VirtualTable,
    Attach,
    Vacuum,
    /// SAVEPOINT, RELEASE or ROLLBACK. Applications generate the names of savepoints.
    Savepoint,
    Other,
}

/// The kind of a list whose repeated items are omitted.
#[derive(Clone, Copy, Default, PartialEq)]
enum List {
    #[default]
    None,
    In,
    Values,
}

/// The statement itself, or the inside of a pair of parentheses.
#[derive(Default)]
struct Group {
    list: List,
    /// Where the list's current item and its previous one are in the output.
    item_start: usize,
    previous_item: Range<usize>,
}

#[derive(Default)]
struct Normaliser<'a> {
    out: String,
    kind: Kind,
    group: Group,
    outer_groups: Vec<Group>,
    /// The last two tokens of the output.
    last: &'a str,
    before_last: &'a str,
    /// Whether this is the table of an INSERT, or its list of columns.
    is_in_target: bool,
    names: Vec<&'a str>,
}

impl<'a> Normaliser<'a> {
    /// The replacement for the rest of the statement from this token on, if any word there may be a
    /// value.
    fn hidden_rest(&mut self, token: &str) -> Option<&'static str> {
        let is = |keyword: &str| token.eq_ignore_ascii_case(keyword);
        match self.kind {
            Kind::Other => {}
            Kind::Unknown if is_one_of(token, &["EXPLAIN", "QUERY", "PLAN"]) => {}
            Kind::Unknown if is("PRAGMA") => self.kind = Kind::Pragma,
            Kind::Unknown if is("CREATE") => self.kind = Kind::Create,
            Kind::Unknown if is("ATTACH") => self.kind = Kind::Attach,
            Kind::Unknown if is("VACUUM") => self.kind = Kind::Vacuum,
            Kind::Unknown if is_one_of(token, &["SAVEPOINT", "RELEASE", "ROLLBACK"]) => {
                self.kind = Kind::Savepoint;
            }
            Kind::Create if is("VIRTUAL") => self.kind = Kind::VirtualTable,
            Kind::Unknown | Kind::Create => self.kind = Kind::Other,
            Kind::Pragma if token.starts_with('=') => return Some(" = ?"),
            Kind::Pragma | Kind::VirtualTable if token == "(" => return Some("(?)"),
            Kind::Attach => return Some(" ?"),
            Kind::Vacuum if is("INTO") => return Some(" INTO ?"),
            Kind::Savepoint if !is_one_of(token, &["SAVEPOINT", "TRANSACTION", "TO", ";"]) => {
                return Some(" ?");
            }
            Kind::Pragma | Kind::VirtualTable | Kind::Vacuum | Kind::Savepoint => {}
        }
        None
    }

    /// Whether a token in double quotes cannot be a string. `rest` is the text after it.
    fn is_name(&mut self, token: &'a str, rest: &str) -> bool {
        let is_qualifier = match rest.trim_ascii_start().as_bytes() {
            [b'.', b'0'..=b'9', ..] => false,
            rest => matches!(rest, [b'.' | b'(', ..]),
        };
        if is_qualifier || self.last == "." || self.is_in_target || self.names.contains(&token) {
            return !self.last.eq_ignore_ascii_case("DEFAULT");
        }
        let is_comparison = self.before_last.eq_ignore_ascii_case("DISTINCT");
        let is_name = is_one_of(self.last, BEFORE_NAME) && !is_comparison;
        if is_name && self.names.len() < NAMES_MAX {
            self.names.push(token);
        }
        is_name
    }

    /// Whether a token that is no literal is a value all the same.
    fn is_bare_value(&self, token: &str) -> bool {
        if self.last.eq_ignore_ascii_case("DEFAULT") {
            // SQLite takes a name for a string here.
            return !is_one_of(token, &["VALUES", "ON", "NULL"])
                && !is_operator(token)
                && !matches!(token, ")" | ";");
        }
        if is_one_of(token, &["TRUE", "FALSE"]) {
            !is_one_of(self.last, &["IS", "NOT"])
        } else {
            token.eq_ignore_ascii_case("NULL") && is_operator(self.last)
        }
    }

    fn add(&mut self, token: &'a str, follows_blank: bool) {
        let is_signed =
            token == "?" && matches!(self.last, "-" | "+") && is_operator(self.before_last);
        if is_signed {
            self.out.pop();
        } else if self.last == ","
            || follows_blank && !matches!(self.last, "" | "(") && !matches!(token, ")" | ",")
            || token == "(" && is_one_of(self.last, &["IN", "VALUES"])
        {
            self.out.push(' ');
        }
        match token {
            "(" => self.open_group(),
            ")" => self.close_group(),
            "," => {
                if self.group.list == List::In {
                    self.end_item();
                }
                self.out.push(',');
                self.group.item_start = self.out.len() + " ".len();
            }
            _ => {
                self.out.push_str(token);
                self.note_word(token);
            }
        }
        (self.before_last, self.last) = (self.last, token);
    }

    fn note_word(&mut self, token: &str) {
        if token.eq_ignore_ascii_case("VALUES") {
            self.is_in_target = false;
            self.group = Group {
                list: List::Values,
                item_start: self.out.len() + " ".len(),
                previous_item: 0..0,
            };
        } else if is_one_of(token, &["SELECT", "WITH", "DEFAULT"]) {
            self.is_in_target = false;
            self.group.list = List::None;
        } else if self.group.list == List::Values {
            self.group.list = List::None;
        } else if token.eq_ignore_ascii_case("INTO") {
            self.is_in_target = true;
        }
    }

    fn open_group(&mut self) {
        self.out.push('(');
        let inner = Group {
            list: if self.last.eq_ignore_ascii_case("IN") {
                List::In
            } else {
                List::None
            },
            item_start: self.out.len(),
            previous_item: 0..0,
        };
        (self.outer_groups).push(std::mem::replace(&mut self.group, inner));
    }

    fn close_group(&mut self) {
        if self.group.list == List::In {
            self.end_item();
        }
        self.out.push(')');
        self.group = self.outer_groups.pop().unwrap_or_default();
        if self.group.list == List::Values {
            self.end_item();
        }
    }

    /// Removes the list's last item, if it repeats the previous one.
    fn end_item(&mut self) {
        let (item, previous) = (
            self.group.item_start..self.out.len(),
            &self.group.previous_item,
        );
        let text = |range: &Range<usize>| self.out.get(range.clone());
        if !previous.is_empty() && text(&item) == text(previous) && text(&item).is_some() {
            self.out.truncate(previous.end);
        } else {
            self.group.previous_item = item;
        }
    }
}

/// Asserts that the normalised form of any text is bounded, that no string survives in it, and
/// that it agrees with the fingerprint.
#[cfg(any(test, feature = "fuzzing"))]
pub fn assert_hides_strings(sql: &str) {
    const SECRET: &str = "'\u{1f511}'";
    let is_string = |token: &str| token.starts_with('\'');
    let replaced = all_tokens(sql).map(|token| if is_string(token) { SECRET } else { token });
    let replaced: String = replaced.collect();
    assert!(normalise(sql, |_| true).len() <= BYTES_MAX + 16);
    for other in [&replaced, &sql.replace('1', "23")] {
        if fingerprint(sql).is_some() && fingerprint(sql) == fingerprint(other) {
            assert_eq!(normalise(sql, |_| true), normalise(other, |_| true));
        }
    }
    if !sql.contains('\u{1f511}') {
        let normalised = normalise(&replaced, |_| true);
        assert!(!normalised.contains('\u{1f511}'), "{normalised}");
    }
}

#[cfg(test)]
mod tests;

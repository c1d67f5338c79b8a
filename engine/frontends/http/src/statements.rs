//! Parses the statements of a request body: an array of strings, and of arrays that start with one.
//!
//! Values are parsed from their raw JSON text. serde_json's own conversions reject two things that
//! clients send: numbers that overflow to infinity, and unpaired surrogates.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Formatter};
use std::sync::Arc;

use ringlite_sql::memory::{Exhausted, Reservation};
use ringlite_types::{BatchStatement, Value};
use serde::de::{self, Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The limit on statements and parameters in a body. Each takes more memory than its JSON text.
const ITEMS_MAX: usize = 1_000_000;
/// The memory of a statement or parameter apart from its text. A statement's includes its result.
const ITEM_BYTES: usize = 144;

const INVALID: Rejection = Rejection::Invalid("invalid request");
pub(super) const NO_STATEMENTS: Rejection = Rejection::Invalid("no statements");

/// Why a body is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The message is rqlite's, where it has one.
    Invalid(&'static str),
    Memory(Exhausted),
}

/// Statements and the memory that they take.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    pub(super) statements: Arc<[BatchStatement]>,
    pub(super) memory: Reservation,
}

/// Parses a JSON body.
pub(super) fn read(body: &[u8]) -> Result<Parsed, Rejection> {
    let mut parser = Parser {
        body_bytes: body.len(),
        ..Parser::default()
    };
    let body: &RawValue =
        serde_json::from_slice(body).map_err(|_| Rejection::Invalid("invalid JSON body"))?;
    let mut statements = Vec::new();
    for_each(body, b'[', |_, item| {
        let statement = parser.statement(item)?;
        // Empty ones have no result.
        if !statement.sql.is_empty() {
            statements.push(statement);
        }
        Ok(())
    })?;
    if parser.items == 0 {
        return Err(NO_STATEMENTS);
    }
    Ok(Parsed {
        statements: statements.into(),
        memory: parser.memory,
    })
}

/// One statement without parameters.
pub(super) fn text(sql: &[u8]) -> Result<Parsed, Rejection> {
    let sql = std::str::from_utf8(sql).map_err(|_| Rejection::Invalid("the SQL is not UTF-8"))?;
    let memory = Reservation::new(ITEM_BYTES + sql.len())
        .map_err(|it| Rejection::Memory(it.for_request_of(ITEM_BYTES + 2 * sql.len())))?;
    let statement = BatchStatement {
        sql: sql.into(),
        ..BatchStatement::default()
    };
    let statements = [statement].into();
    Ok(Parsed { statements, memory })
}

#[derive(Default)]
struct Parser {
    /// The body has a reservation of its own.
    body_bytes: usize,
    items: usize,
    memory: Reservation,
}

impl Parser {
    fn count(&mut self) -> Result<(), Rejection> {
        self.items += 1;
        if self.items > ITEMS_MAX {
            let limit = "more than 1000000 statements and parameters: split the request";
            return Err(Rejection::Invalid(limit));
        }
        self.reserve(ITEM_BYTES)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Rejection> {
        self.memory
            .grow(bytes)
            .map_err(|it| self.rejection(it, bytes))
    }

    /// Why the request cannot have `bytes` more.
    fn rejection(&self, exhausted: Exhausted, bytes: usize) -> Rejection {
        Rejection::Memory(exhausted.for_request_of(self.body_bytes + self.memory.bytes() + bytes))
    }

    fn statement(&mut self, json: &RawValue) -> Result<BatchStatement, Rejection> {
        self.count()?;
        let (mut sql, mut parameters, mut named) = (None, Vec::new(), Vec::new());
        let mut add = |_, item: &RawValue| {
            if sql.is_none() {
                sql = Some(self.string(item, |sql| Arc::from(sql))?);
            } else if item.get().starts_with('{') {
                named.extend(self.named(item)?);
            } else {
                parameters.push(self.value(item)?);
            }
            Ok(())
        };
        if json.get().starts_with('[') {
            for_each(json, b'[', add)?;
        } else {
            add(None, json)?;
        }
        Ok(BatchStatement {
            sql: sql.ok_or(INVALID)?,
            parameters,
            named,
            required_changes: None,
        })
    }

    fn named(&mut self, json: &RawValue) -> Result<BTreeMap<String, Value>, Rejection> {
        // Names are copied once, and values once more when they are bound.
        self.reserve(json.get().len())?;
        let mut named = BTreeMap::new();
        for_each(json, b'{', |name, value| {
            named.insert(name.unwrap_or_default(), self.value(value)?);
            Ok(())
        })?;
        Ok(named)
    }

    fn value(&mut self, json: &RawValue) -> Result<Value, Rejection> {
        self.count()?;
        let text = json.get();
        match text.as_bytes()[0] {
            b'n' => Ok(Value::Null),
            b't' => Ok(Value::Integer(1)),
            b'f' => Ok(Value::Integer(0)),
            b'"' => self.string(json, |text| {
                blob(text).map_or_else(|| Value::Text(text.to_owned()), Value::Blob)
            }),
            b'[' => {
                self.reserve(text.len())?;
                let wrong = Rejection::Invalid("unsupported type: array items must be 0 to 255");
                serde_json::from_str(text).map(Value::Blob).or(Err(wrong))
            }
            b'{' => Err(Rejection::Invalid(
                "unsupported type: a named parameter cannot be an object",
            )),
            _ => match text.parse() {
                // Go writes the negative zero without a point.
                Ok(integer) if text != "-0" => Ok(Value::Integer(integer)),
                _ => text.parse().map(Value::Real).or(Err(INVALID)),
            },
        }
    }

    /// Unescapes a string, and passes it to `keep`.
    fn string<T>(&mut self, json: &RawValue, keep: impl FnOnce(&str) -> T) -> Result<T, Rejection> {
        let quoted = json.get();
        let content = quoted.strip_prefix('"').and_then(|at| at.strip_suffix('"'));
        let content = content.ok_or(INVALID)?;
        self.reserve(content.len())?;
        if !content.contains('\\') {
            return Ok(keep(content));
        }
        let _scratch =
            Reservation::new(content.len()).map_err(|it| self.rejection(it, content.len()))?;
        let mut parser = serde_json::Deserializer::from_str(quoted);
        parser.deserialize_bytes(Unescaped(keep)).or(Err(INVALID))
    }
}

/// Visits a string as bytes, in which serde_json encodes an unpaired surrogate like a character.
struct Unescaped<F>(F);

impl<T, F: FnOnce(&str) -> T> Visitor<'_> for Unescaped<F> {
    type Value = T;

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("a string")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<T, E> {
        /// The first of a surrogate's three bytes, each of which is an invalid sequence.
        const SURROGATE: u8 = 0xed;
        let text = std::str::from_utf8(bytes).map_or_else(
            |_| {
                // As in rqlite, each becomes one U+FFFD.
                let parts = bytes.utf8_chunks().flat_map(|at| match at.invalid() {
                    [SURROGATE, ..] => [at.valid(), "\u{fffd}"],
                    _ => [at.valid(), ""],
                });
                Cow::Owned(parts.collect())
            },
            Cow::Borrowed,
        );
        Ok(self.0(&text))
    }
}

/// Calls `each` with the items of an array, or with the keys and values of an object. `open` is the
/// bracket that `json` must start with.
fn for_each<'a>(
    json: &'a RawValue,
    open: u8,
    each: impl FnMut(Option<String>, &'a RawValue) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    if json.get().as_bytes()[0] != open {
        return Err(INVALID);
    }
    let mut rejection = INVALID;
    let items = Items(each, &mut rejection);
    let visited = serde_json::Deserializer::from_str(json.get()).deserialize_any(items);
    visited.or(Err(rejection))
}

/// The callback of [`for_each`], and the place for its error.
struct Items<'r, F>(F, &'r mut Rejection);

impl<'a, F: FnMut(Option<String>, &'a RawValue) -> Result<(), Rejection>> Items<'_, F> {
    fn visit<E: de::Error>(&mut self, key: Option<String>, item: &'a RawValue) -> Result<(), E> {
        self.0(key, item).map_err(|rejection| {
            *self.1 = rejection;
            E::custom("rejected")
        })
    }
}

impl<'a, F> Visitor<'a> for Items<'_, F>
where
    F: FnMut(Option<String>, &'a RawValue) -> Result<(), Rejection>,
{
    type Value = ();

    fn expecting(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.visit(None, item)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some((key, item)) = items.next_entry()? {
            self.visit(Some(key), item)?;
        }
        Ok(())
    }
}

/// The bytes of `x'0a0b'`.
fn blob(text: &str) -> Option<Vec<u8>> {
    let text = text.trim();
    let digits = text
        .strip_prefix(['x', 'X'])?
        .strip_prefix('\'')?
        .strip_suffix('\'')?;
    data_encoding::HEXLOWER_PERMISSIVE
        .decode(digits.as_bytes())
        .ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parameter_types_match_rqlite() {
        let body = r#"["SELECT 1", "", ["INSERT INTO t VALUES (?, ?, ?, ?, ?, ?, ?)", 1, 1.5, true,
            null, "x'0A'", [1, 255], "x'0"], ["SELECT :a", {"a": 18446744073709551615}]]"#;
        let statements = read(body.as_bytes()).unwrap().statements;
        let parameters = [
            Value::Integer(1),
            Value::Real(1.5),
            Value::Integer(1),
            Value::Null,
            Value::Blob(vec![10]),
            Value::Blob(vec![1, 255]),
            Value::Text("x'0".into()),
        ];
        assert_eq!(statements.len(), 3);
        assert_eq!(statements[1].parameters, parameters);
        let large = Value::Real(18_446_744_073_709_551_615.0);
        assert_eq!(statements[2].named, [("a".to_owned(), large)]);
    }

    fn parameter(json: &str) -> Value {
        let parsed = read(format!("[[\"SELECT ?\", {json} ]]").as_bytes());
        parsed.unwrap().statements[0].parameters[0].clone()
    }

    #[test]
    fn infinities_and_unpaired_surrogates_are_accepted() {
        assert_eq!(parameter("-9e999"), Value::Real(f64::NEG_INFINITY));
        let text = parameter(r#""a\ud83db\ude00\ud83d\ude00\u0000\ud83d""#);
        assert_eq!(text, Value::Text("a\u{fffd}b\u{fffd}😀\0\u{fffd}".into()));
    }

    #[test]
    fn invalid_bodies_get_rqlite_messages() {
        for (body, expected) in [
            ("", "invalid JSON body"),
            ("[\"a\"", "invalid JSON body"),
            ("{}", "invalid request"),
            ("[1]", "invalid request"),
            ("[[]]", "invalid request"),
            ("[[1]]", "invalid request"),
            ("[]", "no statements"),
            (&"[".repeat(100_000), "invalid JSON body"),
            (
                "[[\"a\", {\"b\": {}}]]",
                "unsupported type: a named parameter cannot be an object",
            ),
            (
                "[[\"a\", [256]]]",
                "unsupported type: array items must be 0 to 255",
            ),
            (
                &format!("[[\"a\"{}]]", ",1".repeat(ITEMS_MAX)),
                "more than 1000000 statements and parameters: split the request",
            ),
        ] {
            let rejection = read(body.as_bytes()).unwrap_err();
            assert_eq!(rejection, Rejection::Invalid(expected), "{body:.20}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bodies_do_not_panic(body in prop::collection::vec(any::<u8>(), 0..200)) {
            drop(read(&body));
        }

        #[test]
        fn strings_round_trip(text in "[^xX].*") {
            let body = serde_json::json!([["SELECT ?", text]]).to_string();
            let statements = read(body.as_bytes()).unwrap().statements;
            prop_assert_eq!(&statements[0].parameters, &[Value::Text(text)]);
        }

        #[test]
        fn any_number_keeps_its_bits(real in any::<f64>(), integer in any::<i64>()) {
            prop_assert_eq!(parameter(&integer.to_string()), Value::Integer(integer));
            let parsed = parameter(&format!("{real:?}"));
            prop_assert!(matches!(parsed, Value::Real(at) if at.to_bits() == real.to_bits()));
        }
    }
}

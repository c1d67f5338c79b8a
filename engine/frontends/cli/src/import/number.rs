//! Parses numbers in the formats of different locales and spreadsheets.

use std::borrow::Cow;

use ringlite_types::Value;

/// A unit has at most so many characters.
const UNIT_CHARACTERS_MAX: usize = 6;

/// So many digits behind a plus are a telephone's.
const TELEPHONE_DIGITS_MIN: usize = 7;

/// A real with more digits before its point has lost some.
const WHOLE_DIGITS_MAX: usize = 16;

/// The number with the most letters.
const INFINITY: &str = "infinity";

const CURRENCIES: [char; 5] = ['$', '€', '£', '¥', '₹'];

/// What stands between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mark {
    Point,
    Comma,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Number {
    /// An integer or a real.
    pub(super) value: Value,
    pub(super) form: Form,
}

/// How surely a cell means its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    /// It has a leading zero, or is a telephone's: as a number it would lose something.
    Code,
    /// It has more digits than a number may.
    TooLong,
    /// It has a unit, which may be none: brackets, a minus behind it, blanks between thousands.
    Dressed(String),
}

/// The number that a cell without blanks around it is, if it is one.
pub(super) fn read(cell: &str, mark: Mark) -> Option<Number> {
    if cell.len() > 400 {
        return None;
    }
    read_common(cell, mark).unwrap_or_else(|| read_any(cell, mark))
}

/// What [`read_any`] gives for the cells that most files have, in a fraction of its time.
fn read_common(cell: &str, mark: Mark) -> Option<Option<Number>> {
    let unsigned = cell.strip_prefix('-').unwrap_or(cell).as_bytes();
    let digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit());
    let (whole, rest) = unsigned.split_at(digits.count());
    let is_plain = matches!(whole, [b'1'..=b'9', ..] | [b'0']) && whole.len() <= WHOLE_DIGITS_MAX;
    let value = match rest {
        [] if is_plain => Value::Integer(cell.parse().ok()?),
        [b'.', fraction @ ..] if is_plain && fraction.iter().all(u8::is_ascii_digit) => {
            match (mark, fraction.len()) {
                (Mark::Point, 1..) => Value::Real(cell.parse().ok()?),
                // The point may separate thousands.
                (Mark::Comma, 3) => return None,
                _ => return Some(None),
            }
        }
        _ => {
            let mut letters = rest.iter().filter(|byte| byte.is_ascii_alphabetic());
            let is_word = cell.starts_with(char::is_alphabetic) && !is_infinity(cell);
            return (is_word || letters.nth(INFINITY.len()).is_some()).then_some(None);
        }
    };
    let form = Form::Plain;
    Some(Some(Number { value, form }))
}

fn is_infinity(text: &str) -> bool {
    text.eq_ignore_ascii_case("inf") || text.eq_ignore_ascii_case(INFINITY)
}

fn read_any(cell: &str, mark: Mark) -> Option<Number> {
    let cell = narrow(cell);
    let bracketed = cell
        .strip_prefix('(')
        .and_then(|rest| rest.strip_suffix(')'));
    let (sign, rest) = split_off(bracketed.unwrap_or(&cell), &['-', '+']);
    let (currency, rest) = split_off(rest, &CURRENCIES);
    let (inner_sign, rest) = match currency {
        "" => ("", rest),
        _ => split_off(rest.trim_start(), &['-']),
    };
    let (digits, behind) = split_digits(rest);
    let (last_sign, unit) = match behind.trim_start() {
        "-" => ("-", ""),
        unit => ("", unit),
    };
    let signs = [bracketed.map_or("", |_| "-"), sign, inner_sign, last_sign].concat();
    if digits.is_empty() {
        let value = format!("{signs}inf")
            .parse()
            .ok()
            .filter(|_| is_infinity(rest))?;
        return Some(Number {
            value: Value::Real(value),
            form: Form::Plain,
        });
    }
    let is_of_unit = |c: char| c.is_alphabetic() || "%‰°²³/".contains(c) || CURRENCIES.contains(&c);
    if unit.chars().count() > UNIT_CHARACTERS_MAX || !unit.chars().all(is_of_unit) {
        return None;
    }
    let (plain, has_bare_blanks) = without_groups(digits, mark)?;
    let is_whole = plain.bytes().all(|byte| byte.is_ascii_digit());
    let signed = signs + &plain;
    let value = match signed.parse() {
        Ok(integer) => Value::Integer(integer),
        Err(_) => Value::Real(signed.parse().ok().filter(|real: &f64| real.is_finite())?),
    };
    let is_dressed = bracketed.is_some() || !last_sign.is_empty() || has_bare_blanks;
    let form = match plain.as_bytes() {
        _ if is_whole && matches!(value, Value::Real(_)) => Form::TooLong,
        _ if plain
            .find('.')
            .is_some_and(|digits| digits > WHOLE_DIGITS_MAX) =>
        {
            Form::TooLong
        }
        [b'0', b'0'..=b'9', ..] => Form::Code,
        _ if is_whole && sign == "+" && plain.len() >= TELEPHONE_DIGITS_MIN => Form::Code,
        _ if is_dressed || !currency.is_empty() || !unit.is_empty() => {
            Form::Dressed([currency, unit].concat())
        }
        _ => Form::Plain,
    };
    Some(Number { value, form })
}

/// With the ASCII for what typesetters and keyboards of East Asia write. A space that does not
/// break becomes the apostrophe that the Swiss have between thousands.
fn narrow(cell: &str) -> Cow<'_, str> {
    let narrow = |c| match c {
        '\u{2212}' => '-',
        '\u{a0}' | '\u{202f}' | '\u{2009}' | '’' => '\'',
        '\u{ff01}'..='\u{ff5e}' => char::from((u32::from(c) - 0xfee0) as u8),
        _ => c,
    };
    if cell.is_ascii() {
        cell.into()
    } else {
        cell.chars().map(narrow).collect::<String>().into()
    }
}

/// The first character if it is one of these, and the rest.
fn split_off<'a>(text: &'a str, firsts: &[char]) -> (&'a str, &'a str) {
    let rest = text.strip_prefix(firsts).unwrap_or(text);
    text.split_at(text.len() - rest.len())
}

/// The digits with what stands between them and their exponent, and the rest.
fn split_digits(text: &str) -> (&str, &str) {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || ".,' ".contains(c));
    let digits = text[..text.len() - rest.len()].trim_end_matches(['\'', ' ']);
    if let Some(exponent) = text[digits.len()..].strip_prefix(['e', 'E']) {
        let (_, exponent) = split_off(exponent, &['-', '+']);
        let rest = exponent.trim_start_matches(|c: char| c.is_ascii_digit());
        if rest.len() < exponent.len() {
            return text.split_at(text.len() - rest.len());
        }
    }
    match rest {
        "" => (text, rest),
        _ => (digits, rest),
    }
}

/// The digits as Rust reads them, and whether nothing but blanks between thousands says that they
/// are one number.
fn without_groups(digits: &str, mark: Mark) -> Option<(Cow<'_, str>, bool)> {
    let (decimal, between) = match mark {
        Mark::Point => ('.', [',', '\'', ' ']),
        Mark::Comma => (',', ['.', '\'', ' ']),
    };
    let (whole, rest) = digits.split_at(digits.find([decimal, 'e', 'E']).unwrap_or(digits.len()));
    // `1.` is a place in a list.
    if rest.contains(between) || rest.ends_with(decimal) {
        return None;
    }
    let Some(between) = whole.chars().find(|c| between.contains(c)) else {
        let plain = if rest.starts_with(',') {
            digits.replace(',', ".").into()
        } else {
            digits.into()
        };
        return Some((plain, false));
    };
    let groups: Vec<_> = whole.split(between).collect();
    let [first, middle @ .., last] = groups.as_slice() else {
        return None;
    };
    // India has groups of two before the last one.
    let fits = |group: &&str| group.len() == 3 || (group.len() == 2 && between == ',');
    let is_grouped = (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && middle.iter().all(fits)
        && last.len() == 3
        // An address of IPv4.
        && !(between == '.' && groups.len() == 4 && rest.is_empty());
    let plain = groups.concat() + &rest.replace(',', ".");
    let is_whole = groups.concat().bytes().all(|byte| byte.is_ascii_digit());
    (is_grouped && is_whole).then_some((plain.into(), between == ' ' && rest.is_empty()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn told(cell: &str, mark: Mark) -> String {
        read(cell, mark).map_or("-".into(), |at| format!("{:?} {:?}", at.value, at.form))
    }

    #[test]
    fn numbers_are_read_as_people_write_them() {
        for (cell, with_point, with_comma) in [
            ("-12", "Integer(-12) Plain", "Integer(-12) Plain"),
            ("1,234", "Integer(1234) Plain", "Real(1.234) Plain"),
            ("1.234,5", "-", "Real(1234.5) Plain"),
            ("12,34,567.5", "Real(1234567.5) Plain", "-"),
            ("0,125", "-", "Real(0.125) Plain"),
            ("1\u{a0}234,5\u{a0}€", "-", "Real(1234.5) Dressed(\"€\")"),
            ("\u{2212}１.5E+3", "Real(-1500.0) Plain", "-"),
            ("($1,000.50)", "Real(-1000.5) Dressed(\"$\")", "-"),
            ("2.5-", "Real(-2.5) Dressed(\"\")", "-"),
            ("-Inf", "Real(-inf) Plain", "Real(-inf) Plain"),
        ] {
            assert_eq!(told(cell, Mark::Point), with_point, "{cell}");
            assert_eq!(told(cell, Mark::Comma), with_comma, "{cell}");
        }
    }

    #[test]
    fn what_only_has_digits_is_no_plain_number() {
        for (cell, expected) in [
            ("01234", "Integer(1234) Code"),
            ("+4930123456", "Integer(4930123456) Code"),
            ("10000000000000000000", "Real(1e19) TooLong"),
            ("555 123 456", "Integer(555123456) Dressed(\"\")"),
            ("12 EUR", "Integer(12) Dressed(\"EUR\")"),
        ] {
            assert_eq!(told(cell, Mark::Point), expected, "{cell}");
        }
        for cell in [
            "1.2.3",
            "2024-01-02",
            "1e999",
            "--1",
            "-",
            ".",
            "1.",
            "NaN",
            "12:30",
            "5'",
        ] {
            assert_eq!(read(cell, Mark::Point), None, "{cell}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 5_000,
            rng_seed: RngSeed::Fixed(1),
            ..Default::default()
        })]
        #[test]
        fn the_shortcut_changes_nothing(
            cell in "-?([0-9]{0,4}|[0-9]{15,18})([.,][0-9]{0,4})?(e1)?([a-z ]{0,10}|inf|Infinity)"
        ) {
            for mark in [Mark::Point, Mark::Comma] {
                prop_assert_eq!(read(&cell, mark), read_any(&cell, mark));
            }
        }

        #[test]
        fn what_we_print_is_read_again(integer: i64, real in prop::num::f64::NORMAL) {
            let value = |cell: String, mark| read(&cell, mark).map(|number| number.value);
            prop_assert_eq!(value(integer.to_string(), Mark::Comma), Some(Value::Integer(integer)));
            let text = format!("{real:?}");
            prop_assert_eq!(value(text.replace('.', ","), Mark::Comma), Some(Value::Real(real)));
            prop_assert_eq!(value(text, Mark::Point), Some(Value::Real(real)));
        }
    }
}

//! Tests through the public tables. Those with named zones need the system's tzdata.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::Argument::{Blob, Integer, Null, Real, Text};
use crate::{AGGREGATES, Argument, Error, Limits, Output, Result, SCALARS, Scalar};

const LIMITS: Limits = Limits {
    result_bytes_max: 1000,
};

fn scalar(name: &str) -> &'static Scalar {
    SCALARS.iter().find(|scalar| scalar.name == name).unwrap()
}

/// Parses `NULL`, a number, a BLOB after `b:`, or otherwise a string.
fn argument(text: &str) -> Argument<'_> {
    let number = text.parse().map(Integer).or(text.parse().map(Real));
    match (text, text.strip_prefix("b:")) {
        ("NULL", _) => Null,
        (_, Some(bytes)) => Blob(bytes.as_bytes()),
        _ => number.unwrap_or(Text(text.as_bytes())),
    }
}

fn assert_result(result: Result<Output>, expected: &str, case: &str) {
    let actual = match result {
        Ok(Output::Null) => "NULL".to_owned(),
        Ok(Output::Integer(integer)) => integer.to_string(),
        Ok(Output::Real(real)) => format!("{real:?}"),
        Ok(Output::Text(text)) => format!("'{text}'"),
        Ok(Output::Blob(bytes)) => format!("b:{}", bytes.escape_ascii()),
        Err(error) => match expected.strip_prefix('!') {
            Some(part) if error.to_string().contains(part) => return,
            _ => panic!("{case}: {error}"),
        },
    };
    assert_eq!(actual, expected, "{case}");
}

/// Each line is `name|argument|... => result`. A result after `!` is part of an error message.
fn check(prefix: &str, table: &str) {
    for case in table.trim().lines() {
        let (call, expected) = case.trim().split_once(" => ").unwrap();
        let mut fields = call.split('|');
        let name = format!("{prefix}{}", fields.next().unwrap());
        let arguments: Vec<_> = fields.map(argument).collect();
        let result = match AGGREGATES.iter().find(|aggregate| aggregate.name == name) {
            Some(aggregate) => {
                let mut state = (aggregate.start)();
                let steps = arguments
                    .chunks(aggregate.arguments as usize)
                    .try_for_each(|row| state.step(row));
                steps.and_then(|()| state.finish())
            }
            None => (scalar(&name).call)(&arguments, &LIMITS),
        };
        assert_result(result, expected, case);
    }
}

#[test]
fn fields_are_extracted_and_truncated() {
    let table = "
        date_extract|iso_year|2021-01-03 => 2020
        date_extract|week|2021-01-03 => 53
        date_extract|week_day|2021-01-03 => 1
        date_extract|iso_week_day|2021-01-03 => 7
        date_extract|quarter|2021-09-30 => 3
        date_extract|year|2021-02-29 => NULL
        date_extract|year|NULL => NULL
        date_extract|era|2021-01-03 => !invalid argument 'era'
        time_extract|microsecond|01:02:03.45 => 450000
        date_trunc|week|0001-01-07|NULL|NULL => '0001-01-01'
        date_trunc|quarter|2021-12-31 23:00:00|NULL|NULL => '2021-10-01'
        datetime_trunc|minute|2021-12-31 23:58:59.5+02:00|UTC|UTC => '2021-12-31 23:58:00'
        datetime_trunc|year|2021-12-31 23:00:00|Asia/Tokyo|UTC => '2022-01-01 00:00:00'
        time_trunc|hour|13:14:15|Asia/Tokyo|UTC => '13:00:00'
        time_trunc|hour|2021-01-01 13:14:15|Asia/Tokyo|UTC => '22:00:00'
        datetime_cast_date|2021-01-01 03:00:00|America/Lima|UTC => '2020-12-31'";
    check("django_", table);
}

#[test]
fn time_zones_are_converted() {
    let table = "
        time|2021-03-28 02:30:00|UTC|Europe/Paris => '01:30:00'
        time|2021-10-31 02:30:00|UTC|Europe/Paris => '00:30:00'
        time|2021-03-28 02:30:00|Europe/Paris|Europe/Paris => '02:30:00'
        time|2021-03-28 00:59:59.999999|Europe/Paris|UTC => '01:59:59.999999'
        time|2021-03-28 01:00:00|Europe/Paris|UTC => '03:00:00'
        time|1967-04-30 06:59:59.5|America/New_York|UTC => '01:59:59.500000'
        time|2021-01-01 00:00:00|UTC+05:30|UTC => '05:30:00'
        time|2021-01-01 00:00:00|UTC+0530|UTC => '05:30:00'
        time|2021-01-01 00:00:00|-3:00|UTC => '21:00:00'
        time|2021-01-01 00:00:00|Etc/GMT+5|UTC => '19:00:00'
        time|9999-12-31 23:00:00|America/Lima|UTC => '18:00:00'
        time|9999-12-31 23:00:00|Asia/Tokyo|UTC => !out of range
        time|2021-01-01 00:00:00|Mars/Olympus|UTC => !install the tzdata package
        time|2021-01-01 00:00:00|../zoneinfo/UTC|UTC => !unknown time zone
        time|2021-01-01 00:00:00|UTC|NULL => !the time zone of the stored value";
    check("django_datetime_cast_", table);
}

#[test]
fn durations_have_pythons_arithmetic_and_format() {
    let table = "
        time_diff|00:00:00|00:00:01.5 => -1500000
        timestamp_diff|2021-01-02|2021-01-01 => 86400000000
        timestamp_diff|2021-01-02|soon => !invalid argument 'soon'
        format_dtdelta|+|2021-01-01 00:00:00|-1 => '2020-12-31 23:59:59.999999'
        format_dtdelta|+|-1|2021-01-01 => '2020-12-31'
        format_dtdelta|-|2021-01-01|1 => '2021-01-01'
        format_dtdelta|-|0|1 => '-1 day, 23:59:59.999999'
        format_dtdelta|-|2021-01-03|2021-01-01 => '2 days, 0:00:00'
        format_dtdelta|-|2021-01-01|-9223372036854775808 => !out of range
        format_dtdelta|+|2021-01-01|2021-01-01 => !cannot add two dates
        format_dtdelta|+|1.5|1 => NULL
        format_dtdelta| * |3|2 => 6
        format_dtdelta|*|9223372036854775807|2 => !overflow
        format_dtdelta|/|3|2 => 1.5
        format_dtdelta|/|3|0 => !other than 0";
    check("django_", table);
}

#[test]
fn generic_functions_and_aggregates() {
    let table = "
        bitxor|-1|5 => -6
        cot|0 => !other than 0
        lpad|é|4|äb => 'äbäé'
        rpad|é|4|äb => 'éäbä'
        lpad|äbc|-1|x => 'äb'
        rpad|a|9223372036854775807| => 'a'
        lpad|a|9223372036854775807|é => !too big
        rpad|a|501|é => !too big
        repeat|ab|501 => !too big
        repeat||9223372036854775807 => ''
        repeat|ab|-1 => ''
        repeat|b:ab|2 => b:abab
        reverse|añb => 'bña'
        reverse|1e-7 => '70-e1'
        md5|abc => '900150983cd24fb0d6963f7d28e17f72'
        sha1|abc => 'a9993e364706816aba3e25717850c26c9cd0d89d'
        sha224|abc => '23097d223405d8228642a477bda255b32aadbce4bda0b3f7e36c9da7'
        sha512|NULL => NULL
        var_pop|1|NULL|3 => 1.0
        bit_and|6|NULL|3 => 2
        bit_or|6|3 => 7
        bit_xor|6|3 => 5
        bit_xor|NULL => NULL
        var_samp|9223372036854775807|9223372036854775805 => 2.0
        var_samp|1 => NULL
        var_pop|x => !an INTEGER or a REAL
        stddev_pop|1|5.0 => 2.0
        stddev_samp|1|3|5 => 2.0
        stddev_pop => NULL
        percentile|40|25|NULL|25|10|25|30.0|25|20|25 => 17.5
        percentile|1|100|3|100|2|100 => 3.0
        percentile|7|0 => 7.0
        percentile|1e308|50|-1e308|50 => 0.0
        percentile|NULL|50 => NULL
        percentile => NULL
        percentile|1|101 => !from 0 to 100
        percentile|1|50|2|60 => !the same percentage
        percentile|inf|50 => !a finite number
        percentile|x|50 => !an INTEGER or a REAL
        any_value|x|y => 'x'
        any_value => NULL";
    check("", table);
}

#[test]
fn regular_expressions_have_pythons_syntax_and_bounded_cost() {
    let (long, longer) = ("a".repeat(100_000), "a".repeat(300_000));
    for (pattern, text, expected) in [
        ("(?i)^É", "école", "1"),
        (r"a\Z", "a\n", "0"),
        ("a$", "a\n", "1"),
        ("(a$|b)", "a\n", "1"),
        ("a$", "a\n\n", "0"),
        (r"\<a\>", "<a>", "1"),
        ("^[][&&~~-]+$", "[&~-]", "1"),
        (r"\101[\b]\0", "A\x08\0", "1"),
        ("(?x) a [ ] # [\n b", "a b", "1"),
        ("^a{,2}b", "b", "1"),
        (r"(?P<x>\w)(?P=x)\1", "abbb", "1"),
        ("(?<!a)b(?=c)", "abc", "0"),
        ("a*+a", "aaa", "0"),
        (r"^\w{1,200}$", "é", "1"),
        ("(a*)*b", &long, "0"),
        ("a(?!a)", &long, "1"),
        ("(", "", "!invalid regular expression '('"),
        (r"\p{L}", "", "!unsupported escape"),
        ("(?P<x>a(?P>x)?)", "", "!unsupported construct"),
        ("((a{999}){999}){999}", "", "!size limit"),
        (
            &format!("(?i){}", "[ -\u{10ffff}]".repeat(65)),
            "",
            "!large classes",
        ),
        (
            &format!("(?i){}", r"[\s\S]".repeat(65)),
            "",
            "!large classes",
        ),
        (&format!("(?i){}", "[a-z]".repeat(65)), &long[..65], "1"),
        (&r"\w".repeat(65), "", "!large classes"),
        (r"[a\-z]", "b", "0"),
        ("[a&&b][a~~a][+--]", "aa,", "1"),
        (&long, "", "!longer than"),
        ("a{1000}b", &longer, "!too expensive"),
        ("^(?:(?=.*$).)*$", &long, "1"),
        (r"(?i)^(?=.*\bb\b)(?=.*\ba\b)", &long, "0"),
        (r"(?i)(é)\1(?<=\1)", "éÉ", "1"),
        (r"^(a|)*\1(?=b)", "aab", "1"),
        (r"(?=a)\2(a)", "", "!invalid regular expression"),
        ("(?<=a+)b", "", "!fixed length"),
        ("(?:(?:(?=a)a?){99999}){99999}", "a", "!size limit"),
        (r"^(a+)\1+(?=b)", &longer, "!too expensive"),
    ] {
        let arguments = [Text(pattern.as_bytes()), Text(text.as_bytes())];
        let result = (scalar("regexp").call)(&arguments, &LIMITS);
        assert_result(result, expected, pattern);
    }
}

#[test]
fn slow_calls_are_recognised() {
    for (name, arguments, expected) in [
        ("django_datetime_cast_date", "x|UTC|UTC", false),
        ("django_datetime_cast_date", "x|NULL|NULL", false),
        ("django_datetime_cast_date", "x|Asia/Tokyo|UTC", true),
        ("repeat", "ab|10", false),
        ("repeat", "ab|1000000", true),
        ("lpad", "a|1000000|b", true),
        ("regexp", "a|b", true),
    ] {
        let arguments: Vec<_> = arguments.split('|').map(argument).collect();
        let is_slow = (scalar(name).is_slow)(&arguments);
        assert_eq!(is_slow, expected, "{name} {arguments:?}");
    }
}

fn any_field() -> impl Strategy<Value = String> {
    prop_oneof![
        "NULL|UTC|Asia/Tokyo|UTC[+-][0-9:]{1,5}|[-+*/]|week|iso_year|hour|inf|b:.{0,4}",
        "(0001-01-01|9999-12-31|[0-9]{4}-0[0-9]-[0-3][0-9])( [0-2][0-3]:59:59(\\.[0-9]{0,8})?)?",
        "-?(922337203685477580[78]|[0-9]{1,18})",
        r"([ab$^.*+?|()\[\]-]|\\[1bwZx]|\(\?[=!>]|\(\?<=|\{[0-9,]{1,3}\}){0,8}",
        ".{0,200}",
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 2000,
        ..Default::default()
    })]

    #[test]
    fn any_arguments_give_a_bounded_result(fields in prop::collection::vec(any_field(), 4)) {
        let arguments: Vec<_> = fields.iter().map(|field| argument(field)).collect();
        for scalar in SCALARS {
            let arguments = &arguments[..scalar.arguments as usize];
            (scalar.is_slow)(arguments);
            match (scalar.call)(arguments, &LIMITS) {
                Ok(Output::Text(text)) => prop_assert!(text.len() <= LIMITS.result_bytes_max),
                Ok(Output::Real(real)) => prop_assert!(!real.is_nan()),
                Err(Error::Invalid(message)) => prop_assert!(message.chars().count() < 300),
                _ => {}
            }
        }
    }
}

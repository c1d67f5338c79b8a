//! The backtracking matcher: its results, and its work on ordinary and on hostile input.

use fancy_regex::Expr;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::backtracking::{TooExpensive, is_match};
use super::program::Program;

fn compile(pattern: &str) -> Result<Program, String> {
    Program::compile(&Expr::parse_tree(pattern).map_err(super::describe)?.expr)
}

#[test]
fn common_patterns_take_linear_time_on_a_long_line() {
    let text = "lorem ipsum dolor sit ämet ".repeat(400) + "Python 3";
    for (pattern, expected) in [
        (r"(?i)^(?=.*\bpython\b)(?=.*\bdjango\b)", false),
        (r"(?i)(?=.*\bpython\b)(?=.*\bdjango\b)", false),
        (r"(?=.*?Python)(?=[\s\S]*ipsum).*x", false),
        (r"^(?=.*\d)(?=.*[a-z])(?=.*[A-Z]).{8,}$", true),
        (r"(?=.*lorem.*ipsum.*django)", false),
        (r"(?!.*Python)lorem", false),
        (r"^((?!django).)*$", true),
        (r".*Python(?! 3)", false),
        (r"(?<=Python )\d+(?!\w)", true),
        (r"\b(\w+)\s+\1\b", false),
        (r"\w++\d", false),
    ] {
        let found = is_match(&compile(pattern).unwrap(), &text, 40 * text.len());
        assert_eq!(found, Ok(expected), "{pattern}");
    }
}

#[test]
fn all_work_counts_against_the_limit() {
    let text = "a".repeat(2000);
    for pattern in [
        r"^(a|aa)+\1(?=b)",
        // These hardly backtrack.
        r"^(?:(?=(a*))a)*\1$",
        r"(?>a*)b",
        r"(?<=b{1000})",
        r"^(a{1000})(?:(?=\1)b?){5000}",
        r"(?i)^(a{500})(?:(?=\1)a)*",
    ] {
        let found = is_match(&compile(pattern).unwrap(), &text, 50_000);
        assert_eq!(found, Err(TooExpensive), "{pattern}");
    }
    let deep = compile(r"^(?:a(?:|){200})*(?=$)").unwrap();
    assert_eq!(
        is_match(&deep, &text.repeat(3), usize::MAX),
        Err(TooExpensive)
    );
}

fn any_pattern() -> impl Strategy<Value = String> {
    let leaf = r"[abä.]|\[\^a\]|\\[wsb]|\(\?i:Ä\)|\(\?m:[$^]\)|[$^]|\(\?<[=!](a|ä.|b\|aa)\)";
    let leaf = proptest::string::string_regex(leaf).unwrap();
    leaf.prop_recursive(4, 24, 3, |part| {
        let parts = || prop::collection::vec(part.clone(), 2..4);
        prop_oneof![
            3 => parts().prop_map(|parts| parts.concat()),
            1 => parts().prop_map(|parts| format!("(?:{})", parts.join("|"))),
            2 => (r"\?[=!>]", part.clone()).prop_map(|(kind, it)| format!("({kind}{it})")),
            2 => r"[ab.]([*+?]|\{[01],2\})[?+]?",
            1 => (part.clone(), r"([*+?]|\{[01],2\})\??")
                .prop_map(|(it, count)| format!("(?:{it}[abä]){count}")),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        cases: 300,
        ..Default::default()
    })]

    #[test]
    fn results_equal_those_of_another_engine(
        [first, second, third] in [any_pattern(), any_pattern(), any_pattern()],
        reference in r"|\\1|\(\?\(1\)a\|b\)",
        texts in prop::collection::vec("[aabä \n]{0,7}", 30),
    ) {
        let pattern = format!("{first}({second})?{third}{reference}");
        let Ok(other) = fancy_regex::Regex::new(&pattern) else {
            return Err(TestCaseError::reject(pattern));
        };
        let program = compile(&pattern).unwrap();
        for text in texts {
            let expected = Ok(other.is_match(&*text).unwrap());
            prop_assert_eq!(is_match(&program, &text, 1 << 20), expected, "{} {:?}", pattern, text);
        }
    }
}

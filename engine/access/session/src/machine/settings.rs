//! The client's record of a session's settings, from which they are restored on a new connection.
//!
//! It is derived from the SQL text, since leaders do not report settings.

use ringlite_syntax::nesting::Nesting;
use ringlite_syntax::tokens::{tokens, unquoted};
use ringlite_types::Value;
use ringlite_types::pragmas::{Setting, Settings};

/// The settings of a session.
#[derive(Debug, Default)]
pub struct RecordedSettings(Settings);

/// A query that finds out which PRAGMAs of a failed script have taken effect.
#[derive(Debug)]
pub struct Probe {
    pub(super) sql: String,
    candidates: Vec<Setting>,
}

impl RecordedSettings {
    pub(super) fn new(settings: Settings) -> Self {
        Self(settings)
    }

    /// The settings that are in effect.
    pub fn get(&self) -> &Settings {
        &self.0
    }

    /// The settings for the next transaction, which uses up the transient ones.
    pub(super) fn for_transaction(&mut self) -> Settings {
        let settings = self.0;
        self.0.forget_transient();
        settings
    }

    /// All of these statements have succeeded. `was_open`: a transaction was open before them.
    pub fn note_success(&mut self, sql: &str, was_open: bool) {
        if !mentions_pragma(sql) {
            return self.0.forget_transient();
        }
        for statement in statements(sql, was_open) {
            match statement {
                Parsed::Setting(setting) => self.0.set(setting),
                Parsed::OtherPragma => {}
                Parsed::Other => self.0.forget_transient(),
            }
        }
    }

    /// One of these statements has failed, and the session continues. If there is a probe, its row
    /// goes to `note_probed`.
    pub fn note_failure(&mut self, sql: &str, was_open: bool) -> Option<Probe> {
        let known = self.for_transaction();
        if !mentions_pragma(sql) {
            return None;
        }
        let (mut candidates, mut is_leading) = (Vec::new(), true);
        let off = Setting::foreign_keys(false);
        for mut statement in statements(sql, was_open) {
            if let Parsed::Setting(setting) = &mut statement
                && setting.name() == off.name()
                && candidates.contains(&off)
            {
                *setting = Setting::foreign_keys(*setting != off);
            }
            is_leading &= statement != Parsed::Other;
            // The probe cannot distinguish a default from the same value chosen by the session.
            if let Parsed::Setting(setting) = statement
                && (is_leading || known.has(setting) || !setting.is_initial(true))
                && !setting.is_transient()
                && !candidates.contains(&setting)
                && candidates.len() < CANDIDATES_MAX
            {
                candidates.push(setting);
            }
        }
        let tests: Vec<_> = candidates.iter().map(|setting| setting.test()).collect();
        (!tests.is_empty()).then(|| Probe {
            sql: format!("SELECT {}", tests.join(", ")),
            candidates,
        })
    }

    pub(super) fn note_probed(&mut self, probe: &Probe, rows: &[Vec<Value>]) {
        let results = probe.candidates.iter().zip(rows.iter().flatten());
        let in_effect = results.filter(|(_, result)| **result == Value::Integer(1));
        in_effect.for_each(|(setting, _)| self.0.set(*setting));
    }
}

/// Bounds the columns of a probe.
const CANDIDATES_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parsed {
    Setting(Setting),
    OtherPragma,
    Other,
}

fn mentions_pragma(sql: &str) -> bool {
    let sql = sql.as_bytes();
    memchr::memchr2_iter(b'g', b'G', sql).any(|at| {
        let word = at.checked_sub(3).and_then(|start| sql.get(start..at + 3));
        word.is_some_and(|word| word.eq_ignore_ascii_case(b"pragma"))
    })
}

/// The statements of a script. The body of a trigger counts as several, none of them a PRAGMA.
fn statements(sql: &str, was_open: bool) -> impl Iterator<Item = Parsed> {
    /// The longest assignment is `PRAGMA schema . name = = - value`.
    const TOKENS_MAX: usize = 8;
    let mut tokens = tokens(sql);
    let mut nesting = if was_open {
        Nesting::begun()
    } else {
        Nesting::default()
    };
    let mut is_in_trigger = false;
    std::iter::from_fn(move || {
        let mut start = vec![tokens.find(|token| *token != ";")?];
        for token in tokens.by_ref().take_while(|token| *token != ";") {
            if start.len() < TOKENS_MAX {
                start.push(token);
            }
        }
        Some(match start.split_first() {
            Some((first, rest)) if first.eq_ignore_ascii_case("pragma") => match assignment(rest) {
                Some(setting) if nesting.is_open() => Parsed::Setting(setting.in_transaction()),
                setting => setting.map_or(Parsed::OtherPragma, Parsed::Setting),
            },
            // The END of a trigger would count as a COMMIT.
            Some((first, _)) if first.eq_ignore_ascii_case("end") && is_in_trigger => {
                is_in_trigger = false;
                Parsed::Other
            }
            _ => {
                is_in_trigger |= start[0].eq_ignore_ascii_case("create")
                    && start
                        .iter()
                        .take(3)
                        .any(|it| it.eq_ignore_ascii_case("trigger"));
                nesting.follow(&start.join(" "));
                Parsed::Other
            }
        })
    })
}

fn assignment(tokens: &[&str]) -> Option<Setting> {
    let (schema, tokens) = match tokens {
        [schema, ".", rest @ ..] => (Some(unquoted(schema)), rest),
        _ => (None, tokens),
    };
    let [name, "=" | "==" | "(", value @ ..] = tokens else {
        return None;
    };
    let value = match value {
        ["-", number, ..] => format!("-{number}"),
        ["+", value, ..] | [value, ..] => unquoted(value),
        [] => return None,
    };
    Setting::parse(schema.as_deref(), &unquoted(name), &value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BLANK: &str = "( |\n|/\\*;\\*/|--;\n){1,2}";
    const NAME: &str = "(main\\.)?(foreign_keys|\"RECURSIVE_triggers\"|\\[query_only\\])";
    const VALUE: &str = "on|OFF|'yes'|\"true\"|0|1|-1|\\+1|0x1|maybe";

    #[test]
    fn a_replay_applies_foreign_keys_to_drops_only_if_the_session_did() {
        let (on, off) = ("PRAGMA foreign_keys = ON;", "PRAGMA foreign_keys = OFF;");
        for (script, was_open, is_plain_on) in [
            (on.to_owned(), false, true),
            (on.to_owned(), true, false),
            (format!("BEGIN; {on} COMMIT;"), false, false),
            (format!("{on} BEGIN; {on} COMMIT;"), false, true),
            (format!("{on} COMMIT; {on}"), true, true),
            (format!("END; {on}"), true, true),
            (
                format!("CREATE TRIGGER t DELETE ON t BEGIN SELECT 1; END; {on}"),
                true,
                false,
            ),
            (format!("{on} {off} {on}"), false, false),
        ] {
            let mut recorded = RecordedSettings::default();
            recorded.note_success(&script, was_open);
            let replayed = String::from_iter(recorded.get().iter().map(Setting::statement));
            assert_eq!(
                replayed == "PRAGMA foreign_keys = 1",
                is_plain_on,
                "{script}"
            );
            assert_eq!(recorded.get().foreign_keys(), Some(true));
        }
    }

    #[test]
    fn a_failed_script_that_has_switched_foreign_keys_off_and_on_does_not_make_drops_cascade() {
        let mut recorded = RecordedSettings::default();
        let script = "PRAGMA foreign_keys = OFF; PRAGMA foreign_keys = ON; SELECT missing";
        let probe = recorded.note_failure(script, false).unwrap();
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        connection.execute_batch(script).unwrap_err();
        let row = connection.query_row(&probe.sql, [], |row| Ok(vec![row.get(0)?, row.get(1)?]));
        recorded.note_probed(&probe, &[row.unwrap()]);
        assert!(recorded.get().iter().eq([Setting::foreign_keys(true)]));
    }

    proptest! {
        #[test]
        fn the_record_matches_sqlite(
            pragmas in prop::collection::vec((BLANK, NAME, 0..3, VALUE), 1..5)
        ) {
            let text = |(blank, name, form, value): &(String, String, i32, String)| match form {
                0 => format!("{blank}PRAGMA{blank}{name}={value};"),
                1 => format!("pragma {name}{blank}== {value};;"),
                _ => format!("Pragma {name}({value}){blank};"),
            };
            let script: String = pragmas.iter().map(text).collect();
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection.execute_batch(&script).unwrap();
            let mut recorded = RecordedSettings::default();
            recorded.note_success(&format!("{script} SELECT 'x; PRAGMA count_changes = 1'"), false);
            let is_setting = |parsed| matches!(parsed, Parsed::Setting(_));
            prop_assert!(statements(&script, false).all(is_setting));
            for setting in recorded.get().iter() {
                let sql = format!("SELECT {}", setting.test());
                let holds: bool = connection.query_row(&sql, [], |row| row.get(0)).unwrap();
                prop_assert!(holds, "{sql}");
            }
        }

        #[test]
        fn any_text_is_accepted(text in "(pragma|[ ;=(.'\"\\[ä+-]|query_only|1){0,12}") {
            let mut recorded = RecordedSettings::default();
            recorded.note_success(&text, false);
            recorded.note_failure(&text, true);
        }
    }
}

//! Finds the statements of a migration step that its own rollbacks undo.

use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};

/// The places at which the open transaction and its savepoints have begun, from the outermost.
pub(super) struct Levels(Vec<(Option<String>, usize)>);

impl Levels {
    /// A step normally starts within a transaction.
    pub(super) fn new() -> Self {
        Self(vec![(None, 0)])
    }

    /// Follows the statement at this place. For a rollback, returns the first place that it undoes.
    pub(super) fn follow(&mut self, sql: &str, place: usize) -> Option<usize> {
        let name = || {
            let last = tokens(sql).filter(|word| *word != ";").last()?;
            Some(unquoted(last).to_ascii_lowercase())
        };
        let level = || self.0.iter().rposition(|(it, _)| *it == name());
        match &*first_keyword(sql).to_ascii_uppercase() {
            "BEGIN" => self.0 = vec![(None, place)],
            "COMMIT" | "END" => self.0.clear(),
            "SAVEPOINT" => self.0.push((name(), place)),
            "RELEASE" => self.0.truncate(level()?),
            "ROLLBACK" if tokens(sql).any(|word| is_one_of(word, &["TO"])) => {
                self.0.truncate(level()? + 1);
                return self.0.last().map(|(_, start)| *start);
            }
            "ROLLBACK" => return self.0.drain(..).next().map(|(_, start)| start),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use ringlite_syntax::statement_text::statement_texts;

    use super::*;

    #[test]
    fn a_rollback_returns_to_the_start_of_its_level() {
        for (sql, expected) in [
            ("SELECT 1; SAVEPOINT a; ROLLBACK", 0),
            ("COMMIT; BEGIN; SAVEPOINT a; ROLLBACK TRANSACTION;", 1),
            ("ROLLBACK; SELECT 1; SAVEPOINT a; ROLLBACK", 2),
            ("SAVEPOINT a; SAVEPOINT A; rollback to savepoint [a];", 1),
            ("SAVEPOINT a; SAVEPOINT a; RELEASE a; ROLLBACK TO a", 0),
            (
                "SELECT 1; SAVEPOINT a; ROLLBACK TO a; ROLLBACK TO a -- b",
                1,
            ),
        ] {
            let mut levels = Levels::new();
            let places = statement_texts(sql).enumerate();
            let starts = Vec::from_iter(places.map(|(place, sql)| levels.follow(sql, place)));
            assert_eq!(starts.last(), Some(&Some(expected)), "{sql}");
        }
    }
}

//! The transaction and the savepoints that a caller expects, judging by the text that it has sent.

use std::hash::{DefaultHasher, Hasher as _};

use crate::statement_text::{controls_transaction, starts_with_end, statement_starts};
use crate::tokens::{is_one_of, tokens, unquoted};

/// The length of `ROLLBACK TRANSACTION name TO SAVEPOINT name`.
const TOKENS_MAX: usize = 6;
/// With more savepoints than this, only a `COMMIT` or `ROLLBACK` ends the transaction.
const SAVEPOINTS_MAX: usize = 64;

/// What would be open if all of a caller's statements had succeeded.
#[derive(Debug, Default)]
pub struct Nesting {
    has_begun: bool,
    /// The hashes of their names, which can be long, from the outermost.
    savepoints: Vec<u64>,
}

impl Nesting {
    /// A transaction that only a `COMMIT` or `ROLLBACK` ends.
    pub fn begun() -> Self {
        Self {
            has_begun: true,
            savepoints: Vec::new(),
        }
    }

    /// Whether the caller expects its next statement to run in a transaction.
    pub fn is_open(&self) -> bool {
        self.has_begun || !self.savepoints.is_empty()
    }

    /// Follows these statements. A malformed one can begin a transaction, but cannot commit it.
    pub fn follow(&mut self, sql: &str) {
        for start in statement_starts(sql).filter(|start| controls_transaction(start)) {
            let words = tokens(start).take_while(|token| *token != ";");
            if starts_with_end(start) {
                *self = Self::default();
            } else {
                self.follow_one(&Vec::from_iter(words.take(TOKENS_MAX)));
            }
        }
    }

    fn follow_one(&mut self, words: &[&str]) {
        let is = |word: &str, keyword| is_one_of(word, &[keyword]);
        let place = |word: &str| {
            let name = hash_of_name(word);
            self.savepoints.iter().rposition(|it| *it == name)
        };
        match *words {
            [first, ..] if is(first, "BEGIN") => self.has_begun |= self.savepoints.is_empty(),
            [first, .., name] if is(first, "SAVEPOINT") => match self.savepoints.len() {
                SAVEPOINTS_MAX => *self = Self::begun(),
                _ => self.savepoints.push(hash_of_name(name)),
            },
            [first, .., name] if is(first, "RELEASE") => {
                let kept = place(name).unwrap_or(usize::MAX);
                self.savepoints.truncate(kept);
            }
            [.., name] if words.iter().any(|word| is(word, "TO")) => {
                let kept = place(name).map_or(usize::MAX, |place| place + 1);
                self.savepoints.truncate(kept);
            }
            _ => {}
        }
    }
}

fn hash_of_name(token: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(unquoted(token).to_ascii_lowercase().as_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const STATEMENT: &str = "begin( immediate)?|\
        (commit|END|rollback)( transaction( a| 'a'| 1| a b| ,)?| work)?|\
        (savepoint|release|release savepoint|rollback to|rollback transaction to savepoint) \
        (a|\"A\"|b)|select 'begin'";

    #[test]
    fn it_stays_open_and_small_with_too_many_savepoints() {
        let mut nesting = Nesting::default();
        nesting.follow(&"SAVEPOINT a;".repeat(10 * SAVEPOINTS_MAX));
        assert!(nesting.savepoints.len() <= SAVEPOINTS_MAX);
        nesting.follow(&"RELEASE a;".repeat(10 * SAVEPOINTS_MAX - 1));
        assert!(nesting.is_open());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn it_is_open_when_sqlite_has_a_transaction(statements in vec(STATEMENT, 1..20)) {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            let mut nesting = Nesting::default();
            for sql in statements {
                drop(connection.execute_batch(&sql));
                nesting.follow(&sql);
                prop_assert_eq!(nesting.is_open(), !connection.is_autocommit(), "{}", sql);
            }
        }
    }
}

//! An upper bound of the stack that SQLite needs for the trees of one statement's text.
//!
//! SQLite counts the depth of an expression from 0 within a row value, a subquery in FROM, and the
//! ORDER BY, FILTER and OVER of a function. All of these are in parentheses. It also does not count
//! the terms of a compound SELECT that ends with VALUES.

use ringlite_syntax::tokens::{is_one_of, tokens};

/// SQLite's own limit of one expression.
pub(crate) const EXPRESSION_DEPTH_MAX: i32 = 1_000;
/// That of its parser's stack.
pub(crate) const PARSER_DEPTH_MAX: i32 = 2_500;

/// The stack for one level of an expression in code generation, which a SELECT interrupts.
pub(super) const LEVEL_BYTES: usize = 512;
/// The same in other walks, and for one term of a compound SELECT.
const WALK_BYTES: usize = 64;

/// The depth of a tree.
#[derive(Clone, Copy, Default)]
struct Levels {
    /// Up to the next SELECT.
    compiled: usize,
    walked: usize,
}

impl Levels {
    fn raise(&mut self, other: Self, by: usize) {
        self.compiled = self.compiled.max(other.compiled + by);
        self.walked = self.walked.max(other.walked + by);
    }
}

/// A statement, or a part in parentheses. Commas separate its *items*.
#[derive(Default)]
struct Group {
    /// Of the items that have ended.
    levels: Levels,
    /// The tokens of the current item, each of which may be a level, and its deepest group.
    item: (usize, Levels),
    is_select: bool,
    /// At least the number of its rows and compound terms.
    terms: usize,
    has_compound_values: bool,
}

impl Group {
    fn end_item(&mut self) {
        let (tokens, inner) = std::mem::take(&mut self.item);
        (self.levels).raise(inner, tokens.min(EXPRESSION_DEPTH_MAX as usize));
    }

    fn add(&mut self, token: &str, previous: &str) {
        const OPERATORS: [&str; 4] = ["UNION", "ALL", "EXCEPT", "INTERSECT"];
        self.item.0 += 1;
        if is_one_of(token, &["SELECT", "VALUES"]) {
            self.is_select = true;
            self.terms += 1;
            self.has_compound_values |=
                is_one_of(token, &["VALUES"]) && is_one_of(previous, &OPERATORS);
        }
    }

    /// Returns its stack, and its depth as part of an outer group.
    fn end(mut self) -> (usize, Levels) {
        self.end_item();
        let Levels { compiled, walked } = self.levels;
        let walked = walked + usize::from(self.has_compound_values) * self.terms;
        let bytes = (compiled.saturating_mul(LEVEL_BYTES)).max(walked.saturating_mul(WALK_BYTES));
        let compiled = if self.is_select { 0 } else { compiled };
        (bytes, Levels { compiled, walked })
    }
}

/// The bound for the first statement of `sql`. The rest is not read.
pub(super) fn stack_bytes(sql: &str) -> usize {
    let (mut group, mut outer, mut bytes_max) = (Group::default(), Vec::new(), 0);
    let (mut previous, mut is_in_trigger) = (";", false);
    for token in tokens(sql).skip_while(|token| *token == ";") {
        match token {
            ";" if !is_in_trigger => break,
            "," | ";" => group.end_item(),
            // The parser fails here.
            "(" if outer.len() > PARSER_DEPTH_MAX as usize => break,
            "(" => outer.push(std::mem::take(&mut group)),
            ")" => {
                let Some(parent) = outer.pop() else { break };
                let (bytes, levels) = std::mem::replace(&mut group, parent).end();
                bytes_max = bytes_max.max(bytes);
                group.item.0 += 1;
                group.item.1.raise(levels, 0);
                group.terms += 1;
            }
            _ if previous == ";" && is_one_of(token, &["END"]) => break,
            _ => {
                is_in_trigger |= is_one_of(token, &["TRIGGER"])
                    && is_one_of(previous, &["CREATE", "TEMP", "TEMPORARY"]);
                group.add(token, previous);
            }
        }
        previous = token;
    }
    bytes_max.max(group.end().0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(sql: &str) -> usize {
        stack_bytes(sql) / LEVEL_BYTES
    }

    #[test]
    fn a_long_flat_text_is_shallow() {
        let rows = format!(
            "INSERT INTO t VALUES (1){}",
            ", (2 + 3, '((')".repeat(9_000)
        );
        assert!(levels(&rows) < 10);
        let case = format!("SELECT CASE{} END", " WHEN (1) THEN 2".repeat(9_000));
        assert!(levels(&case) < 1_010);
    }

    #[test]
    fn the_levels_of_nested_groups_add_up_within_one_statement() {
        let deep = format!("((1, 2){0}, 2){0}", " ISNULL".repeat(900));
        for (sql, is_counted) in [
            (format!(";; SELECT {deep}"), true),
            (format!("SELECT temp, 1 trigger; SELECT {deep}"), false),
            (
                format!("CREATE TRIGGER r BEGIN x; SELECT {deep}; END"),
                true,
            ),
            (format!("CREATE TRIGGER r BEGIN x; END; {deep}"), false),
        ] {
            assert_eq!(levels(&sql) > 1_800, is_counted, "{sql:.40}");
        }
    }

    #[test]
    fn the_rows_of_a_compound_select_count_if_it_ends_with_values() {
        let rows = format!("VALUES (1){}", ", (2)".repeat(9_000));
        assert!(levels(&format!("{rows} UNION SELECT 3")) < 10);
        assert!(stack_bytes(&format!("{rows} UNION VALUES (3)")) > 9_000 * WALK_BYTES);
    }
}

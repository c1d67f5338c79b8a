//! Finds out from the rest of an HTTP request whether a plain BEGIN should take the write lock.

use std::collections::HashMap;
use std::sync::Arc;

use ringlite_syntax::statement_text::{
    controls_transaction, ends_transaction, first_keyword, is_single_read, statement_texts,
};
use ringlite_syntax::tokens::{is_one_of, tokens};

use super::request::{Request, Sql, Statement, Step};

/// The most texts and bytes that are examined, without a yield.
const TEXTS_MAX: usize = 1_024;
const BYTES_MAX: usize = 256 << 10;

/// The part of an HTTP request that follows a BEGIN, in order.
#[derive(Clone, Copy)]
pub(super) struct Rest<'a> {
    pub(super) script: &'a str,
    pub(super) steps: &'a [Step],
    pub(super) requests: &'a [Request],
}

impl<'a> Rest<'a> {
    /// Whether the transaction may read before its first write, which could then conflict. `stored`
    /// has the texts of the stream.
    pub(super) fn reads_before_writing(self, stored: &'a HashMap<i32, Arc<str>>) -> bool {
        let mut budget = BYTES_MAX;
        let within_budget = |sql: &'a str| {
            let head = &sql[..sql.floor_char_boundary(budget)];
            budget -= head.len();
            head
        };
        let texts = self.texts(stored).into_iter().map(within_budget);
        let statements = texts.flat_map(statement_texts);
        let mut inner = statements.take_while(|statement| !ends_transaction(statement));
        inner.position(writes) > Some(0)
    }

    fn texts(self, stored: &'a HashMap<i32, Arc<str>>) -> Vec<&'a str> {
        let text_of = |statement: &'a Statement, new: &HashMap<i32, &'a Arc<str>>| {
            let by_id = |id| new.get(&id).copied().or_else(|| stored.get(&id));
            let own = statement.sql.as_ref().map(|Sql(sql)| sql);
            own.or_else(|| statement.sql_id.and_then(by_id))
                .map_or("", |sql| &**sql)
        };
        let (mut texts, mut new) = (vec![self.script], HashMap::new());
        let steps = self.steps.iter().take(TEXTS_MAX);
        texts.extend(steps.map(|step| text_of(&step.stmt, &new)));
        for request in self.requests.iter().take(TEXTS_MAX) {
            match request {
                Request::Execute(it) | Request::Sequence(it) => texts.push(text_of(it, &new)),
                Request::Batch(steps) => {
                    let steps = steps.iter().take(TEXTS_MAX.saturating_sub(texts.len()));
                    texts.extend(steps.map(|step| text_of(&step.stmt, &new)));
                }
                Request::StoreSql(id, Sql(sql)) => drop(new.insert(*id, sql)),
                _ => {}
            }
        }
        texts
    }
}

fn writes(statement: &str) -> bool {
    const PRAGMAS: &[&str] = &["user_version", "application_id"];
    let keyword = first_keyword(statement);
    if is_one_of(keyword, &["PRAGMA"]) {
        return match Vec::from_iter(tokens(statement).take(3))[..] {
            [_, name, "=" | "("] if is_one_of(name, PRAGMAS) => true,
            [_, name, ..] => is_one_of(name, &["incremental_vacuum", "optimize"]),
            _ => false,
        };
    }
    !(is_single_read(statement)
        || controls_transaction(statement)
        || is_one_of(keyword, &["EXPLAIN"]))
}

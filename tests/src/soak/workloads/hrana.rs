//! Hrana, with single statements and with transactions whose requests go to different nodes.

use std::time::Duration;

use serde_json::{Value, json};

use super::{FrontEnd, Statement};
use crate::soak::ledger::Failure;
use crate::soak::world::World;
use crate::soak::world::access::Request;

pub(super) struct Hrana;

/// A stream, which exists from its first request on.
pub(super) struct Stream<'a> {
    world: &'a World<'a>,
    user: &'a str,
    path: String,
    baton: Value,
    pub(super) timeout: Duration,
}

impl<'a> Stream<'a> {
    pub(super) fn new(world: &'a World<'a>, user: &'a str, database: &str) -> Self {
        Self {
            world,
            user,
            path: format!("/hrana/{database}/v2/pipeline"),
            baton: Value::Null,
            timeout: Duration::from_secs(5),
        }
    }

    /// Runs a statement, and closes the stream.
    pub(super) fn finish(mut self, node: usize, sql: &str) -> Result<Value, Failure> {
        self.send(node, &json!([execute(sql), {"type": "close"}]))
    }

    /// Runs a statement that commits nothing.
    fn prepare(&mut self, node: usize, sql: &str) -> Result<Value, Failure> {
        let result = self.send(node, &json!([execute(sql)]));
        result.map_err(|(Failure::Rejected(text) | Failure::Unknown(text))| Failure::Rejected(text))
    }

    /// Returns the result of the first request.
    fn send(&mut self, node: usize, requests: &Value) -> Result<Value, Failure> {
        let body = json!({"baton": self.baton, "requests": requests});
        let response = self.world.access.http(Request {
            user: self.user,
            timeout: self.timeout,
            ..Request::post(node, &self.path, &body)
        });
        let response = response.map_err(Failure::Unknown)?;
        self.baton = response.body["baton"].clone();
        let (result, text) = (&response.body["results"][0], format!("{response:?}"));
        let code = result.get("error").unwrap_or(&response.body)["code"].as_str();
        match (response.status, code) {
            (409 | 500, _) | (_, Some("OUTCOME_UNKNOWN" | "RESULT_LOST")) => {
                Err(Failure::Unknown(text))
            }
            _ if result["type"] == "ok" => Ok(result["response"]["result"].clone()),
            _ => Err(Failure::Rejected(text)),
        }
    }
}

impl FrontEnd for Hrana {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let mut stream = Stream::new(statement.world, "app", statement.database);
        let result = if statement.random.bool() {
            stream.finish(statement.any_node(), statement.sql)?
        } else {
            stream.prepare(statement.any_node(), "BEGIN")?;
            let result = stream.prepare(statement.any_node(), statement.sql)?;
            stream.finish(statement.any_node(), "COMMIT")?;
            result
        };
        Ok(integer(&result["last_insert_rowid"]).unwrap_or_default())
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let stream = Stream::new(statement.world, "app", statement.database);
        let result = stream.finish(statement.any_node(), statement.sql).ok()?;
        let column = |index: usize| integer(&result["rows"][0][index]["value"]);
        Some((column(0)?, column(1)?))
    }
}

fn execute(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

pub(super) fn integer(text: &Value) -> Option<u64> {
    text.as_str()?.parse().ok()
}

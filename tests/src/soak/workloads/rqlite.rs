//! rqlite's HTTP API, with and without idempotency keys.

use serde_json::json;

use super::{FrontEnd, Statement};
use crate::soak::ledger::Failure;
use crate::soak::world::access::{Request, Response};

const ATTEMPTS_MAX: usize = 3;

pub(super) struct Rqlite {
    pub(super) user: &'static str,
}

impl FrontEnd for Rqlite {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let forms = ["execute?", "execute?transaction&", "request?"];
        let form = forms[statement.random.usize(..forms.len())];
        let path = format!("/db/{form}database={}&timeout=3s", statement.database);
        let (body, key) = (json!([statement.sql]), statement.random.u64(..).to_string());
        let idempotency_key = statement.random.bool().then_some(key.as_str());
        let mut send = || {
            outcome(statement.world.access.http(Request {
                user: self.user,
                idempotency_key,
                ..Request::post(statement.any_node(), &path, &body)
            }))
        };
        let first = send();
        if idempotency_key.is_none() {
            return first;
        }
        // Even after a success, as if its response had been lost.
        let mut retries = (1..ATTEMPTS_MAX).map(|_| send());
        match first {
            Err(Failure::Rejected(_)) => first,
            _ => retries.find(Result::is_ok).unwrap_or(first),
        }
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let path = format!("/db/query?database={}&timeout=3s", statement.database);
        let body = json!([statement.sql]);
        let mut request = Request::post(statement.any_node(), &path, &body);
        request.user = self.user;
        let response = statement.world.access.http(request).ok()?;
        let row = &response.body["results"][0]["values"][0];
        Some((row[0].as_u64()?, row[1].as_u64()?))
    }
}

fn outcome(response: Result<Response, String>) -> Result<u64, Failure> {
    let response = response.map_err(Failure::Unknown)?;
    let (result, text) = (&response.body["results"][0], format!("{response:?}"));
    match (response.status, response.error_kind.as_str()) {
        (409 | 500, _) | (_, "outcome_unknown" | "result_lost") => Err(Failure::Unknown(text)),
        (200, _) if result.get("error").is_none() => {
            (result["last_insert_id"].as_u64()).ok_or(Failure::Rejected(text))
        }
        _ => Err(Failure::Rejected(text)),
    }
}

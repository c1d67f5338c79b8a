//! Runs a transaction over each protocol, and decides what its client may conclude.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use ringlite::{Client, ClientOptions};
use serde_json::{Value, json};
use ureq::Agent;

use super::IDLE_TIMEOUT;
use super::one_trip::Sessions;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BEGINS: [&str; 5] = [
    "SAVEPOINT whole",
    "BEGIN",
    "BEGIN",
    "BEGIN",
    "BEGIN IMMEDIATE",
];

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Dqlite,
    Hrana,
    Rqlite,
    Batch,
    Procedure,
}

/// A transaction, without the statements that begin and end it.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) database: &'static str,
    /// The database that it attaches as `other`.
    pub(super) attached: Option<&'static str>,
    pub(super) idempotency_key: Option<u64>,
    pub(super) statements: Vec<String>,
}

/// Why a transaction was not acknowledged.
pub(super) enum Failure {
    Aborted(String),
    Unknown(String),
    /// It has committed without a result.
    ResultLost,
}

pub(super) struct Caller<'a> {
    addresses: &'a [String],
    pub(super) random: Rng,
    agent: Agent,
    sessions: Sessions<'a>,
    /// Replaces the timeout of the next HTTP request.
    next_timeout: Option<Duration>,
    /// The first value of each statement that has succeeded, if that is a string.
    pub(super) results: Vec<Option<String>>,
}

struct Response {
    status: u16,
    /// The header `X-Ringlite-Error`.
    error_kind: String,
    body: Value,
}

impl<'a> Caller<'a> {
    pub(super) fn new(addresses: &'a [String], random: Rng) -> Self {
        let configuration = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None);
        Self {
            addresses,
            random,
            agent: configuration.build().into(),
            sessions: Sessions::new(addresses),
            next_timeout: None,
            results: Vec::new(),
        }
    }

    /// Runs the statements as one transaction, up to the first error.
    pub(super) fn run(&mut self, protocol: Protocol, plan: &Plan) -> Result<(), Failure> {
        // A key is only for a transaction from `BEGIN` to `COMMIT`.
        let begins = &BEGINS[usize::from(plan.idempotency_key.is_some())..];
        let attach = plan
            .attached
            .map(|name| format!("ATTACH '{name}' AS other"));
        let mut framed = Vec::from_iter(attach.as_deref());
        framed.extend(self.random.choice(begins));
        let prologue = framed.len();
        framed.extend(plan.statements.iter().map(String::as_str).chain(["COMMIT"]));
        let attempt = |caller: &mut Self| {
            caller.results.clear();
            let result = match protocol {
                Protocol::Dqlite => caller.over_dqlite(plan, &framed),
                Protocol::Hrana => caller.over_hrana(plan, &framed),
                Protocol::Rqlite => return caller.over_rqlite(plan),
                Protocol::Batch | Protocol::Procedure => return caller.in_one_trip(protocol, plan),
            };
            caller.results.drain(..caller.results.len().min(prologue));
            result
        };
        match plan.idempotency_key {
            Some(_) => self.repeat(attempt),
            None => attempt(self),
        }
    }

    /// Sends a request with a key several times, whatever its responses are. Only one attempt may
    /// take effect. The client often abandons the first one.
    fn repeat(
        &mut self,
        attempt: impl Fn(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut outcome, mut results) = (Err(Failure::Aborted(String::new())), Vec::new());
        if self.random.bool() {
            self.next_timeout = Some(Duration::from_millis(self.random.u64(1..20)));
        }
        for _ in 0..self.random.usize(2..=3) {
            match (attempt(self), &outcome) {
                (Ok(()), _) => (outcome, results) = (Ok(()), self.results.clone()),
                (lost @ Err(Failure::ResultLost), Err(_)) => outcome = lost,
                // A later failure does not rule out that an earlier attempt commits.
                (failed, Err(Failure::Aborted(_))) => outcome = failed,
                _ => {}
            }
        }
        self.results = results;
        outcome
    }

    /// Some pauses end at about the time at which the node rolls an idle transaction back.
    fn pause(&mut self) {
        thread::sleep(match self.random.u8(0..40) {
            0 => IDLE_TIMEOUT.mul_f64(0.8 + 0.4 * self.random.f64()),
            _ => Duration::from_millis(self.random.u64(0..4)),
        });
    }

    /// After an error, closing the connection rolls the transaction back.
    fn over_dqlite(&mut self, plan: &Plan, statements: &[&str]) -> Result<(), Failure> {
        let options = ClientOptions {
            request_timeout: REQUEST_TIMEOUT,
            ..ClientOptions::default()
        };
        let client = Client::connect(self.addresses, options);
        let client = client.and_then(|mut client| client.open(plan.database).map(|()| client));
        let mut client = client.map_err(|error| Failure::Aborted(error.to_string()))?;
        for &sql in statements {
            self.pause();
            let result = if sql.starts_with("SELECT") {
                client.query(sql, &[]).map(|batch| batch.rows)
            } else {
                client.execute(sql, &[]).map(|_| Vec::new())
            };
            let rows = result.map_err(|error| {
                let is_unknown = error.is_outcome_unknown() || error.is_connection_lost();
                Failure::new(sql == "COMMIT" && is_unknown, error.to_string())
            })?;
            self.results.push(match rows.concat().pop() {
                Some(ringlite::Value::Text(text)) => Some(text),
                _ => None,
            });
        }
        Ok(())
    }

    /// Splits the transaction into requests at random, and sends each to any node.
    fn over_hrana(&mut self, plan: &Plan, mut statements: &[&str]) -> Result<(), Failure> {
        let (mut baton, mut result) = (Value::Null, Ok(()));
        if plan.idempotency_key.is_some() {
            return self.send_batch(plan, &mut baton, statements);
        }
        while result.is_ok() && !statements.is_empty() {
            let count = [1, 1, 2, usize::MAX][self.random.usize(..4)].min(statements.len());
            let (batch, rest) = statements.split_at(count);
            self.pause();
            (result, statements) = (self.send_batch(plan, &mut baton, batch), rest);
        }
        if !baton.is_null() {
            let close = json!({"baton": baton, "requests": [{"type": "close"}]});
            drop(self.post(plan, &plan.hrana_path(), &close));
        }
        result
    }

    /// Each statement runs only if the one before has succeeded.
    fn send_batch(
        &mut self,
        plan: &Plan,
        baton: &mut Value,
        statements: &[&str],
    ) -> Result<(), Failure> {
        let commits = statements.ends_with(&["COMMIT"]);
        let steps = statements.iter().enumerate().map(|(index, sql)| {
            let previous = index.checked_sub(1);
            let condition = previous.map(|step| json!({"type": "ok", "step": step}));
            json!({"stmt": {"sql": sql}, "condition": condition})
        });
        let batch = json!({"type": "batch", "batch": {"steps": Vec::from_iter(steps)}});
        let mut requests = vec![batch];
        requests.extend(plan.idempotency_key.map(|_| json!({"type": "close"})));
        let request = json!({"baton": baton, "requests": requests});
        let response = self.post(plan, &plan.hrana_path(), &request);
        let Response { status, body, .. } = response.map_err(|it| Failure::new(commits, it))?;
        assert_ne!(body["code"], "PROTOCOL_ERROR", "{request}: {body}");
        *baton = body["baton"].clone();
        let results = body["results"][0]["response"]["result"]["step_results"].as_array();
        let results = results.into_iter().flatten();
        let results = results.take_while(|result| !result.is_null());
        let results = Vec::from_iter(results.map(|it| text(&it["rows"][0][0]["value"])));
        let is_complete = results.len() == statements.len();
        self.results.extend(results);
        let body = body.to_string();
        if is_complete {
            Ok(())
        } else if commits && body.contains("RESULT_LOST") {
            Err(Failure::ResultLost)
        } else {
            let is_unknown = status == 500 || body.contains("OUTCOME_UNKNOWN");
            Err(Failure::new(commits && is_unknown, body))
        }
    }

    fn over_rqlite(&mut self, plan: &Plan) -> Result<(), Failure> {
        self.pause();
        let path = format!("/db/request?transaction&database={}", plan.database);
        let response = self.post(plan, &path, &json!(plan.statements));
        let response = response.map_err(Failure::Unknown)?;
        let results = response.body["results"].as_array().into_iter().flatten();
        match (response.status, response.error_kind.as_str()) {
            (200, "") => {
                self.results = Vec::from_iter(results.map(|it| text(&it["values"][0][0])));
                Ok(())
            }
            (_, "result_lost") => Err(Failure::ResultLost),
            (500, _) | (_, "outcome_unknown") => Err(Failure::Unknown(response.body.to_string())),
            _ => Err(Failure::Aborted(response.body.to_string())),
        }
    }

    /// Some roll themselves back after their last statement.
    fn in_one_trip(&mut self, protocol: Protocol, plan: &Plan) -> Result<(), Failure> {
        let commits = self.random.u8(..8) > 0;
        match protocol {
            Protocol::Batch => self.sessions.batch(plan, commits, &mut self.results),
            _ => self.sessions.call(plan, commits, &mut self.results),
        }
    }

    fn post(&mut self, plan: &Plan, path: &str, body: &Value) -> Result<Response, String> {
        let address = &self.addresses[self.random.usize(..self.addresses.len())];
        let request = self.agent.post(format!("http://{address}{path}"));
        let timeout = self.next_timeout.take().unwrap_or(REQUEST_TIMEOUT);
        let request = request.config().timeout_global(Some(timeout)).build();
        let mut request = request.content_type("application/json");
        if let Some(key) = plan.idempotency_key {
            request = request.header("Idempotency-Key", key);
        }
        let describe = |error: ureq::Error| error.to_string();
        let mut response = request.send(body.to_string()).map_err(describe)?;
        let body = response.body_mut().read_to_string().map_err(describe)?;
        let kind = response.headers().get("x-ringlite-error");
        Ok(Response {
            status: response.status().as_u16(),
            error_kind: kind.map_or("", |it| it.to_str().unwrap()).to_owned(),
            body: serde_json::from_str(&body).unwrap_or(Value::String(body)),
        })
    }
}

impl Plan {
    fn hrana_path(&self) -> String {
        format!("/hrana/{}/v2/pipeline", self.database)
    }
}

impl Failure {
    pub(super) fn new(may_have_committed: bool, cause: String) -> Self {
        if may_have_committed {
            Self::Unknown(cause)
        } else {
            Self::Aborted(cause)
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

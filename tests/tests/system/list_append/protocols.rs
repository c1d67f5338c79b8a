//! Runs a transaction over each protocol, and decides what its client may conclude.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use ringlite::{Client, ClientOptions};
use serde_json::{Value, json};
use ureq::Agent;

use super::{DATABASE, IDLE_TIMEOUT};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Dqlite,
    Hrana,
    Rqlite,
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
            .proxy(None)
            .timeout_global(Some(REQUEST_TIMEOUT));
        Self {
            addresses,
            random,
            agent: configuration.build().into(),
            results: Vec::new(),
        }
    }

    /// Runs the statements as one transaction, up to the first error.
    pub(super) fn run(&mut self, protocol: Protocol, statements: &[String]) -> Result<(), Failure> {
        self.results.clear();
        let begins = ["BEGIN", "BEGIN", "BEGIN", "BEGIN IMMEDIATE"];
        let mut framed = vec![begins[self.random.usize(..begins.len())]];
        framed.extend(statements.iter().map(String::as_str).chain(["COMMIT"]));
        let result = match protocol {
            Protocol::Dqlite => self.over_dqlite(&framed),
            Protocol::Hrana => self.over_hrana(&framed),
            Protocol::Rqlite => return self.over_rqlite(statements),
        };
        // The first result is that of the BEGIN.
        self.results.drain(..self.results.len().min(1));
        result
    }

    /// Some pauses end at about the time at which the node rolls an idle transaction back.
    fn pause(&mut self) {
        thread::sleep(match self.random.u8(0..40) {
            0 => IDLE_TIMEOUT.mul_f64(0.8 + 0.4 * self.random.f64()),
            _ => Duration::from_millis(self.random.u64(0..4)),
        });
    }

    /// After an error, closing the connection rolls the transaction back.
    fn over_dqlite(&mut self, statements: &[&str]) -> Result<(), Failure> {
        let options = ClientOptions {
            request_timeout: REQUEST_TIMEOUT,
            ..ClientOptions::default()
        };
        let client = Client::connect(self.addresses, options);
        let client = client.and_then(|mut client| client.open(DATABASE).map(|()| client));
        let mut client = client.map_err(|error| Failure::Aborted(error.to_string()))?;
        for &sql in statements {
            self.pause();
            let result = match sql.starts_with("SELECT") {
                true => client.query(sql, &[]).map(|batch| batch.rows),
                false => client.execute(sql, &[]).map(|_| Vec::new()),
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
    fn over_hrana(&mut self, mut statements: &[&str]) -> Result<(), Failure> {
        let (mut baton, mut result) = (Value::Null, Ok(()));
        while result.is_ok() && !statements.is_empty() {
            let count = [1, 1, 2, usize::MAX][self.random.usize(..4)].min(statements.len());
            let (batch, rest) = statements.split_at(count);
            self.pause();
            (result, statements) = (self.send_batch(&mut baton, batch), rest);
        }
        if !baton.is_null() {
            let close = json!({"baton": baton, "requests": [{"type": "close"}]});
            drop(self.post("/v2/pipeline", &close));
        }
        result
    }

    /// Each statement runs only if the one before has succeeded.
    fn send_batch(&mut self, baton: &mut Value, statements: &[&str]) -> Result<(), Failure> {
        let commits = statements.ends_with(&["COMMIT"]);
        let steps = statements.iter().enumerate().map(|(index, sql)| {
            let previous = index.checked_sub(1);
            let condition = previous.map(|step| json!({"type": "ok", "step": step}));
            json!({"stmt": {"sql": sql}, "condition": condition})
        });
        let batch = json!({"type": "batch", "batch": {"steps": Vec::from_iter(steps)}});
        let request = json!({"baton": baton, "requests": [batch]});
        let response = self.post("/v2/pipeline", &request);
        let Response { status, body, .. } = response.map_err(|it| Failure::new(commits, it))?;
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

    fn over_rqlite(&mut self, statements: &[String]) -> Result<(), Failure> {
        self.pause();
        let response = self.post("/db/request?transaction", &json!(statements));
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

    fn post(&mut self, path: &str, body: &Value) -> Result<Response, String> {
        let address = &self.addresses[self.random.usize(..self.addresses.len())];
        let request = self.agent.post(format!("http://{address}{path}"));
        let request = request.content_type("application/json");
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

impl Failure {
    fn new(may_have_committed: bool, cause: String) -> Self {
        match may_have_committed {
            true => Self::Unknown(cause),
            false => Self::Aborted(cause),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

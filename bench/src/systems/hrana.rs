//! A client of Hrana over HTTP. Like libSQL's clients, it opens a stream for each operation.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::remote::{Client, check_rows};
use super::rqlite::Rqlite;
use crate::workload::{Parameter, Statement};

/// Hrana does not name the leader, so this finds it through rqlite's API.
pub(super) struct Hrana(Rqlite);

#[derive(Deserialize)]
struct Pipeline {
    results: Vec<Outcome>,
}

#[derive(Deserialize)]
struct Outcome {
    error: Option<Value>,
    response: Option<Response>,
}

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    result: Results,
}

/// A statement has rows, and a batch has steps.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Results {
    rows: Vec<IgnoredAny>,
    step_results: Vec<Option<Results>>,
    step_errors: Vec<Option<Value>>,
}

impl Client for Hrana {
    async fn connect(address: SocketAddr) -> Result<Self> {
        Rqlite::connect(address).await.map(Self)
    }

    async fn leads(&mut self, address: SocketAddr) -> Result<bool> {
        self.0.leads(address).await
    }

    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        let request = match statements {
            [only] => json!({"type": "execute", "stmt": statement(only)}),
            several => transaction(several),
        };
        let body = serde_json::to_vec(&json!({"requests": [request, {"type": "close"}]}))?;
        let Self(Rqlite(http)) = self;
        let pipeline: Pipeline = http.exchange("POST", "/v2/pipeline", &body).await?;
        let mut rows = 0;
        for outcome in pipeline.results {
            let results = outcome.response.map(|it| it.result).unwrap_or_default();
            let errors = results.step_errors.into_iter().chain([outcome.error]);
            if let Some(error) = errors.flatten().next() {
                bail!("{error}");
            }
            let steps = results.step_results.iter().flatten();
            rows += results.rows.len() + steps.map(|step| step.rows.len()).sum::<usize>();
        }
        check_rows(statements, rows)
    }
}

/// Each step requires that the previous one has succeeded. Closing the stream rolls back otherwise.
fn transaction(statements: &[Statement]) -> Value {
    let all = std::iter::once(json!({"sql": "BEGIN IMMEDIATE"}))
        .chain(statements.iter().map(statement))
        .chain([json!({"sql": "COMMIT"})]);
    let steps = all.enumerate().map(|(at, statement)| {
        let condition = (at.checked_sub(1)).map(|step| json!({"type": "ok", "step": step}));
        json!({"stmt": statement, "condition": condition})
    });
    json!({"type": "batch", "batch": {"steps": Vec::from_iter(steps)}})
}

fn statement(statement: &Statement) -> Value {
    let values = statement.parameters.iter().map(|value| match value {
        Parameter::Integer(integer) => json!({"type": "integer", "value": integer.to_string()}),
        Parameter::Real(real) => json!({"type": "float", "value": real}),
        Parameter::Text(text) => json!({"type": "text", "value": text}),
        Parameter::Blob(bytes) => {
            json!({"type": "blob", "base64": data_encoding::BASE64_NOPAD.encode(bytes)})
        }
    });
    json!({"sql": statement.sql, "args": Vec::from_iter(values)})
}

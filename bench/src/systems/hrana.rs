//! A client of Hrana over HTTP. Like libSQL's clients, it opens a stream for each operation.

use std::net::SocketAddr;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::error::LoadError;
use crate::load::Client;
use crate::operation::{Operation, Parameter, Statement};
use crate::systems::Rqlite;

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

/// A statement has rows, and a batch has errors.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Results {
    rows: Vec<IgnoredAny>,
    step_errors: Vec<Option<Value>>,
}

impl Client for Hrana {
    async fn to_leader_by(address: SocketAddr) -> Result<Option<Self>, LoadError> {
        Ok(Rqlite::to_leader_by(address).await?.map(Self))
    }

    async fn to_follower(address: SocketAddr) -> Result<Self, LoadError> {
        Rqlite::to_follower(address).await.map(Self)
    }

    fn leader(&self) -> SocketAddr {
        self.0.leader()
    }

    async fn perform(&mut self, operation: Operation) -> Result<(), LoadError> {
        let (request, has_rows) = match &operation.into_statements()[..] {
            [only] => {
                let request = json!({"type": "execute", "stmt": statement(only)});
                (request, only.has_rows())
            }
            several => (transaction(several), false),
        };
        let body = json!({"requests": [request, {"type": "close"}]}).to_string();
        let pipeline: Pipeline = self.0.http.post("/v2/pipeline", &body).await?;
        let mut rows = 0;
        for outcome in pipeline.results {
            let results = outcome.response.map(|it| it.result).unwrap_or_default();
            let errors = results.step_errors.into_iter().chain([outcome.error]);
            if let Some(error) = errors.flatten().next() {
                return Err(LoadError::Refused(error.to_string()));
            }
            rows += results.rows.len();
        }
        if has_rows && rows == 0 {
            return Err(LoadError::Answer("no row has the key".to_owned()));
        }
        Ok(())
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

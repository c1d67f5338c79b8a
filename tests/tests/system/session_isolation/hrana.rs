//! A Hrana stream, whose requests go to any node.

use fastrand::Rng;
use ringlite::Value;
use serde_json::{Value as Json, json};

use super::cluster::{Cluster, NODES};
use super::response::{self, Response};
use super::statements::Statement;

pub(super) struct Stream {
    path: String,
    baton: Json,
    random: Rng,
    /// Whether each request closes it.
    pub(super) closes: bool,
}

impl Stream {
    pub(super) fn new(database: &str, random: Rng) -> Self {
        Self {
            path: format!("/hrana/{database}/v3/pipeline"),
            baton: Json::Null,
            random,
            closes: false,
        }
    }

    pub(super) fn run(&mut self, cluster: &Cluster, statement: &Statement) -> Response {
        let request = if statement.is_script() {
            json!({"type": "sequence", "sql": statement.sql})
        } else {
            json!({"type": "execute", "stmt": encode(statement)})
        };
        let result = self.send(cluster, request);
        result.map_or_else(|error| error, |it| decode(statement, &it))
    }

    pub(super) fn describe(&mut self, cluster: &Cluster, statement: &Statement) -> Response {
        let result = self.send(cluster, json!({"type": "describe", "sql": statement.sql}));
        let decode =
            |it| json!({"columns": columns(&it, "name"), "types": columns(&it, "decltype")});
        result.map_or_else(|error| error, decode)
    }

    /// Runs the statements up to the first failure.
    pub(super) fn batch(&mut self, cluster: &Cluster, statements: &[Statement]) -> Vec<Response> {
        let steps = statements.iter().enumerate().map(|(index, statement)| {
            let previous = index.checked_sub(1);
            let condition = previous.map(|step| json!({"type": "ok", "step": step}));
            json!({"stmt": encode(statement), "condition": condition})
        });
        let batch = json!({"type": "batch", "batch": {"steps": Vec::from_iter(steps)}});
        let result = match self.send(cluster, batch) {
            Ok(result) => result,
            Err(error) => return vec![error],
        };
        let step = |(index, statement)| match (
            &result["step_results"][index],
            &result["step_errors"][index],
        ) {
            (Json::Null, Json::Null) => None,
            (Json::Null, error) => Some(json!({"error": error["message"]})),
            (result, _) => Some(decode(statement, result)),
        };
        let steps = statements.iter().enumerate();
        steps.filter_map::<_, _>(step).collect()
    }

    pub(super) fn close(&mut self, cluster: &Cluster) {
        drop(self.send(cluster, json!({"type": "close"})));
    }

    fn send(&mut self, cluster: &Cluster, request: Json) -> Result<Json, Response> {
        let mut requests = vec![request];
        requests.extend(self.closes.then(|| json!({"type": "close"})));
        let pipeline = json!({"baton": self.baton, "requests": requests});
        let body = cluster.post(self.random.usize(1..=NODES), &self.path, &pipeline);
        let mut body = body.map_err(|error| json!({"error": error}))?;
        self.baton = body["baton"].take();
        let result = &mut body["results"][0];
        match result.get("error") {
            Some(error) => Err(json!({"error": error["message"]})),
            None => Ok(result["response"]["result"].take()),
        }
    }
}

fn encode(statement: &Statement) -> Json {
    let arguments = statement.parameters.iter().map(|value| match value {
        Value::Integer(integer) => json!({"type": "integer", "value": integer.to_string()}),
        Value::Text(text) => json!({"type": "text", "value": text}),
        other => unreachable!("no template has the value {other:?}"),
    });
    json!({"sql": statement.sql, "args": Vec::from_iter(arguments)})
}

fn decode(statement: &Statement, result: &Json) -> Response {
    let integer = |text: &Json| json!(text.as_str().map(|it| it.parse::<i64>().unwrap()));
    let value = |value: &Json| {
        if value["type"] == "integer" {
            integer(&value["value"])
        } else {
            value["value"].clone()
        }
    };
    let mut response = response::done();
    if statement.returns_rows() {
        response["columns"] = columns(result, "name");
        let rows = items(&result["rows"]).map(|row| Json::from_iter(items(row).map(value)));
        response["rows"] = rows.collect();
    }
    if statement.writes_rows() {
        response["changes"] = result["affected_row_count"].clone();
    }
    if !result["last_insert_rowid"].is_null() {
        response["rowid"] = integer(&result["last_insert_rowid"]);
    }
    response
}

fn columns(result: &Json, field: &str) -> Json {
    let columns = items(&result["cols"]);
    columns.map(|column| column[field].clone()).collect()
}

fn items(array: &Json) -> impl Iterator<Item = &Json> {
    array.as_array().into_iter().flatten()
}

//! Requests of rqlite's API. Each is a new session, and fails if it depends on an earlier request
//! or leaves state for a later one.

use serde_json::{Value as Json, json};

use super::cluster::{NODES, SMALL_NODE};
use super::model::Model;
use super::response::{self, Response, has_failed, rejection};
use super::scenario::{Checked, Scenario};
use super::statements::Statement;

/// Its rows exceed the memory of the small node.
const LARGE_RETURNING: &str = "UPDATE tickets SET tenant = owner, owner = tenant \
                               RETURNING hex(zeroblob(50000))";
/// Fails when it is evaluated, as a counter without a value does.
const FAILING_EXPRESSION: &str = "abs(-9223372036854775807 - 1)";

struct Request {
    model: Model,
    is_transaction: bool,
    statements: Vec<Statement>,
    expected: Vec<Response>,
    /// The temporary objects, each with the index of the statement that has created it.
    temporary: Vec<(usize, String)>,
}

impl Request {
    /// Whether `changes()` has a value. That is unspecified after other or failed writes.
    fn has_written(&self) -> Option<bool> {
        let mut results = self.statements.iter().zip(&self.expected);
        let has_written = results.any(|(it, result)| it.writes_rows() && !has_failed(result));
        let only_reads = (self.statements.iter()).all(|it| it.is_query() || it.is_setting());
        (has_written || only_reads).then_some(has_written)
    }

    /// Whether the model shows if `last_insert_rowid()` has a value. A write to a full-text index
    /// may set it to 0.
    fn knows_rowid(&mut self) -> bool {
        let has_index =
            |it: &Statement| ["words", "search"].iter().any(|name| it.sql.contains(name));
        self.model.connection().last_insert_rowid() != 0
            || !(self.statements.iter()).any(|it| it.needs_write_lock() && has_index(it))
    }

    fn add(&mut self, statement: Statement) {
        let has_inserted = self.model.connection().last_insert_rowid() != 0;
        let has_written = self.has_written() == Some(true);
        let counters = [
            ("last_insert_rowid", has_inserted),
            ("changes", has_written),
        ];
        let unset = (counters.iter()).find(|(name, is_set)| !is_set && statement.calls(name));
        let mut modelled = statement.clone();
        if let Some((name, _)) = unset {
            modelled.sql = modelled
                .sql
                .replace(&format!("{name}()"), FAILING_EXPRESSION);
        }
        let response = self.model.run(&modelled);
        self.expected.push(match unset {
            Some((name, _)) if response["error"] == "integer overflow" => rejection(name),
            _ => response,
        });
        let objects = self.model.temporary_objects();
        self.temporary.retain(|(_, name)| objects.contains(name));
        for name in objects {
            if self.temporary.iter().all(|(_, known)| *known != name) {
                self.temporary.push((self.statements.len(), name));
            }
        }
        self.statements.push(statement);
    }

    fn is_aborted(&self) -> bool {
        self.is_transaction && self.expected.last().is_some_and(has_failed)
    }

    fn end(&mut self) {
        if self.is_aborted() {
            return;
        }
        let is_unused = |it: &Statement| it.is_setting() && changes_default(it);
        if self.statements.last().is_some_and(is_unused) {
            *self.expected.last_mut().unwrap() = rejection("has no effect here");
        }
        if let Some((index, _)) = self.temporary.first() {
            self.expected[*index] = rejection("temporary");
            if self.is_transaction {
                self.expected.truncate(index + 1);
            }
        }
        if self.is_transaction && !self.is_aborted() {
            let commit = self.model.run(&Statement::plain("COMMIT"));
            if has_failed(&commit) {
                self.expected = vec![commit];
            }
        }
    }
}

fn changes_default(setting: &Statement) -> bool {
    setting.template.ends_with("ON") != setting.starts_with(&["PRAGMA foreign_keys"])
}

impl Scenario<'_> {
    pub(super) fn request(&mut self) -> Checked {
        let may_write = self.writer().is_none();
        if may_write && self.cluster.leader == SMALL_NODE && self.one_in(100) {
            let statements = [Statement::plain(LARGE_RETURNING)];
            return self.send("execute?", &statements, &[rejection("")]);
        }
        let mut request = self.plan_request(may_write);
        request.end();
        let statements = &request.statements;
        let only_reads = statements.iter().all(|it| !it.needs_write_lock());
        let mut endpoint = match self.random.bool() {
            // This endpoint continues a transaction after an error.
            true if only_reads && !request.is_aborted() => "query?",
            true if !statements.iter().any(Statement::is_query) => "execute?",
            _ => "request?",
        }
        .to_owned();
        if request.is_transaction {
            endpoint += "transaction&";
        }
        if only_reads {
            endpoint += &match self.random.u8(..6) {
                0 => "level=strong&".to_owned(),
                1 => "level=weak&".to_owned(),
                2 | 3 => format!(
                    "level=none&after={}&",
                    self.cluster.position(self.database)?
                ),
                _ => String::new(),
            };
        }
        self.send(&endpoint, statements, &request.expected)
    }

    fn plan_request(&mut self, may_write: bool) -> Request {
        let mut request = Request {
            model: Model::open(self.directory),
            is_transaction: self.one_in(3),
            statements: Vec::new(),
            expected: Vec::new(),
            temporary: Vec::new(),
        };
        if request.is_transaction {
            request.model.run(&Statement::plain("BEGIN"));
        }
        let count = [1, 1, 1, 2, 3, 5][self.random.usize(..6)];
        while request.statements.len() < count && !request.is_aborted() {
            let knows_changes = request.has_written().is_some();
            let knows_rowid = request.knows_rowid();
            let statement = self.generator.next(|it| {
                (may_write || !it.needs_write_lock())
                    && (knows_changes || !it.calls("changes"))
                    && (knows_rowid || !it.calls("last_insert_rowid"))
            });
            let is_setting = statement.is_setting();
            request.add(statement);
            // Only a setting that is the whole request remains unused.
            if is_setting && count > 1 {
                request.add(Statement::plain("SELECT 1"));
            }
        }
        request
    }

    fn send(&mut self, endpoint: &str, statements: &[Statement], expected: &[Response]) -> Checked {
        let node = self.random.usize(1..=NODES);
        let path = format!("/db/{endpoint}database={}", self.database);
        let body = self
            .cluster
            .post(node, &path, &statements.iter().map(encode).collect());
        let found = match &body {
            Ok(Json::Object(body)) if let Some(Json::Array(results)) = body.get("results") => {
                let decode = |(index, result)| decode(statements.get(index), result);
                results.iter().enumerate().map(decode).collect()
            }
            other => return Err(format!("node {node} responds to {path} with {other:?}")),
        };
        let found: Vec<Response> = found;
        self.check_all(
            &format!("{path} at node {node}"),
            statements,
            &found,
            expected,
        )
    }
}

fn encode(statement: &Statement) -> Json {
    let mut array = response::json_values(&statement.parameters);
    array
        .as_array_mut()
        .unwrap()
        .insert(0, json!(statement.sql));
    array
}

/// The API omits counts of 0, and an empty list of rows.
fn decode(statement: Option<&Statement>, result: &Json) -> Response {
    let field = |name, default| result.get(name).cloned().unwrap_or(default);
    match statement {
        _ if has_failed(result) => result.clone(),
        Some(it) if it.returns_rows() => {
            json!({"columns": result["columns"], "rows": field("values", json!([]))})
        }
        Some(it) if it.writes_rows() => {
            let changes = field("rows_affected", json!(0));
            json!({"changes": changes, "rowid": field("last_insert_id", json!(0))})
        }
        _ => response::done(),
    }
}

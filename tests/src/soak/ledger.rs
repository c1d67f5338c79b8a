//! The data under test, and the history of its clients.
//!
//! Each database has an append-only table `ledger`, whose trigger inserts, updates and deletes rows
//! of the table `slot`. The final ledger is the order of all writes, and each real state of the
//! database corresponds to a prefix of it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::journal::Time;
use super::tables::Tables;

/// With two shards, each has one of them. The webhook follows the first.
pub(super) const DATABASES: [&str; 2] = ["main.db", "a.db"];

pub(super) const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, op INTEGER, bytes INTEGER);
    CREATE TABLE IF NOT EXISTS slot (id INTEGER PRIMARY KEY, op INTEGER, data TEXT);
    CREATE TABLE IF NOT EXISTS scratch (id INTEGER PRIMARY KEY, data TEXT);
    CREATE TRIGGER IF NOT EXISTS book AFTER INSERT ON ledger BEGIN
        INSERT INTO slot VALUES (new.op % 16, new.op, hex(randomblob(new.bytes)))
            ON CONFLICT DO UPDATE SET op = excluded.op, data = excluded.data;
        DELETE FROM slot WHERE id = new.op % 37;
    END";

/// Returns the length of a prefix, and its checksum.
pub(super) const READ: &str = "SELECT count(*), coalesce(sum(op), 0) FROM ledger";

pub(super) fn append(op: u64, bytes: usize) -> String {
    format!("INSERT INTO ledger (op, bytes) VALUES ({op}, {bytes})")
}

/// The ledger of a state, if the state is consistent in itself.
pub(super) fn of(tables: &Tables) -> Result<Vec<u64>, String> {
    let (mut ops, mut slots) = (Vec::new(), BTreeMap::new());
    for (id, row) in tables.rows("ledger") {
        let op = row["op"].as_u64().unwrap_or_default();
        ops.push(op);
        if id != ops.len() as u64 {
            return Err(format!("the ledger lacks the row {}", ops.len()));
        }
        slots.insert(op % 16, op);
        slots.remove(&(op % 37));
    }
    let found = tables.rows("slot");
    let found = found.map(|(id, row)| (id, row["op"].as_u64().unwrap_or_default()));
    match BTreeMap::from_iter(found) {
        found if found == slots => Ok(ops),
        found => Err(format!("the slots are {found:?} instead of {slots:?}")),
    }
}

/// Why a request has no result.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The response promises that nothing was committed.
    Rejected(String),
    /// It may have been committed, or may be later.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// With the row's id, which is its position in the ledger.
    Append(u64, Result<u64, Failure>),
    /// With the result of [`READ`].
    Read(u64, u64),
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: &'static str,
    pub(super) database: &'static str,
    pub(super) start: Time,
    pub(super) end: Time,
    pub(super) action: Action,
}

impl Call {
    /// The length of the ledger that the call has proven.
    pub(super) fn position(&self) -> Option<u64> {
        match self.action {
            Action::Append(_, Ok(position)) | Action::Read(position, _) => Some(position),
            Action::Append(..) => None,
        }
    }

    pub(super) fn is_acknowledged_write(&self) -> bool {
        matches!(self.action, Action::Append(_, Ok(_)))
    }
}

/// The calls of all clients, roughly in the order of their ends.
#[derive(Default)]
pub(super) struct History {
    calls: Mutex<Vec<Call>>,
    last_op: AtomicU64,
}

impl History {
    pub(super) fn next_op(&self) -> u64 {
        self.last_op.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn record(&self, call: Call) {
        self.calls.lock().unwrap().push(call);
    }

    pub(super) fn calls(&self, database: &str) -> Vec<Call> {
        let calls = self.calls.lock().unwrap();
        Vec::from_iter(calls.iter().filter(|it| it.database == database).cloned())
    }

    /// When the first write that matches was acknowledged.
    pub(super) fn first_write(&self, matches: impl Fn(&Call) -> bool) -> Option<Time> {
        let calls = self.calls.lock().unwrap();
        let mut writes = calls.iter().filter(|it| it.is_acknowledged_write());
        writes.find(|call| matches(call)).map(|call| call.end)
    }

    /// When the last write to a database was acknowledged.
    pub(super) fn last_write(&self, database: &str) -> Option<Time> {
        let calls = self.calls.lock().unwrap();
        let mut writes = calls.iter().filter(|it| it.is_acknowledged_write());
        writes.rfind(|it| it.database == database).map(|it| it.end)
    }
}

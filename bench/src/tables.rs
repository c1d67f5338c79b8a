//! The tables of the workloads, and their initial rows.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::workload::{Operation, Parameter, Statement, blob};

pub(crate) const DATABASE: &str = "bench";

pub(crate) const KEYS: i64 = 10_000;
pub(crate) const VALUE_BYTES: usize = 1024;
pub(crate) const DISTRICTS: i64 = 10;
pub(crate) const PRODUCTS: i64 = 1_000;

const EVENTS: i64 = 200_000;
pub(crate) const DEVICES: i64 = 5_000;
pub(crate) const EVENT_KINDS: i64 = 40;
const COUNTERS: i64 = 10_000;

pub(crate) const ACCOUNTS: i64 = 1_000_000;
/// pgbench's manual asks for at least one branch per client. With fewer, PostgreSQL's clients would
/// mostly wait for each other's row locks.
pub(crate) const BRANCHES: i64 = 100;
pub(crate) const TELLERS: i64 = 10 * BRANCHES;

/// The rows that one transaction fills.
const FILL_ROWS: i64 = 20_000;

const ITEM: &str = "CREATE TABLE item (id INTEGER PRIMARY KEY, body BLOB NOT NULL)";

const BASIC: [&str; 7] = [
    ITEM,
    "CREATE TABLE pair (key INTEGER PRIMARY KEY, value BLOB NOT NULL)",
    "CREATE TABLE district (id INTEGER PRIMARY KEY, next_order BIGINT NOT NULL)",
    "CREATE TABLE product (id INTEGER PRIMARY KEY, price BIGINT NOT NULL)",
    "CREATE TABLE stock (product INTEGER PRIMARY KEY, quantity BIGINT, sold BIGINT, \
     orders BIGINT)",
    "CREATE TABLE purchase (district BIGINT, number BIGINT, customer BIGINT, \
     PRIMARY KEY (district, number)) WITHOUT ROWID",
    "CREATE TABLE purchase_line (district BIGINT, number BIGINT, line BIGINT, product BIGINT, \
     quantity BIGINT, amount BIGINT, PRIMARY KEY (district, number, line)) WITHOUT ROWID",
];

const EVENT: [&str; 4] = [
    "CREATE TABLE event (id TEXT PRIMARY KEY, device BIGINT, kind TEXT, at BIGINT, \
     value DOUBLE PRECISION, note TEXT)",
    "CREATE INDEX event_device ON event (device, at)",
    "CREATE INDEX event_kind ON event (kind, value)",
    "CREATE TABLE counter (id INTEGER PRIMARY KEY, value BIGINT)",
];

const BANK: [&str; 4] = [
    "CREATE TABLE account (id INTEGER PRIMARY KEY, branch BIGINT, balance BIGINT, filler TEXT)",
    "CREATE TABLE teller (id INTEGER PRIMARY KEY, branch BIGINT, balance BIGINT)",
    "CREATE TABLE branch (id INTEGER PRIMARY KEY, balance BIGINT)",
    "CREATE TABLE history (teller BIGINT, branch BIGINT, account BIGINT, delta BIGINT, at BIGINT)",
];

/// Returns a row only if every transfer has reached all four tables.
const BANK_IS_BALANCED: &str = "SELECT 1 FROM (SELECT sum(delta) AS total FROM history) AS history \
    WHERE total = (SELECT sum(balance) FROM account) AND total = (SELECT sum(balance) FROM teller) \
    AND total = (SELECT sum(balance) FROM branch)";

/// Each set gets a new cluster. dqlite copies all its data for each snapshot, so the tables of one
/// workload would slow down the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Tables {
    /// One table without rows, for the writes around a failover.
    Empty,
    Basic,
    Events,
    Bank,
    /// `bench/loads` creates and uses these two.
    Tpcc,
    Ycsb,
}

impl Tables {
    pub(crate) fn are_external(self) -> bool {
        matches!(self, Self::Tpcc | Self::Ycsb)
    }

    /// Creates and fills the tables, and so many `unused` ones.
    pub(crate) fn preparation(self, unused: usize) -> Vec<Operation> {
        let (schema, rows): (&[&str], _) = match self {
            Self::Empty => (&[ITEM], Vec::new()),
            Self::Basic => (&BASIC, basic_rows()),
            Self::Events => (&EVENT, event_rows()),
            Self::Bank => (&BANK, bank_rows()),
            Self::Tpcc | Self::Ycsb => return Vec::new(),
        };
        let unused = (0..unused).map(|at| {
            format!("CREATE TABLE other_{at} (id INTEGER PRIMARY KEY, name TEXT UNIQUE)")
        });
        let schema = schema.iter().map(|&sql| sql.to_owned()).chain(unused);
        let schema = schema.map(|sql| vec![Statement::write(sql, Vec::new())]);
        schema.chain(rows).collect()
    }

    /// Queries that return a row unless the workloads have left the tables inconsistent.
    pub(crate) fn checks(self) -> Vec<Operation> {
        match self {
            Self::Bank => vec![vec![Statement::read(BANK_IS_BALANCED, Vec::new())]],
            _ => Vec::new(),
        }
    }
}

/// Inserts `rows` rows. The expressions in `values` may use the row's number `i`.
fn fill(table: &str, rows: i64, values: &str) -> impl Iterator<Item = Operation> {
    let step = usize::try_from(FILL_ROWS).expect("it is small");
    (1..=rows).step_by(step).map(move |first| {
        let last = rows.min(first + FILL_ROWS - 1);
        let sql = format!(
            "INSERT INTO {table} WITH RECURSIVE n (i) AS (SELECT CAST({first} AS BIGINT) \
             UNION ALL SELECT i + 1 FROM n WHERE i < {last}) SELECT {values} FROM n"
        );
        vec![Statement::write(sql, Vec::new())]
    })
}

/// Writes the value of a key. etcd runs this too.
pub(crate) const PUT: &str = "INSERT INTO pair VALUES (?1, ?2)";

fn basic_rows() -> Vec<Operation> {
    let mut random = Rng::new();
    let mut put = |key| vec![Parameter::Integer(key), blob(&mut random, VALUE_BYTES)];
    let pairs = Vec::from_iter((1..=KEYS).map(|key| Statement::write(PUT, put(key))));
    // etcd's default limit is 128 writes in a transaction.
    (pairs.chunks(125).map(<[Statement]>::to_vec))
        .chain(fill("district", DISTRICTS, "i, 1"))
        .chain(fill("product", PRODUCTS, "i, 100 + i"))
        .chain(fill("stock", PRODUCTS, "i, 50, 0, 0"))
        .collect()
}

/// The multipliers scatter consecutive rows over the key ranges of all three indexes.
fn event_rows() -> Vec<Operation> {
    let values = format!(
        "CAST(1000000000000000 + i * 2654435761 % 4294967296 * 2095000 AS TEXT) \
         || (1000000000000000 + i), i * 7919 % {DEVICES}, 'kind' || (i % {EVENT_KINDS}), i, \
         i * 104729 % 100003 / 7.0, 'a note of forty-four characters, about ' || i"
    );
    (fill("event", EVENTS, &values).chain(fill("counter", COUNTERS, "i, i"))).collect()
}

fn bank_rows() -> Vec<Operation> {
    let account = format!("i, 1 + i % {BRANCHES}, 0, '{:84}'", "");
    fill("account", ACCOUNTS, &account)
        .chain(fill(
            "teller",
            TELLERS,
            &format!("i, 1 + i % {BRANCHES}, 0"),
        ))
        .chain(fill("branch", BRANCHES, "i, 0"))
        .collect()
}

//! The workloads, and the operations that a client of each sends.
//!
//! This file, `tables.rs` and `generator.rs` know no system. `bench/hiqlite` includes them too.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use self::Parameter::{Blob, Integer, Real, Text};
use crate::tables::{
    ACCOUNTS, BRANCHES, DEVICES, DISTRICTS, EVENT_KINDS, KEYS, PRODUCTS, TELLERS, Tables,
    VALUE_BYTES,
};

pub(crate) const APPEND: &str = "INSERT INTO item (body) VALUES (?1)";
pub(crate) const READ: &str = "SELECT value FROM pair WHERE key = ?1";
const READ_ROWS: &str = "SELECT key, substr(value, 1, 100) FROM pair WHERE key >= ?1 LIMIT 100";
const DELETE_EVENTS: &str =
    "DELETE FROM event WHERE id IN (SELECT id FROM event ORDER BY id LIMIT 250)";

const ROW_BYTES: usize = 100;
/// The first layout of dqlite's protocol has at most 255 parameters.
const BULK_ROWS: usize = 250;
/// The mean of TPC-C.
const ORDER_LINES: usize = 10;

static APPEND_MANY: LazyLock<String> = LazyLock::new(|| {
    let rows = Vec::from_iter((1..=BULK_ROWS).map(|number| format!("(?{number})")));
    format!("INSERT INTO item (body) VALUES {}", rows.join(", "))
});

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Parameter {
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Effect {
    Writes,
    /// It only reads, and must return a row.
    Reads,
    /// It writes, and must return a row.
    Returns,
}

/// SQL that both SQLite and PostgreSQL understand, apart from `systems::postgres::DIALECT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) sql: Cow<'static, str>,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) effect: Effect,
}

/// The statements of one transaction.
pub(crate) type Operation = Vec<Statement>;

impl Statement {
    pub(crate) fn write(sql: impl Into<Cow<'static, str>>, parameters: Vec<Parameter>) -> Self {
        Self {
            sql: sql.into(),
            parameters,
            effect: Effect::Writes,
        }
    }

    pub(crate) fn read(sql: &'static str, parameters: Vec<Parameter>) -> Self {
        Self {
            effect: Effect::Reads,
            ..Self::write(sql, parameters)
        }
    }

    pub(crate) fn has_rows(&self) -> bool {
        self.effect != Effect::Writes
    }
}

pub(crate) fn only_reads(operation: &[Statement]) -> bool {
    (operation.iter()).all(|statement| statement.effect == Effect::Reads)
}

/// `bench/README.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    Indexed,
    IndexedDeletes,
    Append,
    AppendReturning,
    AppendFollower,
    Bulk,
    Read,
    ReadRows,
    ReadFollower,
    Mix,
    NewOrder,
    UpdateMany,
    Pgbench,
    PgbenchInteractive,
    Tpcc,
    YcsbA,
    YcsbB,
    YcsbC,
    YcsbF,
    // These have no operations.
    Idle,
    KillLeader,
    FreezeLeader,
}

impl Workload {
    pub(crate) fn tables(self) -> Tables {
        match self {
            Self::Indexed | Self::IndexedDeletes | Self::UpdateMany => Tables::Events,
            Self::Pgbench | Self::PgbenchInteractive => Tables::Bank,
            Self::Tpcc => Tables::Tpcc,
            Self::YcsbA | Self::YcsbB | Self::YcsbC | Self::YcsbF => Tables::Ycsb,
            Self::Idle | Self::KillLeader | Self::FreezeLeader => Tables::Empty,
            _ => Tables::Basic,
        }
    }

    pub(crate) fn only_reads(self) -> bool {
        matches!(
            self,
            Self::Read | Self::ReadRows | Self::ReadFollower | Self::YcsbC
        )
    }

    pub(crate) fn is_for_followers(self) -> bool {
        matches!(self, Self::AppendFollower | Self::ReadFollower)
    }

    pub(crate) fn operation(self, random: &mut Rng) -> Operation {
        let statement = match self {
            Self::NewOrder => return new_order(random),
            Self::Pgbench | Self::PgbenchInteractive => return pgbench(random),
            // As many rows are deleted as inserted.
            Self::IndexedDeletes if random.u8(..=250) == 0 => {
                Statement::write(DELETE_EVENTS, Vec::new())
            }
            Self::Indexed | Self::IndexedDeletes => event(random),
            Self::Append | Self::AppendFollower => {
                Statement::write(APPEND, vec![blob(random, ROW_BYTES)])
            }
            Self::AppendReturning => Statement {
                sql: "INSERT INTO item (body) VALUES (?1) RETURNING id".into(),
                parameters: vec![blob(random, ROW_BYTES)],
                effect: Effect::Returns,
            },
            Self::Bulk => {
                let rows = (0..BULK_ROWS).map(|_| blob(random, ROW_BYTES));
                Statement::write(APPEND_MANY.as_str(), rows.collect())
            }
            Self::Mix if random.bool() => Statement::write(
                "UPDATE pair SET value = ?1 WHERE key = ?2",
                vec![blob(random, VALUE_BYTES), Integer(random.i64(1..=KEYS))],
            ),
            Self::Read | Self::ReadFollower | Self::Mix => {
                Statement::read(READ, vec![Integer(random.i64(1..=KEYS))])
            }
            Self::ReadRows => Statement::read(READ_ROWS, vec![Integer(random.i64(1..KEYS - 100))]),
            Self::UpdateMany => Statement::write(
                "UPDATE counter SET value = (value * 31 + id) % 1000003",
                Vec::new(),
            ),
            _ => unreachable!("{self:?} has no operations in this program"),
        };
        vec![statement]
    }
}

/// Random bytes, which do not compress.
pub(crate) fn blob(random: &mut Rng, length: usize) -> Parameter {
    let mut bytes = vec![0; length];
    random.fill(&mut bytes);
    Blob(bytes)
}

fn integers(values: &[i64]) -> Vec<Parameter> {
    values.iter().copied().map(Integer).collect()
}

fn now() -> i64 {
    let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
    since_epoch.as_secs().cast_signed()
}

/// The values are spread over the ranges of those in the filled table.
fn event(random: &mut Rng) -> Statement {
    let [first, second] = [0; 2].map(|_| random.u64(10_u64.pow(15)..10_u64.pow(16)));
    let parameters = vec![
        Text(format!("{first}{second}")),
        Integer(random.i64(0..DEVICES)),
        Text(format!("kind{}", random.i64(0..EVENT_KINDS))),
        Integer(now()),
        Real(random.f64() * 14_000.0),
        Text((0..44).map(|_| random.digit(16)).collect()),
    ];
    Statement::write(
        "INSERT INTO event VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
        parameters,
    )
}

/// pgbench's built-in transaction, `tpcb-like`.
fn pgbench(random: &mut Rng) -> Operation {
    let [account, teller, branch] = [ACCOUNTS, TELLERS, BRANCHES].map(|last| random.i64(1..=last));
    let delta = random.i64(-5_000..=5_000);
    let update = |sql, id| Statement::write(sql, integers(&[delta, id]));
    vec![
        update(
            "UPDATE account SET balance = balance + ?1 WHERE id = ?2",
            account,
        ),
        Statement::read(
            "SELECT balance FROM account WHERE id = ?1",
            integers(&[account]),
        ),
        update(
            "UPDATE teller SET balance = balance + ?1 WHERE id = ?2",
            teller,
        ),
        update(
            "UPDATE branch SET balance = balance + ?1 WHERE id = ?2",
            branch,
        ),
        Statement::write(
            "INSERT INTO history VALUES (?1, ?2, ?3, ?4, ?5)",
            integers(&[teller, branch, account, delta, now()]),
        ),
    ]
}

fn new_order(random: &mut Rng) -> Operation {
    const NUMBER: &str = "UPDATE district SET next_order = next_order + 1 WHERE id = ?1";
    const ORDER: &str = "INSERT INTO purchase \
        SELECT id, next_order - 1, ?2 FROM district WHERE id = ?1";
    const LINE: &str = "INSERT INTO purchase_line \
        SELECT district.id, next_order - 1, ?2, product.id, ?4, ?4 * price \
        FROM district, product WHERE district.id = ?1 AND product.id = ?3";
    const STOCK: &str = "UPDATE stock SET sold = sold + ?2, orders = orders + 1, \
        quantity = CASE WHEN quantity >= ?2 + 10 THEN quantity - ?2 ELSE quantity - ?2 + 91 END \
        WHERE product = ?1";
    let district = random.i64(1..=DISTRICTS);
    let mut statements = vec![
        Statement::write(NUMBER, integers(&[district])),
        Statement::write(ORDER, integers(&[district, random.i64(1..=3_000)])),
    ];
    // In this order, row locks cannot deadlock.
    let mut products = [0; ORDER_LINES].map(|_| random.i64(1..=PRODUCTS));
    products.sort_unstable();
    for (line, product) in (1..).zip(products) {
        let quantity = random.i64(1..=10);
        statements.extend([
            Statement::write(LINE, integers(&[district, line, product, quantity])),
            Statement::write(STOCK, integers(&[product, quantity])),
        ]);
    }
    statements
}

//! One operation of a workload, and how it is said in SQL.
//!
//! Every system gets the same statements; etcd, which has no SQL, gets puts and ranges in their
//! place.

use std::sync::LazyLock;

use crate::workload::{
    BULK_ROWS, DEVICES, DISTRICTS, EVENT_KINDS, FILLED_ROWS, KEYS, PRODUCTS, VALUE_BYTES, Workload,
};

/// The database that everything happens in.
pub(crate) const DATABASE: &str = "bench";

/// The tables of all workloads.
const TABLES: [&str; 7] = [
    "CREATE TABLE item (id INTEGER PRIMARY KEY, body BLOB NOT NULL)",
    "CREATE TABLE pair (key INTEGER PRIMARY KEY, value BLOB NOT NULL)",
    "CREATE TABLE district (id INTEGER PRIMARY KEY, next_order INTEGER NOT NULL)",
    "CREATE TABLE product (id INTEGER PRIMARY KEY, price INTEGER NOT NULL)",
    "CREATE TABLE stock (product INTEGER PRIMARY KEY, quantity INTEGER NOT NULL, \
     sold INTEGER NOT NULL, orders INTEGER NOT NULL)",
    "CREATE TABLE purchase (district INTEGER NOT NULL, number INTEGER NOT NULL, \
     customer INTEGER NOT NULL, lines INTEGER NOT NULL, PRIMARY KEY (district, number)) \
     WITHOUT ROWID",
    "CREATE TABLE purchase_line (district INTEGER NOT NULL, number INTEGER NOT NULL, \
     line INTEGER NOT NULL, product INTEGER NOT NULL, quantity INTEGER NOT NULL, \
     amount INTEGER NOT NULL, PRIMARY KEY (district, number, line)) WITHOUT ROWID",
];

const INSERT: &str = "INSERT INTO item (body) VALUES (?1)";
pub(crate) const READ: &str = "SELECT value FROM pair WHERE key = ?1";
pub(crate) const INSERT_RETURNING: &str = "INSERT INTO item (body) VALUES (?1) RETURNING id";
pub(crate) const READ_ROWS: &str =
    "SELECT key, substr(value, 1, 100) FROM pair WHERE key >= ?1 LIMIT 100";
const UPSERT: &str = "INSERT INTO pair (key, value) VALUES (?1, ?2) \
                      ON CONFLICT (key) DO UPDATE SET value = excluded.value";

static INSERT_MANY: LazyLock<String> = LazyLock::new(|| {
    let places = vec!["(?)"; BULK_ROWS].join(", ");
    format!("INSERT INTO item (body) VALUES {places}")
});
static SEED_KEYS: LazyLock<String> = LazyLock::new(|| {
    format!(
        "INSERT INTO pair (key, value) WITH RECURSIVE n (i) AS \
         (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < ?2) \
         SELECT i, zeroblob({VALUE_BYTES}) FROM n"
    )
});
const SEED_DISTRICTS: &str = "INSERT INTO district (id, next_order) WITH RECURSIVE n (i) AS \
     (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1) SELECT i, 1 FROM n";
const SEED_PRODUCTS: &str = "INSERT INTO product (id, price) WITH RECURSIVE n (i) AS \
     (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1) SELECT i, 100 + i FROM n";
const SEED_STOCK: &str = "INSERT INTO stock (product, quantity, sold, orders) \
     SELECT id, 50, 0, 0 FROM product WHERE id <= ?1";

const ORDER_NUMBER: &str = "UPDATE district SET next_order = next_order + 1 WHERE id = ?1";
const ORDER: &str = "INSERT INTO purchase (district, number, customer, lines) \
     SELECT id, next_order - 1, ?2, ?3 FROM district WHERE id = ?1";
const ORDER_LINE: &str = "INSERT INTO purchase_line \
     (district, number, line, product, quantity, amount) \
     SELECT district.id, next_order - 1, ?2, product.id, ?4, ?4 * price \
     FROM district, product WHERE district.id = ?1 AND product.id = ?3";
const ORDER_STOCK: &str = "UPDATE stock SET sold = sold + ?2, orders = orders + 1, \
     quantity = CASE WHEN quantity >= ?2 + 10 THEN quantity - ?2 ELSE quantity - ?2 + 91 END \
     WHERE product = ?1";

/// Keys that are written by one operation before anything is measured.
const SEED_STEP: i64 = 1_000;

/// The schema of [`Workload::application`].
const APPLICATION_SCHEMA: [&str; 5] = [
    "CREATE TABLE reading (id INTEGER PRIMARY KEY, body TEXT)",
    "CREATE TABLE event (id TEXT PRIMARY KEY, device INTEGER, kind TEXT, at INTEGER, value REAL, \
     note TEXT)",
    "CREATE INDEX event_device ON event (device, at)",
    "CREATE INDEX event_kind ON event (kind, value)",
    "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER, name TEXT)",
];
pub(crate) const APPEND_READING: &str = "INSERT INTO reading (body) VALUES (?)";
pub(crate) const INSERT_EVENT: &str = "INSERT INTO event VALUES (?, ?, ?, ?, ?, ?)";
pub(crate) const UPDATE_ACCOUNT: &str = "UPDATE account SET balance = balance + 1 WHERE id = ?";
pub(crate) const UPDATE_ACCOUNTS: &str = "UPDATE account SET balance = balance + 1 WHERE id <= ?";

/// The multipliers scatter consecutive rows over the key ranges of all three indexes.
static FILL_EVENTS: LazyLock<String> = LazyLock::new(|| {
    format!(
        "INSERT INTO event WITH RECURSIVE n (i) AS \
         (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2) \
         SELECT printf('%08x%024d', i * 2654435761 % 4294967296, i), i * 7919 % {DEVICES}, \
         'kind' || (i % {EVENT_KINDS}), i, i * 104729 % 100003 / 7.0, printf('note %040d', i) \
         FROM n"
    )
});
const FILL_ACCOUNTS: &str = "INSERT INTO account WITH RECURSIVE n (i) AS \
     (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2) \
     SELECT i, 1000, printf('holder %060d', i) FROM n";
/// Bounds on the rows per transaction when these tables are filled. Each transaction rewrites most
/// index pages, so a large table is filled in larger steps.
const FILL_STEP_MIN: i64 = 20_000;
const FILL_STEP_MAX: i64 = 250_000;

/// A value of a parameter.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Parameter {
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

/// One statement.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Statement {
    pub(crate) sql: &'static str,
    pub(crate) parameters: Vec<Parameter>,
}

/// What a connection asks for at once. All statements of an operation are one transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Operation {
    /// Makes a table.
    Define(&'static str),
    /// Executes one statement.
    Execute(Statement),
    /// Writes the keys from the first up to the second.
    SeedKeys(i64, i64),
    /// Fills the tables of the orders.
    SeedOrders,
    /// Inserts a row.
    Insert(Vec<u8>),
    /// Inserts rows, each with a statement.
    InsertAll(Vec<Vec<u8>>),
    /// Inserts rows, all with one statement.
    InsertMany(Vec<Vec<u8>>),
    /// Writes the value of a key.
    Upsert(i64, Vec<u8>),
    /// Reads the value of a key.
    Read(i64),
    /// Reads the value of each first key, and writes that of each second one.
    ReadAndWrite(Vec<(i64, i64, Vec<u8>)>),
    /// Takes an order.
    Order(Order),
}

/// An order of some products.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Order {
    pub(crate) district: i64,
    pub(crate) customer: i64,
    pub(crate) lines: Vec<OrderLine>,
}

/// One product of an order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OrderLine {
    pub(crate) product: i64,
    pub(crate) quantity: i64,
}

impl Statement {
    /// Whether it returns rows.
    pub(crate) fn has_rows(&self) -> bool {
        [READ, READ_ROWS, INSERT_RETURNING].contains(&self.sql)
    }
}

impl Operation {
    /// Creates empty tables that no workload uses, each with an index.
    pub(crate) fn other_tables(count: usize) -> impl Iterator<Item = Self> {
        let sql =
            |at| format!("CREATE TABLE other_{at} (id INTEGER PRIMARY KEY, name TEXT UNIQUE)");
        (0..count).map(move |at| Self::Define(sql(at).leak()))
    }

    /// Creates and fills the tables of `workloads`.
    pub(crate) fn preparation(workloads: &[Workload]) -> Vec<Self> {
        let mut operations: Vec<Self> = TABLES.map(Self::Define).into();
        let firsts = (0..KEYS).step_by(usize::try_from(SEED_STEP).unwrap_or(1));
        operations.extend(firsts.map(|first| Self::SeedKeys(first, first + SEED_STEP)));
        operations.push(Self::SeedOrders);
        if workloads.contains(&Workload::Indexed) {
            operations.extend(Self::application_preparation(workloads, FILLED_ROWS));
        }
        operations
    }

    /// Creates the application schema, and inserts `rows` rows into each table that one of
    /// `workloads` expects to be filled.
    pub(crate) fn application_preparation(workloads: &[Workload], rows: i64) -> Vec<Self> {
        let mut operations: Vec<Self> = APPLICATION_SCHEMA.map(Self::Define).into();
        let step = (rows / 10).clamp(FILL_STEP_MIN, FILL_STEP_MAX);
        let updates = [Workload::Update { rows }, Workload::UpdateMany];
        for (users, sql) in [
            (&[Workload::Indexed][..], FILL_EVENTS.as_str()),
            (&updates, FILL_ACCOUNTS),
        ] {
            if users.iter().any(|workload| workloads.contains(workload)) {
                operations.extend((1..=rows).step_by(usize::try_from(step).unwrap_or(1)).map(
                    |first| {
                        let last = rows.min(first + step - 1);
                        let parameters = [first, last].map(Parameter::Integer).into();
                        Self::Execute(Statement { sql, parameters })
                    },
                ));
            }
        }
        operations
    }

    /// Whether it only reads, and gives rows.
    pub(crate) fn reads(&self) -> bool {
        matches!(
            self,
            Self::Read(_) | Self::Execute(Statement { sql: READ_ROWS, .. })
        )
    }

    /// It in SQL.
    pub(crate) fn into_statements(self) -> Vec<Statement> {
        use Parameter::{Blob, Integer};
        let one = |sql, parameters| vec![Statement { sql, parameters }];
        match self {
            Self::Define(sql) => one(sql, Vec::new()),
            Self::Execute(statement) => vec![statement],
            Self::SeedKeys(first, end) => one(&SEED_KEYS, vec![Integer(first), Integer(end)]),
            Self::SeedOrders => [
                (SEED_DISTRICTS, DISTRICTS),
                (SEED_PRODUCTS, PRODUCTS),
                (SEED_STOCK, PRODUCTS),
            ]
            .map(|(sql, count)| Statement {
                sql,
                parameters: vec![Integer(count)],
            })
            .into(),
            Self::Insert(row) => one(INSERT, vec![Blob(row)]),
            Self::InsertAll(rows) => rows
                .into_iter()
                .map(|row| Statement {
                    sql: INSERT,
                    parameters: vec![Blob(row)],
                })
                .collect(),
            Self::InsertMany(rows) => one(&INSERT_MANY, rows.into_iter().map(Blob).collect()),
            Self::Upsert(key, value) => one(UPSERT, vec![Integer(key), Blob(value)]),
            Self::Read(key) => one(READ, vec![Integer(key)]),
            Self::ReadAndWrite(keys) => keys
                .into_iter()
                .flat_map(|(read, written, value)| {
                    [
                        (READ, vec![Integer(read)]),
                        (UPSERT, vec![Integer(written), Blob(value)]),
                    ]
                })
                .map(|(sql, parameters)| Statement { sql, parameters })
                .collect(),
            Self::Order(order) => order.into_statements(),
        }
    }
}

impl Order {
    /// The number is taken first, so that the statements after it find their district locked.
    fn into_statements(self) -> Vec<Statement> {
        let mut statements = Vec::with_capacity(2 + 2 * self.lines.len());
        let mut add = |sql, parameters: &[i64]| {
            statements.push(Statement {
                sql,
                parameters: parameters.iter().copied().map(Parameter::Integer).collect(),
            });
        };
        add(ORDER_NUMBER, &[self.district]);
        add(
            ORDER,
            &[
                self.district,
                self.customer,
                self.lines.len().cast_signed() as i64,
            ],
        );
        for (number, line) in (1..).zip(&self.lines) {
            let OrderLine { product, quantity } = *line;
            add(ORDER_LINE, &[self.district, number, product, quantity]);
            add(ORDER_STOCK, &[product, quantity]);
        }
        statements
    }
}

/// The statements of a transaction as one text, for systems that take it at once. Their
/// parameters follow each other.
pub(crate) fn as_script(statements: Vec<Statement>) -> (String, Vec<Parameter>) {
    let mut script = String::from("BEGIN IMMEDIATE; ");
    let mut parameters = Vec::new();
    for statement in statements {
        script.push_str(statement.sql);
        script.push_str("; ");
        parameters.extend(statement.parameters);
    }
    script.push_str("COMMIT");
    (script, parameters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Operations, UPDATED_ROWS};

    #[test]
    fn each_application_operation_changes_its_rows_of_a_filled_table() {
        let rows = FILL_STEP_MIN + 1;
        let workloads = Workload::application(rows);
        let database = rusqlite::Connection::open_in_memory().unwrap();
        let execute = |operation: Operation| {
            let Statement { sql, parameters } = operation.into_statements().remove(0);
            let values = parameters.into_iter().map(rusqlite::types::Value::from);
            let changed = database.execute(sql, rusqlite::params_from_iter(values));
            changed.unwrap()
        };
        for operation in Operation::application_preparation(&workloads, rows) {
            execute(operation);
        }
        // The second round would violate the primary key if it repeated the first.
        for workload in workloads.repeat(2) {
            let mut operations = Operations::of_connection(workload, 0);
            let changed = if workload == Workload::UpdateMany {
                UPDATED_ROWS
            } else {
                1
            };
            assert_eq!(execute(operations.next_operation()) as i64, changed);
        }
        let sql = "SELECT (SELECT count(*) FROM event), (SELECT sum(balance) FROM account)";
        let sums = database.query_row(sql, [], |row| Ok((row.get(0)?, row.get(1)?)));
        assert_eq!(
            sums.unwrap(),
            (rows + 2, rows * 1000 + 2 + 2 * UPDATED_ROWS)
        );
    }

    #[test]
    fn a_script_is_one_transaction() {
        let mut operations = Operations::of_connection(Workload::FewRows, 0);
        let statements = operations.next_operation().into_statements();
        let (script, parameters) = as_script(statements);
        assert_eq!(parameters.len(), 10);
        assert_eq!(script.matches("INSERT").count(), 10);
        assert!(script.starts_with("BEGIN") && script.ends_with("COMMIT"));
    }
}

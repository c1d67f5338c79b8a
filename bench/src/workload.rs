//! The workloads: what a connection asks for, one operation after the other.
//!
//! This file and the others that it uses know no system, so that the program that drives hiqlite
//! is built from them too.

use std::hash::{BuildHasher as _, RandomState};
use std::time::UNIX_EPOCH;

use crate::operation::{
    APPEND_READING, INSERT_EVENT, INSERT_RETURNING, Operation, Order, OrderLine, Parameter,
    READ_ROWS, Statement, UPDATE_ACCOUNT, UPDATE_ACCOUNTS,
};

/// Bytes of a row that is inserted.
pub(crate) const ROW_BYTES: usize = 100;
/// Bytes of a value of a key.
pub(crate) const VALUE_BYTES: usize = 1024;
/// Keys that are there from the beginning, and that all connections read and write.
pub(crate) const KEYS: i64 = 10_000;
/// Districts, whose orders are numbered one after the other.
pub(crate) const DISTRICTS: i64 = 10;
/// Products that are ordered.
pub(crate) const PRODUCTS: i64 = 1_000;
/// Distinct values in the first column of each secondary index of [`Workload::Indexed`].
pub(crate) const DEVICES: i64 = 5_000;
pub(crate) const EVENT_KINDS: i64 = 40;

/// The rows of each filled table of [`Workload::application`], unless an option sets them.
pub(crate) const FILLED_ROWS: i64 = 200_000;
/// The rows that [`Workload::UpdateMany`] changes.
pub(crate) const UPDATED_ROWS: i64 = 10_000;

/// Rows of the transaction of several rows.
const FEW_ROWS: usize = 10;
/// Reads, and also writes, of the transaction that does both.
const FEW_KEYS: usize = 10;
/// Rows of a transaction of the bulk load: as many parameters as a dqlite client sends in the
/// protocol's first layout.
pub(crate) const BULK_ROWS: usize = 250;
/// Lines of an order, the mean of TPC-C.
const ORDER_LINES: usize = 10;
const CUSTOMERS: i64 = 3_000;
const QUANTITY_MAX: i64 = 10;
const EVENT_ID_DIGITS: usize = 32;
const EVENT_NOTE_DIGITS: usize = 44;
/// Covers the range of the values that the table is filled with.
const EVENT_VALUE_MILLIONTHS_MAX: i64 = 14_000_000_000;

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// One row of 100 bytes.
    Insert,
    /// The same with `RETURNING`, as ORMs send it.
    InsertReturning,
    /// [`Workload::Insert`], sent to the followers.
    InsertFollower,
    /// The first 100 bytes of the values of 100 consecutive keys.
    ReadRows,
    /// The value of 1 KiB of a random key.
    Upsert,
    /// The value of a random key, linearizable.
    Read,
    /// The same as the leader has it, who does not ask the others.
    ReadLeader,
    /// The same as the asked node has it.
    ReadLocal,
    /// [`Workload::Read`], sent to the followers.
    ReadFollower,
    /// 95 % [`Workload::Read`], the rest [`Workload::Upsert`].
    MostlyRead,
    /// Half [`Workload::Read`], half [`Workload::Upsert`].
    HalfRead,
    /// Ten rows of 100 bytes in one transaction.
    FewRows,
    /// Ten [`Workload::Read`] and ten [`Workload::Upsert`] in one transaction.
    ReadsAndWrites,
    /// An order of ten lines in one transaction of 22 statements, like TPC-C's.
    NewOrder,
    /// 250 rows of 100 bytes by one statement.
    Bulk,
    /// Appends 100 hexadecimal digits to a table without indexes.
    Append,
    /// Inserts a row into a table with a random text key and two secondary indexes.
    Indexed,
    /// Increments an integer in a random one of `rows` rows.
    Update { rows: i64 },
    /// Increments an integer in the first [`UPDATED_ROWS`] rows of that table, with one statement.
    UpdateMany,
    /// go-tpc's TPC-C.
    Tpcc,
    /// YCSB's half reads and half updates.
    YcsbA,
    /// YCSB's 95 % reads.
    YcsbB,
    /// YCSB's reads only.
    YcsbC,
    /// YCSB's half reads and half read-modify-writes.
    YcsbF,
}

impl Workload {
    /// The workloads that `--workloads` accepts.
    pub(crate) const ALL: [Self; 21] = [
        Self::Indexed,
        Self::Insert,
        Self::InsertReturning,
        Self::InsertFollower,
        Self::Upsert,
        Self::Read,
        Self::ReadRows,
        Self::ReadLeader,
        Self::ReadLocal,
        Self::ReadFollower,
        Self::MostlyRead,
        Self::HalfRead,
        Self::FewRows,
        Self::ReadsAndWrites,
        Self::NewOrder,
        Self::Bulk,
        Self::Tpcc,
        Self::YcsbA,
        Self::YcsbB,
        Self::YcsbC,
        Self::YcsbF,
    ];

    /// The workloads that run on the tables of [`Operation::application_preparation`].
    pub(crate) fn application(rows: i64) -> [Self; 4] {
        [
            Self::Indexed,
            Self::Update { rows },
            Self::UpdateMany,
            Self::Append,
        ]
    }

    /// What it is called in options and results.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Insert => "insert-100",
            Self::InsertReturning => "insert-returning",
            Self::InsertFollower => "insert-follower",
            Self::ReadRows => "read-100-rows",
            Self::Upsert => "upsert-1k",
            Self::Read => "read",
            Self::ReadLeader => "read-leader",
            Self::ReadLocal => "read-local",
            Self::ReadFollower => "read-follower",
            Self::MostlyRead => "mix-95-5",
            Self::HalfRead => "mix-50-50",
            Self::FewRows => "ten-rows",
            Self::ReadsAndWrites => "ten-reads-writes",
            Self::NewOrder => "new-order",
            Self::Bulk => "bulk-250",
            Self::Append => "append",
            Self::Indexed => "indexed",
            Self::Update { .. } => "update",
            Self::UpdateMany => "update-many",
            Self::Tpcc => "tpcc",
            Self::YcsbA => "ycsb-a",
            Self::YcsbB => "ycsb-b",
            Self::YcsbC => "ycsb-c",
            Self::YcsbF => "ycsb-f",
        }
    }

    /// What one operation is, in words.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Insert => "insert of a row",
            Self::InsertReturning => "insert of a row, with RETURNING",
            Self::InsertFollower => "insert of a row at followers",
            Self::ReadRows => "read of 100 rows, linearizable",
            Self::Upsert => "write of a key",
            Self::Read => "read by key, linearizable",
            Self::ReadLeader => "read by key, level leader",
            Self::ReadLocal => "read by key, level local",
            Self::ReadFollower => "read by key at followers, linearizable",
            Self::MostlyRead => "95 % reads, 5 % writes of a key",
            Self::HalfRead => "half reads, half writes of a key",
            Self::FewRows => "10 inserts in a transaction",
            Self::ReadsAndWrites => "10 reads and 10 writes in a transaction",
            Self::NewOrder => "new-order, 22 statements in a transaction",
            Self::Bulk => "insert of 250 rows",
            Self::Append => "Append, no index",
            Self::Indexed => "Insert, text key and two indexes",
            Self::Update { .. } => "Update of one integer",
            Self::UpdateMany => "Update of 10,000 rows",
            Self::Tpcc => "TPC-C-derived",
            Self::YcsbA => "YCSB A",
            Self::YcsbB => "YCSB B",
            Self::YcsbC => "YCSB C",
            Self::YcsbF => "YCSB F",
        }
    }

    /// Whether its typical operation writes nothing, so that the disk is no limit of it.
    pub(crate) fn mostly_reads(self) -> bool {
        self.only_reads() || matches!(self, Self::MostlyRead | Self::YcsbB)
    }

    /// Whether all its operations read.
    pub(crate) fn only_reads(self) -> bool {
        matches!(
            self,
            Self::Read
                | Self::ReadRows
                | Self::ReadLeader
                | Self::ReadLocal
                | Self::ReadFollower
                | Self::YcsbC
        )
    }

    /// Whether its requests go to the followers.
    pub(crate) fn is_for_followers(self) -> bool {
        matches!(self, Self::InsertFollower | Self::ReadFollower)
    }

    /// Whether it needs what only programs with a node of their own have: read levels, and
    /// transactions that give rows.
    pub(crate) fn is_for_programs(self) -> bool {
        matches!(
            self,
            Self::ReadLeader | Self::ReadLocal | Self::ReadsAndWrites
        )
    }

    /// The suite of others that defines it. The workloads of one suite share their tables.
    pub(crate) fn suite(self) -> Option<&'static str> {
        match self {
            Self::Tpcc => Some("TPC-C"),
            Self::YcsbA | Self::YcsbB | Self::YcsbC | Self::YcsbF => Some("YCSB"),
            _ => None,
        }
    }

    /// Whether `ringlite-bench-loads` generates it, instead of [`Operations`].
    pub(crate) fn is_external(self) -> bool {
        self.suite().is_some()
    }

    /// The one of this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|workload| workload.name() == name)
    }
}

/// The operations of one connection. No two connections write the same bytes, and blobs do not
/// compress.
#[derive(Clone, Debug)]
pub(crate) struct Operations {
    workload: Workload,
    random: u64,
    /// `random` before the last operation.
    last: u64,
}

impl Operations {
    /// Those of connection `connection`.
    pub(crate) fn of_connection(workload: Workload, connection: usize) -> Self {
        let random = match workload {
            // Several measurements share these tables. With a fixed seed, the later ones would
            // insert duplicate keys and find their pages cached.
            Workload::Append | Workload::Indexed | Workload::Update { .. } => {
                RandomState::new().hash_one(connection)
            }
            _ => (connection as u64) << 32,
        };
        Self {
            workload,
            random,
            last: random,
        }
    }

    /// Makes the next operation the last one once more.
    pub(crate) fn repeat(&mut self) {
        self.random = self.last;
    }

    /// The next one.
    pub(crate) fn next_operation(&mut self) -> Operation {
        self.last = self.random;
        let execute = |sql, parameters| Operation::Execute(Statement { sql, parameters });
        let read_percent = match self.workload {
            Workload::Insert | Workload::InsertFollower => {
                return Operation::Insert(self.bytes(ROW_BYTES));
            }
            Workload::InsertReturning => {
                return execute(
                    INSERT_RETURNING,
                    vec![Parameter::Blob(self.bytes(ROW_BYTES))],
                );
            }
            Workload::ReadRows => {
                return execute(READ_ROWS, vec![Parameter::Integer(self.below(KEYS - 100))]);
            }
            Workload::FewRows => return Operation::InsertAll(self.rows(FEW_ROWS)),
            Workload::Bulk => return Operation::InsertMany(self.rows(BULK_ROWS)),
            Workload::NewOrder => return Operation::Order(self.order()),
            Workload::ReadsAndWrites => return Operation::ReadAndWrite(self.keys_and_values()),
            Workload::Append => return execute(APPEND_READING, vec![self.hex(ROW_BYTES)]),
            Workload::Indexed => return execute(INSERT_EVENT, self.event()),
            Workload::Update { rows } => {
                let account = Parameter::Integer(1 + self.below(rows));
                return execute(UPDATE_ACCOUNT, vec![account]);
            }
            Workload::UpdateMany => {
                return execute(UPDATE_ACCOUNTS, vec![Parameter::Integer(UPDATED_ROWS)]);
            }
            Workload::Upsert => 0,
            Workload::Read
            | Workload::ReadLeader
            | Workload::ReadLocal
            | Workload::ReadFollower => 100,
            Workload::MostlyRead => 95,
            Workload::HalfRead => 50,
            Workload::Tpcc
            | Workload::YcsbA
            | Workload::YcsbB
            | Workload::YcsbC
            | Workload::YcsbF => {
                unreachable!("another program generates {:?}", self.workload)
            }
        };
        if self.below(100) < read_percent {
            Operation::Read(self.below(KEYS))
        } else {
            let key = self.below(KEYS);
            Operation::Upsert(key, self.bytes(VALUE_BYTES))
        }
    }

    fn event(&mut self) -> Vec<Parameter> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        vec![
            self.hex(EVENT_ID_DIGITS),
            Parameter::Integer(self.below(DEVICES)),
            Parameter::Text(format!("kind{}", self.below(EVENT_KINDS))),
            Parameter::Integer(now.as_secs().cast_signed()),
            Parameter::Real(self.below(EVENT_VALUE_MILLIONTHS_MAX) as f64 / 1e6),
            self.hex(EVENT_NOTE_DIGITS),
        ]
    }

    fn hex(&mut self, digits: usize) -> Parameter {
        let words = (0..digits.div_ceil(16)).map(|_| format!("{:016x}", self.next_random()));
        let mut text = words.collect::<Vec<_>>().concat();
        text.truncate(digits);
        Parameter::Text(text)
    }

    fn order(&mut self) -> Order {
        let mut products: Vec<i64> = Vec::with_capacity(ORDER_LINES);
        while products.len() < ORDER_LINES {
            let product = 1 + self.below(PRODUCTS);
            if !products.contains(&product) {
                products.push(product);
            }
        }
        Order {
            district: 1 + self.below(DISTRICTS),
            customer: 1 + self.below(CUSTOMERS),
            lines: products
                .into_iter()
                .map(|product| OrderLine {
                    product,
                    quantity: 1 + self.below(QUANTITY_MAX),
                })
                .collect(),
        }
    }

    fn keys_and_values(&mut self) -> Vec<(i64, i64, Vec<u8>)> {
        let mut one = || {
            let [read, written] = [0; 2].map(|_| self.below(KEYS));
            (read, written, self.bytes(VALUE_BYTES))
        };
        (0..FEW_KEYS).map(|_| one()).collect()
    }

    fn rows(&mut self, count: usize) -> Vec<Vec<u8>> {
        (0..count).map(|_| self.bytes(ROW_BYTES)).collect()
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(count + 8);
        while bytes.len() < count {
            bytes.extend_from_slice(&self.next_random().to_le_bytes());
        }
        bytes.truncate(count);
        bytes
    }

    fn below(&mut self, bound: i64) -> i64 {
        (self.next_random() % bound.unsigned_abs()).cast_signed()
    }

    /// SplitMix64.
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_is_found_by_its_name() {
        for workload in Workload::ALL.into_iter().filter(|one| !one.is_external()) {
            assert_eq!(Workload::named(workload.name()), Some(workload));
        }
        assert_eq!(Workload::named("insert"), None);
    }

    #[test]
    fn rows_differ_and_have_100_bytes() {
        let mut own = Operations::of_connection(Workload::Insert, 0);
        let mut other = Operations::of_connection(Workload::Insert, 1);
        let rows = [
            own.next_operation(),
            own.next_operation(),
            other.next_operation(),
        ];
        for (at, row) in rows.iter().enumerate() {
            assert!(matches!(row, Operation::Insert(bytes) if bytes.len() == ROW_BYTES));
            assert!(!rows[..at].contains(row));
        }
    }

    #[test]
    fn a_mix_reads_as_often_as_its_name_says() {
        for (workload, expected) in [
            (Workload::Read, 1000..=1000),
            (Workload::MostlyRead, 930..=970),
            (Workload::HalfRead, 450..=550),
            (Workload::Upsert, 0..=0),
        ] {
            let mut operations = Operations::of_connection(workload, 7);
            let reads = (0..1000)
                .filter(|_| matches!(operations.next_operation(), Operation::Read(_)))
                .count();
            assert!(expected.contains(&reads), "{}: {reads}", workload.name());
        }
    }
}

//! Clients that each want more memory than a node has. Their requests may fail.

use std::thread::{self, Scope};
use std::time::Duration;

use fastrand::Rng;
use ringlite::{Client, ClientError, Value};
use serde_json::json;

use crate::soak::world::World;
use crate::soak::world::access::Request;

/// Their database, whose content no check reads.
pub(crate) const DATABASE: &str = "greedy.db";
const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, data)";
const TENANTS: usize = 150;
const IDLE_CONNECTIONS: usize = 150;
/// Each kind is run by so many clients at once.
const CLIENTS_MAX: usize = 8;

type Kind = fn(&World<'_>, &mut Rng) -> Result<(), ClientError>;

const KINDS: [(&str, Kind); 11] = [
    ("large rows", write_large_rows),
    ("large requests", post_large_requests),
    ("large values", compute_large_values),
    ("large results", fetch_large_results),
    ("sorts", sort),
    ("temporary tables", fill_temporary_table),
    ("patterns", compile_patterns),
    ("passwords", guess_passwords),
    ("idle connections", hold_connections),
    ("databases", visit_tenants),
    ("slow downloads", download_slowly),
];

/// Two kinds run at a time, until the world is quiet.
pub(super) fn start<'scope>(world: &'scope World<'_>, scope: &'scope Scope<'scope, '_>, seed: u64) {
    for mut random in [seed, !seed].map(Rng::with_seed) {
        scope.spawn(move || {
            while (world.is_quiet).stays_down(Duration::from_millis(random.u64(0..2_000))) {
                let (name, kind) = KINDS[random.usize(..KINDS.len())];
                let clients = random.usize(1..=CLIENTS_MAX);
                (world.journal).note(format_args!("    {clients} greedy clients want {name}"));
                thread::scope(|scope| {
                    for mut random in (0..clients).map(|_| random.fork()) {
                        scope.spawn(move || drop(kind(world, &mut random)));
                    }
                });
            }
        });
    }
}

pub(crate) fn open(world: &World<'_>, database: &str) -> Result<Client, ClientError> {
    let mut client = world.access.open("root", database)?;
    client.execute(SCHEMA, &[])?;
    Ok(client)
}

/// A query of so many rows, each with a random `data` of 1,000 bytes.
fn rows(count: usize) -> String {
    format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}) \
         SELECT randomblob(1000) AS data FROM n"
    )
}

fn write_large_rows(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let row = [
        Value::Integer(random.i64(0..2)),
        Value::Blob(vec![random.u8(..); random.usize(..2 << 20)]),
    ];
    (open(world, DATABASE)?.execute("REPLACE INTO t VALUES (?, ?)", &row)).map(drop)
}

fn post(world: &World<'_>, random: &mut Rng, user: &str, sql: &str) {
    let (path, body) = if random.bool() {
        (format!("/db/query?database={DATABASE}"), json!([sql]))
    } else {
        (
            format!("/hrana/{DATABASE}/v2/pipeline"),
            json!({"requests": [{"type": "execute", "stmt": {"sql": sql}}, {"type": "close"}]}),
        )
    };
    let request = Request::post(random.usize(..world.machines.len()), &path, &body);
    drop(world.access.http(Request { user, ..request }));
}

fn post_large_requests(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let text = "x".repeat(random.usize(..6 << 20));
    post(world, random, "app", &format!("SELECT length('{text}')"));
    let blob = Value::Blob(text.into_bytes());
    (open(world, DATABASE)?.query("SELECT length(?)", &[blob])).map(drop)
}

fn compute_large_values(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let sql = format!("SELECT randomblob({})", random.usize(..40 << 20));
    post(world, random, "app", &sql);
    open(world, DATABASE)?.query(&sql, &[]).map(drop)
}

fn fetch_large_results(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let sql = rows(random.usize(..30_000));
    post(world, random, "app", &sql);
    open(world, DATABASE)?.query(&sql, &[]).map(drop)
}

fn sort(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let (mut client, rows) = (open(world, DATABASE)?, rows(random.usize(..3_000)));
    client.execute("PRAGMA cache_size = -60000", &[])?;
    let sql = format!("SELECT count(*) FROM (SELECT 1 FROM ({rows}) GROUP BY data)");
    client.query(&sql, &[]).map(drop)
}

fn fill_temporary_table(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let (mut client, rows) = (open(world, DATABASE)?, rows(random.usize(..3_000)));
    client.execute(&format!("CREATE TEMP TABLE copy AS {rows}"), &[])?;
    world.is_quiet.stays_down(Duration::from_secs(1));
    Ok(())
}

fn compile_patterns(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let mut client = open(world, DATABASE)?;
    (0..3).try_for_each(|_| {
        let sql = format!(r"SELECT 'a' REGEXP '\w{{5}}{}'", random.u32(..));
        client.query(&sql, &[]).map(drop)
    })
}

#[expect(clippy::unnecessary_wraps, reason = "all kinds have one type")]
fn guess_passwords(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    let user = format!("nobody-{}", random.u32(..));
    post(world, random, &user, "SELECT 1");
    Ok(())
}

fn hold_connections(world: &World<'_>, _: &mut Rng) -> Result<(), ClientError> {
    let open = |_| open(world, DATABASE);
    let count = 0..IDLE_CONNECTIONS / CLIENTS_MAX;
    let _held = count.map(open).collect::<Result<Vec<_>, _>>()?;
    world.is_quiet.stays_down(Duration::from_secs(2));
    Ok(())
}

fn visit_tenants(world: &World<'_>, random: &mut Rng) -> Result<(), ClientError> {
    (0..10).try_for_each(|_| {
        let mut client = open(world, &format!("tenant-{}", random.usize(..TENANTS)))?;
        (client.execute("REPLACE INTO t VALUES (0, random())", &[])).map(drop)
    })
}

fn download_slowly(world: &World<'_>, _: &mut Rng) -> Result<(), ClientError> {
    let pause = |_: &[u8]| {
        world.is_quiet.stays_down(Duration::from_millis(200));
        Ok(())
    };
    let mut client = open(world, DATABASE)?;
    (client.stream_backup(DATABASE, false, pause, |_, _| {})).map(drop)
}

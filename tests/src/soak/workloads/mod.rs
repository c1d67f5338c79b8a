//! The clients that use the cluster during a run.

mod async_client;
mod dqlite;
mod embedded;
pub(super) mod greedy;
mod hrana;
mod migration;
mod operator;
mod rqlite;

use std::thread::Scope;
use std::time::Duration;

use fastrand::Rng;

use super::ledger::{self, Action, Call, DATABASES, Failure};
use super::world::World;

/// One way to reach the cluster. It chooses among its protocol's forms at random.
trait FrontEnd: Send {
    /// Runs an `INSERT` at most once, and returns its rowid.
    fn insert(&mut self, request: &mut Statement<'_>) -> Result<u64, Failure>;

    /// Runs a linearizable query that returns two integers.
    fn query(&mut self, request: &mut Statement<'_>) -> Option<(u64, u64)>;
}

struct Statement<'a> {
    world: &'a World<'a>,
    database: &'static str,
    sql: &'a str,
    random: &'a mut Rng,
}

impl Statement<'_> {
    fn any_node(&mut self) -> usize {
        self.random.usize(..self.world.machines.len())
    }
}

/// The names of the clients that may write.
pub(super) fn writers(world: &World<'_>) -> Vec<&'static str> {
    Vec::from_iter(front_ends(world).iter().map(|(name, _)| *name))
}

fn front_ends(world: &World<'_>) -> Vec<(&'static str, Box<dyn FrontEnd>)> {
    let mut all: Vec<(_, Box<dyn FrontEnd>)> = vec![
        ("dqlite", Box::new(dqlite::Dqlite::default())),
        ("rqlite", Box::new(rqlite::Rqlite { user: "app" })),
        ("hrana", Box::new(hrana::Hrana)),
        ("async", Box::new(async_client::Async::default())),
    ];
    if world.setup.embedded {
        all.push(("embedded", Box::new(embedded::Embedded::default())));
    }
    all
}

/// Starts all workloads. They run until the world is quiet.
pub(super) fn start<'scope>(world: &'scope World<'_>, scope: &'scope Scope<'scope, '_>) {
    let mut random = Rng::with_seed(world.setup.seed);
    let mut clients = front_ends(world);
    clients.push((READER, Box::new(rqlite::Rqlite { user: READER })));
    for (name, front_end) in clients {
        let random = random.fork();
        scope.spawn(move || use_ledgers(world, name, front_end, random));
    }
    if world.setup.scarce_memory_bytes.is_some() {
        greedy::start(world, scope, random.u64(..));
    }
    let of_operator = random.fork();
    scope.spawn(move || migration::run(world, random));
    scope.spawn(move || operator::run(world, of_operator));
}

/// A user whose writes must be denied.
const READER: &str = "reader";

fn use_ledgers(
    world: &World<'_>,
    client: &'static str,
    mut front_end: Box<dyn FrontEnd>,
    mut random: Rng,
) {
    while (world.is_quiet).stays_down(Duration::from_millis(random.u64(0..400))) {
        let op = random.bool().then(|| world.history.next_op());
        // Some transactions need several batches of the change stream.
        let bytes = if random.u8(0..40) == 0 { 12_000 } else { 100 };
        let sql = op.map_or(ledger::READ.into(), |op| ledger::append(op, bytes));
        let database = DATABASES[random.usize(..DATABASES.len())];
        let statement = &mut Statement {
            world,
            database,
            sql: &sql,
            random: &mut random,
        };
        let start = world.journal.now();
        let action = match op {
            Some(op) => Action::Append(op, front_end.insert(statement)),
            None => match front_end.query(statement) {
                Some((length, sum)) => Action::Read(length, sum),
                None => continue,
            },
        };
        match &action {
            Action::Append(_, Ok(_)) if client == READER => {
                (world.journal).finding("permissions", "a user without `write` has written");
            }
            Action::Append(op, Err(failure)) if client != READER => {
                let (Failure::Rejected(cause) | Failure::Unknown(cause)) = failure;
                let event = format_args!("    {client} cannot write {op} to {database}: {cause}");
                world.journal.note(event);
            }
            _ => {}
        }
        world.history.record(Call {
            client,
            database,
            start,
            end: world.journal.now(),
            action,
        });
    }
}

fn two_integers(row: &[ringlite::Value]) -> (u64, u64) {
    match row {
        [ringlite::Value::Integer(a), ringlite::Value::Integer(b)] => {
            (a.cast_unsigned(), b.cast_unsigned())
        }
        _ => panic!("the query has returned {row:?}"),
    }
}

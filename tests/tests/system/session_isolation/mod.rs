//! A session sees only its own state, whichever connection runs it. Sessions of all front ends are
//! interleaved, and each response is compared with plain SQLite that has one connection for each.
//!
//! `SESSION_SEEDS` is a list such as `17,40`, a range such as `0..500`, or a duration such as
//! `10m`, which starts at a new seed. A failure prints its seed and its last statements, or all of
//! them if only that seed runs.

mod closures;
mod cluster;
mod failover;
mod handles;
mod hrana;
mod model;
mod response;
mod rqlite;
mod scenario;
mod sessions;
mod statements;

use std::time::{Duration, Instant};

use self::cluster::Cluster;
use self::handles::FrontEnd;
use self::scenario::{Checked, Scenario};

const STEPS: usize = 200;
const FRONT_ENDS: [FrontEnd; 5] = [
    FrontEnd::Dqlite,
    FrontEnd::AsyncClient,
    FrontEnd::Embedded,
    FrontEnd::Hrana,
    FrontEnd::Rqlite,
];
const CAPTURES: [&str; 3] = ["'*'", "'notes, items, places'", "OFF"];
const REPORTED_LINES_MAX: usize = 40;
/// How often a seed runs if unplanned elections interrupt it.
const ATTEMPTS_MAX: usize = 5;

/// These seeds have different topics. The last has `query_only` with capture.
#[test]
fn a_few_seeds_respond_as_sqlite_does() {
    run_seeds("9,11,12,18,24,27,38,49,55,1055065836118");
}

#[test]
fn new_seeds_respond_as_sqlite_does() {
    run_seeds("5m");
}

fn run_seeds(default: &str) {
    let choice = std::env::var("SESSION_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (seeds, duration) = parse_seeds(&choice).expect("SESSION_SEEDS is like 7, 0..50 or 10m");
    let is_single = choice.parse::<u64>().is_ok();
    let lines_max = if is_single {
        usize::MAX
    } else {
        REPORTED_LINES_MAX
    };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = Cluster::start(directory.path());
    let (start, mut count, mut failed) = (Instant::now(), 0, Vec::new());
    for seed in seeds.take_while(|_| start.elapsed() < duration) {
        count += 1;
        if let Err(report) = run_seed(&mut cluster, seed, lines_max) {
            println!("SESSION_SEEDS={seed} fails:\n{report}\n");
            failed.push(seed);
        }
    }
    println!("{count} seeds in {:.1?}", start.elapsed());
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

fn parse_seeds(text: &str) -> Option<(Box<dyn Iterator<Item = u64>>, Duration)> {
    let list: Result<Vec<u64>, _> = text.split(',').map(str::parse).collect();
    if let Ok(list) = list {
        Some((Box::new(list.into_iter()), Duration::MAX))
    } else if let Some((first, end)) = text.split_once("..") {
        Some((
            Box::new(first.parse().ok()?..end.parse().ok()?),
            Duration::MAX,
        ))
    } else {
        let duration = humantime::parse_duration(text).ok()?;
        Some((Box::new(fastrand::u64(..1 << 40)..), duration))
    }
}

fn run_seed(cluster: &mut Cluster, seed: u64, lines_max: usize) -> Checked {
    for attempt in 1.. {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let database = format!("seed-{seed}-{attempt}");
        let mut scenario = Scenario::new(cluster, &database, directory.path(), seed);
        let checked = run_scenario(&mut scenario);
        let omitted = scenario.journal.len().saturating_sub(lines_max);
        let journal = scenario.journal[omitted..].join("\n");
        for session in std::mem::take(&mut scenario.sessions) {
            scenario.close(session);
        }
        if let Some(id) = cluster.processes.dead_node() {
            let words = cluster.processes.last_words_of(id);
            panic!("SESSION_SEEDS={seed} stops node {id}:\n{journal}\n{words}");
        }
        let is_final = checked.is_ok() || !cluster.had_unplanned_election();
        drop(cluster.embedded.drop_database(&database));
        if is_final || attempt == ATTEMPTS_MAX {
            return checked.map_err(|difference| format!("{journal}\n{difference}"));
        }
    }
    unreachable!()
}

/// Each seed has only some front ends and features, so that a frequent failure hides no rare one.
fn run_scenario(scenario: &mut Scenario<'_>) -> Checked {
    scenario.create_databases()?;
    let [captures, changes_leader, fills_heap] = [3, 3, 2].map(|count| scenario.one_in(count));
    let mut front_ends = FRONT_ENDS.to_vec();
    scenario.random.shuffle(&mut front_ends);
    front_ends.truncate(scenario.random.usize(1..=FRONT_ENDS.len()));
    for &front_end in front_ends.iter().filter(|it| **it != FrontEnd::Rqlite) {
        for _ in 0..scenario.random.usize(2..=3) {
            let session = scenario.open(front_end)?;
            scenario.sessions.push(session);
        }
    }
    for step in 0..STEPS {
        let is_failover = changes_leader && scenario.one_in(70);
        if is_failover {
            scenario.change_leader()?;
        }
        if fills_heap && (step == 0 || is_failover) {
            scenario.cluster.fill_heap()?;
        }
        if captures && (step == 0 || scenario.one_in(50)) && scenario.writer().is_none() {
            let tables = scenario.random.choice(CAPTURES).unwrap();
            scenario.note(format_args!("capture is set to {tables}"));
            scenario.administer(
                scenario.database,
                &format!("PRAGMA capture_changes = {tables}"),
            )?;
        }
        let front_end = *scenario.random.choice(&front_ends).unwrap();
        run_step(scenario, front_end)?;
    }
    scenario.compare_databases()
}

fn run_step(scenario: &mut Scenario<'_>, front_end: FrontEnd) -> Checked {
    // A transaction that may write gets more steps, since it holds back the other writers.
    let index = match scenario.writer() {
        Some(writer) if scenario.random.bool() => writer,
        _ if front_end == FrontEnd::Rqlite => return scenario.request(),
        _ if front_end == FrontEnd::Hrana && scenario.one_in(4) => return scenario.brief_stream(),
        _ => {
            let mut indexes = Vec::from_iter(0..scenario.sessions.len());
            indexes.retain(|index| scenario.sessions[*index].front_end == front_end);
            scenario.random.choice(indexes).unwrap()
        }
    };
    let mut session = scenario.sessions.remove(index);
    if scenario.one_in(30) {
        let front_end = session.front_end;
        scenario.close(session);
        session = scenario.open(front_end)?;
    }
    let checked = scenario.step(&mut session);
    scenario.sessions.push(session);
    checked
}

//! The backup follows the database, each restorable moment is a real state, and `--at` restores
//! the state of that time.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use rusqlite::Connection;
use serde_json::Value;

use super::Outcome;
use crate::clock::Clock;
use crate::process;
use crate::soak::journal::Time;
use crate::soak::ledger::{self, Action, DATABASES};
use crate::soak::tables::Tables;
use crate::soak::world::store::Sample;
use crate::soak::world::troubles::Trouble;
use crate::soak::world::{TIMEOUT, World};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// For the rounding of times.
const TOLERANCE: Duration = Duration::from_millis(100);

/// A restored database.
pub(crate) struct State {
    moment: Timestamp,
    tables: Tables,
    ledger: Vec<u64>,
}

/// Restores the latest state periodically.
pub(super) fn observe(world: &World<'_>) {
    for database in DATABASES.into_iter().cycle() {
        if !world.is_quiet.stays_down(SAMPLE_INTERVAL) {
            return;
        }
        let (start, state) = (world.journal.now(), latest(world, database));
        let (time, samples) = (world.journal.now(), &world.store.samples);
        let known = samples.newest_length(database);
        let is_excused = |since| {
            let troubles = world.troubles.between(since, time);
            troubles.contains(&Trouble::LostObjects(database))
        };
        let problem = match state.map(|state| state.ledger.len() as u64) {
            Ok(length) => {
                let previous = samples.of(database).last().map_or(start, |it| it.time);
                samples.add(Sample {
                    database,
                    time,
                    length,
                });
                let is_lost = length < known && !is_excused(previous);
                is_lost.then(|| format!("it has {length} rows, but had {known}"))
            }
            Err(error) => (known > 0 && !is_excused(start)).then_some(error),
        };
        if let Some(problem) = problem {
            (world.journal).finding("latest backup", format_args!("{database}: {problem}"));
        }
    }
}

pub(crate) fn latest(world: &World<'_>, database: &str) -> Result<State, String> {
    restore(world, database, None, None)
}

pub(super) fn check_is_current(world: &World<'_>, outcome: &Outcome) {
    world.expect("backup resumes", || {
        let state = latest(world, outcome.database)?;
        outcome.tables.compare(&state.tables)
    });
}

/// The nodes must have stopped, so that nothing expires meanwhile.
pub(super) fn check_history(world: &World<'_>, outcomes: &[Outcome]) {
    let end = world.journal.now();
    let troubles = world.troubles.between(Time::ZERO, end);
    // A lost object affects only its own database.
    let is_intact = |database| !troubles.contains(&Trouble::LostObjects(database));
    let is_all_intact = DATABASES.into_iter().all(is_intact);
    if is_all_intact && let Err(error) = archive(world, &["verify"], None) {
        world.journal.finding("verify", error);
    }
    for outcome in outcomes {
        let report = |check, result: Result<(), String>| {
            if let Err(error) = result {
                (world.journal).finding(check, format_args!("{}: {error}", outcome.database));
            }
        };
        if !is_all_intact && is_intact(outcome.database) {
            let verified = archive(world, &["verify", outcome.database], None);
            report("verify", verified.map(drop));
        }
        let list = match archive(world, &["list", "--json"], None) {
            // It prints all ranges before it reports a lost object.
            Err(output) if !is_all_intact => Ok(output),
            list => list,
        };
        let may_fail = !is_intact(outcome.database);
        let walked = list.and_then(|list| check_moments(world, outcome, list, may_fail));
        report("real states", walked);
        for sample in world.store.samples.of(outcome.database) {
            report("restore at a time", check_time(world, outcome, sample, end));
        }
    }
}

/// Restores every moment of every timeline, from the last one back.
fn check_moments(
    world: &World<'_>,
    outcome: &Outcome,
    list: String,
    may_fail: bool,
) -> Result<(), String> {
    let ranges = serde_json::Deserializer::from_str(&list).into_iter().next();
    let ranges: Vec<Value> = ranges.and_then(Result::ok).ok_or(list)?;
    let mut count = 0;
    for range in ranges
        .iter()
        .filter(|it| it["database"] == outcome.database)
    {
        let periods = periods(range).ok_or(range.to_string())?;
        let start = periods[0].0;
        for (first, last) in periods {
            let mut at = last;
            while at >= first {
                // A clock that was behind until a restart looks like downtime in the list, so its
                // period also spans times before the backup and before the timeline.
                let has_left_timeline = at < start && start <= last;
                let states = match candidates(world, outcome.database, at) {
                    Err(_) if may_fail => break,
                    Err(error) if at > first && error.contains("the backup starts at") => break,
                    Err(error) if has_left_timeline && error.contains("did not exist") => break,
                    states => states.map_err(|error| format!("{error}, within {range}"))?,
                };
                let states = Vec::from_iter(states.into_iter().flatten());
                (states.iter()).try_for_each(|state| check_is_real(outcome, state))?;
                count += states.len();
                let earlier = states.iter().map(|it| it.moment).filter(|it| *it <= at);
                at = earlier.max().unwrap_or(first) - Duration::from_millis(1);
            }
        }
    }
    (world.journal).note(format_args!("{}: {count} moments", outcome.database));
    (count > 0)
        .then_some(())
        .ok_or("no moment is listed".into())
}

/// The first and last time of each part of a listed range between two jumps of the clock.
fn periods(range: &Value) -> Option<Vec<(Timestamp, Timestamp)>> {
    let time = |value: &Value| value.as_str()?.parse::<Timestamp>().ok();
    let (mut periods, mut start) = (Vec::new(), time(&range["from"])?);
    for jump in range["clock_jumps"].as_array().into_iter().flatten() {
        periods.push((start, time(&jump["from"])?));
        start = time(&jump["to"])?;
    }
    periods.push((start, time(&range["to"])?));
    Some(periods)
}

fn check_is_real(outcome: &Outcome, state: &State) -> Result<(), String> {
    if outcome.ledger.starts_with(&state.ledger) {
        Ok(())
    } else {
        Err(format!("the state of {} has never existed", state.moment))
    }
}

/// A restore to the time of a sample has no later write, and what the backup had then.
fn check_time(
    world: &World<'_>,
    outcome: &Outcome,
    sample: Sample,
    end: Time,
) -> Result<(), String> {
    let (setup, age, at) = (world.setup, end - sample.time, sample.time + TOLERANCE);
    let calls = world.history.calls(outcome.database).into_iter();
    let starts: HashMap<_, _> = HashMap::from_iter(calls.filter_map(|call| match call.action {
        Action::Append(op, _) => Some((op, call.start)),
        Action::Read(..) => None,
    }));
    let start_of = |length: u64| {
        let op = outcome.ledger.get((length as usize).checked_sub(1)?)?;
        starts.get(op).copied()
    };
    let Some(written) = start_of(sample.length).filter(|_| age < setup.retention) else {
        return Ok(());
    };
    // With a wrong clock, the backup may have stored the sample's state with another time.
    let is_timed = !(world.troubles.between(written, at)).contains(&Trouble::WrongClock);
    let (is_fine, wall) = (age < setup.fine_retention, world.journal.wall_clock(at));
    // The coarse moment before the sample can be in an earlier timeline.
    let needed_since = if is_fine { written } else { Time::ZERO };
    let troubles = world.troubles.between(needed_since, end);
    let is_lost = troubles.contains(&Trouble::LostObjects(outcome.database));
    let states = match candidates(world, outcome.database, wall) {
        Ok(states) => states,
        Err(_) if is_lost || !is_timed => return Ok(()),
        // The first coarse moment can precede the database.
        Err(error) if !is_fine && error.contains("did not exist") => return Ok(()),
        Err(error) => return Err(format!("{wall}: {error}")),
    };
    (states.iter().flatten()).try_for_each(|state| check_is_real(outcome, state))?;
    let check = |state: &Option<State>| {
        let Some(state) = state else {
            let may_precede = !is_fine || !is_timed || is_lost;
            return (may_precede.then_some(())).ok_or(format!("{wall} precedes the database"));
        };
        let (length, moment, wanted) = (state.ledger.len() as u64, state.moment, sample.length);
        match start_of(length) {
            Some(start) if start > at + TOLERANCE => {
                let start = world.journal.wall_clock(start);
                Err(format!(
                    "{wall} gives {moment}, which has a write of {start}"
                ))
            }
            _ if length < wanted && is_fine && is_timed && !is_lost => Err(format!(
                "{wall} gives {moment} with {length} rows, but the backup had {wanted} then"
            )),
            _ => Ok(()),
        }
    };
    // One right candidate suffices.
    let verdict = states.iter().map(check).reduce(Result::or);
    verdict.unwrap_or(Ok(()))
}

/// Restores the state of a time, or each candidate if a wrong clock has made the time ambiguous.
/// A candidate is `None` if the database did not exist then.
fn candidates(
    world: &World<'_>,
    database: &str,
    at: Timestamp,
) -> Result<Vec<Option<State>>, String> {
    // The command rejects a time in its future.
    let directory = tempfile::tempdir_in(world.directory).unwrap();
    let clock = (at > Timestamp::now()).then(|| {
        let clock = Clock::new(directory.path().join("clock"));
        clock.set_offset(at.as_second() - Timestamp::now().as_second());
        clock
    });
    let restore = |at: &str| restore(world, database, Some(at), clock.as_ref());
    let troubles = world.troubles.between(Time::ZERO, world.journal.now());
    match restore(&format!("{at:.3}")) {
        Err(error) if error.contains("is ambiguous") && troubles.contains(&Trouble::WrongClock) => {
            let lines = error.lines().skip(1);
            let states = lines.filter_map(|line| line.split_whitespace().next().map(restore));
            let existing = |state: Result<State, String>| match state {
                Err(error) if error.contains("did not exist") => Ok(None),
                state => state.map(Some),
            };
            states.map(existing).collect()
        }
        state => Ok(vec![Some(state?)]),
    }
}

fn restore(
    world: &World<'_>,
    database: &str,
    at: Option<&str>,
    clock: Option<&Clock>,
) -> Result<State, String> {
    let directory = tempfile::tempdir_in(world.directory).unwrap();
    let file = directory.path().join("restored");
    let mut arguments = vec!["restore", database, file.to_str().unwrap()];
    arguments.extend(at.iter().flat_map(|time| ["--at", time]));
    let output = archive(world, &arguments, clock)?;
    let moment = output
        .split_once(" as of ")
        .and_then(|it| it.1.split([' ', '#']).next());
    let moment = moment.and_then(|text| text.parse().ok()).ok_or(output)?;
    let state = read(&file).and_then(|tables| {
        let ledger = ledger::of(&tables)?;
        Ok(State {
            moment,
            tables,
            ledger,
        })
    });
    // No trouble excuses a restore that succeeds with a broken database.
    state.inspect_err(|error| {
        (world.journal).finding(
            "real states",
            format_args!("{database} at {moment}: {error}"),
        );
    })
}

fn read(file: &Path) -> Result<Tables, String> {
    let read = || {
        let connection = Connection::open(file)?;
        let verdict = connection.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
        Ok((Tables::of_sqlite(&connection)?, verdict))
    };
    match read().map_err(|error: rusqlite::Error| error.to_string())? {
        (tables, verdict) if verdict == "ok" => Ok(tables),
        (_, verdict) => Err::<_, String>(verdict),
    }
}

/// Runs a subcommand of `ringlite archive`, and returns all its output, also as the error.
fn archive(world: &World<'_>, arguments: &[&str], clock: Option<&Clock>) -> Result<String, String> {
    let mut command = world.command();
    command.args(["archive", arguments[0], &world.store.direct_url]);
    command.args(&arguments[1..]);
    if let Some(key) = &world.store.key {
        command.arg("--key").arg(key);
    }
    if let Some(clock) = clock {
        clock.apply(&mut command);
    }
    let finished = process::run(&mut command, b"", TIMEOUT);
    let output = format!("{}{}", finished.stdout, finished.stderr.trim_end());
    match finished.code {
        Some(0) => Ok(output),
        _ => Err(output),
    }
}

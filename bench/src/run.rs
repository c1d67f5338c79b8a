//! Takes the measures of a plan, the systems in turn.

use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tempfile::TempDir;

use crate::directory::RunDirectory;
use crate::error::MeasureError;
use crate::limits::Limit;
use crate::load::Load;
use crate::measure::{Limits, Measure, Subject, micros, round};
use crate::outcome::Outcome;
use crate::pace::Pace;
use crate::plan::{self, IDLE_TIME, Outage, Part, Plan};
use crate::report::Report;
use crate::summary::Spread;
use crate::systems::{ExternalLoads, Kind, System};
use crate::usage::Usage;

const TICK: Duration = Duration::from_millis(100);
/// From the last work of a node until it counts as idle.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// An open loop that answers less than this part of what is due is saturated.
const SATURATED_PART: f64 = 0.9;
/// For so long a node keeps cores awake behind its last request, which is not to help who comes
/// next.
const AWAKE_TIME: Duration = Duration::from_millis(60);

/// A failover is not repeated once its measurements have taken this long in total.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(3);

/// A system that runs.
struct Running<'plan> {
    part: &'plan Part,
    system: Box<dyn System>,
    /// Its data, which go when it has ended.
    _directory: TempDir,
    /// The open loop that was too much for it.
    saturated: Option<Load>,
}

/// What has come of a load so far.
struct Taken {
    outcome: Outcome,
    /// The bytes that each node has handed to its disk.
    written: Vec<u64>,
    /// The CPU time of the leader's process, if that is known.
    leader_cpu: Option<Duration>,
    /// How many were done in each turn.
    turns: Vec<u64>,
}

impl Default for Taken {
    fn default() -> Self {
        Self {
            outcome: Outcome::new(),
            written: Vec::new(),
            leader_cpu: None,
            turns: Vec::new(),
        }
    }
}

impl Taken {
    /// Loads the system for another `length`.
    fn take(
        &mut self,
        system: &mut dyn System,
        load: Load,
        length: Duration,
    ) -> Result<(), MeasureError> {
        let leader = system.leader_process()?;
        let before = usages(system)?;
        let outcome = system.load(load, length)?;
        self.turns.push(outcome.answered_in_window);
        self.outcome.merge(outcome);
        let after = usages(system)?;
        if let Some(at) = system.processes().iter().position(|id| Some(*id) == leader) {
            *self.leader_cpu.get_or_insert_default() += after[at].cpu - before[at].cpu;
        }
        self.written.resize(after.len(), 0);
        for ((written, before), after) in self.written.iter_mut().zip(&before).zip(&after) {
            *written += after.written_bytes.saturating_sub(before.written_bytes);
        }
        Ok(())
    }

    /// The rate as a multiple of that of another one, in the median of the turns: what slows the
    /// machine down for a moment does so for neighbours.
    fn ratio_to(&self, other: &[u64]) -> Option<f64> {
        let turns = self.turns.iter().zip(other);
        let ratios = turns.map(|(own, other)| *own as f64 / *other as f64);
        Spread::of(ratios).map(|ratio| ratio.median)
    }
}

/// What the measures of a group are compared with.
struct References<'group> {
    unmeasured: Vec<(Limit, Pace)>,
    /// Where their files are.
    files: &'group Path,
}

/// A run under way.
pub(crate) struct Run<'run> {
    plan: &'run Plan,
    directory: &'run RunDirectory,
    peers: Option<&'run Path>,
    report: Report,
    progress: ProgressBar,
    repetition: usize,
    limits: Limits,
}

impl<'run> Run<'run> {
    /// Begins a run with the data of its systems in `directory`.
    pub(crate) fn new(
        plan: &'run Plan,
        directory: &'run RunDirectory,
        peers: Option<&'run Path>,
        report: Report,
    ) -> Self {
        let progress = ProgressBar::new(plan.measures() as u64);
        let style = "{spinner} {pos}/{len} {wide_bar} {msg} ({elapsed}, {eta} left)";
        if let Ok(style) = ProgressStyle::with_template(style) {
            progress.set_style(style);
        }
        progress.enable_steady_tick(TICK);
        Self {
            plan,
            directory,
            peers,
            report,
            progress,
            repetition: 0,
            limits: Limits::default(),
        }
    }

    /// Takes all measures. A system that cannot be measured is told and left out, with those that
    /// run at the same time if it has started. Whether all could.
    pub(crate) fn take_all(mut self) -> Result<bool, MeasureError> {
        let plan = self.plan;
        for repetition in 1..=plan.repetitions {
            self.repetition = repetition;
            self.take_limits()?;
            // None is always behind the same one, and a run can be repeated as it was.
            let mut groups = plan.groups();
            fastrand::Rng::with_seed(repetition as u64).shuffle(&mut groups);
            for group in groups {
                if let Err(error) = self.take_group(&group) {
                    let systems: Vec<_> = group.iter().map(|part| part.kind.system()).collect();
                    self.told(|report| report.fail(systems.join(" and "), &error))?;
                }
            }
        }
        self.progress.finish_and_clear();
        self.report.finish().map_err(MeasureError::Report)
    }

    /// Measures what the machine can do.
    fn take_limits(&mut self) -> Result<(), MeasureError> {
        self.limits = Limits::default();
        let mut taken = Vec::new();
        let files = self.directory.new_part().map_err(MeasureError::Directory)?;
        for (limit, pace) in &self.plan.limits {
            let outcome = self.load_limit((*limit, *pace), self.plan.length, files.path())?;
            self.note_limit(*limit, *pace, &outcome);
            taken.push((limit.subject(*pace), outcome));
        }
        for (subject, outcome) in taken {
            self.add(self.measure(subject, self.plan.length, &outcome), &outcome)?;
        }
        Ok(())
    }

    fn load_limit(
        &self,
        (limit, pace): (Limit, Pace),
        length: Duration,
        files: &Path,
    ) -> Result<Outcome, MeasureError> {
        self.progress.set_message(limit.subject(pace).name());
        limit.measure(files, pace, length)
    }

    /// What comes next is compared with it.
    fn note_limit(&mut self, limit: Limit, pace: Pace, outcome: &Outcome) {
        let p50_us = micros(outcome.latencies.value_at_quantile(0.5));
        self.limits.note(limit, pace, p50_us);
    }

    /// Starts the systems of a group, and takes their measures.
    fn take_group(&mut self, group: &[&'run Part]) -> Result<(), MeasureError> {
        // The disk has done what the last systems have left it to do.
        rustix::fs::sync();
        let mut running = Vec::new();
        for part in group
            .iter()
            .filter(|part| part.idle || !part.loads.is_empty())
        {
            match self.start(part) {
                Ok(started) => running.push(started),
                Err(error) => {
                    self.told(|report| report.fail(part.kind.system().to_owned(), &error))?;
                }
            }
        }
        // Nor does it still write what the preparation has left.
        rustix::fs::sync();
        let files = self.directory.new_part().map_err(MeasureError::Directory)?;
        let mut references = References {
            unmeasured: self.plan.references(group),
            files: files.path(),
        };
        for load in plan::loads_of(group) {
            self.take_load(load, &mut running, &mut references)?;
        }
        for mut running in running {
            running.system.check()?;
        }
        for part in group {
            for outage in &part.outages {
                if let Err(error) = self.take_failover(part, *outage) {
                    let name = part.failover_subject(*outage).name();
                    self.told(|report| report.fail(name, &error))?;
                }
            }
        }
        Ok(())
    }

    /// Starts a system, and watches it while it does nothing if that is a measure of it.
    fn start(&mut self, part: &'run Part) -> Result<Running<'run>, MeasureError> {
        let name = format!("{}/{}", part.kind.system(), part.kind.nodes());
        self.progress.set_message(format!("{name}: starting"));
        let directory = self.directory.new_part().map_err(MeasureError::Directory)?;
        let mut system = part
            .kind
            .start(directory.path(), self.peers, part.delay())?;
        if let Some(workload) = part.external_workload() {
            system = Box::new(ExternalLoads::new(system, part.kind, workload, self.peers));
        }
        if part.idle {
            let subject = part.idle_subject();
            self.progress.set_message(subject.name());
            let (cpu_percent, resident_mib) = watch_idle(&*system)?;
            let measure = Measure {
                quantiles_us: Vec::new(),
                cpu_percent,
                resident_mib,
                ..self.measure(subject, IDLE_TIME, &Outcome::new())
            };
            self.add(measure, &Outcome::new())?;
        }
        if !part.loads.is_empty() {
            self.progress.set_message(format!("{name}: making tables"));
            let workloads: Vec<_> = part.loads.iter().map(|load| load.workload).collect();
            system.prepare(&workloads, self.plan.tables)?;
        }
        Ok(Running {
            part,
            system,
            _directory: directory,
            saturated: None,
        })
    }

    /// Takes the measures of a load, of all systems that get it. Those of one connection are taken
    /// in turns with each other and with what they are compared with: a machine changes from one
    /// second to the next.
    fn take_load(
        &mut self,
        load: Load,
        running: &mut [Running<'_>],
        references: &mut References<'_>,
    ) -> Result<(), MeasureError> {
        let mut takers = Vec::new();
        for running in running
            .iter_mut()
            .filter(|one| one.part.loads.contains(&load))
        {
            let slower = running
                .saturated
                .filter(|slower| is_faster_than(slower, &load));
            let Some(slower) = slower else {
                takers.push((running, Taken::default()));
                continue;
            };
            let [subject, slower] = [load, slower].map(|load| running.part.subject(&load).name());
            self.told(|_| {
                eprintln!("{subject}: not run, {slower} is too much already");
                Ok(())
            })?;
            self.progress.inc(1);
        }
        let due = references
            .unmeasured
            .extract_if(.., |(limit, pace)| match limit {
                Limit::RoundTrip => load.workload.mostly_reads(),
                _ => *pace == load.pace,
            });
        let mut beside: Vec<_> = due.map(|reference| (reference, Outcome::new())).collect();
        let length = self.plan.length_of(&load);
        let kinds: Vec<Kind> = takers
            .iter()
            .map(|(running, _)| running.part.kind)
            .collect();
        let is_compared = !beside.is_empty() || kinds.len() > 1;
        let turns = self.plan.turns_of(&load, &kinds, is_compared);
        for turn in 0..turns {
            for (reference, outcome) in &mut beside {
                let length = self.plan.reference_length() / turns;
                outcome.merge(self.load_limit(*reference, length, references.files)?);
            }
            // None is always behind the same one.
            let first = (self.repetition + turn as usize) % takers.len().max(1);
            takers.rotate_left(first);
            for (running, taken) in &mut takers {
                self.progress
                    .set_message(running.part.subject(&load).name());
                taken.take(&mut *running.system, load, length / turns)?;
                if turns > 1 {
                    std::thread::sleep(AWAKE_TIME);
                }
            }
            takers.rotate_right(first);
        }
        for ((limit, pace), outcome) in &beside {
            self.note_limit(*limit, *pace, outcome);
        }
        let mut kinds = takers.iter();
        let sqlite = kinds.find(|(running, _)| running.part.kind == Kind::SqliteFull);
        let sqlite = sqlite.map_or_else(Vec::new, |(_, taken)| taken.turns.clone());
        for (running, taken) in takers {
            let ratio = taken.ratio_to(&sqlite);
            self.add_taken(load, ratio, running, &taken)?;
        }
        Ok(())
    }

    /// Adds the measure of a system under a load, and notes if that was too much for it.
    fn add_taken(
        &mut self,
        load: Load,
        sqlite_ratio: Option<f64>,
        running: &mut Running<'_>,
        Taken {
            outcome,
            written,
            leader_cpu,
            ..
        }: &Taken,
    ) -> Result<(), MeasureError> {
        let length = self.plan.length_of(&load);
        let operations = outcome.answered_in_all.max(1) as f64;
        let written = written.iter().map(|bytes| *bytes as f64 / operations);
        let measure = Measure {
            disk_bytes_per_commit: written.map(f64::round).collect(),
            sqlite_ratio,
            leader_cpu_us: leader_cpu.map(|time| round(time.as_secs_f64() * 1e6 / operations)),
            ..self.measure(running.part.subject(&load), length, outcome)
        };
        let due = measure.subject.rate_due();
        if matches!(load.pace, Pace::Open(_)) && measure.rate < SATURATED_PART * due {
            running.saturated = Some(load);
        }
        self.add(measure, outcome)
    }

    /// Stops the leaders of new clusters, and takes the median of their failovers. The short ones
    /// vary most, and are repeated most often.
    fn take_failover(&mut self, part: &Part, outage: Outage) -> Result<(), MeasureError> {
        let subject = part.failover_subject(outage);
        self.progress.set_message(subject.name());
        let mut times = Vec::new();
        while times.len() < self.plan.failovers_max()
            && times.iter().sum::<Duration>() < FAILOVER_TIME_MAX
        {
            let directory = self.directory.new_part().map_err(MeasureError::Directory)?;
            let kind = part.kind.for_failover();
            let mut system = kind.start(directory.path(), self.peers, part.delay())?;
            system.prepare(&[], 0)?;
            std::thread::sleep(SETTLE_TIME);
            times.push(system.fail_over(outage.1)?);
        }
        times.sort();
        let time = times[times.len() / 2];
        let measure = Measure {
            quantiles_us: Vec::new(),
            failover_ms: Some(round(time.as_secs_f64() * 1e3)),
            ..self.measure(subject, time, &Outcome::new())
        };
        self.add(measure, &Outcome::new())
    }

    fn measure(&self, subject: Subject, length: Duration, outcome: &Outcome) -> Measure {
        Measure::new(subject, self.repetition, length, outcome, &self.limits)
    }

    fn add(&mut self, measure: Measure, outcome: &Outcome) -> Result<(), MeasureError> {
        self.progress.inc(1);
        self.told(|report| report.add(measure, outcome))
    }

    /// Lets the report speak without the progress in between.
    fn told(
        &mut self,
        tell: impl FnOnce(&mut Report) -> std::io::Result<()>,
    ) -> Result<(), MeasureError> {
        let report = &mut self.report;
        let told = self.progress.suspend(|| tell(report));
        told.map_err(MeasureError::Report)
    }
}

/// Whether `load` is the same open loop as `slower` at a higher rate.
fn is_faster_than(slower: &Load, load: &Load) -> bool {
    let same = Load {
        pace: slower.pace,
        ..*load
    };
    same == *slower && matches!(load.pace, Pace::Open(_))
}

fn usages(system: &dyn System) -> Result<Vec<Usage>, MeasureError> {
    let processes = system.processes().into_iter();
    let usages: std::io::Result<_> = processes.map(Usage::of).collect();
    usages.map_err(MeasureError::Processes)
}

/// The part of a core that each node uses while nobody asks anything of it, in per cent, and its
/// resident memory in MiB.
fn watch_idle(system: &dyn System) -> Result<(Vec<f64>, Vec<f64>), MeasureError> {
    std::thread::sleep(SETTLE_TIME);
    let before = usages(system)?;
    std::thread::sleep(IDLE_TIME);
    let after = usages(system)?;
    let cpu = before.iter().zip(&after).map(|(before, after)| {
        let used = after.cpu.saturating_sub(before.cpu).as_secs_f64();
        100.0 * used / IDLE_TIME.as_secs_f64()
    });
    let mebibyte = f64::from(1 << 20);
    let resident = after
        .iter()
        .map(|usage| usage.resident_bytes as f64 / mebibyte);
    Ok((cpu.map(round).collect(), resident.map(round).collect()))
}

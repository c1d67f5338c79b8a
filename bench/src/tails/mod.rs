//! `ringlite-bench tails`: the tail latency of indexed inserts while a cluster is disturbed.

mod attribution;
mod cluster;
mod disturbance;
mod generator;
mod options;
mod results;
mod samples;
mod situation;
mod throttle;
mod verdicts;

use std::fs::File;
use std::io::{self, Write};
use std::num::NonZero;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::cluster::Cluster;
use self::results::{DURABLE_WRITE, REPLICATION, Results};
use self::samples::Samples;
use self::situation::Situation;
use self::throttle::Throttle;
use crate::about::{About, Missing};
use crate::directory::RunDirectory;
use crate::error::MeasureError;
use crate::limits::Limit;
use crate::machine::Jiffies;
use crate::pace::Pace;
use crate::report::{Failed, write_json};
use crate::servers::RINGLITE;
use crate::summary::said;

pub(crate) use options::TailOptions;
pub(crate) use samples::Figures;

/// The floors, and their longest runs. Of replication alone, only the median is needed.
const FLOORS: [(&str, Limit, Duration); 2] = [
    (DURABLE_WRITE, Limit::RAW_WRITE, Duration::from_secs(30)),
    (REPLICATION, Limit::Replication, Duration::from_secs(3)),
];
/// The targets are defined for at least these repetitions and seconds.
const TARGET_REPETITIONS: usize = 5;
const TARGET_SECONDS: f64 = 30.0;

/// Measures the selected situations. Returns whether all runs succeeded.
pub(crate) fn run(options: &TailOptions) -> Result<bool, MeasureError> {
    let directory = RunDirectory::new(&options.dir).map_err(MeasureError::Directory)?;
    let length = Duration::from_secs_f64(options.seconds);
    let mut about = About::without_systems(&directory.path(), length, options.repetitions);
    let servers = options.servers.select(!options.no_etcd, &mut about)?;
    let situations = possible_situations(options, &directory.path(), &mut about);
    for missing in &about.missing {
        eprintln!("skipping {}: {}", missing.system, missing.why);
    }
    if situations.is_empty() {
        let message = "none of the situations in --only is possible on this machine";
        return Err(MeasureError::Options(message.to_owned()));
    }
    if cfg!(debug_assertions) {
        eprintln!("this is a debug build: its load generator takes CPU time from the nodes");
    }
    let mut run = Run::new(options, &about).map_err(MeasureError::Report)?;
    let database_file = directory.path().join("filled.db");
    let mut clusters = Vec::new();
    for (system, server) in servers {
        eprintln!("filling {system} with {} rows", options.rows);
        let part = directory.new_part().map_err(MeasureError::Directory)?;
        match cluster::start(&server, part, options.rows, &database_file) {
            Ok(cluster) => clusters.push((system, cluster)),
            Err(error) if system == RINGLITE => return Err(error),
            Err(error) => run.fail(system.to_owned(), &error)?,
        }
    }
    // Saturation comes last, because it leaves a faster system with a larger table.
    let (saturated, paced): (Vec<_>, Vec<_>) = situations
        .into_iter()
        .partition(|situation| *situation == Situation::Saturated);
    for repetition in (1..=options.repetitions).filter(|_| !paced.is_empty()) {
        run.measure_floors(&directory.path(), repetition)?;
        run.measure(&mut clusters, &paced, repetition)?;
    }
    for repetition in 1..=options.repetitions {
        run.measure(&mut clusters, &saturated, repetition)?;
    }
    run.print(&about).map_err(MeasureError::Report)?;
    Ok(run.succeeded)
}

/// The selected situations, without those that the machine does not permit.
fn possible_situations(
    options: &TailOptions,
    directory: &Path,
    about: &mut About,
) -> Vec<Situation> {
    let mut situations = options.situations();
    if situations.iter().any(|situation| situation.slows_disk())
        && let Err(error) = Throttle::new(directory)
    {
        about.missing.push(Missing {
            system: "slow disks".to_owned(),
            why: format!("{error}; they need root, and the blkio or io cgroup controller"),
        });
        situations.retain(|situation| !situation.slows_disk());
    }
    situations
}

/// One line of the JSON output.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) system: String,
    pub(crate) situation: String,
    pub(crate) repetition: usize,
    steal_percent: f64,
    pub(crate) discarded: bool,
    #[serde(flatten)]
    pub(crate) figures: Figures,
}

struct Run<'a> {
    options: &'a TailOptions,
    json: Option<Box<dyn Write>>,
    /// The tables go to standard error if the JSON takes standard output.
    tables: Box<dyn Write>,
    results: Results,
    succeeded: bool,
}

impl<'a> Run<'a> {
    fn new(options: &'a TailOptions, about: &About) -> io::Result<Self> {
        let mut run = Self {
            options,
            json: None,
            tables: Box::new(io::stdout()),
            results: Results::default(),
            succeeded: true,
        };
        match options.json.as_deref() {
            Some(path) if path == Path::new("-") => {
                run.json = Some(std::mem::replace(&mut run.tables, Box::new(io::stderr())));
            }
            Some(path) => run.json = Some(Box::new(io::BufWriter::new(File::create(path)?))),
            None => {}
        }
        write_json(
            run.json.as_deref_mut(),
            &serde_json::json!({"about": about}),
        )?;
        Ok(run)
    }

    fn measure_floors(&mut self, directory: &Path, repetition: usize) -> Result<(), MeasureError> {
        let pace = Pace::open_at(self.options.rate);
        for (system, limit, length_max) in FLOORS {
            let length = length_max.min(Duration::from_secs_f64(self.options.seconds));
            let jiffies = Jiffies::now();
            // The default timer slack would add 50 µs to each write. It is changed in a separate
            // thread, because restarted nodes would inherit it from this one.
            let measure = || {
                let _ = rustix::thread::set_current_timer_slack(NonZero::new(1));
                limit.measure(directory, pace, length)
            };
            let outcome = std::thread::scope(|scope| scope.spawn(measure).join());
            let steal = jiffies.and_then(|before| Jiffies::now()?.steal_percent_since(&before));
            let mut samples = Samples::new();
            samples.outcome = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            samples.length = length;
            self.add(
                system,
                Situation::Steady,
                repetition,
                samples,
                steal.unwrap_or(0.0),
            )?;
        }
        Ok(())
    }

    /// Alternates between the clusters for each situation, and then rotates their order. A cluster
    /// whose node has died or does not recover skips the remaining runs.
    fn measure(
        &mut self,
        clusters: &mut Vec<(&'static str, Box<dyn Cluster>)>,
        situations: &[Situation],
        repetition: usize,
    ) -> Result<(), MeasureError> {
        for &situation in situations {
            let length = situation.length(Duration::from_secs_f64(self.options.seconds));
            for (system, mut cluster) in std::mem::take(clusters) {
                if cluster.supports(situation) {
                    match cluster.measure(situation, self.options.rate, length) {
                        Ok((samples, steal)) => {
                            self.add(system, situation, repetition, samples, steal)?;
                        }
                        Err(error) => {
                            self.fail(format!("{system}/{}", situation.name()), &error)?;
                            if let MeasureError::Died { .. } | MeasureError::NotReady { .. } = error
                            {
                                continue;
                            }
                        }
                    }
                }
                clusters.push((system, cluster));
            }
        }
        if !clusters.is_empty() {
            clusters.rotate_left(1);
        }
        Ok(())
    }

    fn add(
        &mut self,
        system: &'static str,
        situation: Situation,
        repetition: usize,
        samples: Samples,
        steal_percent: f64,
    ) -> Result<(), MeasureError> {
        let (name, figures) = (situation.name(), samples.figures());
        let discarded = steal_percent > self.options.steal_max;
        let [p50, p99, max] = [figures.p50_ms, figures.p99_ms, figures.max_ms]
            .map(|figure| figure.map_or_else(|| "-".to_owned(), said));
        eprintln!(
            "repetition {repetition}: {system}/{name}: p50 {p50}, p99 {p99}, max {max} ms; \
             steal {steal_percent:.1} %{}",
            if discarded { ", discarded" } else { "" }
        );
        if let Some(cause) = &samples.retry_cause {
            eprintln!(
                "  {} retries, the first after: {}",
                figures.retries,
                cause.trim()
            );
        }
        if figures.errors > 0 {
            eprintln!("  {} inserts never succeeded", figures.errors);
            self.succeeded &= system != RINGLITE;
        }
        let record = Record {
            system: system.to_owned(),
            situation: name,
            repetition,
            steal_percent,
            discarded,
            figures,
        };
        self.results
            .add(system, situation, (!discarded).then_some(samples));
        write_json(self.json.as_deref_mut(), &record).map_err(MeasureError::Report)
    }

    fn fail(&mut self, failed: String, error: &MeasureError) -> Result<(), MeasureError> {
        eprintln!("{failed}: not measured: {error}");
        self.succeeded = false;
        let words = error.to_string();
        write_json(self.json.as_deref_mut(), &Failed { failed, words })
            .map_err(MeasureError::Report)
    }

    fn print(&mut self, about: &About) -> io::Result<()> {
        let Self {
            options,
            results,
            tables: output,
            ..
        } = self;
        let tables = [
            Some(results.latency_table(about)),
            results.attribution_table(),
            results.resource_table(about),
            verdicts::table(&|system, situation| results.figures(system, situation)),
        ];
        for table in tables.into_iter().flatten() {
            writeln!(output, "{table}")?;
        }
        let ((discarded, all), limit) = (results.discarded(), options.steal_max);
        writeln!(
            output,
            "Discarded {discarded} of {all} runs for steal time above {limit} %."
        )?;
        if options.repetitions < TARGET_REPETITIONS || options.seconds < TARGET_SECONDS {
            writeln!(
                output,
                "The targets are defined for {TARGET_REPETITIONS} repetitions of \
                 {TARGET_SECONDS} s or more."
            )?;
        }
        for missing in &about.missing {
            writeln!(output, "Not measured: {}: {}", missing.system, missing.why)?;
        }
        match &about.warning {
            Some(warning) => writeln!(output, "When the run began, {warning}"),
            None => Ok(()),
        }
    }
}

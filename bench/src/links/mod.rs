//! `ringlite-bench links`: an application's schema, replicated over links of limited speed.

mod chart;
mod comparison;
mod options;

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use self::options::Case;
use crate::about::About;
use crate::directory::RunDirectory;
use crate::error::MeasureError;
use crate::measure::{Limits, Measure};
use crate::network::Network;
use crate::operation::Operation;
use crate::options::Output;
use crate::pace::Window;
use crate::report::Report;
use crate::summary::Summary;
use crate::systems::{LinkedCluster, Server};

pub(crate) use chart::chart;
pub(crate) use comparison::comparison;
pub(crate) use options::LinkOptions;

/// Measures the selected cases. Returns whether all succeeded.
pub(crate) fn run(options: &LinkOptions) -> Result<bool, MeasureError> {
    let cases = options.cases();
    if cases.is_empty() {
        let message = "--only matches no case; `ringlite-bench links --list` prints their names";
        return Err(MeasureError::Options(message.to_owned()));
    }
    if options.list {
        for case in &cases {
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{}", case.name());
        }
        return Ok(true);
    }
    if options.disk_repetitions > options.repetitions {
        let message = "--disk-repetitions must not exceed --repetitions";
        return Err(MeasureError::Options(message.to_owned()));
    }
    if options.svg.is_some() && !cases.iter().any(|case| chart::shows(&case.subject(""))) {
        return Err(no_chart());
    }
    // A missing prerequisite is reported before the output files are overwritten.
    Network::new(1, None)?.limit(1)?;
    let directory = RunDirectory::new(&options.dir).map_err(MeasureError::Directory)?;
    let length = Duration::from_secs_f64(options.seconds);
    let mut about = About::without_systems(&directory.path(), length, options.repetitions);
    let mut servers = options.servers.select(false, &mut about)?;
    if cfg!(debug_assertions) {
        eprintln!("this is a debug build: its load generator takes CPU time from the nodes");
        about
            .machine
            .push(("load generator".to_owned(), "debug build".to_owned()));
    }
    let output = Output {
        json: options.json.clone(),
        html: options.html.clone(),
        aims: false,
    };
    let mut run = Run {
        directory,
        rows: options.rows,
        report: Report::new(&output, about).map_err(MeasureError::Report)?,
    };
    let (disk, timed): (Vec<Case>, Vec<Case>) = cases.iter().partition(|case| case.counts_disk);
    for repetition in 1..=options.repetitions {
        run.measure(&servers, &timed, repetition)?;
        if repetition <= options.disk_repetitions {
            // Fresh clusters give every system the same table size.
            run.measure(&servers, &disk, repetition)?;
        }
        servers.rotate_left(1);
    }
    let (about, summaries) = run.report.results();
    let succeeded = run.report.finish().map_err(MeasureError::Report)?;
    if let Some(path) = &options.svg {
        write_chart(path, &about, &summaries)?;
    }
    Ok(succeeded)
}

/// Writes the chart of a run to a file.
pub(crate) fn write_chart(
    path: &Path,
    about: &About,
    summaries: &[Summary],
) -> Result<(), MeasureError> {
    let svg = chart(about, summaries).ok_or_else(no_chart)?;
    std::fs::write(path, svg).map_err(MeasureError::Report)
}

fn no_chart() -> MeasureError {
    let message = "--svg needs a `links` measurement of the indexed or the append workload";
    MeasureError::Options(message.to_owned())
}

struct Run {
    directory: RunDirectory,
    rows: i64,
    report: Report,
}

impl Run {
    /// Starts and fills one cluster per system, then alternates between them for each case. A
    /// system that fails is reported and skips the remaining cases.
    fn measure(
        &mut self,
        servers: &[(&str, Server)],
        cases: &[Case],
        repetition: usize,
    ) -> Result<(), MeasureError> {
        if cases.is_empty() {
            return Ok(());
        }
        let workloads: Vec<_> = cases.iter().map(|case| case.load.workload).collect();
        let preparation = Operation::application_preparation(&workloads, self.rows);
        let mut clusters = Vec::new();
        for (system, server) in servers {
            let directory = self.directory.new_part().map_err(MeasureError::Directory)?;
            match LinkedCluster::start(server, directory, &preparation) {
                Ok(cluster) => clusters.push((*system, cluster)),
                Err(error) => self.fail((*system).to_owned(), &error)?,
            }
        }
        for case in cases {
            for (system, mut cluster) in std::mem::take(&mut clusters) {
                // Buffered writes of the previous system must not slow this one down.
                rustix::fs::sync();
                match self.measure_case(system, &mut cluster, case, repetition) {
                    Ok(()) if case.counts_disk => {}
                    Ok(()) => clusters.push((system, cluster)),
                    Err(error) => self.fail(case.subject(system).name(), &error)?,
                }
            }
        }
        Ok(())
    }

    fn measure_case(
        &mut self,
        system: &str,
        cluster: &mut LinkedCluster,
        case: &Case,
        repetition: usize,
    ) -> Result<(), MeasureError> {
        let length = if case.counts_disk {
            Window::length_within(case.length)
        } else {
            case.length
        };
        let traffic = cluster.measure(case.mbit, case.load, length, case.counts_disk)?;
        let mut outcome = traffic.outcome;
        if case.counts_disk {
            outcome.answered = outcome.answered_in_all;
            outcome.answered_in_window = outcome.answered_in_all;
        }
        let subject = case.subject(system);
        let measure = Measure {
            network_bytes_per_commit: traffic.network_bytes.map(f64::round),
            leader_disk_bytes_per_commit: traffic.disk_bytes.map(f64::round),
            ..Measure::new(
                subject,
                repetition,
                case.length,
                &outcome,
                &Limits::default(),
            )
        };
        let (name, rate) = (measure.subject.name(), measure.rate);
        eprintln!("repetition {repetition}: {name}: {rate:.0} commits/s");
        self.report
            .add(measure, &outcome)
            .map_err(MeasureError::Report)
    }

    fn fail(&mut self, name: String, error: &MeasureError) -> Result<(), MeasureError> {
        self.report.fail(name, error).map_err(MeasureError::Report)
    }
}

/// A link speed in tables and charts.
fn link_label(mbit: u32) -> String {
    match mbit {
        0 => "unlimited".to_owned(),
        _ if mbit.is_multiple_of(1000) => format!("{} Gbit/s", mbit / 1000),
        _ => format!("{mbit} Mbit/s"),
    }
}

/// A number of clients in tables and charts.
pub(crate) fn clients_label(connections: usize) -> String {
    match connections {
        1 => "1 client".to_owned(),
        _ => format!("{connections} clients"),
    }
}

/// Sorts links from the fastest to the slowest.
fn link_order(mbit: u32) -> (bool, std::cmp::Reverse<u32>) {
    (mbit > 0, std::cmp::Reverse(mbit))
}

//! The instrument: latency and throughput of Ringlite's commits, beside what the disk and the
//! network can do, SQLite alone, and other replicated databases.
//!
//! `cargo run --release -p ringlite-bench` measures the limits, SQLite and Ringlite in under three
//! minutes; `README.md` beside this package tells the rest. Ringlite's nodes are processes of this
//! same program.

mod about;
mod beside_sqlite;
mod chart;
mod compare;
mod directory;
mod drive;
mod error;
mod full;
mod html;
mod limits;
mod links;
mod load;
mod machine;
mod measure;
mod network;
mod operation;
mod options;
mod outcome;
mod pace;
mod plan;
mod process;
mod publish;
mod report;
mod requests;
mod run;
mod servers;
mod stages;
mod stored;
mod summary;
mod systems;
mod tables;
mod tails;
mod targets;
mod threads;
mod usage;
mod workload;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;

use about::About;
use directory::RunDirectory;
use error::MeasureError;
use options::{Arguments, Page, Subcommands};
use plan::Plan;
use report::Report;
use run::Run;
use stored::StoredRun;
use summary::Summary;

/// The allocator of the `ringlite` binary, so that its nodes are measured as they run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some(systems::SERVE | systems::CERTIFICATES) => return ringlite::cli::main(),
        Some(process::ATTACHED) => return process::become_attached(std::env::args_os().skip(2)),
        _ => {}
    }
    let arguments = Arguments::parse();
    let all_well = match &arguments.command {
        Some(Subcommands::Compare(compare)) => {
            compare::compare(compare).map_err(|error| error.to_string())
        }
        Some(Subcommands::Page(page)) => write_page(page),
        Some(Subcommands::Publish) => publish::write(Path::new(".")).map(|()| true),
        Some(Subcommands::Links(options)) => links::run(options).map_err(|error| error.to_string()),
        Some(Subcommands::Tails(options)) => tails::run(options).map_err(|error| error.to_string()),
        None => measure(&arguments).map_err(|error| error.to_string()),
    };
    match all_well {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("ringlite-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the page of a stored run.
fn write_page(arguments: &Page) -> Result<bool, String> {
    let StoredRun {
        about,
        measures,
        failed,
    } = StoredRun::read(&arguments.run).map_err(|error| error.to_string())?;
    let summaries = Summary::of_all(&measures);
    let verdicts = if arguments.aims {
        targets::judge(&summaries)
    } else {
        Vec::new()
    };
    let page = html::page(&about, &summaries, &verdicts, &failed);
    let html = &arguments.html;
    std::fs::write(html, page)
        .map_err(|error| format!("{} cannot be written: {error}", html.display()))?;
    if let Some(svg) = &arguments.svg {
        links::write_chart(svg, &about, &summaries).map_err(|error| error.to_string())?;
    }
    Ok(true)
}

/// Takes the measures that are asked for. Whether all of them could be taken, and Ringlite has done
/// what it was asked for.
fn measure(arguments: &Arguments) -> Result<bool, MeasureError> {
    let mut plan = Plan::new(&arguments.selection);
    if arguments.list {
        let limits = plan.limits.iter();
        let mut names: Vec<_> = limits
            .map(|(limit, pace)| limit.subject(*pace).name())
            .collect();
        for part in &plan.parts {
            let idle = part.idle.then(|| part.idle_subject().name());
            let loads = part.loads.iter().map(|load| part.subject(load).name());
            let outages = part.outages.iter();
            let outages = outages.map(|outage| part.failover_subject(*outage).name());
            names.extend(idle.into_iter().chain(loads).chain(outages));
        }
        names.push(String::new());
        // Whoever reads them may have seen enough.
        let _ = std::io::stdout().write_all(names.join("\n").as_bytes());
        eprintln!("{}", announcement(&plan));
        return Ok(true);
    }
    let parent = arguments.dir.as_deref().unwrap_or(Path::new("."));
    let peers = arguments.peers.as_deref();
    let directory = RunDirectory::new(parent).map_err(MeasureError::Directory)?;
    let about = About::new(&mut plan, &directory.path(), peers);
    if let Some(warning) = &about.warning {
        eprintln!("{warning}");
    }
    for system in &about.systems {
        eprintln!("{}: {}; {}", system.system, system.version, system.settings);
    }
    for missing in &about.missing {
        eprintln!("{} is left out: {}", missing.system, missing.why);
    }
    if arguments.stages {
        stages::print(&directory, &arguments.selection, plan.length)?;
        return Ok(true);
    }
    eprintln!("{}", announcement(&plan));
    let report = Report::new(&arguments.output, about);
    let report = report.map_err(MeasureError::Report)?;
    Run::new(&plan, &directory, peers, report).take_all()
}

fn announcement(plan: &Plan) -> String {
    format!(
        "{} measurements, which take about {}",
        plan.measures(),
        about::minutes(plan.time())
    )
}

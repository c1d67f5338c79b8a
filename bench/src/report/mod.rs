//! Presents a run as Markdown tables: all its cases, or the figures of the manual.
//!
//! A page marks each generated part with the lines `<!-- figures: NAME -->` and `<!-- end -->`.

mod figure;
mod manual;

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use self::figure::{DASH, Figure, table};
use crate::case::{Condition, Scenario};
use crate::measurement::{Metric, Run};
use crate::plan;
use crate::workload::Workload;

const STORED_RUN: &str = "bench/run.jsonl";
const PAGES: [&str; 2] = ["README.md", "docs/concepts/performance.md"];
const START: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";

/// A row for each case. Those of other systems and of a baseline end with Ringlite's advantage.
pub(crate) fn all(run: &Run) -> String {
    use Metric::{DiskBytes, FailedPercent, NetworkBytes, P50Ms, P99Ms, P999Ms};
    let header = [
        "case",
        "result",
        "p50",
        "p99",
        "p99.9",
        "failed",
        "disk",
        "network",
        "advantage",
    ];
    let rows = run.cases().map(|case| {
        let cell = |metric, text: fn(&Figure) -> String| {
            (run.figure(case, metric)).map_or(DASH.to_owned(), |figure| text(&figure))
        };
        let main = main_metric(case.scenario);
        let mut row = vec![case.to_string(), cell(main, Figure::text_with_range)];
        let others = [P50Ms, P99Ms, P999Ms, FailedPercent, DiskBytes, NetworkBytes];
        row.extend(others.map(|metric| cell(metric, Figure::text)));
        row.push(manual::advantage(run, case, main));
        row
    });
    table(&header, rows)
}

fn main_metric(scenario: Scenario) -> Metric {
    match (scenario.workload, scenario.condition) {
        (Workload::Idle, _) => Metric::MemoryMib,
        (Workload::KillLeader | Workload::FreezeLeader, _) => Metric::FailoverMs,
        (_, Some(Condition::Rate(_))) => Metric::P99Ms,
        _ => Metric::Throughput,
    }
}

/// Rewrites the generated parts of the pages below `root`.
pub(crate) fn publish(root: &Path) -> Result<()> {
    let run = stored_run(root)?;
    for page in PAGES {
        std::fs::write(root.join(page), generate(&run, &root.join(page))?)?;
    }
    Ok(())
}

fn stored_run(root: &Path) -> Result<Run> {
    let run = Run::read(&root.join(STORED_RUN))?;
    check(&run).with_context(|| format!("repeat {STORED_RUN} with bench/publish.sh"))?;
    Ok(run)
}

/// A run is fit for the manual if it is complete, and of a commit of this minor version.
fn check(run: &Run) -> Result<()> {
    let about = &run.about;
    let minor = |version: &str| version.rsplit_once('.').map(|(minor, _)| minor.to_owned());
    let is_current = minor(&about.version) == minor(env!("CARGO_PKG_VERSION"));
    ensure!(is_current, "it has measured version {}", about.version);
    let is_commit = about.commit.chars().all(|digit| digit.is_ascii_hexdigit());
    ensure!(is_commit, "its commit is {}", about.commit);
    ensure!(!about.was_busy, "the machine was busy");
    if let Some(failed) = run.measurements.iter().find(|it| it.has_failed()) {
        bail!("{} has failed", failed.case);
    }
    let repetitions = manual::repetitions(run);
    for case in plan::full() {
        let count = run.measurements.iter().filter(|it| it.case == case).count();
        ensure!(
            count > 0 && count == repetitions as usize,
            "{case} is incomplete"
        );
    }
    Ok(())
}

fn generate(run: &Run, path: &Path) -> Result<String> {
    let page = std::fs::read_to_string(path).map_err(anyhow::Error::from);
    let filled = page.and_then(|page| fill(&page, |name| manual::part(run, name)));
    filled.with_context(|| format!("cannot generate {}", path.display()))
}

/// Replaces the marked parts of a page.
fn fill(page: &str, part: impl Fn(&str) -> Result<String>) -> Result<String> {
    let (mut filled, mut lines) = (String::new(), page.lines());
    while let Some(line) = lines.next() {
        filled.extend([line, "\n"]);
        if let Some(name) = line.strip_prefix(START) {
            let name = name.trim_end_matches(" -->");
            let next_mark = lines.find(|line| *line == END || line.starts_with(START));
            ensure!(
                next_mark == Some(END),
                "the figures {name} lack the line {END}"
            );
            filled.extend(["\n", &part(name)?, "\n", END, "\n"]);
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
    }

    #[test]
    fn the_manual_has_the_figures_of_the_stored_run() {
        let run = stored_run(&root()).unwrap();
        for path in PAGES.map(|page| root().join(page)) {
            let expected = generate(&run, &path).unwrap();
            let actual = std::fs::read_to_string(&path).unwrap();
            let difference = (actual.lines().zip(expected.lines())).find(|(a, b)| a != b);
            assert!(
                actual == expected,
                "{path:?} differs: {difference:#?}\nrun `cargo run -p ringlite-bench -- publish`"
            );
        }
    }

    #[test]
    fn a_flawed_run_is_not_published() {
        let flaws: [fn(&mut Run); 5] = [
            |run| run.about.version = "0.1.0".to_owned(),
            |run| run.about.commit += "-modified",
            |run| run.about.was_busy = true,
            |run| run.measurements[0].figures.clear(),
            |run| _ = run.measurements.pop(),
        ];
        for flaw in flaws {
            let mut run = stored_run(&root()).unwrap();
            flaw(&mut run);
            assert!(check(&run).is_err());
        }
    }

    #[test]
    fn only_marked_parts_are_replaced() {
        let part = |name: &str| Ok(format!("{name}\n"));
        let page = "a\n<!-- figures: b -->\nold\n<!-- end -->\nc\n";
        let expected = "a\n<!-- figures: b -->\n\nb\n\n<!-- end -->\nc\n";
        assert_eq!(fill(page, part).unwrap(), expected);
        // Without its end, a part would swallow the text up to the end of the next one.
        assert!(fill(&format!("<!-- figures: d -->\ntext\n{page}"), part).is_err());
    }
}

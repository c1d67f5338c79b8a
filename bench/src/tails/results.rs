//! The pooled results of all runs, and their tables.

use comfy_table::Table;

use super::samples::{Figures, Samples, ratio};
use super::situation::Situation;
use crate::about::About;
use crate::report::{plain_table, sectioned_table};
use crate::servers::{BASELINE, RINGLITE};
use crate::summary::said;

/// The floors are reported as systems in the steady situation.
pub(super) const DURABLE_WRITE: &str = "durable-write";
pub(super) const REPLICATION: &str = "replication-alone";

/// All runs of one system in one situation.
struct Series {
    system: &'static str,
    situation: Situation,
    /// The runs that were not discarded.
    pooled: Option<Samples>,
    kept: usize,
    discarded: usize,
}

#[derive(Default)]
pub(super) struct Results {
    /// In the order of their first runs.
    series: Vec<Series>,
}

impl Results {
    /// Adds a run. `None` is a discarded one.
    pub(super) fn add(&mut self, system: &'static str, situation: Situation, run: Option<Samples>) {
        let index = self.position(system, situation).unwrap_or_else(|| {
            self.series.push(Series {
                system,
                situation,
                pooled: None,
                kept: 0,
                discarded: 0,
            });
            self.series.len() - 1
        });
        let series = &mut self.series[index];
        let Some(run) = run else {
            series.discarded += 1;
            return;
        };
        series.kept += 1;
        match &mut series.pooled {
            Some(pooled) => pooled.pool(run),
            None => series.pooled = Some(run),
        }
    }

    /// `None` if no run was kept.
    pub(super) fn figures(&self, system: &str, situation: Situation) -> Option<Figures> {
        let series = &self.series[self.position(system, situation)?];
        series.pooled.as_ref().map(Samples::figures)
    }

    /// The numbers of discarded runs and of all runs.
    pub(super) fn discarded(&self) -> (usize, usize) {
        let discarded = self.series.iter().map(|series| series.discarded).sum();
        let kept: usize = self.series.iter().map(|series| series.kept).sum();
        (discarded, discarded + kept)
    }

    fn position(&self, system: &str, situation: Situation) -> Option<usize> {
        let mut all = self.series.iter();
        all.position(|series| series.system == system && series.situation == situation)
    }

    /// One section per situation, with Ringlite's ratios to the baseline.
    pub(super) fn latency_table(&self, about: &About) -> Table {
        let header = [
            "ms", "runs", "p50", "p99", "p99.9", "max", "pause", "late p99", "late max", "retries",
            "errors",
        ];
        let latencies = |of: &Figures| [of.p50_ms, of.p99_ms, of.p999_ms, of.max_ms, of.pause_ms];
        let mut rows = Vec::new();
        for section in self
            .series
            .chunk_by(|one, next| one.situation == next.situation)
        {
            let situation = section[0].situation;
            rows.push(vec![situation.name()]);
            for series in section {
                let runs = format!("{} of {}", series.kept, series.kept + series.discarded);
                let mut row = vec![label(about, series.system), runs];
                if let Some(figures) = series.pooled.as_ref().map(Samples::figures) {
                    row.extend(latencies(&figures).map(cell));
                    row.extend([figures.late_p99_ms, figures.late_max_ms].map(cell));
                    row.extend([figures.retries, figures.errors].map(|count| count.to_string()));
                }
                rows.push(row);
            }
            let both = [RINGLITE, BASELINE].map(|system| self.figures(system, situation));
            if let [Some(own), Some(baseline)] = both {
                let mut row = vec![
                    format!("ratio to {}", label(about, BASELINE)),
                    String::new(),
                ];
                let pairs = latencies(&own).into_iter().zip(latencies(&baseline));
                row.extend(pairs.map(|(own, baseline)| cell(ratio(own, baseline))));
                rows.push(row);
            }
        }
        sectioned_table(&header, rows)
    }

    /// Where Ringlite's slowest commits have spent their time. `None` if no run was long enough.
    pub(super) fn attribution_table(&self) -> Option<Table> {
        let own = self.series.iter().filter(|it| it.system == RINGLITE);
        let means =
            own.filter_map(|it| Some((it.situation, it.pooled.as_ref()?.attribution.means_ms())));
        let means: Vec<_> = means.filter(|(_, means)| !means.is_empty()).collect();
        let mut header = vec!["slowest 1 %, mean ms"];
        header.extend(means.first()?.1.keys().map(String::as_str));
        let rows = means.iter().map(|(situation, means)| {
            let cells = means.values().map(|mean_ms| cell(Some(*mean_ms)));
            std::iter::once(situation.name()).chain(cells).collect()
        });
        Some(plain_table(&header, rows))
    }

    /// Throughput, resource use and drift without a disturbance. `None` without such runs.
    pub(super) fn resource_table(&self, about: &About) -> Option<Table> {
        let header = [
            "",
            "commits/s",
            "CPU \u{b5}s/commit",
            "elections",
            "p99 drift, ms",
            "memory drift, MiB",
        ];
        let change = |from: Option<f64>, to: Option<f64>| match from.zip(to) {
            Some((from, to)) => format!("{} to {}", said(from), said(to)),
            None => String::new(),
        };
        let rows = self.series.iter().filter_map(|series| {
            let figures = series.pooled.as_ref()?.figures();
            let is_undisturbed =
                [Situation::Steady, Situation::Saturated].contains(&series.situation);
            (is_undisturbed && figures.resident_end_mib.is_some()).then(|| {
                vec![
                    format!(
                        "{}, {}",
                        series.situation.name(),
                        label(about, series.system)
                    ),
                    said(figures.rate),
                    cell(figures.cpu_us_per_commit),
                    figures.elections.to_string(),
                    change(figures.first_third_p99_ms, figures.last_third_p99_ms),
                    change(figures.resident_start_mib, figures.resident_end_mib),
                ]
            })
        });
        let table = plain_table(&header, rows);
        (!table.is_empty()).then_some(table)
    }
}

fn label(about: &About, system: &str) -> String {
    let known = about.systems.iter().find(|known| known.system == system);
    known.map_or(system, |known| known.label()).to_owned()
}

/// Small figures get two decimals too, so that the columns align.
fn cell(figure: Option<f64>) -> String {
    match figure {
        Some(figure) if figure < 0.1 => format!("{figure:.2}"),
        figure => figure.map(said).unwrap_or_default(),
    }
}

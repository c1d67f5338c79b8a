//! The chart of the throughput by link speed.

use super::{clients_label, link_label, link_order};
use crate::about::About;
use crate::chart::{Bar, Chart, Panel};
use crate::html::grouped;
use crate::measure::Subject;
use crate::summary::Summary;
use crate::workload::Workload;

const PANELS: [Workload; 2] = [Workload::Indexed, Workload::Append];
const FOOTNOTE: &str = "* Some requests or repetitions failed.";

/// Whether the chart has a panel for this measurement.
pub(super) fn shows(subject: &Subject) -> bool {
    subject.link_mbit.is_some() && PANELS.iter().any(|panel| panel.name() == subject.workload)
}

/// The SVG for the largest number of clients. `None` if there is nothing to show.
pub(crate) fn chart(about: &About, summaries: &[Summary]) -> Option<String> {
    let mut shown: Vec<&Summary> = summaries.iter().filter(|it| shows(&it.subject)).collect();
    let connections = shown.iter().map(|it| it.subject.connections).max()?;
    shown.retain(|it| it.subject.connections == connections);
    let mut links = Vec::from_iter(shown.iter().filter_map(|it| it.subject.link_mbit));
    links.sort_by_key(|mbit| link_order(*mbit));
    links.dedup();
    let has_caveat = |summary: &&Summary| summary.caveats(about.repetitions).is_some();
    let bar = |summary: &&Summary| {
        let (subject, value) = (&summary.subject, summary.median(|measure| measure.rate));
        Some(Bar {
            group: links.iter().position(|it| Some(*it) == subject.link_mbit)?,
            series: (about.systems.iter()).position(|it| it.system == subject.system)?,
            value,
            label: grouped(value) + if has_caveat(summary) { "*" } else { "" },
        })
    };
    let panels = PANELS.iter().map(|workload| Panel {
        title: workload.title().to_owned(),
        bars: (shown.iter())
            .filter(|it| it.subject.workload == workload.name())
            .filter_map(bar)
            .collect(),
    });
    let clients = clients_label(connections);
    let chart = Chart {
        title: format!("Commits per second by link speed: 3 nodes, {clients}"),
        series: Vec::from_iter(about.systems.iter().map(|it| it.label().to_owned())),
        groups: links.iter().copied().map(link_label).collect(),
        panels: panels.filter(|panel| !panel.bars.is_empty()).collect(),
        footnote: shown.iter().any(has_caveat).then_some(FOOTNOTE),
    };
    Some(chart.to_svg())
}

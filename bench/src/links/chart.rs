//! A bar chart of the throughput by link speed, as a standalone SVG.
//!
//! It has no background, and its mid-tone colours are readable on light and dark pages. A media
//! query would follow the browser's theme, which can differ from that of the embedding page.

use super::{clients_label, link_label, link_order};
use crate::about::About;
use crate::html::{escaped, grouped, put};
use crate::measure::Subject;
use crate::summary::Summary;
use crate::workload::Workload;

const PANELS: [Workload; 2] = [Workload::Indexed, Workload::Append];
const TEXT_COLOUR: &str = "#737d89";
/// In the order of the systems.
const COLOURS: [&str; 3] = ["#258cf5", "#98a1ad", "#e08e0b"];
const BOLD: &str = " font-weight=\"bold\"";
const FOOTNOTE: &str = "* Some requests or repetitions failed.";

const LABELS_WIDTH: usize = 100;
const PANEL_WIDTH: usize = 330;
/// Leaves space for the value after the longest bar.
const BAR_WIDTH_MAX: f64 = 260.0;
const BAR_PITCH: usize = 18;
const GROUP_GAP: usize = 14;
const LEGEND_Y: usize = 44;
const PANEL_TITLE_Y: usize = 76;
const BARS_Y: usize = 88;
/// An upper estimate for the font size.
const CHARACTER_WIDTH: usize = 8;

/// Whether the chart has a panel for this measurement.
pub(super) fn shows(subject: &Subject) -> bool {
    subject.link_mbit.is_some() && PANELS.iter().any(|panel| panel.name() == subject.workload)
}

/// The chart for the largest number of clients. `None` if there is nothing to show.
pub(crate) fn chart(about: &About, summaries: &[Summary]) -> Option<String> {
    let mut shown: Vec<&Summary> = summaries.iter().filter(|one| shows(&one.subject)).collect();
    let connections = shown.iter().map(|one| one.subject.connections).max()?;
    shown.retain(|one| one.subject.connections == connections);
    let mut links: Vec<u32> = shown
        .iter()
        .filter_map(|one| one.subject.link_mbit)
        .collect();
    links.sort_by_key(|mbit| link_order(*mbit));
    links.dedup();
    let rate = |summary: &Summary| summary.median(|measure| measure.rate);
    let scale = BAR_WIDTH_MAX / shown.iter().map(|one| rate(one)).fold(1.0, f64::max);
    let bars_height = about.systems.len() * BAR_PITCH;
    let group_y = |group: usize| BARS_Y + group * (bars_height + GROUP_GAP);

    let has_caveat = |summary: &Summary| summary.caveats(about.repetitions).is_some();
    let has_footnote = shown.iter().any(|one| has_caveat(one));
    let bottom = group_y(links.len());
    let height = bottom + usize::from(has_footnote) * BAR_PITCH;
    let mut svg = heading(about, connections, height);
    if has_footnote {
        put_text(&mut svg, (0, bottom + 10), "", FOOTNOTE);
    }
    for (group, &mbit) in links.iter().enumerate() {
        let y = group_y(group) + bars_height / 2 + 4;
        put_text(&mut svg, (0, y), "", &link_label(mbit));
    }
    for summary in shown {
        let subject = &summary.subject;
        let panel = PANELS
            .iter()
            .position(|panel| panel.name() == subject.workload)?;
        let group = links
            .iter()
            .position(|mbit| Some(*mbit) == subject.link_mbit)?;
        let system = about
            .systems
            .iter()
            .position(|one| one.system == subject.system)?;
        let (x, y) = (panel_x(panel), group_y(group) + system * BAR_PITCH);
        let width = ((rate(summary) * scale).round() as usize).max(1);
        put_bar(&mut svg, (x, y), width, system);
        let mark = if has_caveat(summary) { "*" } else { "" };
        let value = format!("{}{mark}", grouped(rate(summary)));
        let style = if system == 0 { BOLD } else { "" };
        put_text(&mut svg, (x + width + 6, y + 12), style, &value);
    }
    svg.push_str("</svg>\n");
    Some(svg)
}

/// The opening tag, the title, the legend and the titles of the panels.
fn heading(about: &About, connections: usize, height: usize) -> String {
    let width = panel_x(PANELS.len());
    let title = format!(
        "Commits per second by link speed: 3 nodes, {}",
        clients_label(connections)
    );
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         viewBox=\"0 0 {width} {height}\" role=\"img\" font-family=\"sans-serif\" \
         font-size=\"14\" fill=\"{TEXT_COLOUR}\">\n<title>{title}</title>\n"
    );
    put_text(
        &mut svg,
        (0, 18),
        &format!("{BOLD} font-size=\"16\""),
        &title,
    );
    let mut x = 0;
    for (position, system) in about.systems.iter().enumerate() {
        put_bar(&mut svg, (x, LEGEND_Y - 12), 14, position);
        put_text(&mut svg, (x + 20, LEGEND_Y), "", system.label());
        x += 36 + CHARACTER_WIDTH * system.label().chars().count();
    }
    for (panel, workload) in PANELS.iter().enumerate() {
        put_text(
            &mut svg,
            (panel_x(panel), PANEL_TITLE_Y),
            BOLD,
            workload.title(),
        );
    }
    svg
}

fn panel_x(panel: usize) -> usize {
    LABELS_WIDTH + panel * PANEL_WIDTH
}

fn put_text(svg: &mut String, (x, y): (usize, usize), attributes: &str, text: &str) {
    let text = escaped(text);
    put(
        svg,
        format_args!("<text x=\"{x}\" y=\"{y}\"{attributes}>{text}</text>\n"),
    );
}

fn put_bar(svg: &mut String, (x, y): (usize, usize), width: usize, system: usize) {
    let colour = COLOURS[system % COLOURS.len()];
    put(
        svg,
        format_args!(
            "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"14\" fill=\"{colour}\"/>\n"
        ),
    );
}

//! The report as one page that opens without a network: text, tables and plots.

use std::fmt::Write as _;

use crate::about::About;
use crate::beside_sqlite;
use crate::links::{self, Comparison};
use crate::measure::{Figure, Measure};
use crate::pictures::{self, Bar, Shown};
use crate::plot::{self, Axis, Line};
use crate::report::Failed;
use crate::summary::{Spread, Summary, said};
use crate::targets::Verdict;

const STYLE: &str = include_str!("html.css");

/// The page.
pub(crate) fn page(
    about: &About,
    summaries: &[Summary],
    verdicts: &[Verdict],
    failed: &[Failed],
) -> String {
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n\
         <title>How fast Ringlite is</title>\n<style>\n{STYLE}</style>\n\
         </head>\n<body>\n<h1>How fast Ringlite is</h1>\n"
    );
    match Comparison::of(about, summaries) {
        Some(comparison) => put_links(&mut page, about, summaries, &comparison),
        None => put_pictures(&mut page, about, summaries),
    }
    put_verdicts(&mut page, verdicts);
    put_beside_sqlite(&mut page, about, summaries);
    put_failovers(&mut page, summaries);
    put_idle(&mut page, summaries);
    put_measures(&mut page, about, summaries);
    put_about(&mut page, about, failed);
    page.push_str("</body>\n</html>\n");
    page
}

/// The pictures, from what most want to know to what a few do.
fn put_pictures(page: &mut String, about: &About, summaries: &[Summary]) {
    let shown = Shown::best(summaries);
    if let Some([latency, rate]) = &shown {
        let bars = latency.bars(|measure| measure.p50_us, false);
        put_bars(page, ("Latency", "\u{b5}s in the median"), latency, &bars);
        let bars = rate.bars(|measure| measure.rate, true);
        put_bars(page, ("Rate", "a second"), rate, &bars);
        let cores = about.machine.iter().find(|(name, _)| name == "cores");
        let cores = cores.map_or("the same", |(_, cores)| cores);
        put(
            page,
            format_args!(
                "<p>Medians. Each system has synced a commit to the disks of a majority of its \
                 nodes before it is acknowledged. All nodes and the clients run on {} cores of one \
                 machine.</p>\n",
                escaped(cores)
            ),
        );
    }
    put_warning(page, about);
    let mut shown: Vec<Shown<'_>> = shown.into_iter().flatten().collect();
    shown.dedup_by(|one, other| one.is_under(other));
    for shown in shown {
        let title = format!("Latency by percentile: {}", shown.title());
        put_plot(page, &title, Axis::Quantile, &shown.percentiles());
    }
    let title = "Latency (p99) by rate: insert of a row, sent at fixed times";
    put_plot(page, title, Axis::Rate, &pictures::by_rate(summaries));
}

fn put_warning(page: &mut String, about: &About) {
    if let Some(warning) = &about.warning {
        let warning = escaped(warning);
        put(
            page,
            format_args!("<p class=\"missed\">These figures prove nothing: {warning}</p>\n"),
        );
    }
}

/// The chart and the table of a run over limited links.
fn put_links(page: &mut String, about: &About, summaries: &[Summary], comparison: &Comparison) {
    put_warning(page, about);
    if let Some(svg) = links::chart(about, summaries) {
        put(
            page,
            format_args!("<figure>\n<div class=\"plot\">{svg}</div>\n</figure>\n"),
        );
    }
    page.push_str(
        "<h2>Limited links</h2>\n<p>Three nodes, with clients over HTTP. Only replication uses the \
         limited links. Medians of the repetitions, with the largest deviation.</p>\n",
    );
    put_sectioned_table(page, &comparison.header, &comparison.rows);
}

fn put_bars(page: &mut String, (what, unit): (&str, &str), shown: &Shown<'_>, bars: &[Bar]) {
    let title = escaped(&shown.title());
    put(
        page,
        format_args!(
            "<figure>\n<figcaption>{what}: {title} <small>{unit}</small></figcaption>\n\
             <div class=\"bars\">\n"
        ),
    );
    let longest = bars
        .iter()
        .map(|bar| bar.value)
        .fold(f64::MIN_POSITIVE, f64::max);
    for bar in bars {
        let class = if bar.is_own { " class=\"own\"" } else { "" };
        let percent = 100.0 * bar.value / longest;
        let caveats = bar.caveats.as_deref().unwrap_or_default();
        put(
            page,
            format_args!(
                "<span{class}>{}</span><div{class}><i style=\"width:{percent:.1}%\"></i>{} \
                 {caveats}</div>\n",
                escaped(&bar.name),
                grouped(bar.value),
            ),
        );
    }
    page.push_str("</div>\n</figure>\n");
}

/// A whole number with its thousands apart.
pub(crate) fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut grouped = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

pub(crate) fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&quot;")
}

pub(crate) fn put(page: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to memory does not fail.
    let _ = page.write_fmt(text);
}

fn put_about(page: &mut String, about: &About, failed: &[Failed]) {
    let mut facts = vec![
        ("command".to_owned(), about.command.clone()),
        ("date".to_owned(), about.date.clone()),
        (
            "commit".to_owned(),
            about.commit.clone().unwrap_or_default(),
        ),
        (
            "measures".to_owned(),
            format!(
                "{} repetitions, in which the systems alternate",
                about.repetitions
            ),
        ),
    ];
    facts.extend(about.machine.clone());
    for system in &about.systems {
        let settings = format!("{}: {}", system.version, system.settings);
        facts.push((system.system.clone(), settings));
    }
    for missing in &about.missing {
        facts.push((
            missing.system.clone(),
            format!("not measured: {}", missing.why),
        ));
    }
    for Failed { failed, words } in failed {
        facts.push((failed.clone(), format!("not measured: {words}")));
    }
    if let Some(warning) = &about.warning {
        facts.push(("warning".to_owned(), warning.clone()));
    }
    page.push_str("<h2>This run</h2>\n<dl>\n");
    for (name, fact) in facts.iter().filter(|(_, fact)| !fact.is_empty()) {
        put(
            page,
            format_args!("<dt>{}</dt><dd>{}</dd>\n", escaped(name), escaped(fact)),
        );
    }
    page.push_str("</dl>\n");
}

fn put_verdicts(page: &mut String, verdicts: &[Verdict]) {
    if verdicts.is_empty() {
        return;
    }
    page.push_str("<h2>Targets</h2>\n<ul class=\"verdicts\">\n");
    for verdict in verdicts {
        let class = verdict.result().replace(' ', "-");
        let words = escaped(&verdict.to_string());
        put(page, format_args!("<li class=\"{class}\">{words}</li>\n"));
    }
    page.push_str("</ul>\n");
}

fn put_plot(page: &mut String, title: &str, axis: Axis, lines: &[Line]) {
    let Some(svg) = plot::latencies(axis, lines) else {
        return;
    };
    let title = escaped(title);
    put(
        page,
        format_args!(
            "<figure>\n<figcaption>{title}</figcaption>\n<div class=\"plot\">{svg}</div>\n\
             </figure>\n"
        ),
    );
}

/// The table of programs that could use SQLite instead, if anything of it was measured.
fn put_beside_sqlite(page: &mut String, about: &About, summaries: &[Summary]) {
    let rows = beside_sqlite::rows(summaries, about.repetitions);
    if rows.is_empty() {
        return;
    }
    page.push_str("<h2>In a program, beside SQLite</h2>\n");
    put_sectioned_table(page, &beside_sqlite::HEADER, &rows);
}

/// A table in which a row with a single cell is a heading.
fn put_sectioned_table(page: &mut String, header: &[impl AsRef<str>], rows: &[Vec<String>]) {
    page.push_str("<div class=\"table\"><table>\n<tr>");
    let columns = header.len();
    for name in header {
        put(page, format_args!("<th>{}</th>", escaped(name.as_ref())));
    }
    page.push_str("</tr>\n");
    for row in rows {
        page.push_str("<tr>");
        for (place, cell) in row.iter().enumerate() {
            let cell = escaped(cell);
            match (row.len(), place) {
                (1, _) => put(
                    page,
                    format_args!("<th colspan=\"{columns}\"><b>{cell}</b></th>"),
                ),
                (_, 0) => put(page, format_args!("<th>{cell}</th>")),
                _ => put(page, format_args!("<td>{cell}</td>")),
            }
        }
        page.push_str("</tr>\n");
    }
    page.push_str("</table></div>\n");
}

fn put_idle(page: &mut String, summaries: &[Summary]) {
    let mut rows = String::new();
    for summary in summaries {
        let cpu = summary.of_nodes(|measure| &measure.cpu_percent);
        let memory = summary.of_nodes(|measure| &measure.resident_mib);
        if let (Some(cpu), Some(memory)) = (cpu, memory) {
            let name = escaped(&summary.subject.title());
            let (cpu, memory) = (spread(&cpu), spread(&memory));
            put(
                &mut rows,
                format_args!("<tr><th>{name}</th><td>{cpu}</td><td>{memory}</td></tr>\n"),
            );
        }
    }
    if !rows.is_empty() {
        put(
            page,
            format_args!(
                "<h2>Idle nodes</h2>\n<div class=\"table\"><table>\n<tr><th>the busiest and the \
                 largest node</th><th>% of a core</th><th>resident MiB</th></tr>\n{rows}</table>\
                 </div>\n"
            ),
        );
    }
}

fn put_failovers(page: &mut String, summaries: &[Summary]) {
    let mut rows = String::new();
    for summary in summaries {
        if let Some(time) = summary.failover_ms() {
            let (name, time) = (escaped(&summary.subject.title()), spread(&time));
            put(
                &mut rows,
                format_args!("<tr><th>{name}</th><td>{time}</td></tr>\n"),
            );
        }
    }
    if !rows.is_empty() {
        put(
            page,
            format_args!(
                "<h2>After the death of the leader</h2>\n<div class=\"table\"><table>\n\
                 <tr><th>from kill -9 until a client has written again</th><th>ms</th></tr>\n\
                 {rows}</table></div>\n"
            ),
        );
    }
}

fn put_measures(page: &mut String, about: &About, summaries: &[Summary]) {
    page.push_str(
        "<h2>All measures</h2>\n<p>Medians over the repetitions, the least and the most of them in \
         brackets; latencies in &micro;s, those at a quantile only if one request of each \
         repetition was beyond it; the limit is the raw write, or a round trip for reads; disk \
         bytes of the node that wrote most.</p>\n<div class=\"table\"><table>\n\
         <tr><th>measure</th><th>seconds</th><th>rate/s</th><th>p50</th><th>p90</th><th>p99</th>\
         <th>p99.9</th><th>max</th><th>p50 / limit</th><th>disk bytes each</th><th>errors</th>\
         </tr>\n",
    );
    for summary in summaries
        .iter()
        .filter(|summary| summary.subject.connections > 0)
    {
        let said = |figure: Option<Spread>| figure.as_ref().map_or_else(String::new, spread);
        let of = |figure: Figure| said(summary.spread(figure));
        let disk = said(summary.of_nodes(|measure| &measure.disk_bytes_per_commit));
        let caveats = summary.caveats(about.repetitions);
        let caveats = caveats.map_or_else(String::new, |words| {
            format!(" <span class=\"missed\">{words}</span>")
        });
        put(
            page,
            format_args!(
                "<tr><th>{}{caveats}</th><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td>\
                 <td>{}</td><td>{}</td><td>{}</td><td>{disk}</td><td>{}</td></tr>\n",
                escaped(&summary.subject.name()),
                of(|measure| measure.seconds),
                of(|measure| measure.rate),
                of(|measure| measure.p50_us),
                of(|measure| measure.p90_us),
                said(summary.latency(0.99, |measure| measure.p99_us)),
                said(summary.latency(0.999, |measure| measure.p999_us)),
                of(|measure| measure.max_us),
                of(Measure::limits),
                errors(summary),
            ),
        );
    }
    page.push_str("</table></div>\n");
}

/// The failures of all repetitions by kind.
fn errors(summary: &Summary) -> String {
    let mut kinds: Vec<(String, u64)> = Vec::new();
    for (kind, count) in summary
        .measures
        .iter()
        .flat_map(|measure| &measure.failures)
    {
        match kinds.iter_mut().find(|(known, _)| known == kind) {
            Some((_, known)) => *known += count,
            None => kinds.push((kind.clone(), *count)),
        }
    }
    let kinds: Vec<String> = kinds
        .iter()
        .map(|(kind, count)| format!("{count} {}", escaped(kind)))
        .collect();
    kinds.join(", ")
}

fn spread(figure: &Spread) -> String {
    let Spread { median, min, max } = figure;
    if min == max {
        return said(*median);
    }
    let (min, max) = (said(*min), said(*max));
    format!("{} <small>({min}&ndash;{max})</small>", said(*median))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limits::Limit;
    use crate::measure::tests::subject;
    use crate::measure::{Limits, Subject};
    use crate::outcome::{Failure, Outcome};
    use crate::pace::Pace;

    /// Measures of two systems at two numbers of connections and two rates, twice each.
    fn measures() -> Vec<Measure> {
        let mut measures = Vec::new();
        let mut limits = Limits::default();
        limits.note(Limit::RAW_WRITE, Pace::BackToBack, 40.0);
        for repetition in 1..=2 {
            for system in ["ringlite", "etcd"] {
                for (connections, pace) in [
                    (1, Pace::BackToBack),
                    (64, Pace::BackToBack),
                    (64, Pace::open_at(500)),
                    (64, Pace::open_at(1000)),
                ] {
                    let mut outcome = Outcome::new();
                    for latency in 1..1000 {
                        let latency = latency * 1000 * connections;
                        outcome.latencies.saturating_record(latency);
                        outcome.answered_in_window += 1;
                        outcome.answered += 1;
                    }
                    let failure = Failure {
                        kind: "<b>busy</b>".to_owned(),
                        words: String::new(),
                    };
                    outcome.fail(failure, 2);
                    let subject = Subject {
                        system: system.to_owned(),
                        connections: connections as usize,
                        ..subject()
                    };
                    let length = Duration::from_secs(connections);
                    measures.push(Measure::new(
                        subject.at(pace),
                        repetition,
                        length,
                        &outcome,
                        &limits,
                    ));
                }
            }
        }
        measures
    }

    #[test]
    fn a_report_has_plots_and_tables_and_needs_no_network() {
        let summaries = Summary::of_all(&measures());
        let about = About {
            command: "ringlite-bench --full".to_owned(),
            ..About::default()
        };
        let failed = [Failed {
            failed: "rqlite".to_owned(),
            words: "it died".to_owned(),
        }];
        let page = page(&about, &summaries, &[], &failed);
        // One client and many by percentile, and the open loop by rate.
        assert_eq!(page.matches("<svg").count(), 2 + 1);
        assert_eq!(page.matches("class=\"bars\"").count(), 2);
        assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
        assert!(page.contains("ringlite/3/tcp/insert-100/64@1000/s"));
        assert!(page.contains("4 &lt;b&gt;busy&lt;/b&gt;") && !page.contains("<b>busy"));
        assert!(page.contains("ringlite-bench --full") && page.contains("it died"));
        let links =
            page.matches("http").count() - page.matches("http://www.w3.org/2000/svg").count();
        assert_eq!(links, 0, "nothing is fetched");
        assert!(page.contains("prefers-color-scheme: dark") && page.contains("viewport"));
    }

    #[test]
    fn large_numbers_have_groups() {
        assert_eq!(
            [999.4, 1_660.0, 1_057_266.0].map(grouped),
            ["999", "1,660", "1,057,266"]
        );
    }

    #[test]
    fn a_report_of_nothing_renders() {
        let page = page(&About::default(), &[], &[], &[]);
        assert!(page.ends_with("</html>\n"));
    }
}

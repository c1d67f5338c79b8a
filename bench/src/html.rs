//! The report as one page that opens without a network.

use std::fmt::Write as _;

use crate::about::About;
use crate::links;
use crate::report::Failed;
use crate::summary::Summary;
use crate::tables::{self, Table};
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
    put_warning(&mut page, about);
    if let Some(svg) = links::chart(about, summaries) {
        put(&mut page, format_args!("<div class=\"wide\">{svg}</div>\n"));
    }
    put_verdicts(&mut page, verdicts);
    page.push_str("<p>Medians of the repetitions. &plusmn; gives the largest deviation.</p>\n");
    for table in tables::of_run(about, summaries) {
        put_table(&mut page, &table);
    }
    put_about(&mut page, about, failed);
    page.push_str("</body>\n</html>\n");
    page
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

fn put_table(
    page: &mut String,
    Table {
        title,
        header,
        rows,
    }: &Table,
) {
    put(
        page,
        format_args!("<h2>{title}</h2>\n<div class=\"wide\"><table>\n<tr>"),
    );
    let columns = header.len();
    for name in header {
        put(page, format_args!("<th>{}</th>", escaped(name)));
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limits::Limit;
    use crate::measure::tests::subject;
    use crate::measure::{Limits, Measure, Subject};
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
                        kind: "busy".to_owned(),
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
    fn a_report_has_tables_and_needs_no_network() {
        let summaries = Summary::of_all(&measures());
        let about = About {
            command: "ringlite-bench --full".to_owned(),
            ..About::default()
        };
        let failed = [Failed {
            failed: "rqlite".to_owned(),
            words: "<b>it died".to_owned(),
        }];
        let page = page(&about, &summaries, &[], &failed);
        assert!(page.contains("ringlite/3/tcp/insert-100/64@1000/s"));
        assert!(page.contains("&lt;b&gt;it died") && !page.contains("<b>it died"));
        assert!(!page.contains("SQLite"), "an empty column is omitted");
        assert!(page.contains("ringlite-bench --full"));
        assert!(!page.contains("http"), "nothing is fetched");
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

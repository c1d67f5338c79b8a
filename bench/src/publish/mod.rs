//! Generates the figures and charts of the manual from the stored run in `docs/benchmarks`.
//!
//! A page marks each generated part with the lines `<!-- figures: NAME -->` and `<!-- end -->`.

mod comparisons;
mod figure;
mod run;
mod tables;

use std::path::Path;

use self::run::{DIRECTORY, PublishedRun};
use crate::{html, links};

const PAGES: [&str; 3] = [
    "README.md",
    "docs/concepts/performance.md",
    "bench/README.md",
];
const START: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";

/// Rewrites the generated parts and files below `root`.
pub(crate) fn write(root: &Path) -> Result<(), String> {
    for (path, content) in generate(root)? {
        let written = std::fs::write(root.join(&path), content);
        written.map_err(|error| format!("cannot write {path}: {error}"))?;
    }
    Ok(())
}

/// The path and the correct content of each file that has figures.
fn generate(root: &Path) -> Result<Vec<(String, String)>, String> {
    let run = PublishedRun::read(root)?;
    let links = links::chart(&run.links_about, &run.links).ok_or("links.json has no inserts")?;
    let mut files = vec![
        (
            format!("{DIRECTORY}/indexed.svg"),
            comparisons::chart(&run)?,
        ),
        (format!("{DIRECTORY}/links.svg"), links),
        (
            format!("{DIRECTORY}/run.html"),
            html::page(&run.about, &run.full, &[], &[]),
        ),
    ];
    for path in PAGES {
        let page = std::fs::read_to_string(root.join(path));
        let page = page.map_err(|error| format!("cannot read {path}: {error}"))?;
        let page = fill(&page, |name| part(&run, name));
        files.push((
            path.to_owned(),
            page.map_err(|error| format!("{path}: {error}"))?,
        ));
    }
    Ok(files)
}

fn part(run: &PublishedRun, name: &str) -> Result<String, String> {
    match name {
        "headlines" => comparisons::headlines(run),
        "suites" => comparisons::suites(run),
        "losses" => comparisons::losses(run),
        "method" => tables::method(run),
        "indexed" => tables::inserts(run, "indexed"),
        "appends" => tables::inserts(run, "insert-100"),
        "reads" => tables::reads(run),
        "tpcc" => tables::tpcc(run),
        "ycsb" => tables::ycsb(run),
        "delay" => tables::delay(run),
        "failover" => tables::failover(run),
        "tails" => tables::tails(run),
        "links" => tables::links(run),
        "features" => tables::features(run),
        "targets" => Ok(tables::targets(run)),
        _ => Err(format!("there are no figures named {name}")),
    }
}

/// Replaces the marked parts of a page.
fn fill(page: &str, part: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let (mut filled, mut lines) = (String::new(), page.lines());
    while let Some(line) = lines.next() {
        filled.extend([line, "\n"]);
        if let Some(name) = line.strip_prefix(START) {
            let name = name.trim_end_matches(" -->");
            let next_mark = lines.find(|line| *line == END || line.starts_with(START));
            if next_mark != Some(END) {
                return Err(format!("the figures {name} lack the line {END}"));
            }
            filled.extend(["\n", &part(name)?, "\n", END, "\n"]);
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_figures_of_the_stored_run() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (path, expected) in generate(&root).unwrap() {
            let actual = std::fs::read_to_string(root.join(&path)).unwrap();
            let difference = (actual.lines().zip(expected.lines())).find(|(a, b)| a != b);
            assert!(
                actual == expected,
                "{path} differs from the stored run: {difference:#?}\n\
                 run `cargo run -p ringlite-bench -- publish`"
            );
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

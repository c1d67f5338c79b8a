//! Every relative link in the documentation leads to an existing file and heading.

use std::path::Path;
use std::process::Command;

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

fn link_targets(page: &str) -> impl Iterator<Item = &str> {
    let starts = prose(page).flat_map(|line| line.split("](").skip(1));
    starts.filter_map(|rest| Some(rest.split_once(')')?.0))
}

/// The anchor that GitHub derives from a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    let kept: String = title.chars().filter(is_kept).collect();
    kept.replace(' ', "-")
}

fn resolves(from: &Path, target: &str) -> bool {
    let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => from.to_owned(),
        file => from.with_file_name(file),
    };
    if fragment.is_empty() {
        return path.exists();
    }
    let page = std::fs::read_to_string(path).unwrap_or_default();
    prose(&page).any(|line| line.starts_with('#') && anchor(line) == fragment)
}

#[test]
fn no_link_is_broken() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = root.join("README.md");
    assert!(!resolves(&readme, "missing.md") && !resolves(&readme, "#missing"));
    let mut git = Command::new("git");
    let listed = git.args(["ls-files", "*.md"]).current_dir(&root).output();
    let names = String::from_utf8(listed.unwrap().stdout).unwrap();
    let (mut checked, mut broken) = (0, Vec::new());
    for name in names.lines() {
        let path = root.join(name);
        // Git also lists a file that was removed since the last commit.
        let page = std::fs::read_to_string(&path).unwrap_or_default();
        for target in link_targets(&page).filter(|target| !target.contains("://")) {
            checked += 1;
            if !resolves(&path, target) {
                broken.push(format!("{name}: {target}"));
            }
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

//! The sizes that `CONTRIBUTING.md` allows, in every source file of the repository.

use std::path::Path;
use std::process::Command;

const FILE_LINES_MAX: usize = 800;
/// From `fn` to the closing brace.
const FUNCTION_LINES_MAX: usize = 70;
const LINE_COLUMNS_MAX: usize = 100;

#[test]
fn no_file_function_or_line_is_too_long() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let listed = Command::new("git")
        .args(["ls-files", "-z", "*.rs"])
        .current_dir(&root)
        .output()
        .expect("git starts");
    let paths = String::from_utf8(listed.stdout).expect("names in UTF-8");
    let mut violations = Vec::new();
    let mut seen = 0;
    // Git also lists a file that was removed since the last commit.
    for path in paths
        .split_terminator('\0')
        .filter(|path| root.join(path).exists())
    {
        let text = std::fs::read_to_string(root.join(path)).expect("a source file");
        let found = violations_in(&text).into_iter();
        violations.extend(found.map(|(line, what)| format!("{path}:{line}: {what}")));
        seen += 1;
    }
    assert!(seen > 100, "git lists only {seen} files");
    let (count, list) = (violations.len(), violations.join("\n"));
    assert!(count == 0, "{count} places are too long:\n{list}");
}

/// What is too long, with the number of its first line and what to do.
fn violations_in(text: &str) -> Vec<(usize, String)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    let count = lines.len();
    if count > FILE_LINES_MAX {
        let what = format!("a file of {count} lines, over {FILE_LINES_MAX}: split it");
        found.push((1, what));
    }
    for (at, line) in lines.iter().enumerate() {
        let columns = line.chars().count();
        if columns > LINE_COLUMNS_MAX {
            let what = format!("a line of {columns} columns, over {LINE_COLUMNS_MAX}: break it");
            found.push((at + 1, what));
        }
        let count = function_lines(&lines[at..]);
        if count > FUNCTION_LINES_MAX && !is_match_table(&lines[at..at + count]) {
            let what = format!("a function of {count} lines, over {FUNCTION_LINES_MAX}: split it");
            found.push((at + 1, what));
        }
    }
    found
}

/// How many lines the function has that begins in the first of these; 0 if none does, or if it has
/// no body. That rustfmt has formatted the code is enough to tell: a body begins at the end of a
/// line, and its closing brace stands below the first word of the function.
fn function_lines(lines: &[&str]) -> usize {
    let code = lines[0].trim_start();
    let is_qualifier = |word: &&str| {
        word.starts_with("pub")
            || word.ends_with(')')
            || ["const", "async", "unsafe", "extern", "\"C\""].contains(word)
    };
    if code.split(' ').find(|word| !is_qualifier(word)) != Some("fn") {
        return 0;
    }
    let signature_end = lines
        .iter()
        .position(|line| line.ends_with(['{', '}', ';']));
    let Some(signature_end) = signature_end else {
        return 0;
    };
    match lines[signature_end].chars().last() {
        Some(';') => 0,
        Some('}') => signature_end + 1,
        _ => {
            let indentation = &lines[0][..lines[0].len() - code.len()];
            let is_end = |line: &&str| line.strip_prefix(indentation) == Some("}");
            lines.iter().position(is_end).map_or(0, |end| end + 1)
        }
    }
}

/// Whether the body of a function is a single `match` whose arms have no statements and no control
/// flow. Such a table is easier to read in one piece.
fn is_match_table(function: &[&str]) -> bool {
    let body = function.iter().skip_while(|line| !line.ends_with('{'));
    let body: Vec<&str> = body.skip(1).map(|line| line.trim()).collect();
    let [first, arms @ .., "}", "}"] = &body[..] else {
        return false;
    };
    let is_flat = |line: &&str| {
        let value = line.rsplit("=> ").next().unwrap_or_default();
        let keywords = ["match ", "if ", "for ", "while ", "loop "];
        let opens_block = value.ends_with('{') && !line.ends_with("=> {");
        let branches = opens_block && keywords.iter().any(|word| value.starts_with(word));
        line.starts_with("//") || !(branches || line.ends_with(';'))
    };
    first.starts_with("match ") && arms.iter().all(is_flat)
}

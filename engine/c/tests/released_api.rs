//! Programs that were compiled with a header of the last release still compile and link.

use std::collections::BTreeSet;

const CURRENT: &str = include_str!("../include/ringlite.h");
const RELEASED: &str = include_str!("../../../tests/testdata/ringlite.h");
const CURRENT_DQLITE: &str = include_str!("../../libdqlite/include/dqlite.h");
const RELEASED_DQLITE: &str = include_str!("../../../tests/testdata/41da8851/dqlite.h");

/// The constants, types and functions of a header, without comments and with normalised spacing.
/// A struct is one declaration, so a new or moved field changes it.
fn declarations(header: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut words = Vec::new();
    let mut in_struct = false;
    for line in header.lines().map(str::trim) {
        let is_ignored = [
            "/*", "*", "//", "#if", "#endif", "#include", "extern", "}  //",
        ];
        if line == "}" || is_ignored.iter().any(|start| line.starts_with(start)) {
            continue;
        }
        let line = line.split(" /*").next().unwrap_or(line).trim_end();
        words.extend(line.split_whitespace());
        in_struct = (in_struct || line.ends_with('{')) && !line.starts_with('}');
        if line.starts_with("#define") || line.ends_with(';') && !in_struct {
            all.insert(std::mem::take(&mut words).join(" "));
        }
    }
    all
}

fn assert_is_kept(released: &str, current: &str, count_min: usize) {
    let (released, current) = (declarations(released), declarations(current));
    assert!(released.len() >= count_min, "{released:#?}");
    let missing: Vec<_> = released.difference(&current).collect();
    assert!(missing.is_empty(), "changed or removed: {missing:#?}");
}

#[test]
fn every_released_declaration_is_unchanged() {
    assert_is_kept(RELEASED, CURRENT, 71);
}

#[test]
fn every_released_declaration_of_libdqlite_is_unchanged() {
    assert_is_kept(RELEASED_DQLITE, CURRENT_DQLITE, 30);
}

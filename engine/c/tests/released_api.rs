//! Programs that were compiled with a released header still compile and link.

use std::collections::BTreeSet;

const CURRENT: &str = include_str!("../include/ringlite.h");
const RELEASED: [&str; 2] = [
    include_str!("../../../tests/testdata/1d1f9ef/ringlite.h"),
    include_str!("../../../tests/testdata/19d996e/ringlite.h"),
];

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
        words.extend(line.split_whitespace());
        in_struct = (in_struct || line.ends_with('{')) && !line.starts_with('}');
        if line.starts_with("#define") || line.ends_with(';') && !in_struct {
            all.insert(std::mem::take(&mut words).join(" "));
        }
    }
    all
}

#[test]
fn every_released_declaration_is_unchanged() {
    let current = declarations(CURRENT);
    for released in RELEASED.map(declarations) {
        assert!(released.len() > 70, "{released:#?}");
        let missing: Vec<_> = released.difference(&current).collect();
        assert!(missing.is_empty(), "changed or removed: {missing:#?}");
    }
}

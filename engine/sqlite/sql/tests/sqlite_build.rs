//! `build.rs` compiles the same SQLite as libsqlite3-sys does, with the pre-update hook.
//! `tests/outside-checkout` tests the builds that depend on it.

use std::path::Path;

#[test]
fn its_options_are_those_of_libsqlite3_sys() {
    // This compiles only if the script has found the source and the library.
    let script = Path::new(env!("SQLITE_SOURCE")).join("../build.rs");
    let script = std::fs::read_to_string(script).unwrap();
    let (_, rest) = script.split_once("cfg.file(&source)").unwrap();
    let (always, _) = rest.split_once(';').unwrap();
    let mut expected = Vec::from_iter(always.split('"').filter(|it| it.starts_with("-D")));
    // It is set on all targets but Windows.
    expected.push("-DHAVE_LOCALTIME_R");
    assert_eq!(
        Vec::from_iter(include_str!("../sqlite-options.txt").lines()),
        expected
    );
}

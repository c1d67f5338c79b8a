//! The module fits any interpreter, and leaves the one in `sqlite3` its own SQLite.

use std::process::Command;

fn described_by(tool: &str, options: &[&str]) -> String {
    // Cargo builds each target of the package in a directory `HASH/out`.
    let test = std::env::current_exe().unwrap();
    let builds = test.ancestors().nth(3).unwrap().read_dir().unwrap();
    let modules = builds.map(|build| build.unwrap().path().join("out/libringlite_python.so"));
    let module = modules.max_by_key(|it| it.metadata().and_then(|it| it.modified()).ok());
    let module = module.unwrap();
    let output = Command::new(tool).args(options).arg(module).output();
    let output = output.expect("binutils are installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_module_needs_no_library_of_python_and_exports_its_start_alone() {
    let needed = described_by("readelf", &["--dynamic"]);
    assert!(needed.contains("libc.so"), "{needed}");
    assert!(!needed.contains("libpython"), "{needed}");
    let exported = described_by("nm", &["--dynamic", "--defined-only"]);
    let is_start = |line: &str| line.ends_with(" PyInit__native");
    assert!(
        !exported.is_empty() && exported.lines().all(is_start),
        "{exported}"
    );
}

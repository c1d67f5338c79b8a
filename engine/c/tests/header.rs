//! The header in the repository is what cbindgen makes of the sources.

use std::path::Path;

#[test]
fn the_header_is_that_of_the_sources() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let made = cbindgen::Builder::new()
        .with_config(cbindgen::Config::from_file(root.join("cbindgen.toml")).unwrap())
        .with_src(root.join("src/lib.rs"))
        .generate()
        .unwrap();
    let path = root.join("include/ringlite.h");
    if std::env::var_os("WRITE_HEADER").is_some() {
        made.write_to_file(&path);
    }
    let mut expected = Vec::new();
    made.write(&mut expected);
    assert!(
        std::fs::read(&path).unwrap() == expected,
        "ringlite.h is out of date: WRITE_HEADER=1 cargo test -p ringlite-c --test header"
    );
}

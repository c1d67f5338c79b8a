//! Lists the files of the web console, which `src/console.rs` embeds.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=console");
    let variable = |name: &str| PathBuf::from(env::var_os(name).unwrap_or_default());
    let mut entries = Vec::new();
    for file in fs::read_dir(variable("CARGO_MANIFEST_DIR").join("console"))? {
        let path = file?.path();
        if let (Some(name), Some(kind)) = (path.file_name(), content_type(&path)) {
            // An absolute path would break the build of a checkout that has been moved.
            let file = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/console/", {name:?})"#);
            entries.push(format!("({name:?}, {kind:?}, include_bytes!({file}))"));
        }
    }
    entries.sort();
    let list = format!("&[{}]", entries.join(", "));
    fs::write(variable("OUT_DIR").join("console_files.rs"), list)
}

fn content_type(path: &Path) -> Option<&'static str> {
    match path.extension()?.to_str()? {
        "html" => Some("text/html; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

//! Provides SQLite's pre-update hook, which change capture needs, and sets `cfg(capture)`.
//!
//! libsqlite3-sys compiles the hook only with a feature that needs libclang, or with an environment
//! variable, which a crate cannot set for its dependencies. If its library lacks the hook, this
//! script compiles the same source with the same options and the hook. Cargo links a crate before
//! its dependencies, and each library is one object file, so the linker takes all of SQLite from
//! this one. If it needed both, the link would fail with duplicate symbols.

use std::path::{Path, PathBuf};
use std::{env, fs};

const HOOK: &str = "SQLITE_ENABLE_PREUPDATE_HOOK";

fn main() {
    println!("cargo::rustc-check-cfg=cfg(capture)");
    let source = env::var_os("DEP_SQLITE3_INCLUDE").map(PathBuf::from);
    let has_hook = match source.zip(bundled_library()) {
        Some((source, library)) => {
            // Set only for the bundled library. The allocator hooks and the tests read it.
            println!("cargo::rustc-env=SQLITE_SOURCE={}", source.display());
            if !defines(&library, "sqlite3_preupdate_hook") {
                compile(&source, &library);
            }
            true
        }
        // The application has chosen SQLCipher or the system's SQLite, which must not be replaced.
        None => {
            let is_hook = |flag: &String| flag[2..].split('=').next() == Some(HOOK);
            env::var_os("CARGO_FEATURE_CAPTURE").is_some() || user_flags().iter().any(is_hook)
        }
    };
    if has_hook {
        println!("cargo::rustc-cfg=capture");
    }
    println!("cargo::rerun-if-changed=sqlite-options.txt");
}

fn bundled_library() -> Option<Vec<u8>> {
    let directory = PathBuf::from(env::var_os("DEP_SQLITE3_LIB_DIR")?);
    fs::read(directory.join("libsqlite3.a")).ok()
}

/// The symbol index of a static library has each name between NUL bytes.
fn defines(library: &[u8], symbol: &str) -> bool {
    let mut strings = library.split(|byte| *byte == 0);
    strings.any(|string| string == symbol.as_bytes())
}

fn compile(source: &Path, library: &[u8]) {
    let mut build = cc::Build::new();
    build.file(source.join("sqlite3.c")).warnings(false);
    build.flags(include_str!("sqlite-options.txt").lines());
    // The only other feature of libsqlite3-sys that adds functions, `session`, includes the hook.
    if defines(library, "sqlite3_unlock_notify") {
        build.define("SQLITE_ENABLE_UNLOCK_NOTIFY", None);
    }
    for limit in ["VARIABLE_NUMBER", "EXPR_DEPTH", "COLUMN"] {
        let name = format!("SQLITE_MAX_{limit}");
        if let Some(value) = variable(&name) {
            build.define(&name, value.as_str());
        }
    }
    build.flags(user_flags()).define(HOOK, None);
    build.compile("sqlite3_capture");
}

/// The flags that libsqlite3-sys takes from the environment, each with `-D` or `-U`.
fn user_flags() -> Vec<String> {
    let flags = variable("LIBSQLITE3_FLAGS").unwrap_or_default();
    let complete = |flag: &str| {
        if flag.starts_with("-D") || flag.starts_with("-U") {
            flag.to_owned()
        } else {
            format!("-D{flag}")
        }
    };
    flags.split_whitespace().map(complete).collect()
}

fn variable(name: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var(name).ok()
}

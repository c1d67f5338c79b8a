//! Sets `cfg(capture)` if SQLite is built with its pre-update hook.

use std::env;

fn main() {
    println!("cargo::rustc-check-cfg=cfg(capture)");
    println!("cargo::rerun-if-env-changed=LIBSQLITE3_FLAGS");
    let flags = env::var("LIBSQLITE3_FLAGS").unwrap_or_default();
    let mut flags = flags.split_whitespace();
    let has_flag = flags.any(|flag| {
        let name = flag.strip_prefix("-D").unwrap_or(flag).split('=').next();
        name == Some("SQLITE_ENABLE_PREUPDATE_HOOK")
    });
    if has_flag || env::var_os("CARGO_FEATURE_CAPTURE").is_some() {
        println!("cargo::rustc-cfg=capture");
    }
}

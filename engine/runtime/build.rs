//! Rejects big-endian and 32-bit targets. A `compile_error!` would come too late: dependencies of
//! this crate fail first on most of them, with messages that do not name the requirement.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let variable = |name| env::var(name).unwrap_or_default();
    if variable("CARGO_CFG_TARGET_ENDIAN") != "little"
        || variable("CARGO_CFG_TARGET_POINTER_WIDTH") != "64"
    {
        println!(
            "cargo::error=Ringlite does not support {}: it needs a 64-bit little-endian \
             processor, such as x86_64, aarch64 or powerpc64le",
            variable("TARGET")
        );
    }
}

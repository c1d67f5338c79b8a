//! The version, the commit and the format level of this build.

use ringlite_protocol::status::Build;
use ringlite_raft::FormatLevel;

/// This build, as `--version` and the status report it.
pub fn build() -> Build {
    let commit = option_env!("RINGLITE_BUILD_COMMIT").filter(|commit| !commit.is_empty());
    Build {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: commit.unwrap_or("unknown").to_owned(),
        format_level_max: FormatLevel::NEWEST.0,
    }
}

//! Log output on standard error.

use std::io::IsTerminal as _;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// Installs the subscriber of this process.
pub(super) fn init() {
    let filter = std::env::var("RINGLITE_LOG").ok();
    let filter = filter.and_then(|text| text.parse().ok());
    let filter =
        filter.unwrap_or_else(|| Targets::new().with_target("ringlite", LevelFilter::INFO));
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // Reporting a failed write would panic, and a node may outlive its terminal.
        .log_internal_errors(false)
        .with_target(false);
    // All lines come from one node, so the span that names it is omitted.
    let filter = filter.with_target("ringlite::node", LevelFilter::OFF);
    tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .init();
}

//! Log output on standard error, as text or as one JSON object per line.

use std::fmt;
use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use ringlite_node::startup::NodeSettings;
use ringlite_os::printable::escape_except;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::Context;
use tracing_subscriber::prelude::*;

const FILTER_VARIABLE: &str = "RINGLITE_LOG";

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Installs the subscriber of this process.
pub(super) fn init(settings: &NodeSettings) {
    let variable = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    let (filter, error) = match parse_filter(&variable, settings.log_level) {
        Ok(filter) => (filter, None),
        Err(error) => (
            parse_filter("", settings.log_level).unwrap_or_default(),
            Some(error),
        ),
    };
    let registry = tracing_subscriber::registry().with(filter);
    let registry = registry.with(filter_fn(is_free_of_secrets));
    if settings.log_format == "json" {
        IS_JSON.store(true, Ordering::Relaxed);
        registry.with(JsonLines).init();
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = std::backtrace::Backtrace::capture();
            write_json(Level::ERROR, "panic", &format!("{panic}\n{backtrace}"));
        }));
    } else {
        let text = tracing_subscriber::fmt::layer()
            .with_writer(std::io::stderr)
            .with_ansi(std::io::stderr().is_terminal())
            // Reporting a failed write would panic, and a node may outlive its terminal.
            .log_internal_errors(false)
            .with_target(false);
        registry.with(text).init();
    }
    if let Some(error) = error {
        warn!("{FILTER_VARIABLE} is ignored: {error}");
    }
}

/// The debug output of libraries is never logged, whatever the filter says. That of the HTTP client
/// has URLs with tokens and signatures, and all bytes that it sends.
fn is_free_of_secrets(event: &Metadata<'_>) -> bool {
    event.target().starts_with("ringlite") || *event.level() <= Level::INFO
}

/// Parses comma-separated directives, each `LEVEL`, `TARGET` or `TARGET=LEVEL`. Without any,
/// Ringlite's own events are logged at `level`.
fn parse_filter(directives: &str, level: &str) -> Result<Targets, impl fmt::Display + use<>> {
    let directives = directives.split(',').map(str::trim);
    let directives: Vec<_> = directives.filter(|it| !it.is_empty()).collect();
    let filter = match directives[..] {
        [] => format!("ringlite={level}").parse::<Targets>(),
        _ => directives.join(",").parse(),
    };
    // All lines come from one node, so the span that names it is omitted.
    filter.map(|filter| filter.with_target("ringlite::node", LevelFilter::OFF))
}

/// Reports the error that ends the process.
pub(super) fn report_failure(message: &str) {
    if IS_JSON.load(Ordering::Relaxed) {
        write_json(Level::ERROR, "ringlite", message);
    } else {
        // The message may quote a database, a file or a node.
        eprintln!("ringlite: {}", escape_except(message, &['\n', '\t']));
    }
}

struct JsonLines;

impl<S: Subscriber> Layer<S> for JsonLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                message = format!("{value:?}");
            }
        });
        let metadata = event.metadata();
        write_json(*metadata.level(), metadata.target(), &message);
    }
}

/// The message is always one string, so text that it quotes cannot add fields or lines.
fn write_json(level: Level, target: &str, message: &str) {
    #[derive(serde::Serialize)]
    struct Line<'a> {
        timestamp: &'a str,
        level: &'a str,
        target: &'a str,
        message: &'a str,
    }
    let mut timestamp = String::new();
    // Writing to a string does not fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
    let line = Line {
        timestamp: &timestamp,
        level: level.as_str(),
        target,
        message: &escape_except(message, &['\n', '\t']),
    };
    if let Ok(mut line) = serde_json::to_vec(&line) {
        line.push(b'\n');
        // One write keeps the lines of concurrent threads apart.
        drop(std::io::stderr().write_all(&line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_the_events_of_all_crates() {
        for (directives, debug, info) in [
            ("", false, true),
            ("debug", true, true),
            ("WARN", false, false),
            ("ringlite", true, true),
            ("ringlite=info", false, true),
            ("warn, ringlite=debug,", true, true),
            ("ringlite_node,ringlite_http,ringlite_cli", true, true),
        ] {
            let filter = parse_filter(directives, "info").ok().unwrap();
            for target in ["ringlite_node::shard", "ringlite_http", "ringlite_cli"] {
                let enabled =
                    [Level::DEBUG, Level::INFO].map(|it| filter.would_enable(target, &it));
                assert_eq!(enabled, [debug, info], "{directives}");
            }
            assert!(!filter.would_enable("ringlite::node", &Level::ERROR));
        }
        assert!(parse_filter("ringlite=loud", "info").is_err());
    }
}

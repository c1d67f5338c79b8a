//! Forwards the nodes' log lines to a callback, for applications that do not use `tracing`.

use std::io::{self, Write};
use std::sync::{OnceLock, PoisonError, RwLock};

pub use tracing::Level;
use tracing::Metadata;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

use crate::{Result, check_process};

/// Receives a line, without its newline, on the thread that logged it.
pub type Sink = Box<dyn Fn(Level, &str) + Send + Sync>;

static SINK: RwLock<Option<Sink>> = RwLock::new(None);

/// Sends lines of this level or more severe to `sink`, or discards them if it is `None`. On return
/// the previous sink is no longer running.
///
/// # Errors
/// Those of [`check_process`].
pub fn set(level: Level, sink: Option<Sink>) -> Result<()> {
    check_process()?;
    let mut current = SINK.write().unwrap_or_else(PoisonError::into_inner);
    let level = sink.as_ref().map_or(Level::ERROR, |_| level);
    *current = sink;
    // It fails only if the process has another subscriber, which then gets the lines.
    drop(install().reload(filter(level)));
    Ok(())
}

/// Must be called before a node starts: its lines carry its name only if a subscriber exists then.
pub(crate) fn install() -> &'static reload::Handle<Targets, Registry> {
    static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
    FILTER.get_or_init(|| {
        let (filter, handle) = reload::Layer::new(filter(Level::ERROR));
        let lines = tracing_subscriber::fmt::layer()
            .with_writer(Lines)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time();
        let subscriber = tracing_subscriber::registry().with(filter).with(lines);
        drop(tracing::subscriber::set_global_default(subscriber));
        handle
    })
}

fn filter(level: Level) -> Targets {
    Targets::new().with_target("ringlite", level)
}

struct Lines;

impl MakeWriter<'_> for Lines {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Line {
        Line(*event.level())
    }
}

/// The writer for one event, which arrives in a single write.
struct Line(Level);

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(sink) = &*SINK.read().unwrap_or_else(PoisonError::into_inner) {
            sink(self.0, String::from_utf8_lossy(line).trim());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

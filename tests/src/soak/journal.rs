//! The time, the events and the findings of a run.

use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use jiff::Timestamp;

/// The time since the start of the run.
pub(super) type Time = Duration;

pub(super) struct Journal {
    start: Instant,
    wall_start: Timestamp,
    file: File,
    /// The name of each check that has failed, and its first finding.
    findings: Mutex<Vec<(&'static str, String)>>,
}

impl Journal {
    pub(super) fn create(path: &Path) -> Self {
        Self {
            start: Instant::now(),
            wall_start: Timestamp::now(),
            file: File::create(path).expect("the directory is writable"),
            findings: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.start.elapsed()
    }

    /// What a correct clock shows at that time.
    pub(super) fn wall_clock(&self, time: Time) -> Timestamp {
        self.wall_start + time
    }

    pub(super) fn note(&self, event: impl Display) {
        let now = self.now();
        let (wall, seconds) = (self.wall_clock(now), now.as_secs_f64());
        let line = format!("{wall:.3} {seconds:7.2} {event}\n");
        (&self.file).write_all(line.as_bytes()).unwrap();
    }

    /// Records that a check has failed. The run continues, so that it can find more.
    pub(super) fn finding(&self, check: &'static str, what: impl Display) {
        self.note(format_args!("FINDING {check}: {what}"));
        let mut findings = self.findings.lock().unwrap();
        if findings.iter().all(|(known, _)| *known != check) {
            findings.push((check, format!("{check}, at {:.0?}: {what}", self.now())));
        }
    }

    pub(super) fn findings(&self) -> Vec<String> {
        let findings = self.findings.lock().unwrap();
        findings.iter().map(|(_, text)| text.clone()).collect()
    }
}

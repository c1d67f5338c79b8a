//! A wall clock that a test sets for a program, through libfaketime.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use crate::{machine, process};

/// The monotonic clocks stay as they are.
pub struct Clock {
    offset: PathBuf,
    /// A script that runs the program with this clock.
    pub program: String,
}

impl Clock {
    /// A correct clock, whose script is written to `path`.
    ///
    /// # Panics
    /// If libfaketime is missing, or the files cannot be written.
    pub fn new(program: &str, path: &Path) -> Self {
        let arch = std::env::consts::ARCH;
        let library = format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1");
        if !Path::new(&library).exists() {
            machine::lacks("libfaketime");
        }
        let offset = path.with_extension("offset");
        let script = format!(
            "#!/bin/sh\nexec env LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE='{}' \
             FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 '{program}' \"$@\"\n",
            offset.display()
        );
        // A child writes it: a descriptor that another test's fork inherits would make it busy.
        let mut write = Command::new("sh");
        write
            .args(["-c", "cat > \"$0\" && chmod +x \"$0\""])
            .arg(path);
        process::run(&mut write, script.as_bytes(), Duration::from_secs(60)).succeeded();
        let program = path.display().to_string();
        let clock = Self { offset, program };
        clock.set_offset(0);
        clock
    }

    /// Makes it so many seconds ahead.
    ///
    /// # Panics
    /// If its file cannot be written.
    pub fn set_offset(&self, seconds: i64) {
        let new = self.offset.with_extension("new");
        std::fs::write(&new, format!("{seconds:+}\n")).expect("a file can be written");
        std::fs::rename(new, &self.offset).expect("a file can be renamed");
    }

    /// Sets it to just after the start of 1970.
    pub fn set_to_1970(&self) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.set_offset(20 - now.as_secs().cast_signed());
    }
}

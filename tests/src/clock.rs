//! A wall clock that a test sets for a program, through libfaketime.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use crate::{machine, process};

/// The monotonic clocks stay as they are.
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// A correct clock, whose offset is kept in `file`.
    pub fn new(file: PathBuf) -> Self {
        let directories = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = directories.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|path| path.is_file());
        let library = library.unwrap_or_else(|| machine::lacks("libfaketime"));
        let clock = Self { library, file };
        clock.set_offset(0);
        clock
    }

    /// Makes it so many seconds ahead.
    ///
    /// # Panics
    /// If its file cannot be written.
    pub fn set_offset(&self, seconds: i64) {
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n")).expect("a file can be written");
        fs::rename(new, &self.file).expect("a file can be renamed");
    }

    /// Sets it to just after the start of 1970.
    pub fn set_to_1970(&self) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.set_offset(20 - now.as_secs().cast_signed());
    }

    /// Makes a command use this clock.
    pub fn apply(&self, command: &mut Command) {
        command.envs(self.environment());
    }

    /// Writes a script that runs `program` with this clock, and returns its path.
    pub fn wrap(&self, program: &str) -> String {
        let path = self.file.with_extension("sh");
        let variables = self.environment();
        let variables = variables.map(|(name, value)| format!("{name}='{}'", value.display()));
        // An earlier process with the same id may have been killed.
        let leftovers = Self::shared_memory("$$").join(" ");
        let script = format!(
            "#!/bin/sh\nrm -f {leftovers}\nexec env {} '{program}' \"$@\"\n",
            variables.join(" ")
        );
        // A child writes it: a descriptor that another test's fork inherits would make it busy.
        let mut write = Command::new("sh");
        write.args(["-c", "cat > \"$0\" && chmod +x \"$0\""]);
        process::run(write.arg(&path), script.as_bytes(), Duration::from_secs(60)).succeeded();
        path.display().to_string()
    }

    /// Removes the shared memory that libfaketime leaves behind in a killed process. It would
    /// prevent the start of a later process with the same id.
    pub fn clean_up_after(process: u32) {
        for path in Self::shared_memory(&process.to_string()) {
            drop(fs::remove_file(path));
        }
    }

    fn shared_memory(process: &str) -> [String; 2] {
        ["faketime_shm", "sem.faketime_sem"].map(|name| format!("/dev/shm/{name}_{process}"))
    }

    fn environment(&self) -> [(&'static str, &Path); 4] {
        [
            ("LD_PRELOAD", &self.library),
            ("FAKETIME_TIMESTAMP_FILE", &self.file),
            ("FAKETIME_NO_CACHE", Path::new("1")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", Path::new("1")),
        ]
    }
}

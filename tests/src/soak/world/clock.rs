//! The wall clock of a process, set through libfaketime.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::machine;

pub(crate) struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// A correct clock, whose offset is kept in `file`.
    pub(crate) fn new(file: PathBuf) -> Self {
        let directories = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = directories.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|path| path.is_file());
        let library = library.unwrap_or_else(|| machine::lacks("libfaketime"));
        let clock = Self { library, file };
        clock.set_offset(0);
        clock
    }

    pub(crate) fn set_offset(&self, seconds: i64) {
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{seconds:+}\n")).unwrap();
        fs::rename(new, &self.file).unwrap();
    }

    /// Makes a command use this clock. Its monotonic clock stays correct.
    pub(crate) fn apply(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.file)
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    /// Removes the shared memory that libfaketime leaves behind in a killed process. It would
    /// prevent the start of a later process with the same id.
    pub(crate) fn clean_up_after(process: u32) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            drop(fs::remove_file(format!("/dev/shm/{name}_{process}")));
        }
    }
}

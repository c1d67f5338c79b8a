//! The input of an import, which can be read more than once.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::time::SystemTime;

use encoding_rs::Encoding;
use ringlite_os::text_file::TextFile;

use super::{ImportError, Result};
use crate::progress::Progress;
use crate::shell::Stop;

/// A file, or a copy of what has come through a pipe.
pub(super) struct Source {
    file: File,
    /// Its length and time when it was opened.
    state: (u64, Option<SystemTime>),
    encoding: Option<&'static Encoding>,
    stop: Stop,
    shows_progress: bool,
    progress: RefCell<Option<Progress>>,
}

/// One reading of it.
pub(super) struct Reading<'a> {
    source: &'a Source,
    bytes: u64,
}

impl Source {
    pub(super) fn open(
        path: &Path,
        encoding: Option<&'static Encoding>,
        stop: Stop,
    ) -> Result<Self> {
        let file = match path.to_str() {
            Some("-") => copy_of(io::stdin())?,
            _ => match File::open(path)? {
                file if file.metadata()?.is_file() => file,
                pipe => copy_of(pipe)?,
            },
        };
        Self::new(file, encoding, stop)
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn of_bytes(bytes: &[u8], encoding: Option<&'static Encoding>) -> Result<Self> {
        let mut file = tempfile::tempfile()?;
        file.write_all(bytes)?;
        Ok(Self {
            shows_progress: false,
            ..Self::new(file, encoding, Stop::default())?
        })
    }

    fn new(file: File, encoding: Option<&'static Encoding>, stop: Stop) -> Result<Self> {
        Ok(Self {
            state: state_of(&file)?,
            file,
            encoding,
            stop,
            shows_progress: true,
            progress: RefCell::default(),
        })
    }

    /// Shows how far readings have got, under this name.
    pub(super) fn begin(&self, what: &str) {
        if self.shows_progress {
            self.progress.take();
            self.progress.replace(Some(Progress::begin(what)));
        }
    }

    /// Its text from the start. An earlier reading is of no use any more.
    pub(super) fn text(&self) -> io::Result<TextFile<Reading<'_>>> {
        (&self.file).rewind()?;
        let reading = Reading {
            source: self,
            bytes: 0,
        };
        TextFile::new(reading, self.encoding)
    }

    pub(super) fn check_is_unchanged(&self) -> Result<()> {
        if state_of(&self.file)? == self.state {
            Ok(())
        } else {
            Err(changed())
        }
    }
}

impl Read for Reading<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let source = self.source;
        source.stop.check().map_err(io::Error::other)?;
        let bytes = (&source.file).read(into)?;
        self.bytes += bytes as u64;
        if let Some(progress) = &*source.progress.borrow() {
            progress.advance(self.bytes, source.state.0);
        }
        Ok(bytes)
    }
}

/// The second reading has not found what the first one has.
pub(super) fn changed() -> ImportError {
    ImportError::File("it was modified while being read: import a copy that is not in use".into())
}

/// The error for a line that is not UTF-8.
pub(super) fn not_utf8(line: u64) -> ImportError {
    ImportError::File(format!(
        "line {line} is not valid UTF-8: save the file as UTF-8, or pass its encoding, such as \
         --encoding windows-1252"
    ))
}

fn state_of(file: &File) -> io::Result<(u64, Option<SystemTime>)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified().ok()))
}

fn copy_of(mut pipe: impl Read) -> io::Result<File> {
    let cannot = |error| io::Error::other(format!("cannot store a copy in TMPDIR: {error}"));
    let mut copy = tempfile::tempfile().map_err(cannot)?;
    let (progress, mut buffer, mut done) = (Progress::begin("receiving"), vec![0; 64 << 10], 0);
    loop {
        match pipe.read(&mut buffer) {
            Ok(0) => return Ok(copy),
            Ok(bytes) => {
                copy.write_all(&buffer[..bytes]).map_err(cannot)?;
                done += bytes as u64;
                progress.advance_of(done, None);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

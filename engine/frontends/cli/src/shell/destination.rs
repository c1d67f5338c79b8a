//! The destination of results: standard output, or the file of `.output` or `.once`.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use ringlite_os::printable;

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Destination {
    stdout: BufWriter<Stdout>,
    /// A terminal gets control characters as escapes, in every format.
    is_terminal: bool,
    file: Option<Redirection>,
}

struct Redirection {
    out: BufWriter<File>,
    path: String,
    /// Whether it is for the next result only.
    is_once: bool,
}

impl Default for Destination {
    fn default() -> Self {
        Self {
            stdout: BufWriter::with_capacity(BUFFER_BYTES, io::stdout()),
            is_terminal: io::stdout().is_terminal(),
            file: None,
        }
    }
}

impl Destination {
    /// From now on results go into a new file.
    pub(super) fn set_file(&mut self, path: &str, is_once: bool) -> io::Result<()> {
        self.flush()?;
        self.file = Some(Redirection {
            out: BufWriter::with_capacity(BUFFER_BYTES, File::create(path)?),
            path: path.to_owned(),
            is_once,
        });
        Ok(())
    }

    pub(super) fn set_stdout(&mut self) -> io::Result<()> {
        let flushed = self.flush();
        self.file = None;
        flushed
    }

    pub(super) fn name(&self) -> &str {
        self.file.as_ref().map_or("stdout", |file| &file.path)
    }

    pub(super) fn is_redirected(&self) -> bool {
        self.file.is_some()
    }

    /// A statement or a command has printed all that it has.
    pub(super) fn end_result(&mut self) -> io::Result<()> {
        match &self.file {
            Some(file) if file.is_once => self.set_stdout(),
            _ => self.flush(),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.file {
            Some(file) => file.out.write(bytes),
            // Every caller writes whole characters.
            None if self.is_terminal => {
                let text = String::from_utf8_lossy(bytes);
                let escaped = printable::escape_except(&text, &['\n', '\t']);
                self.stdout
                    .write_all(escaped.as_bytes())
                    .map(|()| bytes.len())
            }
            None => self.stdout.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.file {
            Some(file) => file.out.flush(),
            None => self.stdout.flush(),
        }
    }
}

//! Baseline measurements of the machine: a durable write and a loopback round trip.
//!
//! They are lower bounds for commit latency. The benchmarks and `ringlite demo` measure them with
//! plain blocking calls that bypass the engine. Use [`keep_awake`] to measure under the same
//! conditions as a busy node.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::fs::OFlags;
use rustix::thread::CpuSet;
use tempfile::NamedTempFile;

use crate::direct_io;
use crate::machine::awake::{self, Awake};

/// The alignment of the offset, length and memory of a direct write.
const ALIGN: usize = 4096;
/// The length of the file, which is overwritten cyclically.
const FILE_BYTES: usize = 16 << 20;
/// The size of the writes that fill the file with zeros.
const FILL_BYTES: usize = 1 << 20;
/// The number of unrecorded writes or round trips at the start.
const WARM_UP: usize = 64;
/// The length of a round-trip message.
const MESSAGE_BYTES: usize = 64;
/// The upper bound of the histograms: one minute, in nanoseconds.
const RECORDED_MAX: u64 = 60_000_000_000;

const _: () = assert!(FILE_BYTES.is_multiple_of(FILL_BYTES));
const _: () = assert!(FILL_BYTES.is_multiple_of(ALIGN));

/// Keeps the machine's CPU cores awake until it is dropped, as a node does under load.
#[derive(Debug)]
pub struct AwakeCores {
    _request: Awake,
}

/// Keeps the machine's CPU cores awake. Returns `None` if this process lacks the permission.
pub fn keep_awake() -> Option<AwakeCores> {
    let request = Awake::new(Some(awake::device()?));
    request.hold();
    Some(AwakeCores { _request: request })
}

/// Measures the latency of sequential durable writes of `bytes` in `directory` for `duration`, in
/// nanoseconds.
///
/// The writes use `O_DIRECT | O_DSYNC` on a zero-filled file of 16 MiB, like an ideal log. The file
/// is removed afterwards.
///
/// # Errors
/// [`io::ErrorKind::InvalidInput`] unless `bytes` is a multiple of 4096 between 4096 and 16 MiB.
/// Also file system errors.
pub fn raw_write(directory: &Path, bytes: usize, duration: Duration) -> io::Result<Histogram<u64>> {
    let mut writer = RawWriter::new(directory, bytes)?;
    record(duration, || writer.write())
}

/// Writes fixed-size blocks durably and sequentially to a temporary file.
struct RawWriter {
    file: NamedTempFile<File>,
    memory: Vec<u8>,
    bytes: usize,
    offset: usize,
}

impl RawWriter {
    fn new(directory: &Path, bytes: usize) -> io::Result<Self> {
        if bytes == 0 || bytes > FILE_BYTES || !bytes.is_multiple_of(ALIGN) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "a direct write of {bytes} bytes is not a multiple of {ALIGN} up to \
                     {FILE_BYTES}"
                ),
            ));
        }
        let file = tempfile::Builder::new()
            .prefix("raw-write-")
            .make_in(directory, |path| {
                // A rejected direct open would leave the new file behind.
                File::create_new(path)?;
                direct_io::open(path, OpenOptions::new().write(true), OFlags::DSYNC)
            })?;
        fill(file.as_file())?;
        Ok(Self {
            file,
            memory: vec![0xa5; bytes + ALIGN],
            bytes,
            offset: 0,
        })
    }

    fn write(&mut self) -> io::Result<()> {
        let block = aligned(&mut self.memory, self.bytes);
        direct_io::write_all_at(self.file.as_file(), block, self.offset as u64)?;
        self.offset += self.bytes;
        if self.offset + self.bytes > FILE_BYTES {
            self.offset = 0;
        }
        Ok(())
    }
}

/// Fills the file with zeros, so that no measured write allocates or converts an extent.
fn fill(file: &File) -> io::Result<()> {
    let mut memory = vec![0; FILL_BYTES + ALIGN];
    let zeros = aligned(&mut memory, FILL_BYTES);
    for offset in (0..FILE_BYTES).step_by(FILL_BYTES) {
        direct_io::write_all_at(file, zeros, offset as u64)?;
    }
    file.sync_all()
}

/// An aligned slice of `bytes` bytes. `memory` must be longer than that by [`ALIGN`].
fn aligned(memory: &mut [u8], bytes: usize) -> &mut [u8] {
    let start = memory.as_ptr().align_offset(ALIGN);
    &mut memory[start..start + bytes]
}

/// Measures the latency of sequential 64-byte round trips over loopback TCP for `duration`, in
/// nanoseconds.
///
/// Both ends are threads that block in `read`, with `TCP_NODELAY`. They are pinned to different
/// cores if this process may use two.
///
/// # Errors
/// Network errors, and failures to pin a thread.
pub fn round_trip(duration: Duration) -> io::Result<Histogram<u64>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    let cores = crate::machine::cores::allowed();
    let (Some(first), Some(last)) = (cores.first(), cores.last()) else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    std::thread::scope(|scope| {
        let echo = scope.spawn(|| echo(far, *last));
        // The near end is dropped with its thread, which ends the echo.
        let ping = scope.spawn(|| ping(near, *first, duration));
        let pinged = joined(ping.join())?;
        joined(echo.join())?;
        Ok(pinged)
    })
}

fn joined<T>(result: std::thread::Result<io::Result<T>>) -> io::Result<T> {
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn ping(mut stream: TcpStream, core: usize, duration: Duration) -> io::Result<Histogram<u64>> {
    pin(core)?;
    stream.set_nodelay(true)?;
    let mut message = [0; MESSAGE_BYTES];
    record(duration, || {
        stream.write_all(&message)?;
        stream.read_exact(&mut message)
    })
}

fn echo(mut stream: TcpStream, core: usize) -> io::Result<()> {
    pin(core)?;
    stream.set_nodelay(true)?;
    let mut message = [0; MESSAGE_BYTES];
    loop {
        match stream.read_exact(&mut message) {
            Ok(()) => stream.write_all(&message)?,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Pins the calling thread.
fn pin(core: usize) -> io::Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    Ok(rustix::thread::sched_setaffinity(None, &cores)?)
}

/// Repeats `operation` for `duration`, and records the latency of each call.
fn record(
    duration: Duration,
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<Histogram<u64>> {
    let mut times = Histogram::new_with_bounds(1, RECORDED_MAX, 3).map_err(io::Error::other)?;
    for _ in 0..WARM_UP {
        operation()?;
    }
    let begin = Instant::now();
    let mut start = begin;
    while start - begin < duration {
        operation()?;
        let end = Instant::now();
        times.saturating_record(u64::try_from((end - start).as_nanos()).unwrap_or(u64::MAX));
        start = end;
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BRIEFLY: Duration = Duration::from_millis(20);

    #[test]
    fn writes_are_recorded_and_the_file_is_removed() {
        let directory = tempfile::tempdir_in(".").unwrap();
        let times = raw_write(directory.path(), 8192, BRIEFLY).unwrap();
        assert!(!times.is_empty() && times.min() > 0);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn a_length_that_is_invalid_for_direct_io_is_rejected() {
        for bytes in [0, 1, 4095, 4097, FILE_BYTES + ALIGN] {
            let error = raw_write(Path::new("."), bytes, BRIEFLY).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{bytes}");
        }
    }

    #[test]
    fn round_trips_are_recorded() {
        let times = round_trip(BRIEFLY).unwrap();
        assert!(!times.is_empty() && times.min() > 0);
    }

    #[test]
    fn memory_is_aligned() {
        let mut memory = vec![0; 3 * ALIGN];
        let block = aligned(&mut memory, 2 * ALIGN);
        assert_eq!(block.len(), 2 * ALIGN);
        assert_eq!(block.as_ptr().addr() % ALIGN, 0);
    }
}

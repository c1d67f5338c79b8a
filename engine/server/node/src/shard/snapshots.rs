//! Sending and installing snapshots.
//!
//! The leader opens a separate connection to the member that needs one. Files are read and written
//! in slices on the blocking pool, which bounds memory and the work on the event loop. After a
//! broken connection, the leader reconnects and the member reports where to resume.

mod arrival;
mod departure;
mod local_blocks;
mod receiver;
mod retention;
mod sender;
mod shortage;
#[cfg(test)]
mod tests;
mod window;

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

pub use arrival::{Arrival, Progress};
pub use departure::{Departure, Slice};
pub use local_blocks::BLOCKS_AHEAD_MAX;
pub(super) use receiver::SnapshotReceiver;
pub(super) use retention::Retention;
pub use ringlite_peers::frame::delta::{BlockHash, Delta};
pub use ringlite_peers::frame::{Frame, FrameError};
pub(super) use sender::SnapshotSender;

/// The default limit of a snapshot, in bytes per second on the wire: half of a 1 Gbit/s network,
/// and well above the growth of the log, so that the copy ends.
pub(crate) const SNAPSHOT_RATE_DEFAULT: u64 = 64 << 20;

/// The progress of a snapshot for one member.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    /// The total size of the files when the snapshot started.
    pub(crate) of: u64,
}

/// The total size of the files in a directory, including the space that is reserved for them.
fn bytes_in(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files = files.filter_map(|file| file.metadata().ok());
    files.map(|file| file.len().max(file.blocks() * 512)).sum()
}

/// Reads `bytes` at `offset`, or fewer at the end of the file.
fn read_slice(file: &File, offset: u64, bytes: usize) -> std::io::Result<Vec<u8>> {
    let mut slice = vec![0; bytes];
    let mut done = 0;
    while done < bytes {
        match file.read_at(&mut slice[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(more) => done += more,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    slice.truncate(done);
    slice.shrink_to_fit();
    Ok(slice)
}

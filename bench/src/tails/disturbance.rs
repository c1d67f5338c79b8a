//! The work that competes with the inserts.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
const BUSY_DISK_MIB: usize = 32;

/// Scans and sorts the whole table.
pub(super) const REPORT: &str =
    "SELECT substr(note, 40), avg(value) FROM event GROUP BY 1 ORDER BY 2 LIMIT 5";
pub(super) const DELETE_OLDEST: &str =
    "DELETE FROM event WHERE rowid IN (SELECT rowid FROM event ORDER BY rowid LIMIT 250)";

pub(super) fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Repeats `action` until `end`, with a pause of half a second after each.
pub(super) fn with_pauses<E>(
    end: Instant,
    mut action: impl FnMut() -> Result<(), E>,
) -> Result<(), E> {
    loop {
        action()?;
        if Instant::now() + INTERVAL >= end {
            return Ok(());
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Starts `action` twice a second until `end`, so that a slower system does not get less work.
pub(super) fn twice_a_second<E>(
    end: Instant,
    mut action: impl FnMut() -> Result<(), E>,
) -> Result<(), E> {
    let mut due = Instant::now();
    loop {
        action()?;
        due += INTERVAL;
        if due.max(Instant::now()) >= end {
            return Ok(());
        }
        sleep_until(due);
    }
}

/// Runs one busy thread per core until `end`.
pub(super) fn occupy_cores(end: Instant) {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            // Without a spin hint, which would make a hypervisor deschedule the core.
            scope.spawn(|| while Instant::now() < end {});
        }
    });
}

/// Repeatedly writes a file in `directory` through the page cache, and syncs it.
pub(super) fn occupy_disk(directory: &Path, end: Instant) -> io::Result<()> {
    let block = vec![0xa5; 1 << 20];
    with_pauses(end, || {
        let mut file = tempfile::tempfile_in(directory)?;
        (0..BUSY_DISK_MIB).try_for_each(|_| file.write_all(&block))?;
        file.sync_all()
    })
}

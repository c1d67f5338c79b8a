//! Detects the features of this machine that a node can use.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use io_uring::IoUring;
use rustix::fs::statfs;
use rustix::process::{Resource, getrlimit};

/// Some kernels charge the memory of rings to this limit.
const LOCKABLE_BYTES_MIN: u64 = 512 << 10;

/// Why io_uring is not used here, and what to do about it, which is logged once; `None` if it is.
pub fn no_ring() -> Option<&'static str> {
    static WHY: OnceLock<Option<String>> = OnceLock::new();
    let why = WHY.get_or_init(|| {
        let refused = new_ring(2, 4).err().map(|error| why_no_ring(&error));
        let lockable = getrlimit(Resource::Memlock).current;
        refused
            .or_else(|| check_lockable(lockable).err())
            .inspect(|why| warn!("{why}"))
    });
    why.as_deref()
}

/// A ring as executors use it, which kernels before Linux 6.1 do not know.
///
/// # Errors
/// The kernel gives none.
pub(crate) fn new_ring(submissions_max: u32, completions_max: u32) -> io::Result<IoUring> {
    IoUring::builder()
        .setup_cqsize(completions_max)
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .build(submissions_max)
}

/// Whether files at `path` are nowhere but in memory.
pub fn is_in_memory(path: &Path) -> bool {
    // `linux/magic.h` names them TMPFS_MAGIC and RAMFS_MAGIC.
    const MAGIC: [i64; 2] = [0x0102_1994, 0x8584_58f6];
    statfs(path).is_ok_and(|at| MAGIC.contains(&at.f_type))
}

fn why_no_ring(error: &io::Error) -> String {
    format!(
        "commits are slower because io_uring is refused ({error}): in a container, allow it with a \
         seccomp profile (`docker run --security-opt seccomp=docker-seccomp.json`, a file in \
         Ringlite's docs); otherwise check that `sysctl kernel.io_uring_disabled` is 0 and that \
         the kernel is Linux 6.1 or newer"
    )
}

fn check_lockable(bytes: Option<u64>) -> Result<(), String> {
    match bytes {
        Some(bytes) if bytes < LOCKABLE_BYTES_MIN => Err(format!(
            "commits are slower because io_uring needs 512 KiB of locked memory, and this process \
             may lock {bytes} bytes: raise the limit with `ulimit -l 8192`, LimitMEMLOCK=8M in a \
             systemd unit, or `docker run --ulimit memlock=8388608`"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_told_from_a_disk() {
        assert!(is_in_memory(Path::new("/dev/shm")));
        assert!(!is_in_memory(Path::new(env!("CARGO_MANIFEST_DIR"))));
    }

    #[test]
    fn a_refusal_names_cause_and_remedy() {
        let told = why_no_ring(&io::Error::from_raw_os_error(1));
        assert!(told.contains("not permitted") && told.contains("seccomp"));
        assert_eq!(check_lockable(None), Ok(()));
        assert_eq!(check_lockable(Some(8 << 20)), Ok(()));
        let told = check_lockable(Some(64 << 10)).unwrap_err();
        assert!(told.contains("65536") && told.contains("ulimit -l"));
    }
}

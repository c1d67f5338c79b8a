//! Detects the features of this machine that a node can use.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use io_uring::IoUring;
use rustix::fs::statfs;
use rustix::process::{Resource, getrlimit};

/// Some kernels charge the memory of rings to this limit.
const LOCKABLE_BYTES_MIN: u64 = 512 << 10;

/// Why io_uring cannot be used, with the remedy, or `None` if it can. The reason is logged once.
pub fn io_uring_problem() -> Option<&'static str> {
    static WHY: OnceLock<Option<String>> = OnceLock::new();
    let why = WHY.get_or_init(|| {
        let denied = new_ring(2, 4).err().map(|error| explain_denial(&error));
        let lockable = getrlimit(Resource::Memlock).current;
        denied
            .or_else(|| check_lockable(lockable).err())
            .inspect(|why| warn!("{why}"))
    });
    why.as_deref()
}

/// Creates a ring with the executor's flags, which need Linux 6.1 or later.
///
/// # Errors
/// The kernel denies io_uring, or does not support the flags.
pub(crate) fn new_ring(submissions_max: u32, completions_max: u32) -> io::Result<IoUring> {
    IoUring::builder()
        .setup_cqsize(completions_max)
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .build(submissions_max)
}

/// Whether `path` is on a memory file system.
pub fn is_in_memory(path: &Path) -> bool {
    // `linux/magic.h` names them TMPFS_MAGIC and RAMFS_MAGIC.
    const MAGIC: [i64; 2] = [0x0102_1994, 0x8584_58f6];
    statfs(path).is_ok_and(|at| MAGIC.contains(&at.f_type))
}

fn explain_denial(error: &io::Error) -> String {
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
    fn a_memory_file_system_is_detected() {
        assert!(is_in_memory(Path::new("/dev/shm")));
        assert!(!is_in_memory(Path::new(env!("CARGO_MANIFEST_DIR"))));
    }

    #[test]
    fn the_warnings_name_cause_and_remedy() {
        let message = explain_denial(&io::Error::from_raw_os_error(1));
        assert!(message.contains("not permitted") && message.contains("seccomp"));
        assert_eq!(check_lockable(None), Ok(()));
        assert_eq!(check_lockable(Some(8 << 20)), Ok(()));
        let message = check_lockable(Some(64 << 10)).unwrap_err();
        assert!(message.contains("65536") && message.contains("ulimit -l"));
    }
}

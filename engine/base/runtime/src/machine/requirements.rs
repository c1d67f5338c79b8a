//! Detects the features of this machine that a node can use.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::{StatFs, statfs};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

// From `linux/magic.h`.
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;
const BTRFS_MAGIC: u32 = 0x9123_683e;

static IO_URING_PROBLEM: OnceLock<String> = OnceLock::new();

/// Why an executor of this process does not use io_uring, with the remedy. `None` if all do.
pub fn io_uring_problem() -> Option<&'static str> {
    IO_URING_PROBLEM.get().map(String::as_str)
}

/// Rejects a ring if the limit on locked memory is 64 KiB or less, even if the kernel does not
/// charge rings to it. That is how users disable io_uring, as they must for Valgrind.
#[cfg(io_uring)]
pub(crate) fn unless_disabled<Ring>(ring: Ring) -> io::Result<Ring> {
    match getrlimit(Resource::Memlock).current {
        Some(bytes @ ..=0x1_0000) => Err(io::Error::other(format!(
            "a limit of {bytes} bytes on locked memory disables io_uring: raise it with `ulimit -l \
             8192`, LimitMEMLOCK=8M in a systemd unit, or `docker run --ulimit memlock=8388608`"
        ))),
        _ => Ok(ring),
    }
}

/// Records that an executor could not create its ring. The first reason is logged.
pub(crate) fn report_io_uring_failure(error: &io::Error) {
    IO_URING_PROBLEM.get_or_init(|| {
        let problem = explain(error, getrlimit(Resource::Memlock).current);
        if cfg!(io_uring) {
            warn!("{problem}");
        } else {
            info!("{problem}");
        }
        problem
    });
}

fn explain(error: &io::Error, lockable_bytes: Option<u64>) -> String {
    let cause = match (Errno::from_io_error(error), lockable_bytes) {
        (None, _) => error.to_string(),
        (Some(Errno::NOMEM), Some(bytes)) => format!(
            "io_uring gets no locked memory ({error}). All processes of this user, also in other \
             containers, share its limit of {bytes} bytes: raise that with `ulimit -l`, \
             LimitMEMLOCK in a systemd unit, or `docker run --ulimit memlock=BYTES`"
        ),
        (Some(Errno::INVAL), _) => format!("io_uring needs Linux 6.1 or newer ({error})"),
        (Some(Errno::PERM | Errno::ACCESS | Errno::NOSYS), _) => format!(
            "io_uring is refused ({error}): in a container, allow it with a seccomp profile \
             (`docker run --security-opt seccomp=docker-seccomp.json`, a file in Ringlite's \
             docs); otherwise check that the kernel has it, and that `sysctl \
             kernel.io_uring_disabled` is 0"
        ),
        _ => format!("an io_uring could not be created ({error})"),
    };
    format!("commits are slower because {cause}")
}

/// Whether `path` is on a memory file system.
pub fn is_in_memory(path: &Path) -> bool {
    statfs(path).is_ok_and(|at| [TMPFS_MAGIC, RAMFS_MAGIC].contains(&magic_of(&at)))
}

/// Whether a file system is btrfs.
pub fn is_btrfs(file_system: &StatFs) -> bool {
    magic_of(file_system) == BTRFS_MAGIC
}

#[allow(
    clippy::unnecessary_cast,
    reason = "the field's width and sign depend on the target"
)]
fn magic_of(file_system: &StatFs) -> u32 {
    file_system.f_type as u32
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
    fn each_failure_of_io_uring_has_its_own_cause_and_remedy() {
        let words = ["seccomp", "65536 bytes", "Linux 6.1", "Too many open files"];
        let errors = [Errno::PERM, Errno::NOMEM, Errno::INVAL, Errno::MFILE];
        for (errno, expected) in errors.into_iter().zip(words) {
            let message = explain(&errno.into(), Some(64 << 10));
            let found = words.into_iter().filter(|word| message.contains(word));
            assert_eq!(Vec::from_iter(found), [expected], "{message}");
        }
    }
}

//! The order in which a node uses the machine's CPU cores.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::thread::CpuSet;
use tracing::span::{EnteredSpan, Span};

/// Returns the CPU cores available to this process, in the order in which a node with its data in
/// `directory` uses them by default. If a single core handles the disk's interrupts, it comes
/// first, so that a completed write needs no wake-up from another core.
///
/// An application that embeds a node can keep its own threads off the first cores.
#[must_use]
pub fn cores(directory: &Path) -> Vec<usize> {
    let mut cores = allowed();
    let interrupted = interrupts(directory).and_then(|counts| dominant_core(&counts));
    if let Some(place) = cores.iter().position(|core| Some(*core) == interrupted) {
        cores[..=place].rotate_right(1);
    }
    cores
}

/// The cores that this thread may run on, in ascending order.
pub fn allowed() -> Vec<usize> {
    let allowed = rustix::thread::sched_getaffinity(None);
    let is_allowed = |core: &usize| match &allowed {
        Ok(allowed) => allowed.is_set(*core),
        // The call fails only if the kernel supports more cores than a `CpuSet` holds.
        Err(_) => *core == 0,
    };
    (0..CpuSet::MAX_CPU).filter(is_allowed).collect()
}

/// The per-core counts of each interrupt of the disk that holds `directory`. Returns `None` if they
/// are not available, as for a volume that spans several disks.
fn interrupts(directory: &Path) -> Option<Vec<Vec<u64>>> {
    let device = fs::metadata(directory).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    // The interrupts belong to the disk's controller, which is one of its ancestors in sysfs.
    let disk = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let mut lists = disk.ancestors().map(|place| place.join("msi_irqs"));
    let numbers = fs::read_dir(lists.find(|list| list.is_dir())?).ok()?;
    let counts = numbers.map(|number| {
        let interrupt = Path::new("/sys/kernel/irq").join(number.ok()?.file_name());
        let counts = fs::read_to_string(interrupt.join("per_cpu_count")).ok()?;
        let counts = counts.trim().split(',').map(str::parse);
        counts.collect::<Result<_, _>>().ok()
    });
    counts.collect()
}

/// The core that has handled more than 90% of the interrupts, if there is one.
fn dominant_core(counts: &[Vec<u64>]) -> Option<usize> {
    let of_core = |core| counts.iter().filter_map(move |counts| counts.get(core));
    let cores = counts.iter().map(Vec::len).max()?;
    let all: u64 = counts.iter().flatten().sum();
    (0..cores).find(|core| of_core(*core).sum::<u64>() * 10 > all * 9)
}

/// The cores for a node's background threads.
#[derive(Clone)]
pub struct WorkerCores {
    allowed: CpuSet,
    count: usize,
    /// The node's logging span. An application may run several nodes.
    span: Span,
}

impl WorkerCores {
    /// Runs blocking work on the shared thread pool, on these cores.
    pub async fn unblock<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let cores = self.clone();
        let work = move || {
            let _logs = cores.move_thread();
            work()
        };
        blocking::unblock(work).await
    }

    /// The `allowed` cores without those of the shards, or all of them if none would remain.
    /// `allowed` is the affinity of an unpinned thread of this process, or `None` if that is
    /// unknown.
    pub fn excluding(allowed: Option<CpuSet>, shards: &[usize]) -> Self {
        // A core that does not exist is rejected when its shard is pinned.
        let shards = shards.iter().filter(|core| **core < CpuSet::MAX_CPU);
        let mut allowed = allowed.unwrap_or_else(|| {
            let mut only = CpuSet::new();
            shards.clone().for_each(|core| only.set(*core));
            only
        });
        let mut others = allowed;
        shards.for_each(|core| others.unset(*core));
        if others.count() > 0 {
            allowed = others;
        }
        let count = usize::try_from(allowed.count()).unwrap_or(1).max(1);
        Self {
            allowed,
            count,
            span: Span::current(),
        }
    }

    /// The number of cores.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Moves this thread to these cores, since it has inherited the affinity of the shard that
    /// started it. Also enters the node's logging span, until the guard is dropped.
    pub fn move_thread(&self) -> EnteredSpan {
        let logs = self.logs();
        if let Err(error) = rustix::thread::sched_setaffinity(None, &self.allowed) {
            warn!("cannot move a thread off the shard's core: {error}");
        }
        logs
    }

    /// Attributes this thread's log lines to the node, until the guard is dropped.
    pub fn logs(&self) -> EnteredSpan {
        self.span.clone().entered()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_allowed_core_is_listed_once() {
        let directory = tempfile::tempdir_in(".").unwrap();
        let mut cores = cores(directory.path());
        cores.sort_unstable();
        assert_eq!(cores, allowed());
    }

    #[test]
    fn a_core_is_preferred_only_if_the_disk_interrupts_no_other() {
        // One IO queue, and a rare interrupt of another kind.
        assert_eq!(dominant_core(&[vec![1, 0], vec![0, 5_000]]), Some(1));
        // A queue for each core.
        assert_eq!(dominant_core(&[vec![5_000, 0], vec![0, 5_000]]), None);
        assert_eq!(dominant_core(&[vec![3, 2]]), None);
        assert_eq!(dominant_core(&[vec![0, 0]]), None);
        assert_eq!(dominant_core(&[]), None);
    }
}

//! The order in which a node uses the machine's CPU cores.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::thread::JoinHandleExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tracing::span::{EnteredSpan, Span};

/// The number of cores that an affinity can name.
pub(super) const CORES_MAX: usize = CpuSet::MAX_CPU;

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
    let allowed = sched_getaffinity(None);
    let is_allowed = |core: &usize| match &allowed {
        Ok(allowed) => allowed.is_set(*core),
        // The call fails only if the kernel supports more cores than a `CpuSet` holds.
        Err(_) => *core == 0,
    };
    (0..CORES_MAX).filter(is_allowed).collect()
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

fn set_of(cores: impl Iterator<Item = usize>) -> CpuSet {
    let mut set = CpuSet::new();
    cores.for_each(|core| set.set(core));
    set
}

/// The cores of this process's cpuset, to which the kernel limits every affinity.
fn cpuset() -> Option<CpuSet> {
    let probe = std::thread::Builder::new().spawn(|| {
        sched_setaffinity(None, &set_of(0..CORES_MAX)).ok()?;
        sched_getaffinity(None).ok()
    });
    probe.ok()?.join().ok()?
}

/// The cores for a node's background threads.
#[derive(Clone)]
pub struct WorkerCores {
    /// The preferred affinity, and the one for a cpuset with only the shards' cores. Both include
    /// the cores outside the cpuset, so that the threads follow when it changes.
    affinities: Arc<[CpuSet; 2]>,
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

    /// Like [`WorkerCores::unblock`], for work that nobody awaits.
    pub fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        let cores = self.clone();
        let work = move || {
            let _logs = cores.move_thread();
            work();
        };
        blocking::unblock(work).detach();
    }

    /// The `allowed` cores without those of the shards, or all of them if none would remain.
    /// `allowed` is the affinity of an unpinned thread of this process, or `None` if that is
    /// unknown.
    pub fn excluding(allowed: Option<CpuSet>, shards: &[usize]) -> Self {
        // A core that does not exist is rejected when its shard is pinned.
        let shards = set_of(shards.iter().copied().filter(|core| *core < CORES_MAX));
        let (allowed, cpuset) = (allowed.unwrap_or(shards), cpuset());
        let is_outside = |core| cpuset.is_some_and(|cpuset| !cpuset.is_set(core));
        let all = (0..CORES_MAX).filter(|core| allowed.is_set(*core) || is_outside(*core));
        let others = all.clone().filter(|core| !shards.is_set(*core));
        let count = match others.clone().filter(|core| allowed.is_set(*core)).count() {
            0 => usize::try_from(allowed.count()).unwrap_or(1).max(1),
            count => count,
        };
        Self {
            affinities: Arc::new([set_of(others), set_of(all)]),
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
        // If the cpuset has none of them, the thread stays where the kernel has put it.
        let mut affinities = self.affinities.iter();
        affinities.any(|cores| sched_setaffinity(None, cores).is_ok());
        self.logs()
    }

    /// Moves another thread to these cores.
    pub fn move_other(&self, thread: &JoinHandle<()>) {
        let set = |cores: &CpuSet| {
            // SAFETY: a `CpuSet` is the kernel's bit mask, which is only read during the call. The
            // handle shows that the thread has been neither joined nor detached.
            let result = unsafe {
                let mask = std::ptr::from_ref(cores).cast();
                libc::pthread_setaffinity_np(thread.as_pthread_t() as _, size_of_val(cores), mask)
            };
            result == 0
        };
        // The call would apply to this thread instead of one that has ended.
        _ = !thread.is_finished() && self.affinities.iter().any(set);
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

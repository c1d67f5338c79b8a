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
    let interrupted = interrupts(directory).and_then(|counts| taker_of_most(&counts));
    if let Some(place) = cores.iter().position(|core| Some(*core) == interrupted) {
        cores[..=place].rotate_right(1);
    }
    cores
}

/// The cores that this thread may run on, in the order of their numbers.
pub fn allowed() -> Vec<usize> {
    let allowed = rustix::thread::sched_getaffinity(None);
    let is_allowed = |core: &usize| match &allowed {
        Ok(allowed) => allowed.is_set(*core),
        // Only a kernel for more cores than the set holds refuses to tell.
        Err(_) => *core == 0,
    };
    (0..CpuSet::MAX_CPU).filter(is_allowed).collect()
}

/// How many interrupts each core has taken from the disk that has `directory`, a list for each kind
/// of them. `None` if the system does not tell, as for a disk that is made of several.
fn interrupts(directory: &Path) -> Option<Vec<Vec<u64>>> {
    let device = fs::metadata(directory).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    // The disk is below what it is attached by, and that has the interrupts.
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

/// The core that has taken more than nine of ten interrupts.
fn taker_of_most(counts: &[Vec<u64>]) -> Option<usize> {
    let of_core = |core| counts.iter().filter_map(move |counts| counts.get(core));
    let cores = counts.iter().map(Vec::len).max()?;
    let all: u64 = counts.iter().flatten().sum();
    (0..cores).find(|core| of_core(*core).sum::<u64>() * 10 > all * 9)
}

/// The cores for threads that work beside the shards of a node.
#[derive(Clone)]
pub struct WorkerCores {
    allowed: CpuSet,
    count: usize,
    /// That of the node: a program may have several.
    span: Span,
}

impl WorkerCores {
    /// The `allowed` cores, those that a thread of this process has which is not pinned, without
    /// those of the shards, unless these are all. `None` if they cannot be told.
    pub fn beside(allowed: Option<CpuSet>, shards: &[usize]) -> Self {
        // A core that does not exist is refused when a shard is placed.
        let shards = shards.iter().filter(|core| **core < CpuSet::MAX_CPU);
        let mut allowed = allowed.unwrap_or_else(|| {
            let mut only = CpuSet::new();
            shards.clone().for_each(|core| only.set(*core));
            only
        });
        let mut beside = allowed;
        shards.for_each(|core| beside.unset(*core));
        if beside.count() > 0 {
            allowed = beside;
        }
        let count = usize::try_from(allowed.count()).unwrap_or(1).max(1);
        Self {
            allowed,
            count,
            span: Span::current(),
        }
    }

    /// How many cores these are.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Moves this thread there: it has inherited the single core of the one that started it. What
    /// it logs is the node's for as long as it keeps what this returns.
    pub fn settle(&self) -> EnteredSpan {
        let logs = self.logs();
        if let Err(error) = rustix::thread::sched_setaffinity(None, &self.allowed) {
            warn!("cannot move a thread off the shard's core: {error}");
        }
        logs
    }

    /// Lets each line that this thread logs say from which node it is, until this is dropped.
    pub fn logs(&self) -> EnteredSpan {
        self.span.clone().entered()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_allowed_core_is_there_once() {
        let directory = tempfile::tempdir_in(".").unwrap();
        let mut cores = cores(directory.path());
        cores.sort_unstable();
        assert_eq!(cores, allowed());
    }

    #[test]
    fn a_core_is_preferred_only_if_the_disk_interrupts_no_other() {
        // One queue, and rare news of another kind.
        assert_eq!(taker_of_most(&[vec![1, 0], vec![0, 5_000]]), Some(1));
        // A queue for each core.
        assert_eq!(taker_of_most(&[vec![5_000, 0], vec![0, 5_000]]), None);
        assert_eq!(taker_of_most(&[vec![3, 2]]), None);
        assert_eq!(taker_of_most(&[vec![0, 0]]), None);
        assert_eq!(taker_of_most(&[]), None);
    }
}

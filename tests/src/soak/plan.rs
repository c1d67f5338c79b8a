//! What a seed determines: the shape of the cluster, and the fault schedule.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use super::faults::{FAULTS, Fault};

/// Long enough for the health status to have to show the fault.
const LASTING: Duration = Duration::from_secs(75);

/// The cluster, and the features that it uses.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed of the workloads.
    pub seed: u64,
    /// Three voters, and perhaps a standby.
    pub nodes: usize,
    /// The value of `--shards`.
    pub shards: u32,
    /// Whether the shards have different leaders.
    pub spread: bool,
    /// Whether the test embeds a read replica.
    pub embedded: bool,
    /// Whether the backup goes to MinIO instead of a shared directory.
    pub s3: bool,
    /// Whether the backup is encrypted.
    pub encrypted: bool,
    /// The value of `--backup-retention`.
    pub retention: Duration,
    /// The value of `--backup-fine-retention`.
    pub fine_retention: Duration,
    /// Whether so little log is kept that an absent node needs a snapshot.
    pub short_log: bool,
    /// Whether checkpoints and WAL restarts happen all the time.
    pub small_wal: bool,
    /// If greedy clients run: the value of `--memory`, which is the smallest possible.
    pub scarce_memory_bytes: Option<u64>,
}

/// One fault of an episode.
pub(super) struct Step {
    pub(super) fault: &'static Fault,
    /// From the start of the episode.
    pub(super) delay: Duration,
    pub(super) duration: Duration,
    /// The node, counted from the one that leads when the episode starts.
    pub(super) rank: usize,
    /// For the fault's own choices.
    pub(super) seed: u64,
}

/// Faults that overlap. All are healed before the next episode, but the cluster may not have
/// recovered by then.
pub(super) struct Episode {
    pub(super) steps: Vec<Step>,
    pub(super) pause: Duration,
}

/// The setup and the fault schedule of a run.
pub struct Plan {
    /// The cluster.
    pub setup: Setup,
    pub(super) episodes: Vec<Episode>,
}

impl Plan {
    /// Schedules about `length` of faults: all kinds, or only those that are named.
    ///
    /// # Errors
    /// A name is unknown, or none of these faults applies to the seed's setup.
    pub fn new(seed: u64, length: Duration, only: &[String]) -> Result<Self, String> {
        let names = Vec::from_iter(FAULTS.iter().map(|fault| fault.name));
        if let Some(name) = only.iter().find(|name| !names.contains(&name.as_str())) {
            return Err(format!("there is no fault {name}: choose from {names:?}"));
        }
        let mut random = Rng::with_seed(seed);
        let setup = Setup::new(seed, &mut random);
        let is_named = |fault: &&Fault| only.is_empty() || only.iter().any(|it| it == fault.name);
        let faults = FAULTS.iter().filter(is_named);
        let faults = Vec::from_iter(faults.filter(|fault| (fault.applies_to)(&setup)));
        if faults.is_empty() {
            return Err(format!("none of {only:?} applies to {setup:?}"));
        }
        let (mut episodes, mut left) = (Vec::new(), length);
        while !left.is_zero() {
            let is_lasting = left >= LASTING && random.u8(0..8) == 0;
            let episode = Episode::new(&faults, is_lasting, setup.nodes, &mut random);
            left = left.saturating_sub(episode.length());
            episodes.push(episode);
        }
        Ok(Self { setup, episodes })
    }
}

impl Setup {
    fn new(seed: u64, random: &mut Rng) -> Self {
        let (day, seconds) = (Duration::from_secs(86_400), Duration::from_secs);
        let retentions = [
            (90 * day, day),
            (90 * day, day),
            (90 * day, seconds(20)),
            (seconds(45), seconds(20)),
        ];
        let (retention, fine_retention) = retentions[random.usize(..retentions.len())];
        let shards = random.u32(1..=2);
        Self {
            seed,
            nodes: if random.u8(0..4) == 0 { 4 } else { 3 },
            shards,
            spread: random.bool() && shards > 1,
            embedded: random.u8(0..3) == 0,
            s3: random.u8(0..4) == 0,
            encrypted: random.u8(0..4) == 0,
            retention,
            fine_retention,
            short_log: random.bool(),
            small_wal: seed % 4 == 1,
            scarce_memory_bytes: (seed % 4 == 3).then_some(u64::from(shards) * (48 << 20)),
        }
    }
}

impl Episode {
    /// A lasting fault is alone, so that no other explains a warning.
    fn new(faults: &[&'static Fault], is_lasting: bool, nodes: usize, random: &mut Rng) -> Self {
        let mut steps: Vec<Step> = Vec::new();
        for _ in 0..if is_lasting { 1 } else { random.u8(2..=5) } {
            let fault = faults[random.usize(..faults.len())];
            if steps.iter().any(|step| step.fault.conflicts_with(fault)) {
                continue;
            }
            steps.push(Step {
                fault,
                delay: Duration::from_millis(random.u64(0..3_000)),
                duration: if is_lasting {
                    LASTING
                } else {
                    Duration::from_millis(random.u64(500..8_000))
                },
                rank: random.usize(..nodes) * random.usize(0..2),
                seed: random.u64(..),
            });
        }
        steps.sort_by_key(|step| step.delay);
        let pause = Duration::from_millis(random.u64(0..4_000));
        Self { steps, pause }
    }

    fn length(&self) -> Duration {
        let ends = self.steps.iter().map(|step| step.delay + step.duration);
        ends.max().unwrap_or_default() + self.pause
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}", self.setup)?;
        for (number, episode) in self.episodes.iter().enumerate() {
            write!(out, "\n  episode {number}:")?;
            for step in &episode.steps {
                let (from, to) = (step.delay, step.delay + step.duration);
                let (from, to) = (from.as_secs_f64(), to.as_secs_f64());
                let (name, rank) = (step.fault.name, step.rank);
                write!(out, " {name} (leader+{rank}, {from:.1}-{to:.1} s)")?;
            }
        }
        Ok(())
    }
}

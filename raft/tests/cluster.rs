//! Clusters of one, three and five nodes under faults, from seeds.
//!
//! `RAFT_SEEDS` sets how many seeds run (300 by default), and `RAFT_SEED` runs a single one:
//! `RAFT_SEED=17 cargo test -p ringlite-raft --test
//! cluster`. In a build with the feature `mutations`, `SIM_MUTATION` enables a known bug.

mod sim;

use sim::faults::FaultCounts;
use sim::{Cluster, TICK};

const SEEDS: u64 = 300;
const FAULTY_TICKS: u64 = 300;

/// Runs one seed: faults, then healing. Returns the cluster, for its statistics.
fn run(seed: u64) -> Cluster {
    let size = [3, 5, 3, 1, 3][seed as usize % 5];
    let mut cluster = Cluster::new(seed, size);
    for _ in 0..FAULTY_TICKS * TICK {
        cluster.step_with_faults();
    }
    cluster.heal();
    cluster.check_liveness();
    cluster
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
    )
}

#[test]
fn all_invariants_hold_under_faults_and_the_cluster_heals() {
    #[cfg(feature = "mutations")]
    if let Ok(name) = std::env::var("SIM_MUTATION") {
        ringlite_raft::mutation::switch_on(&name);
    }
    if let Some(seed) = setting("RAFT_SEED") {
        run(seed);
        return;
    }
    let seeds = setting("RAFT_SEEDS").unwrap_or(SEEDS);
    let mut sum = FaultCounts::default();
    let (mut elections, mut committed, mut reads, mut storage_reads) = (0, 0, 0, 0);
    for seed in 0..seeds {
        let outcome = std::panic::catch_unwind(|| run(seed));
        let cluster = outcome.unwrap_or_else(|panic| {
            eprintln!("reproduce: RAFT_SEED={seed} cargo test -p ringlite-raft --test cluster");
            std::panic::resume_unwind(panic)
        });
        let mut injected = cluster.faults_injected();
        for (sum, more) in sum.counts().into_iter().zip(injected.counts()) {
            *sum += *more;
        }
        elections += cluster.invariants.elections.count();
        committed += cluster.invariants.committed.entries.len();
        reads += cluster.reads_served;
        storage_reads += cluster.storage_reads;
    }
    println!("{seeds} seeds: {sum:?}");
    println!(
        "{elections} elections, {committed} committed, {reads} reads, {storage_reads} from storage"
    );
    let all_injected = sum.counts().into_iter().all(|count| *count > 0);
    assert!(
        seeds < 100 || (all_injected && storage_reads > 0 && reads > 0),
        "a kind of fault never occurred"
    );
    assert!(
        seeds < 100 || committed as u64 > seeds * 20,
        "too little was committed to test much"
    );
}

#[test]
fn equal_seeds_give_equal_runs() {
    for seed in 0..10 {
        assert_eq!(
            run(seed).trace,
            run(seed).trace,
            "seed {seed} ran in two ways"
        );
    }
    assert_ne!(
        run(0).trace,
        run(2).trace,
        "the trace does not depend on the run"
    );
}

//! One short seed of the soak test. `src/bin/soak.rs` runs more.

use std::fs;
use std::time::Duration;

use ringlite_tests::soak::{self, plan::Plan};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// Two shards, an embedded node and an encrypted backup, with a kill, a partition, a wrong file, a
/// clock jump, a lost object and a failing receiver. A new fault changes the plan: see
/// `soak --plan`.
const SEED: u64 = 76_042;

#[test]
fn a_short_mix_of_faults_has_no_finding() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let plan = Plan::new(SEED, Duration::from_secs(15), &[]).unwrap();
    let findings = soak::run(&plan, PROGRAM.as_ref(), directory.path());
    if !findings.is_empty() {
        let logs = directory.keep();
        let journal = fs::read_to_string(logs.join(soak::JOURNAL)).unwrap();
        panic!("{journal}\n{findings:#?}\nsee {}", logs.display());
    }
}

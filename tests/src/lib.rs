//! What the real-process suites share: clusters of real nodes, an oracle for rows, and the means
//! to treat nodes badly.

pub mod author;
pub mod certificates;
pub mod clock;
pub mod differential;
pub mod disk;
pub mod generator;
pub mod guarding;
pub mod history;
pub mod lone_node;
pub mod machine;
pub mod names;
pub mod netns;
pub mod nodes;
pub mod oracle;
pub mod procedures;
pub mod process;
pub mod progress;
pub mod proxy;
pub mod raw;
pub mod recovery;
pub mod reference;
pub mod scene;
pub mod segments;
pub mod shell;
pub mod sim;
pub mod sim_farm;
#[cfg(feature = "mutations")]
pub mod sim_mutations;
pub mod small_disk;
pub mod soak;
pub mod trace;
pub mod upgrade;
pub mod victim;
pub mod workload;

//! Upgrades clusters from a released version to this one: in each order, with stops and with kills.
//! Then they get TLS and users.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use ringlite_tests::upgrade::{End, Version, upgrade, upgrade_whole_cluster};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Upgrades three nodes under load, in each order, and prints the longest times without a commit.
///
/// It fails if a row is lost, or the way back is not open for as long as it should be.
#[derive(Parser)]
struct Arguments {
    /// The `ringlite` of the released version
    #[arg(long, value_name = "PATH")]
    released: PathBuf,
    /// Stop all nodes for the upgrade, as a release below format level 10 requires
    #[arg(long)]
    whole_cluster: bool,
}

/// In which order the nodes are upgraded, of which 0 leads at first.
const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [2, 0, 1],
    [1, 2, 0],
    [2, 1, 0],
];

fn main() -> ExitCode {
    // This program is the newer version, too, which has commands.
    let first = std::env::args().nth(1);
    if first.is_some_and(|first| !first.starts_with('-')) {
        return ringlite::cli::main();
    }
    let arguments = Arguments::parse();
    let own = std::env::current_exe().expect("a program has a path");
    let version = |program: &PathBuf| Version {
        program: program.display().to_string(),
        arguments: ["--election-timeout", "250ms"].map(str::to_owned).to_vec(),
    };
    let (older, newer) = (version(&arguments.released), version(&own));
    // Beside the program, as a disk of memory may take no direct IO.
    let parent = own.parent().expect("a program is in a directory");
    let new_directory = || tempfile::tempdir_in(parent).expect("it can be written");
    for end in [End::Stopped, End::Killed] {
        if arguments.whole_cluster {
            upgrade_whole_cluster(new_directory().path(), [&older, &newer], end);
            println!("{end:?}: no row is lost");
            continue;
        }
        for order in ORDERS {
            let directory = new_directory();
            let pauses = upgrade(directory.path(), [&older, &newer], order, end);
            let pauses: Vec<_> = pauses.iter().map(Duration::as_millis).collect();
            println!("{end:?} in the order {order:?}: at most {pauses:?} ms without a commit");
        }
    }
    ExitCode::SUCCESS
}

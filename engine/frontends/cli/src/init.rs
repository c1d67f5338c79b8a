//! `ringlite init`: allows an empty data directory to become a new cluster.

use std::path::PathBuf;

use super::{FatalError, tell};

/// Prepare the data directory of a new cluster's first node
///
/// A node that other machines can reach does not bootstrap a cluster in an empty directory without
/// this, because its disk may only be lost or not mounted. Run it once, by hand, and never from a
/// service or an entrypoint.
#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The data directory; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(crate) fn run(args: &InitArgs) -> Result<(), FatalError> {
    ringlite_embedded::Node::init(&args.directory)?;
    let directory = args.directory.display();
    tell(format_args!(
        "the next node in {directory} starts a new cluster"
    ));
    Ok(())
}

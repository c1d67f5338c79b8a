//! Shell completions and man pages, generated from the command definitions.

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;

use super::Arguments;

const NAME: &str = "ringlite";

/// Print a shell completion script
///
/// For bash: ringlite completions bash > ~/.local/share/bash-completion/completions/ringlite
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate the script for
    shell: Shell,
}

/// Generate a man page for each command
#[derive(Debug, Args)]
pub(crate) struct ManualArgs {
    /// The output directory; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(crate) fn print_completions(args: &CompletionsArgs) -> io::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Arguments::command(), NAME, &mut script);
    match io::stdout().write_all(&script) {
        // That nobody reads the rest is no error.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

pub(crate) fn write_manual(args: &ManualArgs) -> io::Result<()> {
    std::fs::create_dir_all(&args.directory)?;
    clap_mangen::generate_to(Arguments::command(), &args.directory)
}

//! The `ringlite` command: a file or folder for each subcommand. Start with [`main`].
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#[macro_use]
extern crate ringlite_os;

mod allocators;
mod archive;
mod backup;
mod certificates;
mod check;
mod cluster;
mod demo;
mod dump_file;
mod extract_dqlite;
mod generated;
mod http_client;
pub(crate) mod import;
mod init;
mod inspect;
mod logging;
mod members;
mod options;
mod output;
mod progress;
mod recover;
mod restored_capture;
mod results;
pub(crate) mod script_file;
mod secrets;
mod serve;
pub(crate) mod shell;
mod status;
mod tls;
mod user;
mod watch;
mod webhook;

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::{Parser, Subcommand};
use ringlite_node::startup::NodeSettings;
use ringlite_node::startup::settings::{reject_key, reject_unknown_variables};
use ringlite_os::printable::escape_except;
use ringlite_wire::{Client, ClientError, ClientOptions};

const FIRST_STEPS: &str = "Getting started:
  ringlite serve
  ringlite shell";

/// The default listen address of a node, and so the default address for clients.
const LOCAL_ADDRESS: &str = "127.0.0.1:9001";

static VERSION: LazyLock<String> = LazyLock::new(|| ringlite_node::version::build().to_string());

/// An error that ends the command, and is only printed. An error that a caller has to distinguish
/// from others is an enum instead.
type FatalError = Box<dyn std::error::Error>;

/// SQLite replicated with Raft
#[derive(Debug, Parser)]
#[command(name = "ringlite", version = VERSION.as_str())]
#[command(max_term_width = 100, after_help = FIRST_STEPS)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    tls: tls::TlsArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::ServeArgs),
    Init(init::InitArgs),
    Shell(shell::ShellArgs),
    Import(import::ImportArgs),
    Watch(watch::WatchArgs),
    Cluster(cluster::ClusterArgs),
    Backup(backup::BackupArgs),
    Restore(backup::RestoreArgs),
    Archive(archive::ArchiveArgs),
    Inspect(inspect::InspectArgs),
    Recover(recover::RecoverArgs),
    ExtractDqlite(extract_dqlite::ExtractArgs),
    User(user::UserArgs),
    Certificates(certificates::CertificatesArgs),
    Check(check::CheckArgs),
    /// Run a failover demo: start three local nodes, write, kill the leader and verify the data
    Demo(demo::DemoArgs),
    Completions(generated::CompletionsArgs),
    Manual(generated::ManualArgs),
}

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    ringlite_runtime::machine::huge_pages::opt_out();
    match run(Arguments::try_parse().unwrap_or_else(|error| exit_with_usage(&without_urls(error))))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::report_failure(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Like [`main`], for a program whose global allocator keeps freed memory. `return_promptly` is
/// called if a node starts with `--memory`. It returns the count of the bytes that this allocator
/// takes from that of the C library.
pub fn main_with_allocator(return_promptly: fn() -> &'static AtomicUsize) -> ExitCode {
    allocators::register(return_promptly);
    main()
}

/// A usage error quotes the argument, which must not be a key.
fn exit_with_usage(error: &clap::Error) -> ! {
    match reject_key(error.to_string().as_ref()) {
        Ok(()) => error.exit(),
        Err(reason) => clap::Error::raw(error.kind(), format!("an argument {reason}\n")).exit(),
    }
}

/// A usage error shows only the scheme of a URL, because any other part may have a secret.
fn without_urls(mut error: clap::Error) -> clap::Error {
    use ContextKind::{InvalidArg, InvalidSubcommand, InvalidValue, Suggested};
    for kind in [InvalidArg, InvalidSubcommand, InvalidValue] {
        if let Some(ContextValue::String(argument)) = error.get(kind)
            && let Some((scheme, _)) = argument.split_once("://")
        {
            let shortened = format!("{scheme}://...");
            error.insert(kind, ContextValue::String(shortened));
            // A tip may quote the argument again.
            error.remove(Suggested);
        }
    }
    error
}

impl Command {
    /// Whether it connects to a cluster. The others ignore the TLS options, whose files may not
    /// exist yet, or may belong to another user than the one who owns the data directory.
    fn connects(&self) -> bool {
        match self {
            Self::User(args) => args.connects(),
            Self::Shell(_) | Self::Import(_) | Self::Watch(_) | Self::Cluster(_) => true,
            Self::Backup(_) | Self::Restore(_) | Self::Archive(_) => true,
            _ => false,
        }
    }
}

fn run(arguments: Arguments) -> Result<(), FatalError> {
    if let Command::Serve(args) = &arguments.command {
        // Its logging and TLS may come from a configuration file.
        return serve::run(args);
    }
    logging::init(&NodeSettings::new(Path::new("")));
    reject_unknown_variables(std::env::vars_os())?;
    let files = if arguments.command.connects() {
        arguments.tls.files()?
    } else {
        None
    };
    files.iter().try_for_each(tls::protect_clients)?;
    match arguments.command {
        Command::Shell(args) => shell::run(&args).map_err(Into::into),
        Command::Import(args) => import::run(&args),
        Command::Watch(args) => watch::run(&args, files),
        Command::Cluster(args) => cluster::run(args).map_err(Into::into),
        Command::Backup(args) => backup::run_backup(&args).map_err(Into::into),
        Command::Restore(args) => backup::run_restore(&args).map_err(Into::into),
        Command::Archive(args) => archive::run(args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::ExtractDqlite(args) => extract_dqlite::run(&args),
        Command::User(args) => user::run(args),
        Command::Init(args) => init::run(&args),
        Command::Certificates(args) => certificates::run(&args),
        Command::Serve(_) => Ok(()),
        Command::Check(args) => check::run(&args),
        Command::Demo(args) => demo::run(args).map_err(Into::into),
        Command::Completions(args) => generated::print_completions(&args).map_err(Into::into),
        Command::Manual(args) => generated::write_manual(&args).map_err(Into::into),
    }
}

/// The status of a program that ctrl-c ends.
const INTERRUPTED_STATUS: i32 = 130;

/// An election is over before that.
const LOOKS_QUIETLY: Duration = Duration::from_secs(1);

/// The id of the positional argument that names the node or nodes to connect to.
const ADDRESS_ARGUMENT: &str = "node_address";

/// Makes the address optional, for commands that have no other required argument.
fn default_to_local_node(argument: clap::Arg) -> clap::Arg {
    if argument.get_id() == ADDRESS_ARGUMENT {
        argument.required(false).default_value(LOCAL_ADDRESS)
    } else {
        argument
    }
}

/// Where a command looks for the leader.
#[derive(Clone, Debug, clap::Args)]
struct Nodes {
    /// Comma-separated addresses of one or more nodes of the cluster
    #[arg(id = ADDRESS_ARGUMENT, value_name = "ADDR[,ADDR...]", value_parser = address_list)]
    list: String,
}

fn address_list(text: &str) -> Result<String, &'static str> {
    if text.contains("://") {
        Err("write HOST:PORT instead of a URL, and add --tls-ca for TLS")
    } else {
        Ok(text.to_owned())
    }
}

impl Nodes {
    fn addresses(&self) -> Vec<String> {
        let addresses = self.list.split(',').map(str::trim);
        let addresses = addresses.filter(|address| !address.is_empty());
        addresses.map(str::to_owned).collect()
    }

    fn leader(&self) -> Result<Client, ClientError> {
        self.leader_with(ClientOptions::default())
    }

    fn leader_with(&self, options: ClientOptions) -> Result<Client, ClientError> {
        self.search(|| tls::connect(&self.addresses(), options))
    }

    /// Finds the leader. If that takes long, it says so on a terminal: the address may be wrong.
    fn search<T>(&self, connect: impl FnOnce() -> T) -> T {
        let (found, is_found) = flume::bounded::<()>(0);
        let list = self.list.clone();
        std::thread::spawn(move || {
            let waited = is_found.recv_timeout(LOOKS_QUIETLY);
            if waited == Err(flume::RecvTimeoutError::Timeout) && std::io::stderr().is_terminal() {
                eprintln!("no leader found yet through {list}, still looking ...");
            }
        });
        let client = connect();
        drop(found);
        client
    }
}

/// Prints a line about what is done. It stays done if nobody reads that any more.
fn tell(line: std::fmt::Arguments<'_>) {
    let line = line.to_string();
    let line = escape_except(&line, &['\n', '\t']);
    drop(writeln!(std::io::stdout(), "{line}"));
}

/// `1 row`, `2 rows`.
fn rows(count: u64) -> String {
    format!("{count} row{}", if count == 1 { "" } else { "s" })
}

/// Reads a script of the shell, and a line of it as a command.
#[cfg(feature = "fuzzing")]
pub fn fuzz_script(bytes: &[u8]) {
    script_file::assert_pieces_do_not_matter(bytes);
    shell::words::assert_read_again(&String::from_utf8_lossy(bytes));
}

/// Reads a response as `ringlite watch` does.
#[cfg(feature = "fuzzing")]
pub fn fuzz_events(mut bytes: &[u8]) {
    while let Ok(Some(_)) = watch::Event::read(&mut bytes) {}
}

/// Reads a file as an import does.
#[cfg(feature = "fuzzing")]
pub fn fuzz_import(bytes: &[u8]) {
    import::assert_all_or_nothing(bytes);
}

#[cfg(test)]
mod tests;

//! `ringlite serve`: runs a node in the foreground.

use std::error::Error;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlite_embedded::NodeBuilder;
use ringlite_log::set_aside;
use ringlite_node::startup::settings::{CONFIG_VARIABLE, DATA_DEFAULT, reject_unknown_variables};
use ringlite_node::startup::{NodeError, NodeSettings};
use rustix::process::{self, Resource, Rlimit, Signal, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::options::Options;
use super::webhook::Webhook;
use super::{LOCAL_ADDRESS, allocators, logging, user};

/// Run a node: standalone, or in a cluster that it bootstraps, joins or discovers
///
/// Each option is also an environment variable and a key of the configuration file: --wal-size
/// overrides RINGLITE_WAL_SIZE, which overrides wal-size in the file. DIR is RINGLITE_DATA and
/// data. Write sizes like 64MiB or 512KiB, and times like 30s or 250ms.
#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// Read settings from a TOML file [env: RINGLITE_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Stop when the parent process exits
    #[arg(long, hide = true)]
    stop_with_parent: bool,
    #[command(flatten)]
    options: Options<false>,
}

impl ServeArgs {
    /// Applies the file, the variables and the options, each overriding the previous.
    pub(super) fn load(
        &self,
        settings: &mut NodeSettings,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<(), NodeError> {
        let named = || variable(CONFIG_VARIABLE).map(PathBuf::from);
        let file = match self.config.clone().or_else(named) {
            None => Ok(()),
            Some(path) if path.as_os_str().is_empty() => Err(NodeError::Settings {
                what: format!("{CONFIG_VARIABLE} is empty: give it a value, or unset it"),
            }),
            Some(path) => settings.load_file(&path),
        };
        file.and(self.options.apply(settings, variable))
    }
}

/// Runs a node until it receives a stop signal or fails.
pub(crate) fn run(args: &ServeArgs) -> Result<(), Box<dyn Error>> {
    let mut settings = NodeSettings::new(Path::new(""));
    let loaded = args.load(&mut settings, |name| std::env::var_os(name));
    logging::init(&settings);
    reject_unknown_variables(std::env::vars_os()).and(loaded)?;
    settings.listen = settings.listen_address();
    if settings.data.as_os_str().is_empty() {
        settings.data = DATA_DEFAULT.into();
        settings.listen.get_or_insert(LOCAL_ADDRESS.to_owned());
    }
    if settings.listen.is_none() {
        let message = "no listen address: set --listen HOST:PORT, such as --listen 127.0.0.1:9001";
        return Err(message.into());
    }
    if args.stop_with_parent {
        process::set_parent_process_death_signal(Some(Signal::TERM))
            .map_err(|error| format!("cannot watch the parent process: {error}"))?;
    }
    raise_descriptor_limit();
    ringlite_runtime::machine::priority::raise();
    // Before the node starts its threads, so that no signal triggers the default action.
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])
        .map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let (data, webhook) = (settings.data.clone(), Webhook::new(&settings.webhook)?);
    allocators::allow_trimming();
    if settings.shard.memory_bytes.is_some() {
        allocators::return_memory_promptly();
    }
    let node = NodeBuilder::from_settings(settings).start()?;
    if let Some(address) = node.listens_at() {
        info!("listening on {address}");
    }
    let (running, router) = node.internals();
    if let Err(error) = ringlite_http::serve(running, router) {
        warn!("cannot serve HTTP: {error}");
    }
    if let Some(webhook) = webhook {
        webhook.start(Arc::clone(node.internals().1))?;
    }
    let (stop, is_stopping) = (node.stopper(), Arc::new(AtomicBool::new(false)));
    let is_signalled = Arc::clone(&is_stopping);
    std::thread::spawn(move || {
        for signal in signals.forever() {
            if signal == SIGHUP {
                info!("SIGHUP is ignored: certificates are reloaded automatically");
            } else {
                info!("stopping");
                is_signalled.store(true, Relaxed);
                return stop();
            }
        }
    });
    user::apply_admin_reset(&node, &data);
    match node.wait() {
        Err(_) if set_aside::needs_restart(&data) && !is_stopping.load(Relaxed) => Err(restart()),
        ended => Ok(ended?),
    }
}

/// Replaces this process with a new start of the same command. Returns only if that fails.
fn restart() -> Box<dyn Error> {
    let arguments = std::env::args_os().skip(1);
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    format!("cannot restart to join the other cluster: {error}; start the node again").into()
}

/// Raises the soft limit to the hard limit, since each client takes a file descriptor.
fn raise_descriptor_limit() {
    let limits = getrlimit(Resource::Nofile);
    let allowed = Rlimit {
        current: limits.maximum,
        ..limits
    };
    if let Err(error) = setrlimit(Resource::Nofile, allowed) {
        warn!("cannot raise the file descriptor limit: {error}");
    }
}

//! The options that select the server binaries of `links` and `tails`.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::about::{About, AboutSystem, Missing};
use crate::error::MeasureError;
use crate::systems::Server;

/// The name of the Ringlite binary under test.
pub(crate) const RINGLITE: &str = "ringlite";
/// The name of the Ringlite binary that it is compared with.
pub(crate) const BASELINE: &str = "baseline";
pub(crate) const RQLITE: &str = "rqlite";

/// The binaries to compare.
#[derive(Debug, Args)]
pub(crate) struct ServerOptions {
    /// The Ringlite binary under test [default: the version built into this benchmark]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// A second Ringlite binary to compare with
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// The baseline's name in tables and charts [default: baseline]
    #[arg(long, value_name = "TEXT", requires = "baseline")]
    baseline_label: Option<String>,
    /// Options for `serve` of both Ringlite binaries, separated by spaces
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    node_options: Option<String>,
    /// Omit rqlite even if it is installed
    #[arg(long)]
    no_rqlite: bool,
    /// Where to look for the binaries of other systems before PATH
    #[arg(long, value_name = "DIR")]
    peers: Option<PathBuf>,
}

impl ServerOptions {
    /// The systems to measure, by name. Records them in `about`.
    pub(crate) fn select(
        &self,
        with_etcd: bool,
        about: &mut About,
    ) -> Result<Vec<(&'static str, Server)>, MeasureError> {
        let ringlite = |program: &Path| {
            let words = self
                .node_options
                .iter()
                .flat_map(|words| words.split_whitespace());
            Server::Ringlite(program.to_owned(), words.map(str::to_owned).collect())
        };
        let built_in = std::env::current_exe().map_err(MeasureError::Processes)?;
        let program = self.program.as_deref().unwrap_or(&built_in);
        let mut servers = vec![(RINGLITE, Some("Ringlite".to_owned()), ringlite(program))];
        if let Some(baseline) = &self.baseline {
            servers.push((BASELINE, self.baseline_label.clone(), ringlite(baseline)));
        }
        let peers = self.peers.as_deref();
        let others = [
            (!self.no_rqlite).then(|| (RQLITE, "rqlited", Server::find_rqlite(peers))),
            with_etcd.then(|| ("etcd", "etcd", Server::find_etcd(peers))),
        ];
        for (system, program, found) in others.into_iter().flatten() {
            match found {
                Some(server) => servers.push((system, None, server)),
                None => about.missing.push(Missing {
                    system: system.to_owned(),
                    why: format!("{program} is not installed"),
                }),
            }
        }
        let described = servers.into_iter().map(|(system, label, server)| {
            let version = server.version().ok_or_else(|| {
                let program = server.program().display();
                MeasureError::Options(format!(
                    "cannot run {program}; check its path and permissions"
                ))
            })?;
            about.systems.push(AboutSystem {
                system: system.to_owned(),
                version,
                settings: server.settings(),
                label,
            });
            Ok((system, server))
        });
        described.collect()
    }
}

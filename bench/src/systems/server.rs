//! The binary of a replicated system, and the arguments of its nodes.

use std::path::{Path, PathBuf};

use crate::process;
use crate::systems::{dqlite, etcd, rqlite, served};

/// A server binary.
#[derive(Clone, Debug)]
pub(crate) enum Server {
    /// A Ringlite binary, with additional options for `serve`.
    Ringlite(PathBuf, Vec<String>),
    /// An `rqlited` binary.
    Rqlite(PathBuf),
    /// An `etcd` binary.
    Etcd(PathBuf),
    /// A `dqlite-demo` binary.
    Dqlite(PathBuf),
}

impl Server {
    /// rqlite, if it is installed.
    pub(crate) fn find_rqlite(peers: Option<&Path>) -> Option<Self> {
        process::find(rqlite::PROGRAM, peers).map(Self::Rqlite)
    }

    /// etcd, if it is installed.
    pub(crate) fn find_etcd(peers: Option<&Path>) -> Option<Self> {
        process::find(etcd::PROGRAM, peers).map(Self::Etcd)
    }

    /// The path of the binary.
    pub(crate) fn program(&self) -> &Path {
        let (Self::Ringlite(program, _)
        | Self::Rqlite(program)
        | Self::Etcd(program)
        | Self::Dqlite(program)) = self;
        program
    }

    /// The version that the binary reports. `None` if it does not run.
    pub(crate) fn version(&self) -> Option<String> {
        let option = match self {
            Self::Ringlite(..) | Self::Etcd(_) => "--version",
            Self::Rqlite(_) => "-version",
            Self::Dqlite(program) => return dqlite::version(program),
        };
        process::first_line(self.program(), &[option])
    }

    /// Its configuration, for the report.
    pub(crate) fn settings(&self) -> String {
        match self {
            Self::Ringlite(_, options) if options.is_empty() => served::SETTINGS.to_owned(),
            Self::Ringlite(_, options) => options.join(" "),
            Self::Rqlite(_) => rqlite::SETTINGS.to_owned(),
            Self::Etcd(_) => etcd::SETTINGS.to_owned(),
            Self::Dqlite(_) => dqlite::SETTINGS.to_owned(),
        }
    }

    /// The arguments of node `id`, given the client and peer addresses of all nodes. Ringlite and
    /// dqlite use the client address for both.
    pub(crate) fn arguments(
        &self,
        directory: &Path,
        clients: &[String],
        peers: &[String],
        id: usize,
    ) -> Vec<String> {
        match self {
            Self::Ringlite(_, options) => {
                [served::arguments(directory, clients, id), options.clone()].concat()
            }
            Self::Rqlite(_) => rqlite::arguments(directory, clients, peers, id),
            Self::Etcd(_) => etcd::arguments(directory, clients, peers, id),
            Self::Dqlite(_) => dqlite::arguments(directory, clients, peers, id),
        }
    }
}

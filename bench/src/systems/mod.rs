//! The systems that are measured, and how they are started and stopped.

mod dqlite;
mod dqlite_wire;
mod embedded;
mod etcd;
mod external;
mod grpc;
mod hiqlite;
mod hrana;
mod http;
mod linked;
mod remote;
mod rqlite;
mod secured;
mod served;
mod server;
mod sqlite;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use etcd::Etcd;
pub(crate) use external::{ExternalLoads, LOADS_PROGRAM};
pub(crate) use linked::LinkedCluster;
pub(crate) use remote::{Remote, Replicated};
use ringlite_types::statistics::StageTimes;
pub(crate) use rqlite::{BlockingClient, MARKER_TABLE, Rqlite};
use rustix::process::Signal;
pub(crate) use secured::CERTIFICATES;
pub(crate) use served::SERVE;
pub(crate) use server::Server;
pub(crate) use sqlite::build_file;

use self::dqlite_wire::Connection;
use self::hrana::Hrana;
use crate::error::{LoadError, MeasureError};
use crate::load::Load;
use crate::network::Network;
use crate::outcome::Outcome;
use crate::process;
use crate::workload::Workload;

/// A system that runs.
pub(crate) trait System {
    /// Creates and fills the tables of `workloads`, and so many others.
    fn prepare(&mut self, workloads: &[Workload], tables: usize) -> Result<(), MeasureError>;

    /// Loads it for `length`, after a warm-up.
    fn load(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError>;

    /// The processes of its nodes.
    fn processes(&self) -> Vec<u32>;

    /// The leader's process, if it is known. That of an embedded leader also generates the load.
    fn leader_process(&mut self) -> Result<Option<u32>, MeasureError> {
        Ok(None)
    }

    /// The address at which the leader accepts clients.
    fn leader_address(&mut self) -> Result<SocketAddr, MeasureError> {
        Err(LoadError::Unsupported.into())
    }

    /// Verifies what its loads have left in the database.
    fn check(&mut self) -> Result<(), MeasureError> {
        Ok(())
    }

    /// Sends the leader a signal, and returns the time until a write is acknowledged again. The
    /// system is unusable afterwards.
    fn fail_over(&mut self, _: Signal) -> Result<Duration, MeasureError> {
        Err(LoadError::Unsupported.into())
    }

    /// How long the stages of commits have taken since it was started; nothing from systems that
    /// do not tell.
    fn stages(&self) -> Result<Vec<StageTimes>, MeasureError> {
        Ok(Vec::new())
    }
}

/// A system and how many nodes of it run where.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SQLite in this process, which forces each commit to the disk.
    SqliteFull,
    /// SQLite in this process, which may lose the last commits with the power.
    SqliteNormal,
    /// Ringlite in this process: alone, or as the leader of three nodes.
    Embedded { nodes: usize },
    /// Three nodes of Ringlite, one of them in this process, which answers reads under a lease.
    EmbeddedLeased,
    /// Three nodes of Ringlite. All tasks share one handle of the node in this process, which leads
    /// or follows.
    SharedHandle { leads: bool },
    /// Ringlite's nodes as processes, and clients over TCP.
    Served { nodes: usize },
    /// Three nodes of Ringlite whose leader answers reads under a lease.
    Leased,
    /// Three nodes of Ringlite with TLS.
    Secured,
    /// Three nodes of Ringlite, whose clients speak HTTP as those of rqlite do.
    OverHttp,
    /// Three nodes of Ringlite, whose clients speak Hrana.
    OverHrana,
    /// Three nodes of Ringlite with the continuous backup, into a directory on their disk.
    BackedUp,
    /// Three nodes of Ringlite that capture the changes of all tables.
    Captured,
    /// Three nodes of dqlite.
    Dqlite,
    /// Three nodes of rqlite.
    Rqlite,
    /// Three nodes of etcd.
    Etcd,
    /// Three nodes of hiqlite, the load in the leader's process.
    Hiqlite,
}

/// Whether a system can be measured here.
#[derive(Clone, Debug)]
pub(crate) enum Presence {
    /// It is there in this version, with these settings.
    Here {
        version: String,
        settings: &'static str,
    },
    /// It is not installed: what was looked for.
    Missing(String),
}

impl Kind {
    /// All of them.
    pub(crate) const ALL: [Self; 19] = [
        Self::SqliteFull,
        Self::SqliteNormal,
        Self::Embedded { nodes: 1 },
        Self::Embedded { nodes: 3 },
        Self::EmbeddedLeased,
        Self::SharedHandle { leads: true },
        Self::SharedHandle { leads: false },
        Self::Served { nodes: 1 },
        Self::Served { nodes: 3 },
        Self::Leased,
        Self::Secured,
        Self::OverHttp,
        Self::OverHrana,
        Self::BackedUp,
        Self::Captured,
        Self::Dqlite,
        Self::Rqlite,
        Self::Etcd,
        Self::Hiqlite,
    ];

    /// What it is called in options and results.
    pub(crate) fn system(self) -> &'static str {
        match self {
            Self::SqliteFull => "sqlite-full",
            Self::SqliteNormal => "sqlite-normal",
            Self::Embedded { .. } | Self::Served { .. } => "ringlite",
            Self::EmbeddedLeased | Self::Leased => "ringlite-lease",
            Self::SharedHandle { leads: true } => "ringlite-shared",
            Self::SharedHandle { leads: false } => "ringlite-follower",
            Self::Secured => "ringlite-tls",
            Self::OverHttp => "ringlite-http",
            Self::OverHrana => "ringlite-hrana",
            Self::BackedUp => "ringlite-backup",
            Self::Captured => "ringlite-capture",
            Self::Dqlite => "dqlite",
            Self::Rqlite => "rqlite",
            Self::Etcd => "etcd",
            Self::Hiqlite => "hiqlite",
        }
    }

    /// How many nodes it has.
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::SqliteFull | Self::SqliteNormal => 1,
            Self::Embedded { nodes } | Self::Served { nodes } => nodes,
            _ => 3,
        }
    }

    /// How the load gets to it.
    pub(crate) fn transport(self) -> &'static str {
        match self {
            Self::SqliteFull
            | Self::SqliteNormal
            | Self::Embedded { .. }
            | Self::EmbeddedLeased
            | Self::SharedHandle { .. }
            | Self::Hiqlite => "embedded",
            Self::Served { .. }
            | Self::Leased
            | Self::Secured
            | Self::BackedUp
            | Self::Captured
            | Self::Dqlite => "tcp",
            Self::OverHttp | Self::OverHrana | Self::Rqlite => "http",
            Self::Etcd => "grpc",
        }
    }

    /// Whether it is compared with, rather than the product or the limit.
    pub(crate) fn is_peer(self) -> bool {
        matches!(
            self,
            Self::Dqlite | Self::Rqlite | Self::Etcd | Self::Hiqlite
        )
    }

    /// Whether it is there only if it is asked for, and then in turns with three nodes of Ringlite
    /// as they are.
    pub(crate) fn is_variant(self) -> bool {
        matches!(
            self,
            Self::Secured
                | Self::OverHttp
                | Self::OverHrana
                | Self::SharedHandle { .. }
                | Self::BackedUp
                | Self::Captured
        )
    }

    /// Whether it has what the workload asks for, and differs from the others there.
    pub(crate) fn can(self, workload: Workload) -> bool {
        match self {
            Self::Served { .. } | Self::Dqlite if workload.is_external() => true,
            Self::OverHttp | Self::Rqlite | Self::Etcd if workload.is_external() => {
                workload != Workload::Tpcc
            }
            _ if workload.is_external() => false,
            _ if workload.is_for_followers() => self.transport() == "http",
            Self::SqliteFull | Self::SqliteNormal | Self::Embedded { .. } => true,
            Self::SharedHandle { .. } => !embedded::blocks(workload),
            Self::EmbeddedLeased => workload.only_reads(),
            _ if workload.is_for_programs() => false,
            Self::Etcd | Self::Hiqlite if workload == Workload::InsertReturning => false,
            Self::Etcd => {
                ![Workload::NewOrder, Workload::Indexed, Workload::ReadRows].contains(&workload)
            }
            Self::Leased => workload == Workload::Read,
            _ => true,
        }
    }

    /// Whether its nodes can run on a private network.
    pub(crate) fn can_be_delayed(self) -> bool {
        self.nodes() == 3 && self.transport() != "embedded" && self != Self::Secured
    }

    /// The form in which its failover is measured. A program outlives only another node's leader.
    pub(crate) fn for_failover(self) -> Self {
        match self {
            Self::Embedded { .. } => Self::SharedHandle { leads: false },
            _ => self,
        }
    }

    /// The program that a peer is.
    fn program(self) -> Option<&'static str> {
        match self {
            Self::Dqlite => Some(dqlite::PROGRAM),
            Self::Rqlite => Some(rqlite::PROGRAM),
            Self::Etcd => Some(etcd::PROGRAM),
            Self::Hiqlite => Some(hiqlite::PROGRAM),
            _ => None,
        }
    }

    /// Whether it is there, looking first in `peers` for a peer.
    pub(crate) fn presence(self, peers: Option<&Path>) -> Presence {
        let settings = match self {
            Self::SqliteFull => sqlite::SETTINGS_FULL,
            Self::SqliteNormal => sqlite::SETTINGS_NORMAL,
            Self::Embedded { .. }
            | Self::SharedHandle { .. }
            | Self::Served { .. }
            | Self::OverHttp
            | Self::OverHrana => served::SETTINGS,
            Self::EmbeddedLeased | Self::Leased => served::SETTINGS_LEASED,
            Self::Secured => secured::SETTINGS,
            Self::BackedUp => served::SETTINGS_BACKED_UP,
            Self::Captured => served::CAPTURE,
            Self::Dqlite => dqlite::SETTINGS,
            Self::Rqlite => rqlite::SETTINGS,
            Self::Etcd => etcd::SETTINGS,
            Self::Hiqlite => hiqlite::SETTINGS,
        };
        let Some(program) = self.program() else {
            let version = match self {
                Self::SqliteFull | Self::SqliteNormal => rusqlite::version().to_owned(),
                _ => ringlite_node::version::build().to_string(),
            };
            return Presence::Here { version, settings };
        };
        let Some(path) = process::find(program, peers) else {
            return Presence::Missing(format!("{program} is not installed"));
        };
        let version = match self {
            Self::Dqlite => dqlite::version(&path),
            Self::Rqlite => process::first_line(&path, &["-version"]),
            _ => process::first_line(&path, &["--version"]),
        };
        Presence::Here {
            version: version.unwrap_or_else(|| "of unknown version".to_owned()),
            settings,
        }
    }

    /// Starts it with its data below `directory`, and waits until it serves. A `delay` applies
    /// between its nodes.
    pub(crate) fn start(
        self,
        directory: &Path,
        peers: Option<&Path>,
        delay: Option<Duration>,
    ) -> Result<Box<dyn System>, MeasureError> {
        let program = || -> PathBuf {
            let name = self.program().unwrap_or_default();
            process::find(name, peers).unwrap_or_else(|| name.into())
        };
        let nodes = self.nodes();
        let network = delay.map(|_| Network::new(nodes, delay)).transpose()?;
        Ok(match self {
            Self::SqliteFull => Box::new(sqlite::Sqlite::new(directory, "FULL")),
            Self::SqliteNormal => Box::new(sqlite::Sqlite::new(directory, "NORMAL")),
            Self::Embedded { .. } | Self::EmbeddedLeased | Self::SharedHandle { .. } => {
                Box::new(embedded::Embedded::start(directory, self)?)
            }
            Self::Served { .. } => {
                Box::new(served::start::<Connection>(directory, nodes, &[], network)?)
            }
            Self::Leased => {
                let options = [served::LEASE];
                Box::new(served::start::<Connection>(
                    directory, nodes, &options, network,
                )?)
            }
            Self::Secured => Box::new(secured::start(directory)?),
            Self::OverHttp => Box::new(served::start::<Rqlite>(directory, nodes, &[], network)?),
            Self::OverHrana => Box::new(served::start::<Hrana>(directory, nodes, &[], network)?),
            Self::BackedUp => Box::new(served::start_backed_up(directory, network)?),
            Self::Captured => Box::new(served::start_captured(directory, network)?),
            Self::Dqlite => Box::new(dqlite::start(program(), directory, network)?),
            Self::Rqlite => {
                let server = Server::Rqlite(program());
                Box::new(Remote::<Rqlite>::start(&server, directory, nodes, network)?)
            }
            Self::Etcd => {
                let server = Server::Etcd(program());
                Box::new(Remote::<Etcd>::start(&server, directory, nodes, network)?)
            }
            Self::Hiqlite => Box::new(hiqlite::Hiqlite::start(&program(), directory)?),
        })
    }
}

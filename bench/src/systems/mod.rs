//! The measured systems: what each supports, and how it is started.

mod dqlite;
mod dqlite_wire;
mod embedded;
mod etcd;
mod grpc;
mod hiqlite;
mod hrana;
mod http;
mod postgres;
mod remote;
mod rqlite;
mod served;
mod site;
mod sqlite;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

pub(crate) use self::site::{NODES, Site};
use crate::case::{Condition, Scenario};
use crate::generator::{Load, Outcome};
use crate::process::{find, output_of};
use crate::workload::{Operation, Workload};

/// A started system. Dropping it ends its nodes.
pub(crate) trait System {
    /// Runs operations one after the other.
    fn execute(&mut self, operations: Vec<Operation>) -> Result<()>;

    /// Runs the operations that create and fill the tables.
    fn prepare(&mut self, operations: Vec<Operation>) -> Result<()> {
        self.execute(operations)
    }

    /// `distance` is added to each round trip of a client.
    fn load(&mut self, load: Load, distance: Duration) -> Result<Outcome>;

    /// The process of each node, if a node has only one.
    fn processes(&self) -> Vec<u32>;

    fn leader(&mut self) -> Result<Leader> {
        bail!("the system has no server")
    }

    /// Sends the leader a signal, and returns the time until a write is acknowledged again.
    fn fail_over(&mut self, _: Signal) -> Result<Duration> {
        bail!("the system has no failover")
    }
}

pub(crate) struct Leader {
    pub(crate) address: SocketAddr,
    pub(crate) process: u32,
}

/// `bench/README.md` describes each. Tables list them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    RingliteTcp,
    RingliteLease,
    RingliteTls,
    RingliteBackup,
    RingliteCapture,
    Postgres,
    Dqlite,
    Etcd,
    RingliteHttp,
    RingliteHrana,
    Rqlite,
    RingliteEmbedded,
    RingliteFollower,
    Hiqlite,
    RingliteSingle,
    Sqlite,
}

impl Kind {
    /// The other systems, in the order of the headlines.
    pub(crate) const PEERS: [Self; 6] = [
        Self::Postgres,
        Self::Rqlite,
        Self::Dqlite,
        Self::Hiqlite,
        Self::Etcd,
        Self::Sqlite,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::RingliteTcp => "Ringlite, TCP",
            Self::RingliteLease => "Ringlite, TCP, with a lease",
            Self::RingliteTls => "Ringlite, TCP, with TLS",
            Self::RingliteBackup => "Ringlite, TCP, with the backup",
            Self::RingliteCapture => "Ringlite, TCP, with change capture",
            Self::RingliteHttp => "Ringlite, HTTP",
            Self::RingliteHrana => "Ringlite, Hrana",
            Self::RingliteEmbedded => "Ringlite, embedded in the leader",
            Self::RingliteFollower => "Ringlite, embedded in a follower",
            Self::RingliteSingle => "Ringlite, one embedded node",
            Self::Postgres => "PostgreSQL",
            Self::Dqlite => "dqlite",
            Self::Etcd => "etcd",
            Self::Rqlite => "rqlite",
            Self::Hiqlite => "hiqlite",
            Self::Sqlite => "SQLite",
        }
    }

    pub(crate) fn is_ringlite(self) -> bool {
        !Self::PEERS.contains(&self)
    }

    pub(crate) fn is_ringlite_server(self) -> bool {
        self.is_ringlite() && !self.is_embedded()
    }

    /// Whether its clients run in the process of a node.
    fn is_embedded(self) -> bool {
        use Kind::{Hiqlite, RingliteEmbedded, RingliteFollower, RingliteSingle, Sqlite};
        [
            RingliteEmbedded,
            RingliteFollower,
            RingliteSingle,
            Hiqlite,
            Sqlite,
        ]
        .contains(&self)
    }

    /// The form of Ringlite that an application would use in place of this system.
    pub(crate) fn counterpart(self, workload: Workload) -> Self {
        match (self, workload) {
            // The process of an embedded node also contains the benchmark.
            (_, Workload::Idle) => Self::RingliteTcp,
            // In dqlite's protocol, a request with several statements cannot return rows.
            (Self::Rqlite, _) | (Self::Postgres, Workload::Pgbench) => Self::RingliteHttp,
            (Self::Hiqlite, Workload::KillLeader | Workload::FreezeLeader) => {
                Self::RingliteFollower
            }
            (Self::Hiqlite, _) => Self::RingliteEmbedded,
            (Self::Sqlite, _) => Self::RingliteSingle,
            _ => Self::RingliteTcp,
        }
    }

    pub(crate) fn supports(self, scenario: Scenario) -> bool {
        use Kind::*;
        use Workload::*;
        let is_http = matches!(self, RingliteHttp | RingliteHrana | Rqlite);
        let is_tcp = !is_http && !self.is_embedded() && self != Etcd;
        let has_workload = match scenario.workload {
            Append | Read => true,
            AppendFollower | ReadFollower => is_http,
            AppendReturning => !matches!(self, Etcd | Hiqlite),
            Pgbench => is_http || self == Postgres || self.is_embedded() && self != Hiqlite,
            PgbenchInteractive => is_tcp,
            Tpcc => matches!(self, RingliteTcp | Dqlite),
            YcsbA | YcsbB | YcsbC | YcsbF => {
                matches!(self, RingliteTcp | Dqlite | RingliteHttp | Rqlite | Etcd)
            }
            Idle => self == Hiqlite || !self.is_embedded() && self != Postgres,
            KillLeader | FreezeLeader => {
                !matches!(self, Postgres | RingliteEmbedded | RingliteSingle | Sqlite)
            }
            Indexed | IndexedDeletes | Bulk | ReadRows | Mix | NewOrder | UpdateMany => {
                self != Etcd
            }
        };
        let is_external = scenario.workload.tables().are_external();
        has_workload
            && match scenario.condition {
                None => true,
                Some(Condition::Rate(_)) => !is_external,
                Some(Condition::DistanceUs(_)) => {
                    !is_external
                        && !self.is_embedded()
                        && (self, scenario.workload) != (Dqlite, NewOrder)
                }
                // The certificate is for loopback.
                Some(_) => !self.is_embedded() && self != RingliteTls,
            }
    }

    /// The binary of its nodes.
    pub(crate) fn program(self) -> Result<PathBuf> {
        match self {
            Self::Postgres => find("postgres"),
            Self::Dqlite => find("dqlite-demo"),
            Self::Etcd => find("etcd"),
            Self::Rqlite => find("rqlited"),
            Self::Hiqlite => find("ringlite-bench-hiqlite"),
            _ => Ok(std::env::current_exe()?),
        }
    }

    /// The version of another system. A file `PROGRAM.version` next to its binary overrides it.
    pub(crate) fn version(self) -> Result<String> {
        let program = self.program()?;
        let text = match (
            self,
            std::fs::read_to_string(program.with_extension("version")),
        ) {
            (_, Ok(text)) => text,
            (Self::Sqlite, _) => rusqlite::version().to_owned(),
            // Its demo does not report one.
            (Self::Dqlite, _) => {
                output_of(Command::new("dpkg-query").args(["-Wf", "${Version}", "libdqlite0"]))?
            }
            _ => output_of(Command::new(program).arg("--version"))?,
        };
        let line = text.lines().next().unwrap_or_default();
        Ok(line
            .trim_start_matches(|it: char| !it.is_ascii_digit())
            .to_owned())
    }

    /// Starts it, and waits until it serves clients.
    pub(crate) fn start(self, site: &Site<'_>) -> Result<Box<dyn System>> {
        Ok(match self {
            Self::RingliteEmbedded | Self::RingliteFollower | Self::RingliteSingle => {
                Box::new(embedded::start(self, site)?)
            }
            Self::Postgres => Box::new(postgres::start(site)?),
            Self::Dqlite => Box::new(dqlite::start(site)?),
            Self::Etcd => Box::new(etcd::start(site)?),
            Self::Rqlite => Box::new(rqlite::start(site)?),
            Self::Hiqlite => Box::new(hiqlite::start(site)?),
            Self::Sqlite => Box::new(sqlite::start(site)),
            _ => served::start(self, site)?,
        })
    }
}

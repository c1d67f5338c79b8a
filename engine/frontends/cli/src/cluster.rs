//! `ringlite cluster`: status, membership changes, and creating and dropping databases.

use std::io::{self, IsTerminal as _, Read as _, Write};
use std::time::Duration;

use ringlite_protocol::DatabaseEntry;
use ringlite_wire::{Client, ClientError, ClientOptions, DatabaseDigest};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, tee};

use super::members::{self, Change, RoleArgument};
use super::output::{Format, print_json, print_object_table, print_table};
use super::status;
use super::{ADDRESS_ARGUMENT, Nodes, default_to_local_node, tls};

/// How long an answer may take that somebody pipes into the command.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Show cluster status, change membership, and create and drop databases
///
/// Output is tables on a terminal, and JSON otherwise.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// The subcommand
    #[command(subcommand)]
    command: ClusterCommand,
}

/// The node to query, and the output format.
#[derive(Clone, Debug, clap::Args)]
struct Asked {
    /// Address of the node to query; it need not be the leader
    #[arg(id = ADDRESS_ARGUMENT, value_name = "ADDR", value_parser = super::address_list)]
    address: String,
    /// Print JSON even on a terminal
    #[arg(long)]
    json: bool,
}

/// A query for one node, or a change for the leader.
#[derive(Clone, Debug, clap::Subcommand)]
enum ClusterCommand {
    /// Show the cluster's health, its members and the state of a node
    ///
    /// Of several addresses, separated by commas, it queries the first that responds. The exit
    /// status is then 0, even if the cluster is unhealthy. The JSON has more details.
    #[command(mut_args(default_to_local_node))]
    Status {
        #[command(flatten)]
        asked: Asked,
    },
    /// List a node's databases with their sizes in bytes
    #[command(mut_args(default_to_local_node))]
    Databases {
        #[command(flatten)]
        asked: Asked,
    },
    /// Print a checksum of a node's copy of a database, to compare replicas
    Digest {
        #[command(flatten)]
        asked: Asked,
        /// The database name
        #[arg(value_name = "DB")]
        database: String,
        /// Wait until the node has applied the log up to this index
        #[arg(long, value_name = "N", default_value_t = 0)]
        index: u64,
    },
    /// Create an empty database
    ///
    /// Databases are also created automatically on first use, with a page size of 4096 bytes.
    Create {
        #[command(flatten)]
        nodes: Nodes,
        /// The database name
        #[arg(value_name = "DB")]
        database: String,
        /// Page size in bytes: a power of two from 512 to 65536
        #[arg(long, value_name = "N", default_value_t = 4096)]
        page_size: u32,
    },
    /// Delete a database and all its data on all nodes
    Drop {
        #[command(flatten)]
        nodes: Nodes,
        /// The database name
        #[arg(value_name = "DB")]
        database: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Cancel and roll back a database's current write transaction, or cancel one statement
    ///
    /// `ringlite cluster status` lists running statements and long-running transactions.
    Cancel {
        #[command(flatten)]
        nodes: Nodes,
        /// The database name
        #[arg(value_name = "DB", required_unless_present = "statement")]
        database: Option<String>,
        /// Cancel the statement or lock holder with this id instead, on any node
        #[arg(long, value_name = "ID", conflicts_with = "database")]
        statement: Option<u64>,
    },
    /// Add a member before its node is started
    ///
    /// A node that is started with --join adds itself, and does not need this.
    Add {
        #[command(flatten)]
        nodes: Nodes,
        /// The new node's advertised address
        #[arg(value_name = "HOST:PORT")]
        address: String,
        /// The new node's id [default: assigned by the leader]
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        id: u64,
    },
    /// Assign a role to a member, or return it to automatic assignment
    ///
    /// The role persists across leader changes. The leader maintains the target numbers of voters
    /// and standbys, and demotes another member if there are too many.
    Assign {
        #[command(flatten)]
        nodes: Nodes,
        /// The member's id or address
        #[arg(value_name = "MEMBER")]
        member: String,
        /// The new role
        #[arg(value_enum)]
        role: RoleArgument,
    },
    /// Remove a member permanently; its node stops serving requests
    Remove {
        #[command(flatten)]
        nodes: Nodes,
        /// The member's id or address
        #[arg(value_name = "MEMBER")]
        member: String,
    },
    /// Transfer leadership to another voter
    Transfer {
        #[command(flatten)]
        nodes: Nodes,
        /// The new leader's id or address [default: an up-to-date voter with the highest priority]
        #[arg(value_name = "MEMBER")]
        to: Option<String>,
    },
}

/// Why a question has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    /// The node does not answer, or not with what was asked for.
    #[error("{0}")]
    Client(#[from] ClientError),
    /// No member has this id or address.
    #[error("no member has the id or address {name:?}; the members are {members}")]
    NoMember {
        /// What was asked for.
        name: String,
        /// Those that there are.
        members: String,
    },
    /// No member runs a statement with this id.
    #[error("no statement with the id {0} is running: `ringlite cluster status` lists the ids")]
    NoStatement(u64),
    /// The command is about one node's copy of the data.
    #[error("this command describes one node: give one address instead of a list")]
    SeveralNodes,
    /// The user has not confirmed the drop.
    #[error("{0:?} was not dropped")]
    NotConfirmed(String),
    /// The answer cannot be printed.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

/// Asks the node and prints the answer, or has the leader make the change.
///
/// # Errors
/// Those of the connection and of the output. The caller prints it.
pub(crate) fn run(args: ClusterArgs) -> Result<(), ClusterError> {
    let out = &mut io::stdout().lock();
    match args.command {
        ClusterCommand::Status { asked } => {
            let status = status::collect(&asked.address)?;
            printed(status::print_status(out, &status, asked.format()))
        }
        ClusterCommand::Databases { asked } => {
            let databases = asked.connect()?.databases()?;
            printed(print_databases(out, &databases, asked.format()))
        }
        ClusterCommand::Digest {
            asked,
            database,
            index,
        } => {
            let digest = asked.connect()?.digest(&database, index)?;
            let answer = digest_object(&database, &digest);
            printed(print(out, &answer, asked.format()))
        }
        ClusterCommand::Create {
            nodes,
            database,
            page_size,
        } => Ok(nodes.leader()?.create_database(&database, page_size)?),
        ClusterCommand::Drop {
            nodes,
            database,
            yes,
        } => {
            let is_refused = || {
                if io::stdin().is_terminal() {
                    confirms_drop(&database).map(|confirms| !confirms)
                } else {
                    says_no()
                }
            };
            if !yes && is_refused()? {
                return Err(ClusterError::NotConfirmed(database));
            }
            Ok(nodes.leader()?.drop_database(&database)?)
        }
        ClusterCommand::Cancel {
            nodes,
            database,
            statement,
        } => cancel(&nodes, database, statement),
        ClusterCommand::Add { nodes, address, id } => {
            members::change(&nodes, &Change::Add { address, id })
        }
        ClusterCommand::Assign {
            nodes,
            member,
            role,
        } => members::change(&nodes, &Change::Assign { member, role }),
        ClusterCommand::Remove { nodes, member } => {
            members::change(&nodes, &Change::Remove { member })
        }
        ClusterCommand::Transfer { nodes, to } => members::change(&nodes, &Change::Transfer { to }),
    }
}

fn cancel(nodes: &Nodes, database: Option<String>, id: Option<u64>) -> Result<(), ClusterError> {
    match id {
        Some(id) if status::cancel_statement(&nodes.addresses(), id)? => Ok(()),
        Some(id) => Err(ClusterError::NoStatement(id)),
        None => Ok((nodes.leader()?).stop_writer(&database.unwrap_or_default())?),
    }
}

impl Asked {
    fn connect(&self) -> Result<Client, ClusterError> {
        if self.address.contains(',') {
            return Err(ClusterError::SeveralNodes);
        }
        Ok(tls::connect_to(&self.address, ClientOptions::default())?)
    }

    fn format(&self) -> Format {
        if self.json {
            Format::Json
        } else {
            Format::of_stdout()
        }
    }
}

/// That nobody reads the answer any more is no error.
fn printed(result: io::Result<()>) -> Result<(), ClusterError> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

fn confirms_drop(database: &str) -> io::Result<bool> {
    eprint!("Drop {database:?} and all its data, on all nodes? Type its name: ");
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == database)
}

/// Whether somebody has piped a "no". Nothing is taken out of the pipe: it may hold what a script
/// around this has still to read.
fn says_no() -> io::Result<bool> {
    let stdin = io::stdin();
    let kind = FileType::from_raw_mode(fstat(&stdin)?.st_mode);
    if !kind.is_fifo() {
        return Ok(false);
    }
    let time = Timespec::try_from(ANSWER_TIME_MAX).map_err(io::Error::other)?;
    poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&time))?;
    let (mut copy, end) = io::pipe()?;
    let mut answer = [0; 8];
    let bytes = match tee(&stdin, &end, answer.len(), SpliceFlags::NONBLOCK) {
        Ok(0) | Err(Errno::AGAIN) => return Ok(false),
        copied => copied?,
    };
    copy.read_exact(&mut answer[..bytes])?;
    let line = String::from_utf8_lossy(&answer[..bytes]).to_lowercase();
    Ok(matches!(
        line.lines().next().map(str::trim),
        Some("n" | "no")
    ))
}

pub(crate) fn print_databases(
    out: &mut impl Write,
    databases: &[DatabaseEntry],
    format: Format,
) -> io::Result<()> {
    let bytes = |database: &DatabaseEntry| database.page_size * database.page_count;
    match format {
        Format::Json => {
            let objects = databases.iter().map(|database| {
                serde_json::json!({
                    "name": database.name,
                    "id": database.id,
                    "page_size": database.page_size,
                    "page_count": database.page_count,
                    "bytes": bytes(database),
                })
            });
            print_json(out, &objects.collect::<Vec<_>>().into())?;
        }
        _ => {
            let rows = databases.iter().map(|database| {
                vec![
                    database.name.clone(),
                    database.id.to_string(),
                    database.page_size.to_string(),
                    bytes(database).to_string(),
                ]
            });
            print_table(out, &["name", "id", "page size", "bytes"], rows)?;
        }
    }
    out.flush()
}

fn digest_object(database: &str, digest: &DatabaseDigest) -> serde_json::Value {
    serde_json::json!({
        "database": database,
        "applied": digest.applied,
        "page_count": digest.page_count,
        "page_size": digest.page_size,
        "digest": digest.digest,
    })
}

fn print(out: &mut impl Write, answer: &serde_json::Value, format: Format) -> io::Result<()> {
    match format {
        Format::Json => print_json(out, answer)?,
        _ => print_object_table(out, answer)?,
    }
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer() -> serde_json::Value {
        let digest = "0f".to_owned();
        let digest = DatabaseDigest {
            applied: 7,
            page_count: 2,
            page_size: 4096,
            digest,
        };
        digest_object("main.db", &digest)
    }

    #[test]
    fn a_digest_as_json_can_be_read() {
        let mut out = Vec::new();
        print(&mut out, &answer(), Format::Json).unwrap();
        let read: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(read["applied"], 7);
        assert_eq!(read["digest"], "0f");
    }

    #[test]
    fn a_digest_as_a_table_names_each_field() {
        let mut out = Vec::new();
        print(&mut out, &answer(), Format::Table).unwrap();
        let text = String::from_utf8(out).unwrap();
        for field in ["database", "main.db", "applied", "page_count", "4096", "0f"] {
            assert!(text.contains(field), "{field} in\n{text}");
        }
    }
}

//! PostgreSQL: a primary and two standbys, of which one flushes each commit before it is
//! acknowledged. Its client prepares each statement once, and uses the binary format.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use bytes::{BufMut as _, BytesMut};
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;

use rustix::process::Signal;
use smol::io::{AsyncReadExt as _, AsyncWriteExt as _};
use smol::net::TcpStream;

use super::remote::{Client, Remote, check_rows, dial};
use super::{NODES, Site, System as _};
use crate::process::{output_of, retry};
use crate::workload::{Parameter, Statement};

/// Those that differ from the defaults.
const SETTINGS: [&str; 5] = [
    "synchronous_standby_names=ANY 1 (node2, node3)",
    "shared_buffers=512MB",
    "max_wal_size=4GB",
    "max_connections=200",
    "unix_socket_directories=",
];

/// SQLite's words in the workloads, and their replacements.
const DIALECT: [(&str, &str); 5] = [
    ("?", "$"),
    ("BEGIN IMMEDIATE", "BEGIN"),
    ("INTEGER PRIMARY KEY", "BIGSERIAL PRIMARY KEY"),
    (" BLOB", " BYTEA"),
    (" WITHOUT ROWID", ""),
];

const USER: &str = "bench";
/// PostgreSQL does not run as root.
const NOBODY: u32 = 65534;
const BINARY_FORMAT: Option<i16> = Some(1);

pub(super) fn start(site: &Site<'_>) -> Result<Remote<Postgres>> {
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(site.directory, Some(NOBODY), Some(NOBODY))?;
    }
    let mut init = command(site, "initdb");
    output_of(
        init.args(["--no-locale", "--no-sync", "-U", USER])
            .arg(site.data(1)),
    )?;
    let access = "host all all samenet trust\nhost replication all samenet trust\n";
    std::fs::write(site.data(1).join("pg_hba.conf"), access)?;
    let mut nodes = Vec::new();
    for id in 1..=NODES {
        let [primary, own] = [1, id].map(|id| site.clients[id - 1]);
        if id > 1 {
            let mut copy = command(site, "pg_basebackup");
            copy.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]);
            copy.args(["-d", &format!("postgresql://{USER}@{primary}"), "-D"]);
            copy.arg(site.data(id));
            retry(|| output_of(&mut copy))?;
        }
        let mut serve = command(site, "postgres");
        serve.arg("-D").arg(site.data(id));
        serve.args(["-h", &own.ip().to_string(), "-p", &own.port().to_string()]);
        serve.arg(format!("--cluster_name=node{id}"));
        let mut node = site.spawn(id, serve.args(SETTINGS.map(|it| format!("--{it}"))))?;
        // It then ends its other processes, and frees its shared memory.
        node.end = Signal::QUIT;
        nodes.push(node);
    }
    let mut remote = Remote::new(nodes, &site.clients)?;
    let standbys = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' OFFSET 1";
    retry(|| remote.execute(vec![vec![Statement::read(standbys, Vec::new())]]))?;
    Ok(remote)
}

/// Like [`crate::process::attached`], for a program of PostgreSQL.
fn command(site: &Site<'_>, program: &str) -> Command {
    let mut command = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
        command.arg("--clear-groups");
    }
    command
        .args(["--pdeathsig", "QUIT"])
        .current_dir(site.directory);
    command.arg(site.program.with_file_name(program));
    command
}

pub(super) struct Postgres {
    stream: TcpStream,
    outgoing: BytesMut,
    received: BytesMut,
    buffer: Vec<u8>,
    /// The names of the prepared statements.
    statements: HashMap<String, String>,
}

impl Client for Postgres {
    /// As `pgbench --initialize` does.
    const AFTER_FILLING: &[&str] = &["VACUUM ANALYZE"];
    const IS_ONE_PROCESS: bool = false;

    async fn connect(address: SocketAddr) -> Result<Self> {
        let mut client = Self {
            stream: dial(address).await?,
            outgoing: BytesMut::new(),
            received: BytesMut::new(),
            buffer: vec![0; 16 << 10],
            statements: HashMap::new(),
        };
        let parameters = [("user", USER), ("database", "postgres")];
        frontend::startup_message(parameters, &mut client.outgoing)?;
        client.exchange().await?;
        Ok(client)
    }

    async fn leads(&mut self, _: SocketAddr) -> Result<bool> {
        frontend::query("SELECT 1 WHERE NOT pg_is_in_recovery()", &mut self.outgoing)?;
        Ok(self.exchange().await? > 0)
    }

    /// A pipeline with one Sync message is one transaction.
    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        for statement in statements {
            self.encode(statement)?;
        }
        frontend::sync(&mut self.outgoing);
        check_rows(statements, self.exchange().await?)
    }
}

impl Postgres {
    fn encode(
        &mut self,
        Statement {
            sql, parameters, ..
        }: &Statement,
    ) -> Result<()> {
        if !self.statements.contains_key(&**sql) {
            let name = self.statements.len().to_string();
            let translate = |sql: String, (from, to): &(&str, &str)| sql.replace(from, to);
            let translated = DIALECT.iter().fold(sql.to_string(), translate);
            // The ids of int8, float8, text and bytea in `pg_type`.
            let types = parameters.iter().map(|parameter| match parameter {
                Parameter::Integer(_) => 20,
                Parameter::Real(_) => 701,
                Parameter::Text(_) => 25,
                Parameter::Blob(_) => 17,
            });
            frontend::parse(&name, &translated, types, &mut self.outgoing)?;
            self.statements.insert(sql.to_string(), name);
        }
        let write = |parameter: &Parameter, out: &mut BytesMut| {
            match parameter {
                Parameter::Integer(integer) => out.put_i64(*integer),
                Parameter::Real(real) => out.put_f64(*real),
                Parameter::Text(text) => out.put_slice(text.as_bytes()),
                Parameter::Blob(bytes) => out.put_slice(bytes),
            }
            Ok(IsNull::No)
        };
        let (name, out) = (&self.statements[&**sql], &mut self.outgoing);
        frontend::bind(
            "",
            name,
            BINARY_FORMAT,
            parameters,
            write,
            BINARY_FORMAT,
            out,
        )
        .map_err(|_| anyhow!("the parameters are too large"))?;
        Ok(frontend::execute("", 0, out)?)
    }

    /// Sends the encoded messages, and returns the number of rows in the response.
    async fn exchange(&mut self) -> Result<usize> {
        self.stream.write_all(&self.outgoing).await?;
        self.outgoing.clear();
        let mut rows = 0;
        loop {
            match Message::parse(&mut self.received)? {
                Some(Message::ReadyForQuery(_)) => return Ok(rows),
                Some(Message::DataRow(_)) => rows += 1,
                Some(Message::ErrorResponse(error)) => {
                    let message = error.fields().find(|field| Ok(field.type_() == b'M'))?;
                    let message = message.as_ref().map_or(&[][..], |it| it.value_bytes());
                    return Err(anyhow!("{}", String::from_utf8_lossy(message)));
                }
                Some(_) => {}
                None => {
                    let bytes = self.stream.read(&mut self.buffer).await?;
                    ensure!(bytes > 0, "the server has closed the connection");
                    self.received.extend_from_slice(&self.buffer[..bytes]);
                }
            }
        }
    }
}

//! A client of dqlite's wire protocol, which is also Ringlite's protocol over TCP.

use std::collections::HashMap;
use std::net::SocketAddr;

use anyhow::{Result, bail};
use ringlite::Value;
use ringlite_protocol::{
    FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, PROTOCOL_VERSION, Request, Response,
    VFS_NAME, WireError, encode_execute, encode_execute_sql, encode_query,
};
use smol::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use smol::net::TcpStream;

use super::remote::{Client, check_rows, dial};
use crate::generator::Busy;
use crate::tables::DATABASE;
use crate::workload::{Parameter, Statement};

const SQLITE_BUSY: u64 = 5;

pub(super) trait Transport: AsyncRead + AsyncWrite + Unpin + Sized {
    async fn connect(address: SocketAddr) -> Result<Self>;
}

impl Transport for TcpStream {
    async fn connect(address: SocketAddr) -> Result<Self> {
        dial(address).await
    }
}

pub(super) struct Connection<T = TcpStream> {
    stream: BufReader<T>,
    buffer: Vec<u8>,
    /// Only a leader opens the database, so that happens with the first statement.
    is_open: bool,
    /// The ids of the prepared statements.
    statements: HashMap<String, u32>,
}

impl<T: Transport> Client for Connection<T> {
    async fn connect(address: SocketAddr) -> Result<Self> {
        let mut stream = T::connect(address).await?;
        stream.write_all(&PROTOCOL_VERSION.to_le_bytes()).await?;
        Ok(Self {
            stream: BufReader::new(stream),
            buffer: Vec::new(),
            is_open: false,
            statements: HashMap::new(),
        })
    }

    async fn leads(&mut self, own: SocketAddr) -> Result<bool> {
        let response = self.exchange(|out| Request::Leader.encode(out)).await?;
        Ok(matches!(response, Response::Server { address, .. } if address.parse() == Ok(own)))
    }

    /// A single statement is prepared once. Several go as one script, which returns no rows.
    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        if !self.is_open {
            let open = Request::Open {
                name: DATABASE.to_owned(),
                flags: 0,
                vfs: VFS_NAME.to_owned(),
            };
            self.exchange(|out| open.encode(out)).await?;
            self.is_open = true;
        }
        let parameters = statements.iter().flat_map(|it| &it.parameters);
        let values = Vec::from_iter(parameters.map(value));
        let [statement] = statements else {
            let sql = Vec::from_iter(statements.iter().map(|it| &*it.sql)).join("; ");
            let script = format!("BEGIN IMMEDIATE; {sql}; COMMIT");
            self.exchange(|out| encode_execute_sql(out, 0, &script, &values))
                .await?;
            return Ok(());
        };
        let id = self.prepare(&statement.sql).await?;
        if !statement.has_rows() {
            self.exchange(|out| encode_execute(out, 0, id, &values))
                .await?;
            return Ok(());
        }
        let mut response = self
            .exchange(|out| encode_query(out, 0, id, &values))
            .await?;
        let mut rows = 0;
        while let Response::Rows(batch) = response {
            rows += batch.rows.len();
            if batch.complete {
                break;
            }
            response = self.receive().await?;
        }
        check_rows(statements, rows)
    }
}

impl<T: Transport> Connection<T> {
    async fn prepare(&mut self, sql: &str) -> Result<u32> {
        if let Some(id) = self.statements.get(sql) {
            return Ok(*id);
        }
        let prepare = Request::Prepare {
            database: 0,
            sql: sql.to_owned(),
            with_tail: false,
        };
        match self.exchange(|out| prepare.encode(out)).await? {
            Response::Statement { id, .. } => Ok(*self.statements.entry(sql.into()).or_insert(id)),
            other => bail!("unexpected response {}", other.name()),
        }
    }

    async fn exchange(
        &mut self,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<Response> {
        self.buffer.clear();
        encode(&mut self.buffer)?;
        self.stream.write_all(&self.buffer).await?;
        self.stream.flush().await?;
        self.receive().await
    }

    async fn receive(&mut self) -> Result<Response> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let header = FrameHeader::parse(header);
        self.buffer.resize(header.body_bytes(FRAME_BYTES_MAX)?, 0);
        self.stream.read_exact(&mut self.buffer).await?;
        match Response::decode(header.kind, header.schema, &self.buffer)? {
            Response::Failure { code, .. } if code & 0xff == SQLITE_BUSY => Err(Busy.into()),
            Response::Failure { code, message } => bail!("code {code}: {message}"),
            response => Ok(response),
        }
    }
}

pub(super) fn value(parameter: &Parameter) -> Value {
    match parameter {
        Parameter::Integer(integer) => Value::Integer(*integer),
        Parameter::Real(real) => Value::Real(*real),
        Parameter::Text(text) => Value::Text(text.clone()),
        Parameter::Blob(bytes) => Value::Blob(bytes.clone()),
    }
}

//! A gRPC connection that makes one call at a time, and needs no background task.

use std::future::poll_fn;
use std::net::SocketAddr;

use anyhow::{Result, bail};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{Connection, SendRequest};
use http::{HeaderMap, Request};
use prost::Message;
use smol::net::TcpStream;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

use super::remote::dial;

/// Before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
const STATUS: &str = "grpc-status";

/// A connection that is kept open.
pub(super) struct Grpc {
    host: SocketAddr,
    requests: SendRequest<Bytes>,
    /// Transfers the bytes of all requests while it is polled.
    connection: Connection<Compat<TcpStream>>,
}

impl Grpc {
    /// Connects to `host`.
    pub(super) async fn dial(host: SocketAddr) -> Result<Self> {
        let (requests, connection) = h2::client::handshake(dial(host).await?.compat()).await?;
        Ok(Self {
            host,
            requests,
            connection,
        })
    }

    /// Calls `method`, such as `/package.Service/Name`.
    pub(super) async fn call<Response: Message + Default>(
        &mut self,
        method: &str,
        argument: &impl Message,
    ) -> Result<Response> {
        let request = Request::post(format!("http://{}{method}", self.host))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut message = BytesMut::with_capacity(PREFIX_BYTES + argument.encoded_len());
        message.put_u8(0);
        message.put_u32(u32::try_from(argument.encoded_len()).unwrap_or(u32::MAX));
        argument.encode(&mut message)?;
        let requests = &mut self.requests;
        let exchange = async {
            poll_fn(|context| requests.poll_ready(context)).await?;
            let (response, mut body) = requests.send_request(request, false)?;
            body.send_data(message.freeze(), true)?;
            let response = response.await?;
            check(response.headers())?;
            let mut incoming = response.into_body();
            let mut received = BytesMut::new();
            while let Some(chunk) = incoming.data().await {
                let chunk = chunk?;
                incoming.flow_control().release_capacity(chunk.len())?;
                received.extend_from_slice(&chunk);
            }
            if let Some(trailers) = incoming.trailers().await? {
                check(&trailers)?;
            }
            received.advance(PREFIX_BYTES.min(received.len()));
            Ok(Response::decode(received)?)
        };
        let broken = async {
            (&mut self.connection).await?;
            bail!("the server has closed the connection")
        };
        smol::future::or(exchange, broken).await
    }
}

/// The status of a call follows its response, or replaces it.
fn check(headers: &HeaderMap) -> Result<()> {
    let header = |name| {
        let value = headers.get(name);
        value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    match header(STATUS) {
        Some(status) if status != "0" => {
            let message = header("grpc-message").unwrap_or_default();
            bail!("gRPC status {status}: {message}")
        }
        _ => Ok(()),
    }
}

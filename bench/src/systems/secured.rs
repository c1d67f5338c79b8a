//! Ringlite's nodes with TLS on all connections: those of clients, and those between nodes.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use futures_rustls::rustls::crypto::CryptoProvider;
use futures_rustls::rustls::pki_types::pem::PemObject as _;
use futures_rustls::rustls::pki_types::{CertificateDer, ServerName};
use futures_rustls::rustls::{self, ClientConfig, RootCertStore};
use smol::net::TcpStream;

use super::dqlite_wire::{Connection, Transport};
use super::remote::Remote;
use super::served;
use crate::error::{LoadError, MeasureError};

/// The first argument that makes this program write certificates.
pub(crate) const CERTIFICATES: &str = "certificates";
pub(super) const SETTINGS: &str = "--tls-ca, --tls-cert and --tls-key: TLS 1.3 on all connections";
const HOST: &str = "127.0.0.1";

/// What clients connect with: each start makes an authority of its own.
static CONNECTOR: Mutex<Option<TlsConnector>> = Mutex::new(None);

pub(super) type Secured = Remote<Connection<TlsStream<TcpStream>>>;

/// Starts three nodes that have certificates.
pub(super) fn start(directory: &Path) -> Result<Secured, MeasureError> {
    let path = directory.join("certificates");
    let program = std::env::current_exe().map_err(MeasureError::Processes)?;
    let mut makes = Command::new(program);
    let made = makes
        .arg(CERTIFICATES)
        .arg(&path)
        .args(["--host", HOST])
        .output();
    made.map_err(MeasureError::Processes)?;
    let connector = connector(&path.join("ca.pem")).map_err(MeasureError::Processes)?;
    *CONNECTOR.lock().unwrap_or_else(PoisonError::into_inner) = Some(connector);
    let file = |name: &str| path.join(name).display().to_string();
    let files = [file("ca.pem"), file("127.0.0.1.pem"), file("127.0.0.1.key")];
    let options = ["--tls-ca", "--tls-cert", "--tls-key"]
        .into_iter()
        .zip(&files);
    let options: Vec<_> = options
        .flat_map(|(option, file)| [option, file.as_str()])
        .collect();
    served::start(directory, 3, &options, None)
}

fn connector(authority: &Path) -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    let certificate = CertificateDer::from_pem_file(authority).map_err(io::Error::other)?;
    roots.add(certificate).map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(Arc::new(provider()));
    let config = config.with_safe_default_protocol_versions();
    let config = config
        .map_err(io::Error::other)?
        .with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}

/// That of the nodes.
#[expect(
    deprecated,
    reason = "rustls would rather have the slower build of aws-lc-rs"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

impl Transport for TlsStream<TcpStream> {
    async fn connect(address: SocketAddr) -> Result<Self, LoadError> {
        let connector = CONNECTOR
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let connector = connector.ok_or(LoadError::Closed)?;
        let socket = <TcpStream as Transport>::connect(address).await?;
        let name = ServerName::from(address.ip());
        Ok(connector.connect(name, socket).await?)
    }
}

//! Three Ringlite servers.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use futures_rustls::rustls::pki_types::pem::PemObject as _;
use futures_rustls::rustls::pki_types::{CertificateDer, ServerName};
use futures_rustls::rustls::{self, ClientConfig, RootCertStore};
use smol::net::TcpStream;

use super::dqlite_wire::{Connection, Transport};
use super::hrana::Hrana;
use super::remote::{Remote, dial};
use super::rqlite::Rqlite;
use super::site::list;
use super::{Kind, Site, System};
use crate::process::output_of;
use crate::workload::Statement;

/// The TLS client of the running cluster, which has a CA of its own.
static CONNECTOR: Mutex<Option<TlsConnector>> = Mutex::new(None);

pub(super) fn start(kind: Kind, site: &Site<'_>) -> Result<Box<dyn System>> {
    let directory = site.directory.display();
    let options = match kind {
        Kind::RingliteLease => vec!["--lease".to_owned()],
        Kind::RingliteBackup => vec![format!("--backup-to={directory}/backup")],
        Kind::RingliteTls => create_certificates(site)?,
        _ => Vec::new(),
    };
    let nodes = site.spawn_all(|id, command| serve(site, id, command).args(&options))?;
    let mut system: Box<dyn System> = match kind {
        Kind::RingliteHttp => Box::new(Remote::<Rqlite>::new(nodes, &site.clients)?),
        Kind::RingliteHrana => Box::new(Remote::<Hrana>::new(nodes, &site.clients)?),
        Kind::RingliteTls => Box::new(Remote::<Connection<TlsStream<_>>>::new(
            nodes,
            &site.clients,
        )?),
        _ => Box::new(Remote::<Connection>::new(nodes, &site.clients)?),
    };
    if kind == Kind::RingliteCapture {
        let capture = Statement::write("PRAGMA capture_changes = '*'", Vec::new());
        system.execute(vec![vec![capture]])?;
    }
    Ok(system)
}

/// Adds the arguments of node `id`.
pub(super) fn serve<'a>(site: &Site<'_>, id: usize, command: &'a mut Command) -> &'a mut Command {
    let members = list(|id| format!("{id}={}", site.clients[id - 1]));
    command.args(["serve", "--id", &id.to_string(), "--cluster", &members]);
    command
        .args(site.network.map(|_| "--insecure"))
        .arg(site.data(id))
}

/// Returns the options that use them.
fn create_certificates(site: &Site<'_>) -> Result<Vec<String>> {
    let directory = site.directory.join("certificates");
    let mut command = Command::new(&site.program);
    output_of(
        command
            .args(["certificates", "--host", "127.0.0.1"])
            .arg(&directory),
    )?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(directory.join("ca.pem"))?)?;
    #[expect(deprecated, reason = "the nodes use ring too")]
    let provider = rustls::crypto::ring::default_provider();
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    *CONNECTOR.lock().expect("no holder panics") = Some(Arc::new(config).into());
    let files = [
        ("ca", "ca.pem"),
        ("cert", "127.0.0.1.pem"),
        ("key", "127.0.0.1.key"),
    ];
    let option = |(name, file)| format!("--tls-{name}={}/{file}", directory.display());
    Ok(files.map(option).into())
}

impl Transport for TlsStream<TcpStream> {
    async fn connect(address: SocketAddr) -> Result<Self> {
        let connector = CONNECTOR.lock().expect("no holder panics").clone();
        let connector = connector.context("there are no certificates")?;
        let name = ServerName::from(address.ip());
        Ok(connector.connect(name, dial(address).await?).await?)
    }
}

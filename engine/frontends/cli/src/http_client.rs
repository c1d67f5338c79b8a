//! The HTTP client of `ringlite watch` and of the webhook.

use std::path::Path;
use std::sync::Arc;

use data_encoding::BASE64;
use ringlite_os::tls::{TlsFiles, date_error, read_pem};
use ureq::Agent;
use ureq::config::ConfigBuilder;
use ureq::tls::{self, Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;

/// It uses no proxy and follows no redirect. A status is never an error.
pub(super) fn configuration(tls: TlsConfig) -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .user_agent(concat!("ringlite/", env!("CARGO_PKG_VERSION")))
        .tls_config(tls)
}

/// Trusts the system's CA certificates, or those in `SSL_CERT_FILE`.
pub(super) fn system_tls() -> TlsConfig {
    let found = rustls_native_certs::load_native_certs().certs;
    let roots = Vec::from_iter(
        found
            .iter()
            .map(|der| Certificate::from_der(der).to_owned()),
    );
    tls_with(&roots, None)
}

/// Trusts the cluster's CA, and presents the client's certificate if there is one.
pub(super) fn cluster_tls(files: TlsFiles) -> Result<TlsConfig, String> {
    let (authority, own) = files.into_paths();
    let own = own.map(|(certificate, key)| {
        let key = PrivateKey::from_pem(&read(&key)?)
            .map_err(|error| format!("{}: {error}", key.display()))?;
        Ok::<_, String>(ClientCert::new_with_certs(
            &certificates(&certificate)?,
            key,
        ))
    });
    Ok(tls_with(&certificates(&authority)?, own.transpose()?))
}

#[allow(deprecated, reason = "the alternative, aws-lc-rs, is slow to build")]
fn tls_with(roots: &[Certificate<'static>], own: Option<ClientCert>) -> TlsConfig {
    TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(roots))
        .client_cert(own)
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .build()
}

fn certificates(path: &Path) -> Result<Vec<Certificate<'static>>, String> {
    let pem = read(path)?;
    let certificates = tls::parse_pem(&pem).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    Ok(certificates.collect())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let text = read_pem(path).map_err(|error| error.to_string())?;
    Ok(text.into_bytes())
}

/// The message for a failed request. One about a certificate's dates also names the clocks.
pub(super) fn describe(error: &ureq::Error) -> String {
    let tls = match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref().and_then(|inner| inner.downcast_ref()),
        _ => None,
    };
    let dates = tls.and_then(date_error);
    dates.map_or_else(|| error.to_string(), |why| format!("TLS fails: {why}"))
}

/// The `Authorization` header for `USER:PASSWORD`.
pub(super) fn basic_authorization(credentials: &[u8]) -> String {
    format!("Basic {}", BASE64.encode(credentials))
}

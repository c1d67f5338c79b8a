//! Connections to a store and to credential services: timeouts, TLS and the proxy.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringlite_os::tls::normalise_pem;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};
use url::Url;

use crate::error::StoreError;
use crate::location::proxy_url;
use crate::text_file;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
const MESSAGE_CHARACTERS_MAX: usize = 300;

/// Returns the value of an environment variable, unless it is unset or empty.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// How servers are reached.
#[derive(Clone)]
pub(crate) struct Route {
    tls: TlsConfig,
    proxy: Option<Proxy>,
}

impl Route {
    #[allow(deprecated, reason = "the alternative, aws-lc-rs, is slow to build")]
    pub(crate) fn new(
        roots: &[Certificate<'static>],
        proxy: Option<&Url>,
        variable: Variables<'_>,
    ) -> Result<Route, StoreError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        Ok(Route {
            tls: TlsConfig::builder()
                .root_certs(RootCerts::new_with_certs(roots))
                .unversioned_rustls_crypto_provider(provider)
                .build(),
            proxy: proxy.map(|url| with_password(url, variable)).transpose()?,
        })
    }

    pub(crate) fn without_proxy(&self) -> Route {
        Route {
            tls: self.tls.clone(),
            proxy: None,
        }
    }

    pub(crate) fn agent(&self, total_timeout: Option<Duration>) -> Agent {
        Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(self.proxy.clone())
            .user_agent(concat!("ringlite/", env!("CARGO_PKG_VERSION")))
            // S3 closes idle connections after about 5 s.
            .max_idle_age(Duration::from_secs(4))
            .timeout_resolve(Some(PROGRESS_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(PROGRESS_TIMEOUT))
            .timeout_per_write(Some(PROGRESS_TIMEOUT))
            .timeout_global(total_timeout)
            .tls_config(self.tls.clone())
            .build()
            .new_agent()
    }

    /// The cause and the remedy for a request that got no response.
    pub(crate) fn explain(&self, server: &str, error: &ureq::Error) -> String {
        let cause = match error {
            ureq::Error::Io(error) => printable(&error.to_string()),
            // This error quotes the signed URL.
            ureq::Error::BadUri(_) => "invalid URL".to_owned(),
            error => printable(&error.to_string()),
        };
        let says = |words: &[&str]| words.iter().any(|word| cause.contains(word));
        let remedy = match &self.proxy {
            _ if says(&["xpired", "not valid yet", "NotValidYet"]) => {
                "check this machine's clock, and the dates of the server's certificate and the \
                 clock of its issuer"
            }
            _ if says(&["CaUsedAsEndEntity"]) => {
                "the server presents a CA certificate as its own; give it one with CA:FALSE"
            }
            _ if says(&["certificate"]) => {
                "check the server's certificate, or set AWS_CA_BUNDLE to the file of its CA"
            }
            Some(_) if says(&["responded 407"]) => {
                "set HTTPS_PROXY to the same proxy with USER:PASSWORD@ before its host"
            }
            Some(_) => "check the proxy, and that it allows CONNECT to this host and port",
            None => "check the scheme, host and port, the network, and whether it needs proxy=URL",
        };
        let proxy = self.proxy.as_ref();
        let proxy = proxy.map(|it| format!(" through the proxy {}:{}", it.host(), it.port()));
        let proxy = proxy.unwrap_or_default();
        format!("request to {server}{proxy} failed: {cause}; {remedy}")
    }
}

/// A location holds no secret, so the password comes from a variable that names the same proxy.
fn with_password(url: &Url, variable: Variables<'_>) -> Result<Proxy, StoreError> {
    let names = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];
    let mut others = names.iter().filter_map(|name| proxy_url(&variable(name)?));
    let same = others.find(|other| other.origin() == url.origin());
    Proxy::new(same.as_ref().unwrap_or(url).as_str()).map_err(|_| {
        StoreError::Invalid(format!(
            "the proxy {url} is invalid; check its host, and its user and password in HTTPS_PROXY"
        ))
    })
}

/// The system's CA certificates, and those in `AWS_CA_BUNDLE`.
pub(crate) fn trusted_roots(
    variable: Variables<'_>,
    are_required: bool,
) -> Result<Vec<Certificate<'static>>, StoreError> {
    let found = rustls_native_certs::load_native_certs();
    let roots = found.certs.iter();
    let mut roots = Vec::from_iter(roots.map(|der| Certificate::from_der(der).to_owned()));
    if let Some(file) = variable("AWS_CA_BUNDLE") {
        roots.extend(read_bundle(file.as_ref()).map_err(|cause| {
            StoreError::Invalid(format!("cannot use AWS_CA_BUNDLE, {file}: {cause}"))
        })?);
    }
    if roots.is_empty() && are_required {
        let cause = found.errors.first().map(|error| format!(" ({error})"));
        return Err(StoreError::Invalid(format!(
            "no CA certificates were found for HTTPS{}; install the package ca-certificates, or \
             set AWS_CA_BUNDLE to a PEM file",
            cause.unwrap_or_default()
        )));
    }
    Ok(roots)
}

fn read_bundle(path: &Path) -> Result<Vec<Certificate<'static>>, String> {
    let text = text_file::read(path);
    let text = text.map_err(|error| format!("{error}; check its path, owner and mode"))?;
    let text = normalise_pem(&text);
    let items = ureq::tls::parse_pem(text.as_bytes()).map_while(Result::ok);
    let certificates = Vec::from_iter(items.filter_map(|item| match item {
        PemItem::Certificate(certificate) => Some(certificate),
        _ => None,
    }));
    if certificates.is_empty() {
        Err("it has no certificate in PEM format (-----BEGIN CERTIFICATE-----)".into())
    } else {
        Ok(certificates)
    }
}

/// Runs `io` without a `tracing` subscriber. At its highest log level `ureq` prints signed URLs
/// and all traffic, and an embedding application may have enabled that level for all crates.
pub(crate) fn unlogged<T>(io: impl FnOnce() -> T) -> T {
    tracing::dispatcher::with_default(&tracing::Dispatch::none(), io)
}

/// Shortens a server's text, and cuts it where it begins to quote a signed URL.
pub(crate) fn printable(text: &str) -> String {
    let end = [
        "X-Amz-Algorithm=",
        "X-Amz-Security-Token=",
        "X-Amz-Signature=",
    ]
    .iter();
    let end = end.filter_map(|name| text.find(name)).min();
    let characters = text[..end.unwrap_or(text.len())].chars();
    let characters = characters.filter(|character| !character.is_control());
    characters.take(MESSAGE_CHARACTERS_MAX).collect()
}

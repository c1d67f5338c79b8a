//! Certificates, and the clients that use them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use ringlite::{Client, ClientError, ClientOptions, TlsFiles};
use serde_json::Value;
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use crate::certificates;
use crate::netns::Network;

/// Users that log in with a certificate. A busy machine can delay the check of a password for
/// minutes, so no check may depend on one.
const CERTIFIED_USERS: [&str; 4] = ["root", "app", "migrator-0", "migrator-1"];
/// The password of the other users.
pub(crate) const PASSWORD: &str = "soak-password";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Access {
    certificates: PathBuf,
    /// Of the nodes that are processes.
    pub(crate) addresses: Vec<String>,
    /// By user, and without a certificate under `None`.
    agents: BTreeMap<Option<&'static str>, Agent>,
}

/// An HTTP request: a POST if it has a body.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) node: usize,
    pub(crate) user: &'a str,
    pub(crate) path: &'a str,
    pub(crate) body: Option<&'a Value>,
    pub(crate) idempotency_key: Option<&'a str>,
    pub(crate) timeout: Duration,
}

impl<'a> Request<'a> {
    pub(crate) fn get(node: usize, path: &'a str) -> Self {
        Self {
            node,
            user: "app",
            path,
            body: None,
            idempotency_key: None,
            timeout: Duration::from_secs(5),
        }
    }

    pub(crate) fn post(node: usize, path: &'a str, body: &'a Value) -> Self {
        let mut request = Self::get(node, path);
        request.body = Some(body);
        request
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The header `X-Ringlite-Error`.
    pub(crate) error_kind: String,
    /// A body that is not JSON is a string.
    pub(crate) body: Value,
}

impl Access {
    /// The certificates are valid from 1970 on, so that a wrong clock does not invalidate them.
    pub(super) fn new(program: &Path, directory: &Path, network: &Network, nodes: usize) -> Self {
        let certificates = directory.join("certificates");
        certificates::make(program.to_str().unwrap(), &certificates, &["--client", "a"]);
        let today = UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed() / 86_400;
        let days = (-today, 20_000);
        for host in (0..=nodes).map(|host| network.ip_address(host)) {
            certificates::make_for_days(&certificates, &host, &[&host], days);
        }
        for user in CERTIFIED_USERS {
            certificates::make_for_days(&certificates, user, &[], days);
        }
        let users = CERTIFIED_USERS.map(Some).into_iter().chain([None]);
        Self {
            agents: users.map(|it| (it, agent(&certificates, it))).collect(),
            addresses: (1..=nodes).map(|host| network.address(host)).collect(),
            certificates,
        }
    }

    /// The TLS options of a user or a host.
    pub(crate) fn options(&self, name: &str) -> Vec<String> {
        let options = certificates::options(&self.certificates, name);
        options.chunks(2).map(|pair| pair.join("=")).collect()
    }

    pub(crate) fn files(&self, name: &str) -> TlsFiles {
        let own = |ending| self.certificates.join(format!("{name}.{ending}"));
        let files = TlsFiles::trusting(self.certificates.join("ca.pem"));
        files.with_certificate(own("pem"), own("key"))
    }

    /// A client of dqlite's protocol at the leader, with an open database.
    pub(crate) fn open(&self, user: &str, database: &str) -> Result<Client, ClientError> {
        let files = self.files(user);
        let mut client = Client::connect_with_tls(&self.addresses, client_options(), &files)?;
        client.open(database)?;
        Ok(client)
    }

    /// A client of one node, as `root`.
    pub(crate) fn connect_to(&self, address: &str) -> Result<Client, ClientError> {
        Client::connect_to_with_tls(address, client_options(), &self.files("root"))
    }

    pub(crate) fn http(&self, request: Request<'_>) -> Result<Response, String> {
        let url = format!("https://{}{}", self.addresses[request.node], request.path);
        let certified = CERTIFIED_USERS.into_iter().find(|it| *it == request.user);
        let agent = &self.agents[&certified];
        let mut builder = ureq::http::Request::builder()
            .method(request.body.map_or("GET", |_| "POST"))
            .uri(url)
            .header("content-type", "application/json");
        if certified.is_none() {
            let token = format!("Bearer {}:{PASSWORD}", request.user);
            builder = builder.header("authorization", token);
        }
        if let Some(key) = request.idempotency_key {
            builder = builder.header("idempotency-key", key);
        }
        let body = request.body.map(Value::to_string).unwrap_or_default();
        let configured = agent.configure_request(builder.body(body).unwrap());
        let configured = configured.timeout_global(Some(request.timeout)).build();
        let mut response = agent.run(configured).map_err(|it| it.to_string())?;
        let text = response.body_mut().read_to_string();
        let text = text.map_err(|error| error.to_string())?;
        let kind = response.headers().get("x-ringlite-error");
        Ok(Response {
            status: response.status().as_u16(),
            error_kind: kind.map_or("", |it| it.to_str().unwrap()).to_owned(),
            body: serde_json::from_str(&text).unwrap_or(Value::String(text)),
        })
    }

    /// The console's view of the cluster, with `verdict` and `status`, from the first node that
    /// responds.
    pub(crate) fn overview(&self, first_node: usize) -> Result<Value, String> {
        let count = self.addresses.len();
        let mut nodes = (0..count).map(|step| (first_node + step) % count);
        let found = nodes.find_map(|node| self.probe(node, "/console/status").ok());
        found.ok_or_else(|| "no node responds".to_owned())
    }

    /// The body of a GET that must have the status 200.
    pub(crate) fn probe(&self, node: usize, path: &str) -> Result<Value, String> {
        match self.http(Request::get(node, path)) {
            Ok(response) if response.status == 200 => Ok(response.body),
            other => Err(format!("{path} at node {node}: {other:?}")),
        }
    }
}

fn client_options() -> ClientOptions {
    ClientOptions {
        find_leader_timeout: Duration::from_secs(5),
        connect_timeout: CONNECT_TIMEOUT,
        request_timeout: Duration::from_secs(5),
    }
}

#[allow(deprecated, reason = "the alternative, aws-lc-rs, is slow to build")]
fn agent(certificates: &Path, user: Option<&str>) -> Agent {
    let read =
        |name: &str, ending| fs::read(certificates.join(format!("{name}.{ending}"))).unwrap();
    let certificate = |name| Certificate::from_pem(&read(name, "pem")).unwrap();
    let own = user.map(|name| {
        let key = PrivateKey::from_pem(&read(name, "key")).unwrap();
        ClientCert::new_with_certs(&[certificate(name)], key)
    });
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&[certificate("ca")]))
        .client_cert(own)
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let configuration = Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .tls_config(tls.build());
    configuration.build().into()
}

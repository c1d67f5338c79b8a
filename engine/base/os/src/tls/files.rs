//! Certificate and key files, which are reloaded when they change.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ServerConfig};

use super::error::{TlsError, connection_error, file_error};
use super::pem::{certificates, private_key, without_pem_text};
use super::subject::Subject;
use super::verifier::Verifier;
use super::{diagnosis, host_of};
use crate::lock;

/// The minimum interval between two checks for changed files.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The PEM files for TLS on a node or client, and optionally a client's user name and password.
///
/// ```no_run
/// use ringlite::{Client, Node, TlsFiles};
///
/// let files = TlsFiles::trusting("ca.pem").with_certificate("db1.pem", "db1.key");
/// let node = Node::builder("data").listen("db1:9001").tls(files).start()?;
///
/// let login = TlsFiles::trusting("ca.pem").with_password("alice", "secret");
/// let client = Client::connect_with_tls(&["db1:9001".into()], Default::default(), &login)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct TlsFiles {
    authority: PathBuf,
    own: Option<OwnFiles>,
    login: Option<Login>,
}

/// A user name and password.
#[derive(Clone)]
pub struct Login {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Login")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
struct OwnFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl TlsFiles {
    /// Trusts certificates signed by the certificate authorities (CAs) in this file.
    pub fn trusting(authority: impl Into<PathBuf>) -> Self {
        Self {
            authority: without_pem_text(authority.into()),
            own: None,
            login: None,
        }
    }

    /// Uses a certificate `DIR/NAME.pem` that `ringlite certificates` has created, with its key
    /// `DIR/NAME.key` and the CA `DIR/ca.pem`.
    pub fn from_credentials(certificate: impl Into<PathBuf>) -> Self {
        let certificate = without_pem_text(certificate.into());
        let key = certificate.with_extension("key");
        Self::trusting(certificate.with_file_name("ca.pem")).with_certificate(certificate, key)
    }

    /// Makes a client authenticate as `user` on every connection. A client whose certificate names
    /// a user needs no password.
    #[must_use]
    pub fn with_password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login {
            user: user.into(),
            password: password.into(),
        });
        self
    }

    /// Sets this side's certificate, including any intermediate certificates, and its private key.
    #[must_use]
    pub fn with_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.own = Some(OwnFiles {
            certificate: without_pem_text(certificate.into()),
            key: without_pem_text(key.into()),
        });
        self
    }

    /// The user and the password.
    #[doc(hidden)]
    pub fn credentials(&self) -> Option<(&str, &str)> {
        (self.login.as_ref()).map(|login| (login.user.as_str(), login.password.as_str()))
    }

    /// The CA file, then the certificate and key files.
    #[doc(hidden)]
    pub fn into_paths(self) -> (PathBuf, Option<(PathBuf, PathBuf)>) {
        let own = self.own.map(|own| (own.certificate, own.key));
        (self.authority, own)
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        let own = self.own.iter();
        let own = own.flat_map(|own| [own.certificate.as_path(), &own.key]);
        own.chain([self.authority.as_path()])
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        let stamp = |path: &Path| {
            let it = path.metadata().ok()?;
            Some((it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
        };
        self.paths().map(stamp).collect()
    }
}

/// The inode, size and status change time of a file. Unlike the modification time, the latter also
/// changes with the owner or mode, and with a copy that preserves times.
type Stamp = (u64, u64, i64, i64);

/// The parsed contents of the files.
pub(super) struct Certificates {
    pub(super) client: Arc<ClientConfig>,
    /// The one of the policy, and one that never requires a client certificate. They cannot resume
    /// each other's sessions. `None` without a certificate.
    servers: Option<[Arc<ServerConfig>; 2]>,
    verifier: Arc<Verifier>,
    /// The local certificate and its intermediates.
    chain: Vec<CertificateDer<'static>>,
    /// The subjects of `chain`.
    own: Vec<Subject>,
}

impl Certificates {
    fn read(files: &TlsFiles, requires_client_certificate: bool) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let trusted = certificates(&files.authority)?;
        let new_verifier = |requires_certificate| {
            Verifier::new(trusted.clone(), &provider, requires_certificate)
                .map(Arc::new)
                .map_err(|error| file_error(&files.authority, error.to_string()))
        };
        let verifier = new_verifier(requires_client_certificate)?;
        let versions = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions();
        let client = versions
            .map_err(|error| file_error(&files.authority, error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _);
        let Some(own) = &files.own else {
            return Ok(Self {
                client: Arc::new(client.with_no_client_auth()),
                servers: None,
                verifier,
                chain: Vec::new(),
                own: Vec::new(),
            });
        };
        let chain = certificates(&own.certificate)?;
        let key = private_key(&own.key)?;
        let client = client
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(|error| unusable_pair(own, &error))?;
        let server = |verifier: Arc<Verifier>| {
            ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .map(|server| server.with_client_cert_verifier(verifier))
                .and_then(|server| server.with_single_cert(chain.clone(), key.clone_key()))
                .map(Arc::new)
                .map_err(|error| unusable_pair(own, &error))
        };
        Ok(Self {
            client: Arc::new(client),
            servers: Some([
                server(Arc::clone(&verifier))?,
                server(new_verifier(false)?)?,
            ]),
            verifier,
            own: chain.iter().filter_map(|der| Subject::of(der)).collect(),
            chain,
        })
    }

    pub(super) fn server(&self, allows_anonymous: bool) -> Option<Arc<ServerConfig>> {
        let servers = self.servers.as_ref()?;
        Some(Arc::clone(&servers[usize::from(allows_anonymous)]))
    }

    fn check_node(
        &self,
        presented: Option<&[CertificateDer<'_>]>,
        host: &str,
    ) -> std::io::Result<()> {
        let (own, intermediates) = presented
            .and_then(<[_]>::split_first)
            .ok_or_else(|| connection_error(&rustls::Error::NoCertificatesPresented))?;
        let checked = self.verifier.verify_server_cert(
            own,
            intermediates,
            &server_name(host)?,
            &[],
            UnixTime::now(),
        );
        checked.map(drop).map_err(|error| connection_error(&error))
    }
}

/// `ring` builds in seconds on every platform. It lacks post-quantum key exchange.
#[expect(
    deprecated,
    reason = "rustls prefers aws-lc-rs, which is slower to build"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn unusable_pair(own: &OwnFiles, error: &rustls::Error) -> TlsError {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            let certificate = own.certificate.display();
            let reason = format!("it is no key for the certificate in {certificate}: {error}");
            file_error(&own.key, reason)
        }
        rustls::Error::InvalidCertificate(_) => file_error(
            &own.certificate,
            format!("it is not a valid X.509 version 3 certificate: {error}"),
        ),
        _ => file_error(
            &own.key,
            format!(
                "the type of this key is not supported: use ECDSA (P-256 or P-384), RSA (2048 to \
                 4096 bits) or Ed25519 ({error})"
            ),
        ),
    }
}

pub(super) fn server_name(host: &str) -> std::io::Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned())
        .map_err(|_| std::io::Error::other(format!("TLS fails: {host:?} is not a valid host name")))
}

/// The TLS settings other than the files.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsPolicy {
    /// Whether every client must present a certificate.
    pub requires_client_certificate: bool,
    /// Whether unencrypted connections are also accepted, and used for peers that have no TLS.
    pub allows_plain: bool,
    /// Whether these are a node's settings and not a client's.
    pub is_node: bool,
}

/// The TLS identity and trusted CAs of a node or client, shared by all of its connections.
pub struct Tls {
    files: TlsFiles,
    policy: TlsPolicy,
    /// The host in the address of the node that uses this. Clients have none.
    node_host: OnceLock<String>,
    current: Mutex<Current>,
}

struct Current {
    certificates: Arc<Certificates>,
    stamps: Vec<Option<Stamp>>,
    /// Why the files could not be loaded. Loading is retried until it succeeds.
    failure: Option<String>,
    checked_at: Instant,
    /// A reloaded certificate that is not used because it has a defect. It replaces the current one
    /// when it becomes valid.
    rejected: Option<Arc<Certificates>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.files.fmt(out)
    }
}

impl Tls {
    /// Loads the files.
    ///
    /// # Errors
    /// A file cannot be read, or does not match the others.
    pub fn read(files: &TlsFiles, policy: TlsPolicy) -> Result<Arc<Self>, TlsError> {
        let stamps = files.stamps();
        let certificates = Arc::new(Certificates::read(
            files,
            policy.requires_client_certificate,
        )?);
        Ok(Arc::new(Self {
            files: files.clone(),
            policy,
            node_host: OnceLock::new(),
            current: Mutex::new(Current {
                certificates,
                stamps,
                failure: None,
                checked_at: Instant::now(),
                rejected: None,
            }),
        }))
    }

    /// Checks that this is a certificate for the node at `address`, now and at each reload. Here it
    /// may be not valid yet, since a machine often sets its clock only after the node has started.
    ///
    /// # Errors
    /// Why other nodes would reject it.
    pub fn check_for_node(&self, address: &str) -> Result<(), TlsError> {
        self.node_host.get_or_init(|| host_of(address).to_owned());
        let certificates = self.current();
        let starts = certificates.own.iter().map(|subject| subject.starts);
        self.check_at(
            &certificates,
            starts.fold(SystemTime::now(), SystemTime::max),
        )
    }

    /// The defect of the certificate that the node uses, or of the files that it will use after a
    /// restart. This may read files, so do not call it on an event loop.
    pub fn defect(&self) -> Option<String> {
        let used = self.current();
        let (rejected, failure) = {
            let current = self.lock();
            (current.rejected.clone(), current.failure.clone())
        };
        let defect = self.check(&rejected.unwrap_or(used)).err();
        failure.or(defect.map(|defect| format!("{defect}. Other nodes reject this certificate")))
    }

    fn check(&self, certificates: &Certificates) -> Result<(), TlsError> {
        self.check_at(certificates, SystemTime::now())
    }

    fn check_at(&self, certificates: &Certificates, time: SystemTime) -> Result<(), TlsError> {
        let (Some(host), Some(own)) = (self.node_host.get(), &self.files.own) else {
            return Ok(());
        };
        let defect = diagnosis::defect(&certificates.verifier, &certificates.chain, host, time);
        defect.map_or(Ok(()), |defect| Err(file_error(&own.certificate, defect)))
    }

    /// See [`TlsPolicy::requires_client_certificate`].
    pub fn requires_client_certificate(&self) -> bool {
        self.policy.requires_client_certificate
    }

    /// See [`TlsPolicy::allows_plain`].
    pub fn allows_plain(&self) -> bool {
        self.policy.allows_plain
    }

    /// Whether connections identify themselves as coming from a node.
    pub fn is_node(&self) -> bool {
        self.policy.is_node
    }

    /// The credentials with which a client logs in.
    pub fn login(&self) -> Option<&Login> {
        self.files.login.as_ref()
    }

    /// The earliest expiry of the local certificate and its intermediates. This may read files, so
    /// do not call it on an event loop.
    pub fn ends(&self) -> Option<SystemTime> {
        self.current().own.iter().map(|subject| subject.ends).min()
    }

    /// The subject name of the local certificate.
    pub fn own_name(&self) -> Option<String> {
        self.current().own.first().map(|own| own.name.clone())
    }

    /// The current certificates. This may reload the files, so do not call it on an event loop.
    pub(super) fn current(&self) -> Arc<Certificates> {
        let mut current = self.lock();
        if current.checked_at.elapsed() >= RECHECK_INTERVAL {
            current.checked_at = Instant::now();
            let stamps = self.files.stamps();
            if stamps != current.stamps || current.failure.is_some() {
                current.stamps = stamps;
                self.reload(&mut current);
            } else if let Some(valid) = current.rejected.take_if(|it| self.check(it).is_ok()) {
                info!("the new certificate has become valid, and is now in use");
                current.certificates = valid;
            }
        }
        Arc::clone(&current.certificates)
    }

    fn reload(&self, current: &mut Current) {
        current.rejected = None;
        let previous_failure = current.failure.take();
        let new = match Certificates::read(&self.files, self.policy.requires_client_certificate) {
            Ok(new) => Arc::new(new),
            // Most likely one of two files has been replaced, and the other will follow.
            Err(error) => {
                let failure = format!("keeping the previous certificates: {error}");
                if previous_failure.as_ref() != Some(&failure) {
                    warn!("{failure}");
                }
                current.failure = Some(failure);
                return;
            }
        };
        // A change of the trusted CAs always takes effect, since it may revoke one.
        let previous = &current.certificates;
        let has_same_cas = previous.verifier.trusted() == new.verifier.trusted();
        match self.check(&new) {
            Ok(()) => info!("the certificates have changed, and were reloaded"),
            Err(defect) if has_same_cas && self.check(previous).is_ok() => {
                warn!("{defect}. The previous certificate stays in use until this node restarts");
                current.rejected = Some(new);
                return;
            }
            Err(defect) => warn!("{defect}. Other nodes will reject this node"),
        }
        current.certificates = new;
    }

    /// Verifies that a peer's certificate chain is valid for a node at `host`.
    pub fn check_node(
        &self,
        presented: Option<&[CertificateDer<'_>]>,
        host: &str,
    ) -> std::io::Result<()> {
        self.current().check_node(presented, host)
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        lock(&self.current)
    }
}

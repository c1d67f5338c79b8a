//! `ringlite certificates`: creates a CA and issues certificates.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use ringlite_log::CLOCK_SET_SECONDS_MIN;
use ringlite_runtime::tls::{TlsError, read_pem, utc};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::tell;

const AUTHORITY: &str = "ca";
const AUTHORITY_NAME: &str = "Ringlite authority";
const DAY: Duration = Duration::from_secs(24 * 3_600);
const AUTHORITY_DAYS: u32 = 3_650;

/// Generate a certificate authority (CA) and TLS certificates for nodes and clients
///
/// If DIR already contains a CA, that CA signs the new certificates. Anyone with ca.key can issue
/// certificates, so do not store it on a node.
#[derive(Debug, clap::Args)]
pub(crate) struct CertificatesArgs {
    /// The output directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Create a node certificate for these comma-separated host names or IP addresses
    ///
    /// Repeat the option for each node. The files are named after the node's first host.
    #[arg(long, value_name = "HOST[,HOST...]")]
    host: Vec<String>,
    /// Create a client certificate with this name; may be repeated
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// Validity of node and client certificates, in days
    #[arg(long, value_name = "N", default_value_t = 825)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
    days: u32,
}

/// Why there are no certificates, or not all of them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificatesError {
    #[error("specify the subject: --host HOST for a node, --client NAME for a client")]
    ForNobody,
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error(
        "{} already exists: to renew it, create the new one in another directory that has a copy \
         of ca.pem and ca.key, and copy it over this one", .0.display()
    )]
    Exists(PathBuf),
    #[error(transparent)]
    File(#[from] TlsError),
    #[error("{} is not a valid CA key: {reason}", path.display())]
    Authority { path: PathBuf, reason: String },
    #[error(
        "{} is not the CA that this command created with the ca.key next to it: sign certificates \
         with the tool that created that CA, or use an empty directory", .0.display()
    )]
    ForeignAuthority(PathBuf),
    #[error("cannot create a certificate for {name:?}: {reason}")]
    Name { name: String, reason: String },
}

pub(crate) fn run(args: &CertificatesArgs) -> Result<(), CertificatesError> {
    if args.host.is_empty() && args.client.is_empty() {
        return Err(CertificatesError::ForNobody);
    }
    let directory = &args.directory;
    std::fs::create_dir_all(directory).map_err(|source| CertificatesError::Write {
        path: directory.clone(),
        source,
    })?;
    let authority = authority(directory)?;
    for hosts in &args.host {
        let hosts: Vec<_> = hosts
            .split(',')
            .map(|host| host.trim().trim_end_matches('.').to_owned())
            .collect();
        let uses = [
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let name = hosts[0].clone();
        let file = name.replace(':', "-");
        sign(
            directory,
            &authority,
            (&file, &name),
            hosts,
            &uses,
            args.days,
        )?;
    }
    for name in &args.client {
        let uses = [ExtendedKeyUsagePurpose::ClientAuth];
        let file = format!("client-{name}");
        sign(
            directory,
            &authority,
            (&file, name),
            Vec::new(),
            &uses,
            args.days,
        )?;
    }
    report_validity(args.days);
    Ok(())
}

/// What every authority made here is called; its key tells it from others.
fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, AUTHORITY_NAME);
    set_days(&mut params, AUTHORITY_DAYS);
    params
}

/// The authority of this directory, which is made if there is none.
fn authority(directory: &Path) -> Result<Issuer<'static, KeyPair>, CertificatesError> {
    let path = directory.join(format!("{AUTHORITY}.key"));
    let certificate = directory.join(format!("{AUTHORITY}.pem"));
    let refused = |reason: String| CertificatesError::Authority {
        path: path.clone(),
        reason,
    };
    let key = match read_pem(&path) {
        Ok(text) => KeyPair::from_pem(&text).map_err(|error| refused(error.to_string()))?,
        Err(_) if !path.exists() && !certificate.exists() => {
            let key = KeyPair::generate().map_err(|error| refused(error.to_string()))?;
            let certificate = authority_params().self_signed(&key);
            let certificate = certificate.map_err(|error| refused(error.to_string()))?;
            write_pair(directory, AUTHORITY, &certificate.pem(), &key)?;
            key
        }
        Err(error) => return Err(error.into()),
    };
    if certificate.exists() && !is_own_authority(&read_pem(&certificate)?, &key) {
        return Err(CertificatesError::ForeignAuthority(certificate));
    }
    Ok(Issuer::new(authority_params(), key))
}

/// Whether the file has a certificate for `key` with the name that this command writes as the
/// issuer. During a change of CAs the file has several.
fn is_own_authority(pem: &str, key: &KeyPair) -> bool {
    let expected = format!("CN={AUTHORITY_NAME}");
    let found = CertificateDer::pem_slice_iter(pem.as_bytes());
    found.flatten().any(|certificate| {
        X509Certificate::from_der(&certificate).is_ok_and(|(_, certificate)| {
            certificate.subject().to_string() == expected
                && *certificate.public_key().subject_public_key.data == *key.public_key_raw()
        })
    })
}

fn sign(
    directory: &Path,
    authority: &Issuer<'_, KeyPair>,
    (file, name): (&str, &str),
    hosts: Vec<String>,
    uses: &[ExtendedKeyUsagePurpose],
    days: u32,
) -> Result<(), CertificatesError> {
    let refused = |error: rcgen::Error| CertificatesError::Name {
        name: name.to_owned(),
        reason: error.to_string(),
    };
    if name.is_empty() || file.contains('/') {
        return Err(CertificatesError::Name {
            name: name.to_owned(),
            reason: "it is not a valid name".to_owned(),
        });
    }
    let mut params = CertificateParams::new(hosts).map_err(refused)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = uses.to_vec();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    set_days(&mut params, days);
    let key = KeyPair::generate().map_err(refused)?;
    let certificate = params.signed_by(&key, authority).map_err(refused)?;
    write_pair(directory, file, &certificate.pem(), &key)?;
    let path = |name: &str| directory.join(name).display().to_string();
    tell(format_args!(
        "{name}: --tls-ca {} --tls-cert {} --tls-key {}",
        path(&format!("{AUTHORITY}.pem")),
        path(&format!("{file}.pem")),
        path(&format!("{file}.key")),
    ));
    Ok(())
}

/// The period of a certificate that is created now, as the times since 1970.
///
/// A clock that was never set shows a time near 1970. The period then covers both that and the
/// earliest date that it can really be, so that setting the clock does not end it.
fn validity(days: u32) -> [Duration; 2] {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let earliest = Duration::from_secs(CLOCK_SET_SECONDS_MIN);
    // Clocks differ a little.
    [now.saturating_sub(DAY), now.max(earliest) + days * DAY]
}

fn set_days(params: &mut CertificateParams, days: u32) {
    [params.not_before, params.not_after] = validity(days).map(|at| date_time_ymd(1970, 1, 1) + at);
}

/// Shows the dates, in which a wrong clock is easy to see.
fn report_validity(days: u32) {
    let now = SystemTime::now();
    let [from, until] = validity(days).map(|at| utc(UNIX_EPOCH + at));
    if now < UNIX_EPOCH + Duration::from_secs(CLOCK_SET_SECONDS_MIN) {
        warn!(
            "this machine's clock is not set ({}), so the certificates expire at {until}, which \
             may be too early: set the clock, and create them again",
            utc(now)
        );
    } else {
        info!("the certificates are valid from {from} until {until}, by this machine's clock");
    }
}

/// Writes a certificate, and its key for this user alone. Neither takes the place of another one.
fn write_pair(
    directory: &Path,
    name: &str,
    certificate: &str,
    key: &KeyPair,
) -> Result<(), CertificatesError> {
    for (ending, text, mode) in [
        ("key", key.serialize_pem(), 0o600),
        ("pem", certificate.to_owned(), 0o644),
    ] {
        let path = directory.join(format!("{name}.{ending}"));
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path);
        let written = file.and_then(|mut file: File| file.write_all(text.as_bytes()));
        written.map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => CertificatesError::Exists(path),
            _ => CertificatesError::Write { path, source },
        })?;
    }
    Ok(())
}

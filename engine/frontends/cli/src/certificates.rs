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
use ringlite_os::tls::{read_pem, utc};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{FatalError, tell};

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

pub(crate) fn run(args: &CertificatesArgs) -> Result<(), FatalError> {
    if args.host.is_empty() && args.client.is_empty() {
        return Err(
            "specify the subject: --host HOST for a node, --client NAME for a client".into(),
        );
    }
    let directory = &args.directory;
    std::fs::create_dir_all(directory).map_err(|error| cannot_write(directory, &error))?;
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

/// The parameters of a CA. All have the same name, and differ only in their keys.
fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, AUTHORITY_NAME);
    set_days(&mut params, AUTHORITY_DAYS);
    params
}

/// Loads the directory's CA, or creates one.
fn authority(directory: &Path) -> Result<Issuer<'static, KeyPair>, FatalError> {
    let path = directory.join(format!("{AUTHORITY}.key"));
    let certificate = directory.join(format!("{AUTHORITY}.pem"));
    let invalid =
        |error: rcgen::Error| format!("{} is not a valid CA key: {error}", path.display());
    let key = match read_pem(&path) {
        Ok(text) => KeyPair::from_pem(&text).map_err(invalid)?,
        Err(_) if !path.exists() && !certificate.exists() => {
            let key = KeyPair::generate().map_err(invalid)?;
            let certificate = authority_params().self_signed(&key);
            let certificate = certificate.map_err(invalid)?;
            write_pair(directory, AUTHORITY, &certificate.pem(), &key)?;
            key
        }
        Err(error) => return Err(error.into()),
    };
    if certificate.exists() && !is_own_authority(&read_pem(&certificate)?, &key) {
        return Err(format!(
            "{} is not the CA that this command created with the ca.key next to it: sign \
             certificates with the tool that created that CA, or use an empty directory",
            certificate.display()
        )
        .into());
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
) -> Result<(), FatalError> {
    let message = |reason: &str| format!("cannot create a certificate for {name:?}: {reason}");
    let failed = |error: rcgen::Error| message(&error.to_string());
    if name.is_empty() || file.contains('/') {
        return Err(message("it is not a valid name").into());
    }
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = uses.to_vec();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    set_days(&mut params, days);
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = params.signed_by(&key, authority).map_err(failed)?;
    write_pair(directory, file, &certificate.pem(), &key)?;
    let path = directory.join(format!("{file}.pem"));
    tell(format_args!("{name}: --credentials {}", path.display()));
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
    [params.not_before, params.not_after] =
        validity(days).map(|time| date_time_ymd(1970, 1, 1) + time);
}

/// Shows the dates, in which a wrong clock is easy to see.
fn report_validity(days: u32) {
    let now = SystemTime::now();
    let [from, until] = validity(days).map(|time| utc(UNIX_EPOCH + time));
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

/// Writes a certificate, and its key, which only this user can read. Neither overwrites a file.
fn write_pair(
    directory: &Path,
    name: &str,
    certificate: &str,
    key: &KeyPair,
) -> Result<(), FatalError> {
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
        written.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => format!(
                "{} already exists: to renew it, create the new one in another directory that has \
                 a copy of ca.pem and ca.key, and copy it over this one",
                path.display()
            ),
            _ => cannot_write(&path, &error),
        })?;
    }
    Ok(())
}

fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

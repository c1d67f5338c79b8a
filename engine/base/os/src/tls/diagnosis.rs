//! A node verifies its own certificate as its peers will, and explains why they would reject it.

use std::time::{SystemTime, UNIX_EPOCH};

use rustls::CertificateError;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use super::error::wrong_dates;
use super::subject::Subject;
use super::verifier::Verifier;

/// Why `chain` cannot be the certificate of a node at `host`, if there is a reason. A node without
/// an address has an empty host, and only acts as a client.
pub(super) fn defect(
    verifier: &Verifier,
    chain: &[CertificateDer<'_>],
    host: &str,
    now: SystemTime,
) -> Option<String> {
    let (own, intermediates) = chain.split_first()?;
    let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
    let explain = |error, purpose| explain(&error, Subject::of(own).as_ref(), host, purpose);
    if !host.is_empty() {
        let Ok(name) = ServerName::try_from(host) else {
            return Some(format!(
                "no certificate can be valid for {host:?}: use a DNS name or an IP address as the \
                 node's address"
            ));
        };
        if let Err(error) = verifier.verify_server_cert(own, intermediates, &name, &[], now) {
            return Some(explain(error, "serverAuth"));
        }
    }
    let as_client = verifier.verify_client_cert(own, intermediates, now);
    as_client.err().map(|error| explain(error, "clientAuth"))
}

fn explain(error: &rustls::Error, subject: Option<&Subject>, host: &str, purpose: &str) -> String {
    use CertificateError as Defect;
    let rustls::Error::InvalidCertificate(defect) = error else {
        return format!("the certificate is invalid: {error}");
    };
    if let Some(problem) = wrong_dates(defect) {
        return format!("the certificate, or an intermediate one, {problem}");
    }
    match defect {
        Defect::UnknownIssuer | Defect::BadSignature => {
            "the certificate was not signed by a CA in --tls-ca: name the right CA, or append the \
             missing intermediate certificates to this file"
                .into()
        }
        Defect::InvalidPurpose | Defect::InvalidPurposeContext { .. } => format!(
            "the certificate's extended key usage lacks {purpose}: nodes connect to each other, \
             so they need both serverAuth and clientAuth"
        ),
        Defect::NotValidForName | Defect::NotValidForNameContext { .. } => {
            explain_name(subject, host)
        }
        Defect::UnsupportedSignatureAlgorithmContext { .. }
        | Defect::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate's signature algorithm is not supported: sign it with ECDSA (P-256 or \
             P-384, with SHA-256 or SHA-384), RSA (SHA-256 to SHA-512) or Ed25519"
                .into()
        }
        _ if subject.is_some_and(|subject| subject.is_ca) => {
            "the certificate is a CA certificate, which a node can use only if it is also in \
             --tls-ca and has no name constraints"
                .into()
        }
        _ => format!("the certificate is invalid: {error}"),
    }
}

fn explain_name(subject: Option<&Subject>, host: &str) -> String {
    let names = subject.map(|subject| subject.hosts.join(", "));
    let detail = match names.unwrap_or_default() {
        names if names.is_empty() => {
            "it has no subject alternative name, and the common name is not used".into()
        }
        names if subject.is_some_and(|subject| subject.serves_at(host)) => format!(
            "it is for {names}, but a wildcard needs at least two labels after it, as in \
             *.db.example"
        ),
        names => format!("it is for {names}"),
    };
    format!(
        "the certificate is not valid for this node's address {host}: {detail}; add the name to \
         the certificate, or change --advertise-address"
    )
}

//! TLS errors, with messages that name the remedy.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError};

/// A certificate or key file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct TlsError {
    /// The file.
    pub(super) path: PathBuf,
    /// What is wrong with it.
    pub(super) reason: String,
}

/// The error of a connection whose TLS has failed.
pub(super) fn broken(error: &rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, words(error))
}

fn words(error: &rustls::Error) -> String {
    let why = match error {
        rustls::Error::InvalidCertificate(certificate) => match certificate {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet (is a clock wrong?)"
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate was not signed by the authority that is trusted here (--tls-ca)"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate is for other names than the one that it is reached by"
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "its certificate is for another purpose: that of a client opens no link between \
                 nodes, and that of a node serves no client"
            }
            _ => return format!("TLS fails: its certificate is refused: {error}"),
        },
        rustls::Error::NoCertificatesPresented => "it shows no certificate, and has to",
        rustls::Error::InvalidMessage(_) => "it does not speak TLS",
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "it refuses the certificate of this side, which has expired"
            }
            // The second one if another authority has the same name.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "it does not trust the authority that has signed the certificate of this side"
            }
            AlertDescription::CertificateRequired => {
                "it serves only who shows a certificate (--tls-cert and --tls-key)"
            }
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown => "it refuses the certificate of this side",
            AlertDescription::HandshakeFailure => {
                "it has no TLS (a node has it with --tls-cert), or none in common with this side"
            }
            _ => return format!("TLS fails: {error}"),
        },
        _ => return format!("TLS fails: {error}"),
    };
    format!("TLS fails: {why}")
}

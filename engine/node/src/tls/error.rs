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
                "its certificate is not valid yet (check the clocks)"
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate was not signed by a trusted CA (--tls-ca)"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate is not valid for the name that was used to connect"
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "its certificate is for another purpose: a client certificate cannot be used \
                 between nodes, nor a node certificate by a client"
            }
            _ => return format!("TLS fails: its certificate was rejected: {error}"),
        },
        rustls::Error::NoCertificatesPresented => {
            "it presented no certificate, but one is required"
        }
        rustls::Error::InvalidMessage(_) => "it does not use TLS",
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateExpired => {
                "it rejected the local certificate, which has expired"
            }
            // The second one if another authority has the same name.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "it does not trust the CA that signed the local certificate"
            }
            AlertDescription::CertificateRequired => {
                "it requires a client certificate (--tls-cert and --tls-key)"
            }
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown => "it rejected the local certificate",
            AlertDescription::HandshakeFailure => {
                "it has no TLS (enable it with --tls-cert), or no TLS version or cipher in common \
                 with this side"
            }
            _ => return format!("TLS fails: {error}"),
        },
        _ => return format!("TLS fails: {error}"),
    };
    format!("TLS fails: {why}")
}

//! TLS errors, with messages that name the remedy.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError};

/// A certificate or key file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct TlsError {
    /// The file.
    pub(super) path: PathBuf,
    /// The problem.
    pub(super) reason: String,
}

pub(super) fn file_error(path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError {
        path: path.to_owned(),
        reason: reason.into(),
    }
}

/// Formats a time like `2030-01-31T14:05:00Z`.
pub fn utc(time: SystemTime) -> String {
    let last = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_seconds(time.clamp(UNIX_EPOCH, last)).to_string()
}

/// Only the date, so that a repeated error has the same text and is logged once.
pub(super) fn today() -> String {
    utc(SystemTime::now())[..10].to_owned()
}

/// If the defect is the validity period, describes it in words that follow "the certificate".
pub(super) fn wrong_dates(defect: &CertificateError) -> Option<String> {
    let at = |time: &UnixTime| utc(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    let (problem, remedy) = match defect {
        CertificateError::Expired => ("has expired".into(), "renew it"),
        CertificateError::ExpiredContext { not_after, .. } => {
            (format!("has expired (at {})", at(not_after)), "renew it")
        }
        CertificateError::NotValidYet => ("is not valid yet".into(), "wait"),
        CertificateError::NotValidYetContext { not_before, .. } => (
            format!("is not valid yet (only from {})", at(not_before)),
            "wait",
        ),
        CertificateError::BadEncoding => ("is malformed or dated before 1970".into(), "replace it"),
        _ => return None,
    };
    Some(format!(
        "{problem}: {remedy}, unless a clock is wrong. Check this machine's clock, which says {}, \
         and that of the machine that created the certificate",
        today()
    ))
}

/// Explains an error that is caused by the validity period of either side's certificate.
pub fn date_error(error: &rustls::Error) -> Option<String> {
    match error {
        rustls::Error::InvalidCertificate(defect) => {
            Some(format!("its certificate {}", wrong_dates(defect)?))
        }
        // TLS has one alert for both cases.
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => Some(format!(
            "it rejected the local certificate, which has expired or is not valid yet according to \
             its clock: check the certificate's dates, and the clocks of both machines (this one \
             says {})",
            today()
        )),
        _ => None,
    }
}

/// Converts a TLS failure into the connection's IO error.
pub(super) fn connection_error(error: &rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, describe(error))
}

fn describe(error: &rustls::Error) -> String {
    if let Some(why) = date_error(error) {
        return format!("TLS fails: {why}");
    }
    let why = match error {
        rustls::Error::InvalidCertificate(certificate) => match certificate {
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
            // `DecryptError` occurs if the peer trusts another CA with the same name.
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

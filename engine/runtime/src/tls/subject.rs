//! The subject of a certificate: its name, hosts and expiry date.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{ASN1Time, FromDer as _, GeneralName, X509Certificate};

/// The identity that a certificate asserts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The common name, or else the first alternative name.
    pub name: String,
    /// The hosts for which it is valid as a server certificate.
    pub(super) hosts: Vec<String>,
    /// A peer can present a CA certificate only if it is the shared one, which is valid for every
    /// address.
    pub(super) is_ca: bool,
    /// The validity period.
    pub(super) starts: SystemTime,
    pub(super) ends: SystemTime,
}

impl Subject {
    /// Returns `None` if the certificate cannot be parsed or has no name.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.map(|names| &names.value.general_names[..]);
        let names: Vec<_> = names.unwrap_or_default().iter().collect();
        let uses = certificate.extended_key_usage().ok().flatten();
        let serves = uses.is_none_or(|uses| uses.value.server_auth || uses.value.any);
        let hosts = names.iter().filter_map(|name| host(name));
        let common = certificate.subject().iter_common_name().next();
        let common = common.and_then(|name| name.as_str().ok());
        let common = common.filter(|name| !name.is_empty()).map(str::to_owned);
        let time = |at: ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(u64::try_from(at.timestamp()).unwrap_or(0))
        };
        let name = common.or_else(|| names.iter().find_map(|name| plain(name)));
        Some(Self {
            name: name.or_else(|| certificate.is_ca().then(String::new))?,
            hosts: hosts.filter(|_| serves).collect(),
            is_ca: certificate.is_ca(),
            starts: time(certificate.validity().not_before),
            ends: time(certificate.validity().not_after),
        })
    }

    /// Whether this is a server certificate.
    pub fn serves(&self) -> bool {
        self.is_ca || !self.hosts.is_empty()
    }

    /// Whether this is a server certificate for `host`.
    pub fn serves_at(&self, host: &str) -> bool {
        if self.is_ca {
            return true;
        }
        // Certificates never have the final dot of a fully qualified name.
        let host = host.strip_suffix('.').unwrap_or(host);
        let address: Option<IpAddr> = host.parse().ok();
        let host = address.map_or_else(|| host.to_owned(), |address| address.to_string());
        let domain = host.split_once('.').map(|(_, domain)| domain);
        self.hosts.iter().any(|own| match own.strip_prefix("*.") {
            Some(own) => domain.is_some_and(|domain| own.eq_ignore_ascii_case(domain)),
            None => own.eq_ignore_ascii_case(&host),
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn plain(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::RFC822Name(name) | GeneralName::URI(name) => Some((*name).to_owned()),
        other => host(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_serves_the_hosts_that_it_names() {
        let subject = |hosts: &[&str]| Subject {
            name: "node".into(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            is_ca: false,
            starts: UNIX_EPOCH,
            ends: UNIX_EPOCH,
        };
        for (hosts, host, expected) in [
            (&["db1.example"][..], "DB1.example", true),
            (&["db1.example"], "db1.example.", true),
            (&["db1.example"], "db2.example", false),
            (&["*.example"], "db2.example", true),
            (&["*.example"], "a.db2.example", false),
            (&["*.example"], "example", false),
            (&["10.0.0.1", "::1"], "0:0:0:0:0:0:0:1", true),
            (&["10.0.0.1"], "10.0.0.10", false),
            (&[], "", false),
        ] {
            assert_eq!(subject(hosts).serves_at(host), expected, "{hosts:?} {host}");
        }
    }
}

//! The subject of a certificate: its name, hosts and expiry date.

use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use super::certificate::{ANY_PURPOSE, AlternativeName, Certificate, SERVER_PURPOSE};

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
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let certificate = Certificate::parse(certificate)?;
        let serves =
            certificate.has_purpose(SERVER_PURPOSE) || certificate.has_purpose(ANY_PURPOSE);
        let (mut name, mut hosts) = (certificate.common_name().map(str::to_owned), Vec::new());
        for alternative in certificate.alternative_names() {
            let (AlternativeName::Host(text) | AlternativeName::Other(text)) = &alternative;
            name.get_or_insert_with(|| text.clone());
            if let (AlternativeName::Host(host), true) = (alternative, serves) {
                hosts.push(host);
            }
        }
        let [starts, ends] = certificate.validity.map(|time| UNIX_EPOCH + time);
        Some(Self {
            name: name.or_else(|| certificate.is_ca().then(String::new))?,
            hosts,
            is_ca: certificate.is_ca(),
            starts,
            ends,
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

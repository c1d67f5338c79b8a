//! The subject of a certificate: its name, hosts and expiry date.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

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
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let purposes = certificate.extended_key_usage().ok()?;
        let serves = purposes.is_none_or(|it| it.value.server_auth || it.value.any);
        let common = certificate.subject().iter_common_name().next();
        let common = common.and_then(|it| it.as_str().ok().filter(|it| !it.is_empty()));
        let (mut name, mut hosts) = (common.map(str::to_owned), Vec::new());
        let alternatives = certificate.subject_alternative_name().ok().flatten();
        let alternatives = alternatives.iter().flat_map(|it| &it.value.general_names);
        for (text, is_host) in alternatives.filter_map(alternative_name) {
            name.get_or_insert_with(|| text.clone());
            hosts.extend((is_host && serves).then_some(text));
        }
        let [starts, ends] = validity(&certificate).map(|time| UNIX_EPOCH + time);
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

/// Its text, and whether that names a host.
fn alternative_name(name: &GeneralName<'_>) -> Option<(String, bool)> {
    Some(match *name {
        GeneralName::DNSName(host) => (host.to_owned(), true),
        GeneralName::IPAddress(bytes) => {
            let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            (address.ok()?.to_string(), true)
        }
        GeneralName::RFC822Name(other) | GeneralName::URI(other) => (other.to_owned(), false),
        _ => return None,
    })
}

/// The start and the end, since the Unix epoch. An earlier time counts as 0.
pub(super) fn validity(certificate: &X509Certificate<'_>) -> [Duration; 2] {
    let period = certificate.validity();
    let seconds = |time: ASN1Time| time.timestamp().try_into().unwrap_or(0);
    [period.not_before, period.not_after].map(|time| Duration::from_secs(seconds(time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OpenSSL has made it, for the common name `web`, with the purposes clientAuth and a UUID, an
    /// extension named by a UUID, and the names `DNS:db1` and `IP:::1`.
    const UNUSUAL: &[u8] = include_bytes!("../../testdata/unusual-certificate.der");

    #[test]
    fn identifiers_of_any_size_are_accepted() {
        let subject = Subject::of(UNUSUAL).unwrap();
        assert_eq!(subject.name, "web");
        assert!(!subject.serves(), "it is only for clients");
        let lifetime = subject.ends.duration_since(subject.starts).unwrap();
        assert_eq!(lifetime.as_secs(), 36_500 * 86_400);
    }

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

//! The subject of a certificate: its name, hosts and expiry date.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, NameConstraints, SubjectAltName};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
pub(super) const SERVER_PURPOSE: ObjectIdentifier =
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
pub(super) const CLIENT_PURPOSE: ObjectIdentifier =
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

/// A parsed certificate. `Raw` accepts serial numbers of any length, as rustls does.
pub(super) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub(super) fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        CertificateInner::from_der(certificate).ok().map(Self)
    }

    /// An extension, if it is present. It is `None` if the extension is invalid.
    fn extension<T>(&self) -> Option<Option<T>>
    where
        T: AssociatedOid + x509_cert::der::DecodeOwned,
    {
        let extension = self.0.tbs_certificate().get_extension().ok()?;
        Some(extension.map(|(_is_critical, value)| value))
    }

    pub(super) fn is_ca(&self) -> bool {
        (self.extension::<BasicConstraints>().flatten()).is_some_and(|it| it.ca)
    }

    pub(super) fn may_have_name_constraints(&self) -> bool {
        !matches!(self.extension::<NameConstraints>(), Some(None))
    }

    /// Whether it names this purpose, or none at all. It is `None` if they cannot be parsed.
    pub(super) fn has_purpose(&self, purpose: ObjectIdentifier) -> Option<bool> {
        let purposes = self.extension::<ExtendedKeyUsage>()?;
        Some(purposes.is_none_or(|purposes| purposes.0.contains(&purpose)))
    }

    /// The start and the end of its validity, since the Unix epoch.
    pub(super) fn validity(&self) -> [Duration; 2] {
        let validity = self.0.tbs_certificate().validity();
        [validity.not_before, validity.not_after].map(|time| time.to_unix_duration())
    }

    fn common_name(&self) -> Option<&str> {
        let mut attributes = self.0.tbs_certificate().subject().iter();
        let name = attributes.find(|attribute| attribute.oid == COMMON_NAME)?;
        let name = std::str::from_utf8(name.value.value()).ok()?;
        // UTF-16 has NUL bytes.
        Some(name).filter(|name| !name.is_empty() && !name.contains('\0'))
    }
}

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
        let certificate = Certificate::parse(certificate)?;
        let names = certificate.extension::<SubjectAltName>().flatten();
        let names = names.map(|names| names.0).unwrap_or_default();
        let has_purpose = |purpose| certificate.has_purpose(purpose).unwrap_or(true);
        let serves = has_purpose(SERVER_PURPOSE) || has_purpose(ANY_PURPOSE);
        let hosts = names.iter().filter_map(host);
        let common = certificate.common_name().map(str::to_owned);
        let [starts, ends] = certificate.validity().map(|time| UNIX_EPOCH + time);
        let name = common.or_else(|| names.iter().find_map(plain));
        Some(Self {
            name: name.or_else(|| certificate.is_ca().then(String::new))?,
            hosts: hosts.filter(|_| serves).collect(),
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

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let bytes = bytes.as_bytes();
            let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn plain(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::Rfc822Name(name) | GeneralName::UniformResourceIdentifier(name) => {
            Some(name.to_string())
        }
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

//! Reads the few fields of an X.509 certificate (RFC 5280) that rustls does not expose.
//!
//! It decodes nothing else, and compares object identifiers as bytes. So it accepts whatever rustls
//! does, such as an extension whose identifier is a UUID.

use std::net::IpAddr;
use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Reader as _, SliceReader, Tag, Tagged as _};

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const PURPOSES: &[u8] = &[0x55, 29, 37];
pub(super) const ANY_PURPOSE: &[u8] = &[0x55, 29, 37, 0];
pub(super) const SERVER_PURPOSE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
pub(super) const CLIENT_PURPOSE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// A subject alternative name.
pub(super) enum AlternativeName {
    /// A DNS name or an IP address.
    Host(String),
    /// An email address or a URI.
    Other(String),
}

pub(super) struct Certificate<'a> {
    subject: AnyRef<'a>,
    /// The start and the end, since the Unix epoch. An earlier time counts as 0.
    pub(super) validity: [Duration; 2],
    /// The identifier and the encoded value of each.
    extensions: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let signed = *elements(AnyRef::from_der(bytes).ok()?)?.first()?;
        let fields = elements(signed)?;
        let has_version = context_number(*fields.first()?) == Some(0);
        let [
            _serial,
            _algorithm,
            _issuer,
            validity,
            subject,
            _key,
            optional @ ..,
        ] = &fields[usize::from(has_version)..]
        else {
            return None;
        };
        let mut extensions = Vec::new();
        if let Some(tagged) = optional.iter().find(|it| context_number(**it) == Some(3)) {
            for extension in elements(*elements(*tagged)?.first()?)? {
                // The flag `critical` may be between them.
                let parts = elements(extension)?;
                extensions.push((parts.first()?.value(), parts.last()?.value()));
            }
        }
        Some(Self {
            subject: *subject,
            validity: <[_; 2]>::try_from(elements(*validity)?).ok()?.map(time),
            extensions,
        })
    }

    /// The elements of an extension, if it is present. One that is invalid has none.
    fn extension(&self, identifier: &[u8]) -> Option<Vec<AnyRef<'a>>> {
        let (_, value) = self.extensions.iter().find(|it| it.0 == identifier)?;
        Some(
            AnyRef::from_der(value)
                .ok()
                .and_then(elements)
                .unwrap_or_default(),
        )
    }

    pub(super) fn is_ca(&self) -> bool {
        let constraints = self.extension(BASIC_CONSTRAINTS).unwrap_or_default();
        (constraints.first()).is_some_and(|flag| flag.tag() == Tag::Boolean && flag.value() != [0])
    }

    pub(super) fn has_name_constraints(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).is_some()
    }

    /// Whether it lists this purpose, or has no such list.
    pub(super) fn has_purpose(&self, purpose: &[u8]) -> bool {
        (self.extension(PURPOSES)).is_none_or(|all| all.iter().any(|it| it.value() == purpose))
    }

    pub(super) fn common_name(&self) -> Option<&'a str> {
        use Tag::{Ia5String, NumericString, PrintableString, Utf8String};
        let attributes = elements(self.subject)?.into_iter().filter_map(elements);
        let name = attributes
            .flatten()
            .find_map(|it| match elements(it)?[..] {
                [identifier, name] if identifier.value() == COMMON_NAME => Some(name),
                _ => None,
            })?;
        let is_text = matches!(
            name.tag(),
            Ia5String | NumericString | PrintableString | Utf8String
        );
        text(name).filter(|text| is_text && !text.is_empty())
    }

    pub(super) fn alternative_names(&self) -> Vec<AlternativeName> {
        let names = self.extension(ALTERNATIVE_NAMES).unwrap_or_default();
        let decoded = names
            .into_iter()
            .filter_map(|name| match context_number(name)? {
                1 | 6 => Some(AlternativeName::Other(text(name)?.to_owned())),
                2 => Some(AlternativeName::Host(text(name)?.to_owned())),
                7 => {
                    let four = <[u8; 4]>::try_from(name.value()).map(IpAddr::from);
                    let address =
                        four.or_else(|_| <[u8; 16]>::try_from(name.value()).map(IpAddr::from));
                    Some(AlternativeName::Host(address.ok()?.to_string()))
                }
                _ => None,
            });
        decoded.collect()
    }
}

/// The elements of a constructed value.
fn elements(value: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(value.value()).ok()?;
    let next = || (!reader.is_finished()).then(|| AnyRef::decode(&mut reader).ok());
    std::iter::from_fn(next).collect()
}

fn context_number(value: AnyRef<'_>) -> Option<u32> {
    let tag = value.tag();
    tag.is_context_specific().then(|| tag.number().value())
}

fn text(value: AnyRef<'_>) -> Option<&str> {
    std::str::from_utf8(value.value()).ok()
}

fn time(value: AnyRef<'_>) -> Duration {
    let short = value.decode_as::<UtcTime>().map(|it| it.to_unix_duration());
    let long = || {
        value
            .decode_as::<GeneralizedTime>()
            .map(|it| it.to_unix_duration())
    };
    short.or_else(|_| long()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Subject;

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
        let certificate = super::Certificate::parse(UNUSUAL).unwrap();
        assert!(certificate.has_purpose(super::CLIENT_PURPOSE));
        assert_eq!(certificate.alternative_names().len(), 2);
    }

    proptest! {
        #[test]
        fn a_changed_byte_causes_no_panic_and_a_truncation_is_rejected(
            place in 0..UNUSUAL.len(),
            byte: u8,
        ) {
            let mut changed = UNUSUAL.to_vec();
            changed[place] = byte;
            drop(Subject::of(&changed));
            prop_assert_eq!(Subject::of(&UNUSUAL[..place]), None);
        }
    }
}

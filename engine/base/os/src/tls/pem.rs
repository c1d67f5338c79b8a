//! Reads PEM files as editors and shells leave them, and explains why one cannot be used.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{Error, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::{TlsError, file_error};
use crate::small_file::read_text;

const FILE_MIB_MAX: u64 = 16;
/// Replaces PEM text that was given as a path.
const PEM_TEXT: &str = "(PEM text)";

/// Errors and debug output quote paths, so a path must not hold the content of a key file.
pub(super) fn without_pem_text(path: PathBuf) -> PathBuf {
    let text = path.to_string_lossy().to_ascii_uppercase();
    if text.contains("-----BEGIN") {
        PEM_TEXT.into()
    } else {
        path
    }
}

/// Reads a PEM file, in the strict form that PEM parsers expect.
pub fn read_pem(path: &Path) -> Result<String, TlsError> {
    if path == Path::new(PEM_TEXT) {
        let reason = "a path is expected: save the text in a file, and pass its path";
        return Err(file_error(path, reason));
    }
    match read_text(path, FILE_MIB_MAX) {
        Ok(text) => Ok(normalise_pem(&text)),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(file_error(
            path,
            format!("{error}. Convert the formats DER and PKCS #12 to PEM with openssl"),
        )),
        Err(error) => Err(file_error(path, format!("cannot read it: {error}"))),
    }
}

/// Converts PEM to its strict form. A parser skips a section whose first line is not exact, so a
/// bundle would otherwise silently lose a CA.
pub fn normalise_pem(text: &str) -> String {
    // Each of several concatenated files may have a byte order mark.
    let text = text.replace('\u{feff}', "");
    // Files without a final newline were concatenated.
    let text = text.replace("----------", "-----\n-----");
    let lines = text.split(['\r', '\n']).map(str::trim);
    let lines = lines.filter(|line| !line.is_empty());
    let lines = lines.map(|line| {
        if line.starts_with("-----") {
            line.to_ascii_uppercase() + "\n"
        } else {
            line.to_owned() + "\n"
        }
    });
    lines.collect()
}

/// The certificates in a PEM file: at least one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read_pem(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() && text.contains("BEGIN TRUSTED") => Err(file_error(
            path,
            "OpenSSL's TRUSTED CERTIFICATE is not supported: convert it with `openssl x509`",
        )),
        Ok(found) if found.is_empty() => Err(file_error(path, "it contains no PEM certificate")),
        Ok(found) => Ok(found),
        Err(error) => Err(file_error(
            path,
            format!("cannot read a PEM certificate from it: {}", cause(&error)),
        )),
    }
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read_pem(path)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        let cause = if text.contains("ENCRYPTED") {
            "it has a passphrase: remove that with `openssl pkey`"
        } else {
            cause(&error)
        };
        let reason = format!("cannot read an unencrypted PEM private key from it: {cause}");
        file_error(path, reason)
    })
}

/// The parser's own messages quote the file, which may be a key.
fn cause(error: &Error) -> &'static str {
    match error {
        Error::NoItemsFound => "it contains none",
        Error::MissingSectionEnd { .. } => "an END line is missing, or the line breaks are lost",
        Error::IllegalSectionStart { .. } => {
            "a BEGIN line is malformed, or the line breaks are lost"
        }
        _ => "the text between BEGIN and END is not valid base64",
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nYWJj\nZGVm\n-----END CERTIFICATE-----\n";

    fn file(bytes: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        file
    }

    #[test]
    fn a_bundle_has_all_its_certificates_however_they_were_saved() {
        let marked = format!("\u{feff}{PEM}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        let variants: [Vec<u8>; 8] = [
            marked.clone().into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            PEM.replace('\n', "\r\n").into(),
            PEM.replace('\n', " \n\n\t").into(),
            PEM.trim().into(),
            PEM.replace("CERTIFICATE", "Certificate").into(),
            format!("# größe\n{PEM}").into(),
        ];
        for bytes in variants {
            let found = certificates(file(bytes.repeat(2)).path()).unwrap();
            assert_eq!(found, vec![CertificateDer::from(&b"abcdef"[..]); 2]);
        }
        let trusted = file(PEM.replace("CERT", "TRUSTED CERT"));
        let error = certificates(trusted.path()).unwrap_err();
        assert!(error.to_string().contains("openssl x509"), "{error}");
        let disabled = file(format!("# {PEM}{PEM}"));
        assert_eq!(certificates(disabled.path()).unwrap().len(), 1);
    }

    #[test]
    fn an_error_names_the_cause_and_quotes_no_key() {
        let key = PEM.replace("CERTIFICATE", "PRIVATE KEY");
        for (bytes, cause) in [
            (key.replace('\n', "\\n").into_bytes(), "line breaks"),
            (key.replace('\n', " ").into(), "line breaks"),
            (key.replace("PRIV", "ENCRYPTED PRIV").into(), "passphrase"),
            (PEM.into(), "contains none"),
            (vec![0x30, 0x82, 1, 2], "DER"),
        ] {
            let error = private_key(file(bytes).path()).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains('['), "{error}");
        }
    }

    #[test]
    fn pem_text_in_place_of_a_path_is_not_shown() {
        let files = crate::tls::TlsFiles::trusting(PEM).with_certificate(PEM, PEM);
        assert!(!format!("{files:?}").contains("YWJj"));
        let (_, key) = files.into_paths().1.unwrap();
        let error = private_key(&key).unwrap_err().to_string();
        assert!(
            error.contains("its path") && !error.contains("YWJj"),
            "{error}"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_text_before_a_section_leaves_it_intact(before: String) {
            let text = normalise_pem(&format!("{before}\n{PEM}"));
            prop_assert!(text.ends_with(PEM));
        }
    }
}

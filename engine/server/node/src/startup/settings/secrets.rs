//! Keeps the secrets in settings out of errors and debug output.

use std::ffi::OsStr;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::sync::LazyLock;

use super::{BackupSettings, WebhookSettings};

const HIDDEN_VALUE: &str = "(redacted)";

/// Fails if a value contains a private key. No setting takes one, but deployments often put a key
/// into the variable for its file, and messages quote paths.
pub fn reject_key(value: &OsStr) -> Result<(), &'static str> {
    let text = value.to_string_lossy().to_ascii_uppercase();
    if text.contains("PRIVATE KEY-----") || text.contains("AGE-SECRET-KEY-1") {
        Err("contains a private key: save the key in a file, and pass the path")
    } else {
        Ok(())
    }
}

/// The URL may have a password or a token. A keyed hash still shows whether two values differ.
impl fmt::Debug for WebhookSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        formatter
            .debug_struct("WebhookSettings")
            .field("database", &self.database)
            .field("hash", &HASHER.hash_one(self))
            .finish_non_exhaustive()
    }
}

/// A valid location has no secret, but these are not validated yet.
impl fmt::Debug for BackupSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [destination, restore_from] = [&self.destination, &self.restore_from].map(|location| {
            location.as_deref().map(|text| {
                if text.contains('@') {
                    HIDDEN_VALUE
                } else {
                    text.split_once('?').map_or(text, |(place, _)| place)
                }
            })
        });
        let key_file = self
            .key_file
            .as_deref()
            .map(|path| reject_key(path.as_os_str()).map_or(Path::new(HIDDEN_VALUE), |()| path));
        formatter
            .debug_struct("BackupSettings")
            .field("destination", &destination)
            .field("key_file", &key_file)
            .field("interval", &self.interval)
            .field("fine_retention", &self.fine_retention)
            .field("coarse_interval", &self.coarse_interval)
            .field("full_interval", &self.full_interval)
            .field("retention", &self.retention)
            .field("restore_from", &restore_from)
            .field("restore_at", &self.restore_at)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use crate::startup::NodeSettings;

    #[test]
    fn errors_and_debug_output_have_no_secrets() {
        let mut settings = NodeSettings::new("".as_ref());
        for (name, key) in [
            ("tls-key", "-----BEGIN EC PRIVATE KEY-----\nHIDDEN"),
            ("backup-key", "age-secret-key-1HIDDEN"),
        ] {
            let error = settings.set(name, key).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("HIDDEN"), "{error}");
        }
        settings.webhook.url = Some("https://example.com/HIDDEN".into());
        assert!(!format!("{settings:?}").contains("HIDDEN"));
    }

    #[test]
    fn an_invalid_backup_location_is_not_shown() {
        let mut settings = NodeSettings::new("".as_ref());
        settings.backup.key_file = Some("AGE-SECRET-KEY-1HIDDEN".into());
        for url in [
            "s3://id:HIDDEN@b",
            "s3://b?secret=HIDDEN",
            "s3//id:$HIDDEN@b",
        ] {
            for name in ["backup-to", "restore-from"] {
                // The error comes from the parser of locations, which quotes nothing.
                settings.set(name, url).unwrap();
            }
            assert!(!format!("{settings:?}").contains("HIDDEN"), "{url}");
        }
    }
}

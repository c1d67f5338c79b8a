//! Keeps the secrets in settings out of errors and debug output.

use std::ffi::OsStr;
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use super::WebhookSettings;

/// Fails if a value contains a private key. No setting takes one, but deployments often put a key
/// into the variable for its file, and messages quote paths.
pub fn reject_key(value: &OsStr) -> Result<(), &'static str> {
    let text = value.to_string_lossy().to_ascii_uppercase();
    match text.contains("PRIVATE KEY-----") || text.contains("AGE-SECRET-KEY-1") {
        true => Err("contains a private key: save the key in a file, and pass the path"),
        false => Ok(()),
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
}

//! The file with the keys of an encrypted backup. It is read for each object, so a rotation needs
//! no restart, and neither does a correction of its content, owner or mode.

#![allow(deprecated, reason = "every version of the age tool reads X25519 keys")]

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};

use crate::error::StoreError;
use crate::text_file;

/// The content of a new key file, in the format of `age-keygen`.
pub fn generate_key() -> String {
    let identity = Identity::generate();
    format!(
        "# created: {:.0}\n# public key: {}\n{}\n",
        jiff::Timestamp::now(),
        identity.to_public(),
        identity.to_string().expose_secret()
    )
}

/// The keys of a key file. The first encrypts, and all decrypt.
pub(crate) struct Keys {
    pub(crate) file: String,
    pub(crate) recipient: Recipient,
    pub(crate) identities: Vec<Identity>,
}

impl Keys {
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Keys, String> {
        const REMEDY: &str = "use a file with lines that begin with AGE-SECRET-KEY-1, as \
                              `age-keygen` writes it";
        let mut identities = Vec::<Identity>::new();
        for (line, number) in text.lines().zip(1..) {
            // A comment follows a key if a file without a final newline was joined with another.
            let line = line.split('#').next().unwrap_or_default();
            let line = line.trim().to_ascii_uppercase();
            if line.starts_with("AGE1") {
                return Err(format!("line {number} is a public key; {REMEDY}"));
            }
            if !line.is_empty() {
                let invalid = |_| format!("line {number} is not an X25519 secret key; {REMEDY}");
                identities.push(line.parse().map_err(invalid)?);
            }
        }
        let first = identities.first();
        let first = first.ok_or_else(|| format!("it contains no key; {REMEDY}"))?;
        Ok(Keys {
            file: path.display().to_string(),
            recipient: first.to_public(),
            identities,
        })
    }

    fn contains(&self, recipient: &Recipient) -> bool {
        (self.identities.iter()).any(|identity| identity.to_public() == *recipient)
    }
}

pub(crate) struct KeyFile {
    path: PathBuf,
    is_rereadable: bool,
    state: Mutex<State>,
}

struct State {
    /// The last valid content, and its keys.
    text: String,
    keys: Arc<Keys>,
    has_encrypted: bool,
}

impl KeyFile {
    pub(crate) fn open(path: &Path) -> Result<KeyFile, StoreError> {
        let text = text_file::read(path).map_err(|error| unreadable(path, &error))?;
        let keys = Keys::parse(path, &text).map_err(|cause| unusable(path, &cause))?;
        Ok(KeyFile {
            path: path.to_owned(),
            is_rereadable: text_file::is_rereadable(path),
            state: Mutex::new(State {
                text,
                keys: Arc::new(keys),
                has_encrypted: false,
            }),
        })
    }

    pub(crate) fn for_decryption(&self) -> Result<Arc<Keys>, StoreError> {
        self.refresh(&mut self.state.lock().unwrap())
    }

    pub(crate) fn for_encryption(&self) -> Result<Arc<Keys>, StoreError> {
        let mut state = self.state.lock().unwrap();
        let keys = self.refresh(&mut state)?;
        state.has_encrypted = true;
        Ok(keys)
    }

    /// An unusable file is an error: it may hold the replacement of a leaked key. A missing file is
    /// not, because an application may delete it after the start.
    fn refresh(&self, state: &mut State) -> Result<Arc<Keys>, StoreError> {
        let path = &self.path;
        let text = match self.is_rereadable.then(|| text_file::read(path)) {
            Some(Ok(text)) if text != state.text => text,
            Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
                return Err(unreadable(path, &error));
            }
            _ => return Ok(state.keys.clone()),
        };
        let keys = Keys::parse(path, &text).map_err(|cause| unusable(path, &cause))?;
        // Uploads would succeed, but the file could no longer restore the backup.
        if state.has_encrypted && !keys.contains(&state.keys.recipient) {
            let cause = format!(
                "it no longer has the key with the public key {}, which has encrypted this \
                 backup; add that key again, after the new one",
                state.keys.recipient
            );
            return Err(unusable(path, &cause));
        }
        (state.text, state.keys) = (text, Arc::new(keys));
        Ok(state.keys.clone())
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> StoreError {
    unusable(path, &format!("{error}; check its path, owner and mode"))
}

fn unusable(path: &Path, cause: &str) -> StoreError {
    let file = path.display().to_string();
    StoreError::Invalid(if file.to_ascii_uppercase().contains("AGE-SECRET-KEY-") {
        "a key was given in place of a key file; save it in a file and pass the path".into()
    } else {
        format!("cannot use the key file {file}: {cause}")
    })
}

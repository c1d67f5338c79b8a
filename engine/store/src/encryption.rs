//! Encryption of objects as age files.

#![allow(deprecated, reason = "every version of the age tool reads X25519 keys")]

use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};
use age::{DecryptError, Decryptor, Encryptor};

use crate::error::StoreError;

const MAGIC: &[u8] = b"age-encryption.org/";
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
const READ_BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Reader<'a> = Box<dyn Read + Send + 'a>;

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
    file: String,
    recipient: Recipient,
    identities: Vec<Identity>,
}

impl Keys {
    pub(crate) fn read(path: &Path) -> Result<Keys, StoreError> {
        let file = path.display().to_string();
        let mut bytes = Vec::new();
        let keys = File::open(path)
            .and_then(|opened| opened.take(KEY_FILE_BYTES_MAX).read_to_end(&mut bytes))
            .map_err(|error| format!("{error}; check its path and permissions"))
            .and_then(|_| Keys::parse(&String::from_utf8_lossy(&bytes)));
        match keys {
            Ok(keys) => Ok(Keys { file, ..keys }),
            Err(_) if file.contains("AGE-SECRET-KEY-") => Err(StoreError::Invalid(
                "a key was given in place of a key file; save it in a file and pass the path"
                    .into(),
            )),
            Err(cause) => Err(StoreError::Invalid(format!(
                "cannot use the key file {file}: {cause}"
            ))),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Keys, String> {
        const REMEDY: &str = "use a file with lines that begin with AGE-SECRET-KEY-1, as \
                              `age-keygen` writes it";
        let mut identities = Vec::<Identity>::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let line = line.trim();
            if line.starts_with("age1") {
                return Err(format!("line {number} is a public key; {REMEDY}"));
            }
            if !line.is_empty() && !line.starts_with('#') {
                let invalid = |_| format!("line {number} is not an X25519 secret key; {REMEDY}");
                identities.push(line.parse().map_err(invalid)?);
            }
        }
        let first = identities.first();
        let first = first.ok_or_else(|| format!("it contains no key; {REMEDY}"))?;
        Ok(Keys {
            file: String::new(),
            recipient: first.to_public(),
            identities,
        })
    }
}

/// Calls `write` with a writer that passes its input to `output`, encrypted if there are keys.
pub(crate) fn encrypt(
    keys: Option<&Keys>,
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let Some(keys) = keys else {
        return write(output);
    };
    let encryptor = Encryptor::with_recipients(std::iter::once(&keys.recipient as _));
    let encryptor = encryptor.expect("one X25519 recipient is a valid set");
    let mut writer = encryptor.wrap_output(output)?;
    write(&mut writer)?;
    writer.finish().map(drop)
}

/// Returns a buffered reader of the content. The errors of `stored` must wrap a [`StoreError`].
pub(crate) fn decrypt<'a>(
    keys: Option<&Keys>,
    mut stored: Reader<'a>,
    object: String,
) -> Result<Reader<'a>, StoreError> {
    let mut start = Vec::new();
    let peeked = (&mut stored)
        .take(MAGIC.len() as u64)
        .read_to_end(&mut start);
    peeked.map_err(|error| classify(error, &object))?;
    let keys = match keys {
        None if start == MAGIC => return Err(StoreError::KeyRequired { object }),
        Some(_) if !MAGIC.starts_with(&start) => return Err(StoreError::NotEncrypted { object }),
        keys => keys,
    };
    let stored = BufReader::with_capacity(READ_BUFFER_BYTES, Cursor::new(start).chain(stored));
    let Some(keys) = keys else {
        return Ok(Box::new(stored));
    };
    let identities = keys.identities.iter().map(|identity| identity as _);
    match Decryptor::new_buffered(stored).and_then(|decryptor| decryptor.decrypt(identities)) {
        Ok(content) => Ok(Box::new(Decrypted { content, object })),
        Err(DecryptError::Io(error)) => Err(classify(error, &object)),
        Err(DecryptError::NoMatchingKeys) => Err(StoreError::WrongKey {
            object,
            key_file: keys.file.clone(),
        }),
        Err(_) => Err(StoreError::Corrupt {
            object,
            cause: "its header is invalid".into(),
        }),
    }
}

/// Recovers the store's own error. Any other error comes from decryption.
pub(crate) fn classify(error: io::Error, object: &str) -> StoreError {
    error.downcast().unwrap_or_else(|error| {
        let cause = match error.kind() {
            ErrorKind::UnexpectedEof => "it is truncated",
            _ => "its content fails authentication",
        };
        StoreError::Corrupt {
            object: object.to_owned(),
            cause: cause.into(),
        }
    })
}

/// Adds the object's name to errors of decryption.
struct Decrypted<R> {
    content: R,
    object: String,
}

impl<R: Read> Read for Decrypted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.content.read(buffer);
        result.map_err(|error| match classify(error, &self.object) {
            error @ StoreError::Corrupt { .. } => io::Error::new(ErrorKind::InvalidData, error),
            error => io::Error::other(error),
        })
    }
}

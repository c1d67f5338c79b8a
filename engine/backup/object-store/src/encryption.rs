//! Encryption of objects as age files.

use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};

use age::{DecryptError, Decryptor, Encryptor};

use crate::error::StoreError;
use crate::key_file::Keys;

const MAGIC: &[u8] = b"age-encryption.org/";
const READ_BUFFER_BYTES: usize = 64 << 10;

pub(crate) type Reader<'a> = Box<dyn Read + Send + 'a>;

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

//! A `randomblob` that does not block other threads. SQLite's own holds the process-wide mutex of
//! its generator for the whole BLOB, and a commit on the event loop may need that mutex.

use std::ffi::c_int;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rusqlite::{Connection, ffi};

use super::super::functions::register;
use super::super::watch::allocations::before_processing;

/// Up to this size the bytes come directly from SQLite's generator.
const DIRECT_BYTES_MAX: usize = 32 << 10;
/// A larger BLOB is filled in chunks, between which the run can pause.
const CHUNK_BYTES: usize = 256 << 10;

/// Replaces SQLite's function.
pub(super) fn add(connection: &Connection) -> rusqlite::Result<()> {
    let (flags, no_data) = (ffi::SQLITE_INNOCUOUS, std::ptr::null_mut());
    // SAFETY: the function takes no user data.
    unsafe { register(connection, c"randomblob", 1, flags, random_blob, no_data) }
}

unsafe extern "C" fn random_blob(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite calls this with one value. The block has `bytes` bytes, each chunk is zeroed
    // before it becomes a slice, and SQLite frees the block.
    unsafe {
        let bytes = ffi::sqlite3_value_int64(*arguments).max(1);
        let connection = ffi::sqlite3_context_db_handle(context);
        if bytes > ffi::sqlite3_limit(connection, ffi::SQLITE_LIMIT_LENGTH, -1).into() {
            return ffi::sqlite3_result_error_toobig(context);
        }
        let block = ffi::sqlite3_malloc(bytes as c_int);
        if block.is_null() {
            return ffi::sqlite3_result_error_nomem(context);
        }
        for offset in (0..bytes as usize).step_by(CHUNK_BYTES) {
            let length = CHUNK_BYTES.min(bytes as usize - offset);
            before_processing(length);
            let chunk = block.cast::<u8>().add(offset);
            chunk.write_bytes(0, length);
            fill(std::slice::from_raw_parts_mut(chunk, length));
        }
        ffi::sqlite3_result_blob(context, block, bytes as c_int, Some(ffi::sqlite3_free));
    }
}

/// Fills a large chunk with the ChaCha20 stream of a random key, as SQLite's generator does.
fn fill(chunk: &mut [u8]) {
    let draw = |bytes: &mut [u8]| {
        // SAFETY: the pointer is valid for the length, which is at most that of a chunk.
        unsafe { ffi::sqlite3_randomness(bytes.len() as c_int, bytes.as_mut_ptr().cast()) };
    };
    if chunk.len() <= DIRECT_BYTES_MAX {
        return draw(chunk);
    }
    let mut key = [0; 32];
    draw(&mut key);
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let sealed = UnboundKey::new(&CHACHA20_POLY1305, &key).and_then(|key| {
        LessSafeKey::new(key).seal_in_place_separate_tag(nonce, Aad::empty(), chunk)
    });
    if sealed.is_err() {
        unreachable!("the key has the right length, and the chunk is short")
    }
}

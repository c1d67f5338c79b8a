//! Opens a SQL script that may be in UTF-8 or UTF-16.

use std::io::{self, Read};

use super::text_file::TextFile;
use crate::client::dump_load::STATEMENT_BYTES_MAX;
use crate::client::script_file::ScriptFile;
#[cfg(fuzzing)]
pub(super) use crate::client::script_file::assert_pieces_do_not_matter;

/// Detects the encoding from the first bytes.
pub(super) fn open<R: Read>(input: R) -> io::Result<ScriptFile<TextFile<R>>> {
    Ok(ScriptFile::new(
        TextFile::new(input, None)?,
        STATEMENT_BYTES_MAX,
    ))
}

//! Opens a SQL script file.

use std::io::{self, Read};

use ringlite_os::text_file::TextFile;
use ringlite_syntax::dump_load::STATEMENT_BYTES_MAX;
use ringlite_syntax::script_file::ScriptFile;
#[cfg(feature = "fuzzing")]
pub(super) use ringlite_syntax::script_file::assert_pieces_do_not_matter;

pub(super) fn open<R: Read>(input: R) -> io::Result<ScriptFile<TextFile<R>>> {
    Ok(ScriptFile::new(
        TextFile::new(input, None)?,
        STATEMENT_BYTES_MAX,
    ))
}

//! Per-page bookkeeping in scratch files, so that memory does not grow with a database.

mod checksums;
mod spool;
mod table;

pub(crate) use checksums::{Checksums, page_checksum};
pub(crate) use spool::{Spool, SpooledPages};

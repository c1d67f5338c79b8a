//! Reads a part of the WAL file for SQLite, from wherever its frame is kept.

use std::ffi::c_int;

use rusqlite::ffi;

use crate::database::DatabaseInner;
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::frames::{Elsewhere, FrameFault};

impl DatabaseInner {
    /// Returns SQLite's result code.
    pub(crate) fn read_wal(&self, epoch: &Epoch, offset: u64, into: &mut [u8]) -> c_int {
        let elsewhere = match epoch.frames.read(offset, into) {
            Ok(None) => return ffi::SQLITE_OK,
            Ok(Some(elsewhere)) => elsewhere,
            Err(FrameFault::Missing) => {
                into.fill(0);
                return ffi::SQLITE_IOERR_SHORT_READ;
            }
            Err(FrameFault::Dropped) => {
                let name = &self.name;
                tracing::error!("a pruned WAL frame of database {name} was read: this is a bug");
                return ffi::SQLITE_IOERR_READ;
            }
            Err(_) => return ffi::SQLITE_IOERR_READ,
        };
        let is_read = match elsewhere {
            Elsewhere::Spill(slot) => {
                let log =
                    |error: &_| tracing::error!("cannot read a large transaction's file: {error}");
                slot.read(into).inspect_err(log).is_ok()
            }
            Elsewhere::File(number) => match self.pooled_page(number) {
                Ok((page, _)) => {
                    into.copy_from_slice(page.content());
                    true
                }
                Err(VfsError::DamagedPage { .. }) if !epoch.is_dead() => {
                    return ffi::SQLITE_IOERR_DATA;
                }
                Err(_) => false,
            },
            Elsewhere::Patched(at, base, patches) => {
                match self.read_patched(epoch, at.number, (&base, &patches)) {
                    Ok(page) => {
                        into.copy_from_slice(&page);
                        epoch
                            .frames
                            .cache(at.frame, &patches[patches.len() - 1], &page);
                        true
                    }
                    Err(VfsError::DamagedPage { .. }) => return ffi::SQLITE_IOERR_DATA,
                    Err(_) => false,
                }
            }
        };
        // Checked after the read, because the file may change as soon as the epoch has ended.
        if is_read && !epoch.is_dead() {
            ffi::SQLITE_OK
        } else {
            ffi::SQLITE_IOERR_READ
        }
    }
}

//! The `sqlite3_io_methods` callbacks for database and WAL files.
//!
//! Each callback only converts SQLite's pointers into Rust values.

use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rusqlite::ffi;

use crate::main_handle::MainHandle;
use crate::page_pool::PooledPage;
use crate::sync::atomic::{Ordering, fence};
use crate::wal_handle::WalHandle;

/// The sector size: for SQLite, the smallest unit that a power loss can corrupt. It does not apply
/// to our files, but the usual value keeps SQLite on well-tested paths.
const SECTOR_BYTES: c_int = 4096;

/// The contents of the memory that SQLite allocates for a file.
#[repr(C)]
pub(crate) struct FileSlot {
    pub(crate) base: ffi::sqlite3_file,
    /// A leaked box, whose type matches the methods in `base`.
    pub(crate) handle: *mut c_void,
}

/// Runs the body of a callback. A panic must not unwind into C. It is a bug in this crate, which
/// the panic hook has already reported, and SQLite gets `fallback`.
pub(crate) fn guarded(fallback: c_int, body: impl FnOnce() -> c_int) -> c_int {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or(fallback)
}

/// The handle in a slot.
///
/// # Safety
///
/// `xOpen` has opened `file` with the methods for handles of type `T`, and it has not been closed.
/// The reference is not used after the current callback returns.
pub(crate) unsafe fn handle_of<'call, T>(file: *mut ffi::sqlite3_file) -> &'call T {
    // SAFETY: by contract `file` is one of our slots, and its handle is a leaked box of `T` that
    // only `close` frees. Handles are mutated only through cells.
    unsafe { &*(*file.cast::<FileSlot>()).handle.cast::<T>() }
}

/// Fills a slot that SQLite has passed to `xOpen`.
///
/// # Safety
///
/// `file` points to `szOsFile` bytes of our VFS, and `methods` are those for handles of type `T`.
pub(crate) unsafe fn fill_slot<T>(
    file: *mut ffi::sqlite3_file,
    methods: &'static ffi::sqlite3_io_methods,
    handle: T,
) {
    let slot = FileSlot {
        base: ffi::sqlite3_file { pMethods: methods },
        handle: Box::into_raw(Box::new(handle)).cast(),
    };
    // SAFETY: szOsFile is the size of a slot, and SQLite aligns the memory to eight bytes.
    unsafe { file.cast::<FileSlot>().write(slot) };
}

/// `xClose` for handles of type `T`.
///
/// # Safety
///
/// As for [`handle_of`]; the file is not used again.
pub(crate) unsafe extern "C" fn close<T>(file: *mut ffi::sqlite3_file) -> c_int {
    guarded(ffi::SQLITE_IOERR_CLOSE, || {
        // SAFETY: SQLite closes a file once, and the box was leaked when it was opened.
        drop(unsafe { Box::from_raw((*file.cast::<FileSlot>()).handle.cast::<T>()) });
        ffi::SQLITE_OK
    })
}

/// The buffer of a read.
///
/// # Safety
///
/// `into` points to `count` bytes that only this call uses.
pub(crate) unsafe fn buffer<'call>(into: *mut c_void, count: c_int) -> &'call mut [u8] {
    let count = usize::try_from(count).unwrap_or(0);
    // SAFETY: by contract.
    unsafe { std::slice::from_raw_parts_mut(into.cast(), count) }
}

/// The bytes of a write.
///
/// # Safety
///
/// `from` points to `count` bytes that nothing changes during this call.
pub(crate) unsafe fn content<'call>(from: *const c_void, count: c_int) -> &'call [u8] {
    let count = usize::try_from(count).unwrap_or(0);
    // SAFETY: by contract.
    unsafe { std::slice::from_raw_parts(from.cast(), count) }
}

/// The methods of main files.
pub(crate) static MAIN_METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 3,
    xClose: Some(close::<MainHandle>),
    xRead: Some(main_read),
    xWrite: Some(main_write),
    xTruncate: Some(main_truncate),
    xSync: Some(sync),
    xFileSize: Some(main_file_size),
    xLock: Some(main_lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(main_file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: Some(shm_map),
    xShmLock: Some(shm_lock),
    xShmBarrier: Some(shm_barrier),
    xShmUnmap: Some(shm_unmap),
    xFetch: Some(main_fetch),
    xUnfetch: Some(main_unfetch),
};

/// The methods of WAL files.
pub(crate) static WAL_METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close::<WalHandle>),
    xRead: Some(wal_read),
    xWrite: Some(wal_write),
    xTruncate: Some(wal_truncate),
    xSync: Some(sync),
    xFileSize: Some(wal_file_size),
    xLock: Some(unlock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(no_file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn main_read(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    count: c_int,
    offset: ffi::sqlite3_int64,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_READ, || {
        // SAFETY: SQLite passes an open main file and a buffer of `count` bytes.
        let (handle, into) = unsafe { (handle_of::<MainHandle>(file), buffer(into, count)) };
        handle.read(offset.cast_unsigned(), into)
    })
}

/// SQLite writes a main file only in a checkpoint, which is rejected earlier. This is a second
/// safeguard.
unsafe extern "C" fn main_write(
    _file: *mut ffi::sqlite3_file,
    _from: *const c_void,
    _count: c_int,
    _offset: ffi::sqlite3_int64,
) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn main_truncate(
    _file: *mut ffi::sqlite3_file,
    _size: ffi::sqlite3_int64,
) -> c_int {
    ffi::SQLITE_READONLY
}

/// Does nothing, because the log provides durability.
pub(crate) unsafe extern "C" fn sync(_file: *mut ffi::sqlite3_file, _flags: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// The size is at least one page, also for a file that is empty until its repair. If it were 0,
/// SQLite would delete the WAL.
unsafe extern "C" fn main_file_size(
    file: *mut ffi::sqlite3_file,
    size: *mut ffi::sqlite3_int64,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_FSTAT, || {
        // SAFETY: SQLite passes an open main file.
        let handle = unsafe { handle_of::<MainHandle>(file) };
        let file = &handle.database.file;
        let bytes = file.bytes().max(file.page_size().bytes().into());
        // SAFETY: SQLite passes a valid pointer for the size.
        unsafe { *size = bytes.cast_signed() };
        ffi::SQLITE_OK
    })
}

/// The file locks of rollback-journal mode. No connection gets more than SHARED, so none can leave
/// WAL mode, or conclude on close that it is the last one.
unsafe extern "C" fn main_lock(_file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    if level > ffi::SQLITE_LOCK_SHARED {
        ffi::SQLITE_BUSY
    } else {
        ffi::SQLITE_OK
    }
}

/// Always succeeds. It serves as the lock of private files, and as the unlock of all files.
pub(crate) unsafe extern "C" fn unlock(_file: *mut ffi::sqlite3_file, _level: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// No connection ever has a reserved lock.
pub(crate) unsafe extern "C" fn check_reserved_lock(
    _file: *mut ffi::sqlite3_file,
    found: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the result.
    unsafe { *found = 0 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn main_file_control(
    _file: *mut ffi::sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    let result = match operation {
        // The database file has not moved.
        ffi::SQLITE_FCNTL_HAS_MOVED => 0,
        // Keep the WAL when a connection closes.
        ffi::SQLITE_FCNTL_PERSIST_WAL => 1,
        _ => return ffi::SQLITE_NOTFOUND,
    };
    // SAFETY: both operations take a pointer to an int, as `sqlite3_file_control` documents.
    unsafe { *argument.cast::<c_int>() = result };
    ffi::SQLITE_OK
}

/// Supports no operation.
pub(crate) unsafe extern "C" fn no_file_control(
    _file: *mut ffi::sqlite3_file,
    _operation: c_int,
    _argument: *mut c_void,
) -> c_int {
    ffi::SQLITE_NOTFOUND
}

/// See [`SECTOR_BYTES`].
pub(crate) unsafe extern "C" fn sector_size(_file: *mut ffi::sqlite3_file) -> c_int {
    SECTOR_BYTES
}

/// Without this flag, changing one page would mark every page of its sector as changed.
pub(crate) unsafe extern "C" fn device_characteristics(_file: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

unsafe extern "C" fn shm_map(
    file: *mut ffi::sqlite3_file,
    region: c_int,
    bytes: c_int,
    _extend: c_int,
    address: *mut *mut c_void,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_SHMMAP, || {
        // SAFETY: SQLite passes an open main file.
        let mapped = unsafe { handle_of::<MainHandle>(file) }.map(region, bytes);
        // SAFETY: SQLite passes a valid pointer for the address.
        unsafe { *address = mapped.unwrap_or(std::ptr::null_mut()) };
        mapped.err().unwrap_or(ffi::SQLITE_OK)
    })
}

unsafe extern "C" fn shm_lock(
    file: *mut ffi::sqlite3_file,
    offset: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_SHMLOCK, || {
        // SAFETY: SQLite passes an open main file.
        unsafe { handle_of::<MainHandle>(file) }.lock(offset, count, flags)
    })
}

unsafe extern "C" fn shm_barrier(_file: *mut ffi::sqlite3_file) {
    fence(Ordering::SeqCst);
}

unsafe extern "C" fn shm_unmap(file: *mut ffi::sqlite3_file, _delete: c_int) -> c_int {
    guarded(ffi::SQLITE_OK, || {
        // SAFETY: SQLite passes an open main file. The regions stay until it is closed.
        unsafe { handle_of::<MainHandle>(file) }.release_all();
        ffi::SQLITE_OK
    })
}

/// Returns a page that SQLite uses in place, as if the file were memory-mapped. Null makes SQLite
/// read it instead.
unsafe extern "C" fn main_fetch(
    file: *mut ffi::sqlite3_file,
    offset: ffi::sqlite3_int64,
    count: c_int,
    page: *mut *mut c_void,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_MMAP, || {
        // SAFETY: SQLite passes an open main file.
        let handle = unsafe { handle_of::<MainHandle>(file) };
        let found = handle.fetch(offset.cast_unsigned(), usize::try_from(count).unwrap_or(0));
        let lent = found.map_or(std::ptr::null(), PooledPage::lend);
        // SAFETY: SQLite passes a valid pointer for the address, and never writes to a fetched
        // page.
        unsafe { *page = lent.cast_mut().cast() };
        ffi::SQLITE_OK
    })
}

/// Releases a fetched page. Null announces that earlier fetches may be stale, which needs no action
/// because the handle keeps none.
unsafe extern "C" fn main_unfetch(
    file: *mut ffi::sqlite3_file,
    _offset: ffi::sqlite3_int64,
    page: *mut c_void,
) -> c_int {
    guarded(ffi::SQLITE_OK, || {
        // SAFETY: SQLite passes an open main file.
        let handle = unsafe { handle_of::<MainHandle>(file) };
        if !page.is_null() {
            // SAFETY: SQLite releases each page that it fetched from this file exactly once.
            drop(unsafe { PooledPage::take_back(page.cast(), handle.database.page_size) });
        }
        ffi::SQLITE_OK
    })
}

unsafe extern "C" fn wal_read(
    file: *mut ffi::sqlite3_file,
    into: *mut c_void,
    count: c_int,
    offset: ffi::sqlite3_int64,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_READ, || {
        // SAFETY: SQLite passes an open WAL file and a buffer of `count` bytes.
        let (handle, into) = unsafe { (handle_of::<WalHandle>(file), buffer(into, count)) };
        handle.read(offset.cast_unsigned(), into)
    })
}

unsafe extern "C" fn wal_write(
    file: *mut ffi::sqlite3_file,
    from: *const c_void,
    count: c_int,
    offset: ffi::sqlite3_int64,
) -> c_int {
    guarded(ffi::SQLITE_IOERR_WRITE, || {
        // SAFETY: SQLite passes an open WAL file and `count` bytes.
        let (handle, from) = unsafe { (handle_of::<WalHandle>(file), content(from, count)) };
        handle.write(offset.cast_unsigned(), from)
    })
}

/// `PRAGMA journal_size_limit` requests this after a restart. It is ignored, because the VFS
/// controls the length of the WAL.
unsafe extern "C" fn wal_truncate(
    _file: *mut ffi::sqlite3_file,
    _size: ffi::sqlite3_int64,
) -> c_int {
    ffi::SQLITE_OK
}

/// Only recovery, which never gets this far, and `journal_size_limit` request the size. For 0, the
/// latter does nothing.
unsafe extern "C" fn wal_file_size(
    _file: *mut ffi::sqlite3_file,
    size: *mut ffi::sqlite3_int64,
) -> c_int {
    // SAFETY: SQLite passes a valid pointer for the size.
    unsafe { *size = 0 };
    ffi::SQLITE_OK
}

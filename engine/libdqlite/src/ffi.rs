//! The exported functions, which `include/dqlite.h` documents. They validate pointers, and keep
//! panics from unwinding into the application.

use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_uint, c_ulonglong, c_void};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use ringlite_os::lock;
use ringlite_types::MemberRole;

use crate::{Error, ListedMember, Node, Result};

const VERSION_NUMBER: c_int = 11_806;
const OK: c_int = 0;
const ERROR: c_int = 1;
const MISUSE: c_int = 2;
/// The fields of a `dqlite_node_info_ext`: its size, the id, the address and the role.
const MEMBER_WORDS: usize = 4;

/// A `dqlite_node`.
struct Handle {
    /// `None` if its creation has failed.
    node: Mutex<Option<Node>>,
    message: Mutex<CString>,
    bind_address: Mutex<Option<CString>>,
}

type Connect = unsafe extern "C" fn(*mut c_void, *const c_char, *mut c_int) -> c_int;

impl Handle {
    /// Runs `work`, and returns its result code.
    fn report(&self, work: impl FnOnce() -> Result<()>) -> c_int {
        let bug = |_| Err(Error::new("internal error in Ringlite: please report it"));
        let Err(error) = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(bug) else {
            return OK;
        };
        // The Go bindings omit the message of most errors.
        error!("{}", error.message);
        *lock(&self.message) = CString::new(error.message.replace('\0', " ")).unwrap_or_default();
        if error.is_misuse { MISUSE } else { ERROR }
    }
}

fn call(handle: Option<&Handle>, work: impl FnOnce(&mut Node) -> Result<()>) -> c_int {
    handle.map_or(MISUSE, |handle| {
        handle.report(|| work(non_null(lock(&handle.node).as_mut(), "the node")?))
    })
}

/// Accepts a hint for dqlite's storage, if it is valid.
fn hint(handle: Option<&Handle>, is_valid: bool, rule: &str) -> c_int {
    call(handle, |node| {
        if is_valid {
            node.check_stopped()
        } else {
            Err(Error::misuse(rule))
        }
    })
}

fn non_null<T>(argument: Option<T>, name: &str) -> Result<T> {
    argument.ok_or_else(|| Error::misuse(format!("{name} is missing: pass a valid pointer")))
}

/// # Safety
/// `start` must be NULL, or point to a NUL-terminated string that is valid for `'a`.
unsafe fn string<'a>(start: *const c_char, name: &str) -> Result<&'a CStr> {
    // SAFETY: it is not NULL, and the caller guarantees the rest.
    non_null(
        (!start.is_null()).then(|| unsafe { CStr::from_ptr(start) }),
        name,
    )
}

/// # Safety
/// As for [`string`].
unsafe fn address<'a>(start: *const c_char) -> Result<&'a str> {
    // SAFETY: the caller guarantees the same conditions.
    let text = unsafe { string(start, "the address") }?.to_str();
    text.map_err(|_| Error::misuse("an address must be UTF-8"))
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_version_number() -> c_int {
    VERSION_NUMBER
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_generate_node_id(_address: *const c_char) -> c_ulonglong {
    // The hasher's keys are random. The id is above those that bootstrap a cluster, and stays
    // positive where an application stores it as a signed number.
    RandomState::new().hash_one(()) >> 2 | 1 << 62
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dqlite_node_create(
    id: c_ulonglong,
    own_address: *const c_char,
    directory: *const c_char,
    place: Option<&mut MaybeUninit<Box<Handle>>>,
) -> c_int {
    let Some(place) = place else {
        return MISUSE;
    };
    let handle = place.write(Box::new(Handle {
        node: Mutex::default(),
        message: Mutex::default(),
        bind_address: Mutex::default(),
    }));
    handle.report(|| {
        // SAFETY: the application passes strings.
        let (own, path) = unsafe { (address(own_address)?, string(directory, "the directory")?) };
        let node = Node::new(id, own, OsStr::from_bytes(path.to_bytes()).as_ref())?;
        *lock(&handle.node) = Some(node);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_destroy(handle: Option<Box<Handle>>) {
    drop(catch_unwind(AssertUnwindSafe(|| drop(handle))));
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_errmsg(handle: Option<&Handle>) -> *const c_char {
    handle.map_or(c"the node is NULL".as_ptr(), |it| {
        lock(&it.message).as_ptr()
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dqlite_node_set_bind_address(
    handle: Option<&Handle>,
    wanted: *const c_char,
) -> c_int {
    call(handle, |node| {
        // SAFETY: the application passes a string.
        let bound = CString::new(node.bind(unsafe { address(wanted) }?)?)?;
        *lock(&non_null(handle, "the node")?.bind_address) = Some(bound);
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_get_bind_address(handle: Option<&Handle>) -> *const c_char {
    let bound = handle.and_then(|it| lock(&it.bind_address).as_deref().map(CStr::as_ptr));
    bound.unwrap_or(std::ptr::null())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dqlite_node_set_connect_func(
    handle: Option<&Handle>,
    connect: Option<Connect>,
    argument: *mut c_void,
) -> c_int {
    // The library only passes it back, on any thread.
    let argument = argument.expose_provenance();
    call(handle, |node| {
        let connect = non_null(connect, "the connect function")?;
        node.set_dialer(move |address| {
            let (address, mut socket) = (CString::new(address)?, -1);
            let argument = std::ptr::with_exposed_provenance_mut(argument);
            // SAFETY: the function and its argument stay valid until the node has stopped.
            let status = unsafe { connect(argument, address.as_ptr(), &raw mut socket) };
            if status != 0 || socket < 0 {
                return Err(io::Error::other("the application cannot connect to it"));
            }
            // SAFETY: a successful call passes the ownership of an open descriptor.
            let socket = unsafe { OwnedFd::from_raw_fd(socket) };
            rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
            Ok(socket)
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_network_latency(
    handle: Option<&Handle>,
    nanoseconds: c_ulonglong,
) -> c_int {
    let latency = Duration::from_nanos(nanoseconds);
    call(handle, |node| node.set_network_latency(latency))
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_failure_domain(
    handle: Option<&Handle>,
    domain: c_ulonglong,
) -> c_int {
    call(handle, |node| node.set_failure_domain(domain))
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_busy_timeout(handle: Option<&Handle>, milliseconds: c_uint) -> c_int {
    let timeout = Duration::from_millis(milliseconds.into());
    call(handle, |node| node.set_busy_timeout(timeout))
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_snapshot_params(
    handle: Option<&Handle>,
    threshold: c_uint,
    trailing: c_uint,
) -> c_int {
    dqlite_node_set_snapshot_params_v2(handle, threshold, trailing, 0)
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_snapshot_params_v2(
    handle: Option<&Handle>,
    threshold: c_uint,
    trailing: c_uint,
    strategy: c_int,
) -> c_int {
    let is_valid = trailing >= threshold.max(4) && (0..=1).contains(&strategy);
    let rule = "trailing must be at least 4 and at least the threshold, and the strategy 0 or 1";
    hint(handle, is_valid, rule)
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_block_size(handle: Option<&Handle>, bytes: usize) -> c_int {
    let is_valid = bytes.is_power_of_two() && (512..=256 << 10).contains(&bytes);
    hint(
        handle,
        is_valid,
        "the block size must be a power of two from 512 to 262144",
    )
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_set_auto_recovery(handle: Option<&Handle>, _enabled: bool) -> c_int {
    call(handle, |_| Ok(()))
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_enable_disk_mode(handle: Option<&Handle>) -> c_int {
    call(handle, |node| node.check_stopped())
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_start(handle: Option<&Handle>) -> c_int {
    call(handle, Node::start)
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_stop(handle: Option<&Handle>) -> c_int {
    call(handle, Node::stop)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dqlite_node_recover_ext(
    handle: Option<&Handle>,
    records: *const [u64; MEMBER_WORDS],
    count: c_int,
) -> c_int {
    call(handle, |node| {
        let count = usize::try_from(count).ok().filter(|_| !records.is_null());
        let count = non_null(count, "the list of members")?;
        // SAFETY: the application passes that many records.
        let records = unsafe { std::slice::from_raw_parts(records, count) };
        // SAFETY: their addresses point to strings.
        let members = records.iter().map(|record| unsafe { member_in(record) });
        node.recover(members.collect::<Result<_>>()?)
    })
}

/// # Safety
/// The record's address must be as for [`string`].
unsafe fn member_in(record: &[u64; MEMBER_WORDS]) -> Result<ListedMember> {
    let [size, id, pointer, role] = *record;
    if size != size_of_val(record) as u64 {
        return Err(Error::misuse(format!(
            "a member has the size {size} instead of 32"
        )));
    }
    let role = match role {
        0 => MemberRole::Voter,
        1 => MemberRole::Standby,
        2 => MemberRole::Spare,
        _ => {
            return Err(Error::misuse(format!(
                "{role} is not a role: use 0, 1 or 2"
            )));
        }
    };
    // SAFETY: the caller guarantees the conditions.
    let address = unsafe { address(std::ptr::with_exposed_provenance(pointer as usize)) }?;
    let address = address.to_owned();
    Ok(ListedMember { id, address, role })
}

#[unsafe(no_mangle)]
extern "C" fn dqlite_node_describe_last_entry(
    handle: Option<&Handle>,
    index: Option<&mut MaybeUninit<u64>>,
    term: Option<&mut MaybeUninit<u64>>,
) -> c_int {
    call(handle, |node| {
        let (index, term) = (non_null(index, "the index")?, non_null(term, "the term")?);
        let last = node.last_entry()?;
        index.write(last.index.0);
        term.write(last.term.0);
        Ok(())
    })
}

//! Leadership, membership changes and restores. Any node forwards them to the leader.

use std::ffi::{c_char, c_int};
use std::time::Duration;

use ringlite_bindings::{Error, ErrorKind};

use crate::boundary::{self, call, non_null, text};
use crate::node::Node;

/// Waits until this node is the leader, or until it is not if `leading` is false. Returns
/// RINGLITE_RETRY on timeout. A leader that is cut off finds out within an election timeout.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_wait_for_leadership(
    node: Option<&Node>,
    leading: bool,
    timeout_ms: u32,
) -> c_int {
    call(|| {
        let timeout = Duration::from_millis(timeout_ms.into());
        if (non_null(node, "node")?.node).wait_for_leadership(leading, timeout)? {
            Ok(())
        } else {
            Err(Error {
                kind: ErrorKind::Retry,
                code: rusqlite::ffi::SQLITE_BUSY,
                message: "leadership has not changed within the timeout".into(),
            })
        }
    })
}

/// Adds a member as a spare, before its node is started with "join" and this id or address. With an
/// id of 0, the leader assigns one.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_node_add_member(
    node: Option<&Node>,
    id: u64,
    address: *const c_char,
) -> c_int {
    // SAFETY: the header requires a valid string.
    call(|| (non_null(node, "node")?.node).add_member(id, unsafe { text(address, "address") }?))
}

/// Assigns the role "voter", "standby" or "spare". NULL lets the leader choose the role again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_node_assign_role(
    node: Option<&Node>,
    id: u64,
    role: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header requires a valid string.
        let role = (!role.is_null()).then(|| unsafe { text(role, "role") });
        (non_null(node, "node")?.node).assign_role(id, role.transpose()?)
    })
}

/// Removes a member permanently. Its node stops serving requests.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_remove_member(node: Option<&Node>, id: u64) -> c_int {
    call(|| non_null(node, "node")?.node.remove_member(id))
}

/// Transfers leadership to the voter `id`, or for 0 to the voter that the leader prefers.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_transfer_leadership(node: Option<&Node>, id: u64) -> c_int {
    call(|| non_null(node, "node")?.node.transfer_leadership(id))
}

/// Creates a database from the SQLite file at `path`. With `replace`, it replaces an existing one,
/// whose open transactions are rolled back. On return the restore is durable on a quorum.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_node_restore(
    node: Option<&Node>,
    database: *const c_char,
    path: *const c_char,
    replace: bool,
) -> c_int {
    call(|| {
        // SAFETY: the header requires a valid string and path.
        let (database, path) =
            unsafe { (text(database, "database")?, boundary::path(path, "path")?) };
        non_null(node, "node")?
            .node
            .restore(database, path, replace)
    })
}

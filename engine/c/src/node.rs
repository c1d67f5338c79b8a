//! Configuring, starting and stopping a node.

use std::ffi::{CString, c_char, c_int};
use std::mem::MaybeUninit;
use std::time::Duration;

use crate::boundary::{self, call, free, make, non_null, text};
use crate::codes::c_string;

/// The settings for starting a node.
#[derive(Debug)]
pub struct Settings(pub(crate) ringlite_bindings::Settings);

/// A node, which runs on its own threads.
#[derive(Debug)]
pub struct Node {
    pub(crate) node: ringlite_bindings::Node,
    address: Option<CString>,
}

/// Creates settings for a standalone node that stores its data in `directory` and does not listen
/// on any port. Free them with ringlite_settings_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_new(
    directory: *const c_char,
    settings: Option<&mut MaybeUninit<Option<Box<Settings>>>>,
) -> c_int {
    make(settings, || {
        // SAFETY: the header requires a valid path.
        let directory = unsafe { boundary::path(directory, "directory") }?;
        Ok(Settings(ringlite_bindings::Settings::new(directory)))
    })
}

/// Sets the equivalent of `ringlite serve --NAME VALUE`, such as "busy-timeout" to "1s". A flag is
/// "true" or "false". A later value replaces an earlier one, except that "extension",
/// "http-allow-host" and "http-allow-origin" accumulate. No other thread may use the settings
/// during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_set(
    settings: Option<&mut Settings>,
    name: *const c_char,
    value: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header requires valid strings.
        let (name, value) = unsafe { (text(name, "name")?, text(value, "value")?) };
        non_null(settings, "settings")?.0.set(name, value)
    })
}

/// Frees settings. Nodes that were started with them keep running.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_settings_free(settings: Option<Box<Settings>>) {
    free(settings);
}

/// Allows the next node in the empty `directory` to start a new cluster, like `ringlite init`. A
/// node that other machines can reach needs that. Call it once, on an operator's command.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_init(directory: *const c_char) -> c_int {
    // SAFETY: the header requires a valid path.
    call(|| ringlite_bindings::Node::init(unsafe { boundary::path(directory, "directory") }?))
}

/// Starts a node, and creates its directory if missing. A standalone node is ready on return; a
/// cluster member may still be waiting for the others. Free it with ringlite_node_free.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_start(
    settings: Option<&Settings>,
    node: Option<&mut MaybeUninit<Option<Box<Node>>>>,
) -> c_int {
    make(node, || {
        let node = ringlite_bindings::Node::start(&non_null(settings, "settings")?.0)?;
        let address = node.address().map(|address| c_string(&address.to_string()));
        Ok(Node { node, address })
    })
}

/// Returns the listen address as "HOST:PORT", with the actual port if 0 was requested. Returns NULL
/// if the node does not listen, or is NULL. The string is valid until the node is freed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_address(node: Option<&Node>) -> *const c_char {
    let address = node.and_then(|node| node.address.as_ref());
    address.map_or(std::ptr::null(), |address| address.as_ptr())
}

/// Waits until the cluster has a leader that serves requests, and stores its id in `leader`, which
/// may be NULL. Returns RINGLITE_RETRY on timeout.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_wait_for_leader(
    node: Option<&Node>,
    timeout_ms: u32,
    leader: Option<&mut MaybeUninit<u64>>,
) -> c_int {
    call(|| {
        let timeout = Duration::from_millis(timeout_ms.into());
        let id = non_null(node, "node")?.node.wait_for_leader(timeout)?;
        if let Some(leader) = leader {
            leader.write(id);
        }
        Ok(())
    })
}

/// Returns the node's status as a JSON object: its id and role, the leader, the members and the
/// databases. Returns RINGLITE_RETRY until the cluster has formed. Free the string with
/// ringlite_text_free.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_status(
    node: Option<&Node>,
    json: Option<&mut MaybeUninit<*mut c_char>>,
) -> c_int {
    call(|| {
        let json = non_null(json, "json")?.write(std::ptr::null_mut());
        *json = c_string(&non_null(node, "node")?.node.status()?).into_raw();
        Ok(())
    })
}

/// Frees a string from ringlite_node_status. Its length must be unchanged.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_text_free(text: *mut c_char) {
    if !text.is_null() {
        // SAFETY: the header requires a string from `into_raw`, with its length unchanged.
        drop(unsafe { CString::from_raw(text) });
    }
}

/// Shuts the node down and waits: it transfers leadership and checkpoints its databases. Its
/// connections then return RINGLITE_STOPPED. If a fatal error had stopped the node, this returns
/// that error. A second call does nothing.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_stop(node: Option<&Node>) -> c_int {
    call(|| non_null(node, "node")?.node.stop())
}

/// Stops the node if it is running, and frees it. Its connections must still be closed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_free(node: Option<Box<Node>>) {
    call(|| node.map_or(Ok(()), |node| node.node.stop()));
}

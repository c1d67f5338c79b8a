//! A node, from its settings to its end.

use std::ffi::{CString, c_char, c_int};
use std::mem::MaybeUninit;
use std::time::Duration;

use crate::border::{self, call, free, given, make, text};
use crate::codes::c_text;

/// The settings of a node that has still to start.
#[derive(Debug)]
pub struct Settings(ringlite_common::Settings);

/// A node that runs on threads of its own.
#[derive(Debug)]
pub struct Node {
    pub(crate) node: ringlite_common::Node,
    address: Option<CString>,
}

/// Makes the settings of a node that has its data in `directory`, is alone and listens nowhere.
/// Free them with ringlite_settings_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_new(
    directory: *const c_char,
    settings: Option<&mut MaybeUninit<Option<Box<Settings>>>>,
) -> c_int {
    make(settings, || {
        // SAFETY: the header asks for a valid path.
        let directory = unsafe { border::path(directory, "directory") }?;
        Ok(Settings(ringlite_common::Settings::new(directory)))
    })
}

/// Sets what `ringlite serve --NAME VALUE` sets, as "election-timeout" to "1s". A switch is "true"
/// or "false". A later value replaces an earlier one, but each "extension" is one more. No other
/// thread may use the settings meanwhile.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_set(
    settings: Option<&mut Settings>,
    name: *const c_char,
    value: *const c_char,
) -> c_int {
    call(|| {
        // SAFETY: the header asks for valid texts.
        let (name, value) = unsafe { (text(name, "name")?, text(value, "value")?) };
        given(settings, "settings")?.0.set(name, value)
    })
}

/// Frees settings. Nodes that were started with them run on.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_settings_free(settings: Option<Box<Settings>>) {
    free(settings);
}

/// Starts a node, and makes its directory if that is missing. One that is alone serves when this
/// returns; a member of a cluster may still wait for the others. Free it with ringlite_node_free.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_start(
    settings: Option<&Settings>,
    node: Option<&mut MaybeUninit<Option<Box<Node>>>>,
) -> c_int {
    make(node, || {
        let node = ringlite_common::Node::start(&given(settings, "settings")?.0)?;
        let address = node.address().map(|address| c_text(&address.to_string()));
        Ok(Node { node, address })
    })
}

/// Where the node listens, as "HOST:PORT", with the port that the system has chosen in place of 0.
/// NULL if it does not listen, or is NULL. The text belongs to the node, and lasts as long.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_address(node: Option<&Node>) -> *const c_char {
    let address = node.and_then(|node| node.address.as_ref());
    address.map_or(std::ptr::null(), |address| address.as_ptr())
}

/// Waits until the node knows a leader that serves, and puts that one's id into `leader`, which may
/// be NULL. Returns RINGLITE_RETRY if there is none in time.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_wait_for_leader(
    node: Option<&Node>,
    timeout_ms: u32,
    leader: Option<&mut MaybeUninit<u64>>,
) -> c_int {
    call(|| {
        let timeout = Duration::from_millis(timeout_ms.into());
        let id = given(node, "node")?.node.wait_for_leader(timeout)?;
        if let Some(leader) = leader {
            leader.write(id);
        }
        Ok(())
    })
}

/// Tells where the node stands, as a JSON object: its id and role, the leader, the members, the
/// databases. Returns RINGLITE_RETRY until its cluster has formed. Free the text with
/// ringlite_text_free.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_status(
    node: Option<&Node>,
    json: Option<&mut MaybeUninit<*mut c_char>>,
) -> c_int {
    call(|| {
        let json = given(json, "json")?.write(std::ptr::null_mut());
        *json = c_text(&given(node, "node")?.node.status()?).into_raw();
        Ok(())
    })
}

/// Frees the text of ringlite_node_status, whose length has to be what it was.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_text_free(text: *mut c_char) {
    if !text.is_null() {
        // SAFETY: the header asks for a text that `into_raw` has given, at its length.
        drop(unsafe { CString::from_raw(text) });
    }
}

/// Stops the node and waits for that: a leader hands over, and all data go into their files. From
/// then on its connections return RINGLITE_STOPPED. If it had stopped by itself, this tells why.
/// A second call does nothing.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_stop(node: Option<&Node>) -> c_int {
    call(|| given(node, "node")?.node.stop())
}

/// Stops the node, if it runs, and frees it. Its connections have still to be closed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_node_free(node: Option<Box<Node>>) {
    call(|| node.map_or(Ok(()), |node| node.node.stop()));
}

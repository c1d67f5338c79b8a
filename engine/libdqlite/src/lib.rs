//! `libdqlite.so.0`: the C functions with which Go programs embed dqlite, over a Ringlite node.
//!
//! `include/dqlite.h` documents the functions, and `ffi` exports them. [`Node`] implements them.
//! `install.sh` builds the libraries.

#[macro_use]
extern crate ringlite_os;

mod directory;
mod error;
mod ffi;
mod import;
mod node;
mod running;
mod settings;
mod socket;

pub use error::{Error, Result};
pub use node::Node;
pub use ringlite_log::pending_recovery::ListedMember;

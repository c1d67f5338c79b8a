//! The runtime of a Ringlite node: an io_uring [`executor`] with its [`stream`]s, direct IO, and
//! the [`machine`]'s cores and memory. It knows nothing of databases or consensus.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#[macro_use]
extern crate ringlite_os;

pub mod boot_clock;
pub mod database_mark;
pub mod direct_io;
mod dma_buffer;
pub mod executor;
pub mod machine;
pub mod set_aside;
pub mod slow_commits;
pub mod stages;
pub mod stream;

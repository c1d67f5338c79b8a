//! The machine that a node runs on: what a node needs of it, its cores, and how fast its disk and
//! its network are.

pub(crate) mod awake;
pub(crate) mod cores;
pub(crate) mod memory;
pub mod probe;
pub(crate) mod requirements;

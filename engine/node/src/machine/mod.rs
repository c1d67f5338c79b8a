//! The machine that a node runs on: what a node needs of it, its cores, and how fast its disk and
//! its network are.

pub mod awake;
pub mod cores;
pub mod memory;
pub mod probe;
pub mod requirements;

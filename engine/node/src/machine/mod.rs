//! The host machine: requirements, CPU cores, memory, and disk and network latency.

pub mod awake;
pub mod cores;
pub mod memory;
pub mod probe;
pub mod requirements;

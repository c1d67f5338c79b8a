//! The host machine: requirements, CPU cores, priorities, and disk and network latency.

pub mod awake;
pub mod cores;
pub mod priority;
pub mod probe;
pub mod requirements;

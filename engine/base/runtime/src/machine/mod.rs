//! The host machine: requirements, CPU cores, memory, priorities, and disk and network latency.

pub mod awake;
pub mod core_claims;
pub mod cores;
pub mod huge_pages;
pub mod memory_limit;
pub mod priority;
pub mod probe;
pub mod requirements;

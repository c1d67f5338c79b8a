//! A MinIO server and a fault-injecting proxy on loopback, for tests. Failures panic.

mod minio;
mod proxy;

pub use minio::Minio;
pub use proxy::{Fault, FaultProxy};

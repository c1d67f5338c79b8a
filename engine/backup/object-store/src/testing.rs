//! A MinIO server and a fault-injecting proxy on loopback, for tests. Failures panic.

mod minio;
mod proxy;

pub use minio::Minio;
pub use proxy::{Fault, FaultProxy};

use crate::{Store, StoreError};

/// Opens a store that sees these variables in place of the process's own.
pub fn open_with_variables(location: &str, set: &[(&str, &str)]) -> Result<Store, StoreError> {
    let variable = |name: &str| {
        let found = set.iter().find(|(other, _)| *other == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    Store::open_with(&location.parse()?, None, &std::env::temp_dir(), &variable)
}

//! The functions of `embedded.rs` in a build without the server. Each names the missing feature.

use std::path::Path;
use std::sync::Arc;

use ringlite_session::ExclusiveSession;
use sqlx_core::Error;

pub(crate) type Hosted = (Box<dyn ExclusiveSession>, Arc<dyn Send + Sync>);

fn unavailable<T>() -> Result<T, Error> {
    let what = "this database needs a node in this process: enable the feature `embedded` of \
                ringlite-sqlx, or use the URL of a running cluster";
    Err(Error::Configuration(what.into()))
}

pub(crate) fn open(_: &Path, _: &[(String, String)], _: &str, _: bool) -> Result<Hosted, Error> {
    unavailable()
}

pub(crate) fn open_temporary(_: Option<String>) -> Result<Hosted, Error> {
    unavailable()
}

#[cfg(feature = "migrate")]
pub(crate) fn database_names(_: &Path, _: &[(String, String)]) -> Result<Vec<String>, Error> {
    unavailable()
}

#[cfg(feature = "migrate")]
pub(crate) fn drop_database(_: &Path, _: &[(String, String)], _: &str) -> Result<(), Error> {
    unavailable()
}

#[cfg(feature = "migrate")]
pub(crate) fn start(_: &Path, _: &[(String, String)]) -> Result<Arc<dyn Send + Sync>, Error> {
    unavailable()
}

//! The type that names the driver in sqlx's traits.

/// The Ringlite driver.
#[derive(Debug)]
pub struct Ringlite;

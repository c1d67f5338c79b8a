//! A driver for [sqlx](https://docs.rs/sqlx) that behaves like its SQLite driver.
//!
//! The URL chooses between a node in this process and a running cluster:
//!
//! ```text
//! ringlite:///shop?directory=data
//! ringlite://host1,host2,host3/shop
//! ```
//!
//! The first form needs the feature `embedded`, which is on by default. Without it, the driver
//! builds without the server.
//!
//! Start with [`RinglitePool`] and [`RingliteConnectOptions`]. `docs/guides/sqlx.md` lists the
//! differences from the SQLite driver.

#![forbid(unsafe_code)]

#[cfg(feature = "any")]
pub mod any;
mod arguments;
mod backend;
mod connection;
mod cursor;
mod database;
mod driver;
#[cfg_attr(not(feature = "embedded"), path = "embedded/unavailable.rs")]
mod embedded;
mod error;
mod executor;
#[cfg(feature = "migrate")]
mod migrate;
#[cfg(feature = "migrate")]
mod migration_run;
mod options;
mod plan;
mod query_result;
mod row;
mod session;
mod statement;
#[cfg(feature = "migrate")]
mod testing;
mod types;
mod url;
mod value;

// The feature only enables that of sqlx.
#[cfg(feature = "macros")]
use sqlx as _;

pub use arguments::RingliteArguments;
pub use connection::{RingliteConnection, RingliteTransactionManager};
pub use driver::Ringlite;
pub use error::RingliteError;
pub use options::RingliteConnectOptions;
pub use query_result::RingliteQueryResult;
pub use row::{RingliteColumn, RingliteRow};
pub use sqlx_sqlite::{SqliteAutoVacuum, SqliteJournalMode, SqliteLockingMode, SqliteSynchronous};
pub use statement::RingliteStatement;
pub use value::{RingliteTypeInfo, RingliteValue, RingliteValueRef};

/// A pool of connections. They share one node, or one network connection to the leader.
pub type RinglitePool = sqlx_core::pool::Pool<Ringlite>;

/// The options of a [`RinglitePool`].
pub type RinglitePoolOptions = sqlx_core::pool::PoolOptions<Ringlite>;

/// A transaction or a savepoint.
pub type RingliteTransaction<'c> = sqlx_core::transaction::Transaction<'c, Ringlite>;

/// A pool or a connection, as the parameter of a function that takes either.
pub trait RingliteExecutor<'c>: sqlx_core::executor::Executor<'c, Database = Ringlite> {}

impl<'c, T: sqlx_core::executor::Executor<'c, Database = Ringlite>> RingliteExecutor<'c> for T {}

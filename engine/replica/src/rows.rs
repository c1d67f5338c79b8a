//! Query results: columns, values and batches of rows.

pub use ringlite_syntax::rows::*;

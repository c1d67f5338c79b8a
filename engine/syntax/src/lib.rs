//! SQL as text: the lexer, splitting scripts into statements, literals, and dumps.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![allow(
    missing_docs,
    reason = "items are public only for Ringlite's other crates"
)]

pub mod dump;
pub mod dump_load;
pub mod literal;
pub mod script;
pub mod script_file;
pub mod statement_text;
pub mod tokens;
pub mod virtual_table;

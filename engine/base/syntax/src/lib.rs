//! SQL text and values: the lexer, statement splitting and classification, literals, and dumps.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

pub mod dump;
pub mod dump_load;
pub mod literal;
pub mod nesting;
pub mod normalise;
pub mod placeholders;
pub mod script;
pub mod script_file;
pub mod statement_kind;
pub mod statement_text;
pub mod table_change;
pub mod tokens;
pub mod virtual_table;

//! `libringlite`: embeds a Ringlite node in a C application. See `docs/guides/c.md`.
//!
//! The doc comments of public items are copied to `include/ringlite.h`, so they use C terms. A
//! nullable pointer is an `Option` of a reference, or of a `Box` if ownership is transferred.

#![allow(
    clippy::missing_safety_doc,
    reason = "the requirements for pointers are stated once, at the top of the header"
)]

mod boundary;

// The header follows this order. The empty lines keep rustfmt from sorting the modules.
pub mod codes;
pub mod node;

pub mod cluster;

pub mod connection;
pub mod statement;

pub mod rows;
pub mod value;

pub mod batch;
pub mod function;
pub mod log;

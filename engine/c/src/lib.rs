//! `libringlite`: a node of Ringlite in a C program. `docs/guides/c.md` is its manual.
//!
//! The comments of what is public here become those of `include/ringlite.h`, and so speak of C. A
//! pointer that may be NULL is an `Option` of a reference, or of a `Box` where it changes hands.

#![allow(
    clippy::missing_safety_doc,
    reason = "the top of the header says once what pointers have to be"
)]

mod border;

// The header has them in this order, which the empty lines keep.
pub mod codes;
pub mod node;

pub mod connection;
pub mod statement;

pub mod rows;
pub mod value;

pub mod log;

//! The additions of release 1d1f9ef.

mod node;
mod statements;
mod tls;
mod wire;

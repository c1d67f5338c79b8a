//! The additions of release 41da8851.

mod async_client;
mod node;

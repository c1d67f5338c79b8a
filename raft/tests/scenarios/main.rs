//! The protocol's known pitfalls, each as a short script against replicas without a disk or
//! network.
//!
//! Each test delivers its messages explicitly, and so controls exactly what arrives when. In a
//! build with the feature `mutations`, `SIM_MUTATION` enables a known bug, and a test must
//! then fail.

mod compaction;
mod corruption;
mod elections;
mod membership;
mod reads;
mod replication;
mod script;
mod validation;

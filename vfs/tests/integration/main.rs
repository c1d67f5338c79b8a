//! Tests of the VFS with real SQLite. They share one binary to save build time.

mod apply;
mod base_page;
mod callbacks;
mod capture;
mod checkpoint;
mod committed_view;
mod common;
mod connections;
mod content_digest;
mod creation;
mod disk_wait;
mod joint_commit;
mod large;
mod last_connection;
mod page_sums;
mod patches;
mod prune;
mod removal;
mod repair;
mod restart;
mod rollback;
mod scouts;
mod soak;
mod stable_copy;
mod threads;
mod transaction_size;

//! Tests of the public API. They share one binary to save build time.
//!
//! Tests that change or observe a whole process have binaries of their own in the parent directory.

mod batches;
mod callers_thread;
mod changes;
mod closures;
mod databases;
mod deep_statements;
mod dropped_futures;
mod embedded;
mod embedded_cluster;
mod follower_reads;
mod forced_recovery;
mod forwarding;
mod frozen_follower;
mod functions;
mod layers;
mod migrations;
mod monitoring;
mod moving;
mod pipelining;
mod procedures;
mod read_levels;
mod relayed_http;
mod rusqlite_connection;
mod service;
mod snapshot;
mod statements;
mod transport;
mod typed_errors;
mod undelivered_batons;
mod wire_client;
mod wire_properties;
mod wire_vectors;
mod writer_queue;

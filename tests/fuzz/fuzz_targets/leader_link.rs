//! The frames and messages of the link between a follower and its leader, at both ends.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| ringlite_protocol::link::receive_anything(data));

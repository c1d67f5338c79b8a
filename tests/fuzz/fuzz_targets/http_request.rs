//! The parsers of HTTP requests: their framing, the parameters of a URL, and statements in JSON.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| ringlite::internals::http_request(data));

//! Settings: the value of `--discover`, and a configuration file.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    ringlite::internals::discovery_source(text);
    ringlite::internals::configuration(text.as_bytes());
});

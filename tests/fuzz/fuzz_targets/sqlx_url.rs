//! The URLs of the sqlx driver.

#![no_main]

use libfuzzer_sys::fuzz_target;
use ringlite_sqlx::RingliteConnectOptions;

fuzz_target!(|url: &str| {
    if let Ok(options) = url.parse::<RingliteConnectOptions>() {
        // This builds a URL again.
        let text = format!("{options:?}");
        assert!(text.contains("ringlite://") || text.contains("sqlite::memory:"));
    }
});

//! The object store under continuous backup: an S3 bucket or a directory, optionally encrypted.
//!
//! All calls block. Keys consist of ASCII letters, digits and `.-_%`, in segments separated by `/`.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

mod activity;
mod directory;
mod encryption;
mod error;
mod key_file;
mod location;
mod object;
mod s3;
mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod text_file;

pub use activity::Counts;
pub use error::StoreError;
pub use key_file::generate_key;
pub use location::Location;
pub use object::{Object, Version};
pub use store::Store;

/// Passes arbitrary bytes to the parsers of locations, credentials, key files and S3 responses.
///
/// # Panics
/// If a parser panics, or a location differs from the result of parsing its text.
#[cfg(any(test, feature = "fuzzing"))]
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).into_owned();
    for text in [text.clone(), format!("s3://bucket{text}")] {
        if let Ok(location) = text.parse::<Location>() {
            assert_eq!(location.to_string().parse().ok(), Some(location));
        }
    }
    let _ = s3::profile::Profile::parse(&text, "default").map(|it| it.keys());
    let _ = key_file::Keys::parse("".as_ref(), &text);
    let _ = s3::xml::error(bytes);
    let _ = s3::xml::listing(bytes);
    let _ = s3::xml::field(bytes, "InitiateMultipartUploadResult", "UploadId");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const LOCATION: &str = concat!(
        r"(s3://|S3://b|file://|/|)([/a.%?#&=@:~ ä\n]|%2[0F5e]|%FF|",
        r"[?&](endpoint=(http://)?(h|\[::1\]|127.0.0.1:9)|region=r|forcePathStyle=true|",
        r"credentials=|proxy=(https?://)?h(:80)?|instance-role=1)){0,8}"
    );
    const CREDENTIALS: &str =
        r"(\u{feff}|\[default\]|[\[\]=#; ä]|\r?\n|aws_access_key_id|aws_secret_access_key){0,12}";
    const XML: &str =
        r"(</?(Error|Code|Message|ListBucketResult|Contents|Key|Size|IsTruncated)>|true|1|&){0,9}";

    #[test]
    fn parsers_accept_any_input_and_locations_round_trip() {
        let mut config = ProptestConfig::with_cases(3_000);
        config.rng_seed = RngSeed::Fixed(1);
        proptest!(config, |(text in prop_oneof![3 => LOCATION, 1 => CREDENTIALS, 1 => XML])| {
            super::fuzz(text.as_bytes());
        });
    }
}

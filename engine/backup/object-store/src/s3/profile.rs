//! One profile of an AWS credentials or configuration file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use ini::{Ini, ParseOption};
use rusty_s3::Credentials;

use crate::text_file;

/// The name under which a profile has the `endpoint_url` below `s3 =` in its `[services NAME]`.
pub(crate) const S3_ENDPOINT: &str = "s3 endpoint_url";

/// Settings by their names in lower case.
#[derive(Default)]
pub(crate) struct Profile(BTreeMap<String, String>);

impl Profile {
    pub(crate) fn read(path: &Path, name: &str) -> io::Result<Profile> {
        Profile::parse(&text_file::read(path)?, name)
    }

    /// Its section is `[NAME]` or `[profile NAME]`.
    pub(crate) fn parse(text: &str, name: &str) -> io::Result<Profile> {
        let options = ParseOption {
            enabled_escape: false,
            ..ParseOption::default()
        };
        // The parser's message may quote a key.
        let invalid =
            |error: ini::ParseError| io::Error::other(format!("line {} is invalid", error.line));
        // The parser takes an indented comment, or a line without `=`, as the start of a name.
        let text = Vec::from_iter(text.lines().map(str::trim)).join("\n");
        let file = Ini::load_from_str_opt(&text, options).map_err(invalid)?;
        if (file.iter().flat_map(|(_, section)| section)).any(|(name, _)| name.contains('\n')) {
            return Err(io::Error::other("a line has no `=`"));
        }
        let settings = |section: String| file.section_all(Some(section)).flatten();
        let own = settings(name.to_owned()).chain(settings(format!("profile {name}")));
        let own = own.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
        let mut profile = Profile(own.collect());
        let services = format!("services {}", profile.get("services").unwrap_or_default());
        let s3 = settings(services)
            .skip_while(|(name, _)| *name != "s3")
            .skip(1);
        let mut s3 = s3.take_while(|(_, value)| !value.is_empty());
        let endpoint = s3.find(|(name, _)| *name == "endpoint_url");
        (profile.0).extend(endpoint.map(|(_, value)| (S3_ENDPOINT.to_owned(), value.to_owned())));
        Ok(profile)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    pub(crate) fn keys(&self) -> Option<Credentials> {
        Some(combine(
            self.get("aws_access_key_id")?,
            self.get("aws_secret_access_key")?,
            self.get("aws_session_token"),
        ))
    }
}

pub(crate) fn combine(key: &str, secret: &str, token: Option<&str>) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indented_comments_hide_nothing() {
        let text = "[a]\nregion = x\n  # note\nservices = s\n  ; note\n[b]\nregion = y\n\
                    [services s]\ns3 =\n  # note\n  endpoint_url = http://h\n";
        let profile = Profile::parse(text, "a").unwrap();
        let found = ["region", S3_ENDPOINT, "endpoint_url"].map(|name| profile.get(name));
        assert_eq!(found, [Some("x"), Some("http://h"), None]);
        assert!(Profile::parse("[a]\nnote\n[b]\nregion = y", "a").is_err());
    }
}

//! Parsing of backup locations.
//!
//! Errors do not quote the input, because a mistyped URL may contain a secret.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::error::StoreError;

const FORMS: &str = "write s3://BUCKET/PREFIX, or the path of a directory";
const NO_SECRETS: &str = "credentials are not allowed in the URL; set AWS_ACCESS_KEY_ID and \
                          AWS_SECRET_ACCESS_KEY, or add ?credentials=FILE";

/// The place of a backup: `s3://BUCKET/PREFIX?PARAMETERS`, a path, or `file:///PATH`.
///
/// The parameters are `endpoint`, `region`, `force-path-style`, `credentials`, `instance-role`
/// and `proxy`. A location holds no secrets, and its text parses to an equal location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location(pub(crate) Place);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Directory(PathBuf),
    S3(Box<S3Location>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct S3Location {
    pub(crate) bucket: String,
    /// Empty, or without a leading or trailing slash.
    pub(crate) prefix: String,
    pub(crate) endpoint: Option<Url>,
    pub(crate) region: Option<String>,
    pub(crate) force_path_style: Option<bool>,
    pub(crate) credentials: Option<PathBuf>,
    pub(crate) instance_role: Option<bool>,
    pub(crate) proxy: Option<Url>,
}

impl Location {
    /// Whether this is a directory and not a bucket.
    pub fn is_directory(&self) -> bool {
        matches!(self.0, Place::Directory(_))
    }

    /// Whether this is `directory` or a directory below it. Links are not followed.
    pub fn is_within(&self, directory: &Path) -> bool {
        let Place::Directory(path) = &self.0 else {
            return false;
        };
        std::path::absolute(directory).is_ok_and(|directory| path.starts_with(directory))
    }
}

impl FromStr for Location {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        parse(text.trim())
            .map(Location)
            .map_err(|cause| StoreError::Invalid(format!("invalid backup location: {cause}")))
    }
}

fn parse(text: &str) -> Result<Place, String> {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && (scheme.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b"+-".contains(&byte))
    };
    let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
        if text.to_ascii_lowercase().starts_with("s3//") {
            return Err(format!("the colon after s3 is missing; {FORMS}"));
        }
        return absolute(text).map(Place::Directory);
    };
    match (&*scheme.to_ascii_lowercase(), rest.strip_prefix("//")) {
        ("s3", Some(rest)) => parse_s3(rest).map(|location| Place::S3(Box::new(location))),
        ("s3", None) => Err(format!("s3: must be followed by two slashes; {FORMS}")),
        ("file", host_and_path) => {
            let path = host_and_path.map(|rest| rest.strip_prefix("localhost").unwrap_or(rest));
            let path = path.unwrap_or(rest);
            if !path.starts_with('/') || path.contains('?') {
                return Err(
                    "a file URL has an absolute path, and no host or parameters; \
                            write file:///PATH, or a plain path"
                        .into(),
                );
            }
            absolute(&decode(path)?).map(Place::Directory)
        }
        (_, Some(_)) => Err(format!(
            "{scheme}:// is not supported; {FORMS}. For an S3-compatible service, write \
             s3://BUCKET/PREFIX?endpoint=https://HOST"
        )),
        (_, None) => Err(format!(
            "it is not a supported URL; {FORMS}. Begin a relative path with ./ if it has a colon"
        )),
    }
}

fn absolute(path: &str) -> Result<PathBuf, String> {
    if path.is_empty() {
        return Err(format!("a path is empty; {FORMS}"));
    }
    if path.starts_with('~') {
        return Err("the shell did not expand ~; write the full path, or use $HOME".into());
    }
    let path = std::path::absolute(Path::new(path))
        .map_err(|error| format!("cannot resolve a relative path: {error}; write the full path"))?;
    Ok(path.components().collect())
}

fn decode(text: &str) -> Result<String, String> {
    match percent_decode_str(text).decode_utf8() {
        Ok(text) if !text.contains(char::is_control) => Ok(text.into_owned()),
        _ => {
            Err("it contains a control character or invalid UTF-8; write a literal % as %25".into())
        }
    }
}

fn parse_s3(text: &str) -> Result<S3Location, String> {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    // A secret key may contain a slash, which moves the @ into the prefix.
    if bucket.contains('@') || (bucket.contains(':') && path.contains('@')) {
        return Err(NO_SECRETS.into());
    }
    if bucket.contains(':') || bucket.ends_with(".amazonaws.com") {
        return Err("s3:// is followed by the bucket, not by a host; write \
                    s3://BUCKET/PREFIX?endpoint=http://HOST:PORT"
            .into());
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !bucket.bytes().all(is_allowed)
    {
        return Err(format!(
            "the bucket name must consist of letters, digits, dots and hyphens; {FORMS}"
        ));
    }
    let prefix = decode(prefix)?;
    let segments = Vec::from_iter(prefix.split('/').filter(|segment| !segment.is_empty()));
    if segments.iter().any(|name| matches!(*name, "." | "..")) {
        return Err("the prefix has a segment . or ..; remove it".into());
    }
    let mut location = S3Location {
        bucket: bucket.to_owned(),
        prefix: segments.join("/"),
        ..S3Location::default()
    };
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        location.set(name, &decode(value)?)?;
    }
    if location.credentials.is_some() && location.instance_role == Some(true) {
        return Err("credentials= and instance-role=true exclude each other; remove one".into());
    }
    Ok(location)
}

impl S3Location {
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let normalised = name.to_ascii_lowercase().replace(['-', '_'], "");
        let is_repeated = match &*normalised {
            "endpoint" => self.endpoint.replace(parse_endpoint(value)?).is_some(),
            "region" => self.region.replace(parse_region(value)?).is_some(),
            "forcepathstyle" => {
                let is_forced = parse_boolean("force-path-style", value)?;
                self.force_path_style.replace(is_forced).is_some()
            }
            "instancerole" => {
                let is_used = parse_boolean("instance-role", value)?;
                self.instance_role.replace(is_used).is_some()
            }
            "proxy" => self.proxy.replace(parse_proxy(value)?).is_some(),
            "credentials" if value.is_empty() || value.contains(':') && !value.starts_with('/') => {
                return Err("credentials= takes the path of an AWS credentials file".into());
            }
            "credentials" => self.credentials.replace(absolute(value)?).is_some(),
            other => {
                let words = ["secret", "accesskey", "token", "password"];
                if words.iter().any(|word| other.contains(word)) {
                    return Err(NO_SECRETS.into());
                }
                let is_word = other.len() < 20 && other.bytes().all(|b| b.is_ascii_alphanumeric());
                return Err(format!(
                    "the parameter {} is unknown; use endpoint, region, force-path-style, \
                     credentials, instance-role or proxy",
                    if is_word { name } else { "name" }
                ));
            }
        };
        if is_repeated {
            Err(format!("the parameter {name} is given twice; remove one"))
        } else {
            Ok(())
        }
    }
}

fn parse_boolean(name: &str, text: &str) -> Result<bool, String> {
    match &*text.to_ascii_lowercase() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("{name} must be true or false")),
    }
}

fn parse_proxy(text: &str) -> Result<Url, String> {
    if text.contains('@') {
        let remedy = "set HTTPS_PROXY to the same proxy with USER:PASSWORD@ before its host";
        return Err(format!("credentials are not allowed in the URL; {remedy}"));
    }
    let url =
        proxy_url(text).filter(|url| url.as_str() == url.origin().ascii_serialization() + "/");
    url.ok_or_else(|| "the proxy must be http://HOST:PORT or https://HOST:PORT".into())
}

/// Without a scheme, a proxy uses HTTP.
pub(crate) fn proxy_url(text: &str) -> Option<Url> {
    let scheme = if text.contains(":/") { "" } else { "http://" };
    let url = Url::parse(&format!("{scheme}{text}")).ok()?;
    matches!(url.scheme(), "http" | "https").then_some(url)
}

/// Without a scheme, an endpoint uses HTTP on this machine and HTTPS elsewhere.
pub(crate) fn parse_endpoint(text: &str) -> Result<Url, String> {
    let invalid = || "the endpoint must be https://HOST[:PORT] or http://HOST[:PORT]".to_owned();
    if text.contains('@') {
        return Err(NO_SECRETS.into());
    }
    if text.contains('?') {
        return Err("the endpoint contains a ?; separate parameters with &".into());
    }
    let has_scheme = text.contains(":/");
    let scheme = if has_scheme { "" } else { "http://" };
    let mut url = Url::parse(&format!("{scheme}{text}")).map_err(|_| invalid())?;
    let is_local = match url.host().ok_or_else(invalid)? {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    };
    if !has_scheme && !is_local {
        url = Url::parse(&format!("https://{text}")).map_err(|_| invalid())?;
    }
    if !matches!(url.scheme(), "http" | "https") || url.fragment().is_some() {
        return Err(invalid());
    }
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(&path);
    Ok(url)
}

pub(crate) fn parse_region(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if text.is_empty() || !text.bytes().all(is_allowed) {
        return Err(
            "the region must be a name such as eu-west-1; separate parameters with &".into(),
        );
    }
    Ok(text.to_owned())
}

/// Escapes only the characters that parsing would misread, so that the text stays legible.
fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for (index, character) in text.char_indices() {
        let is_last = index + character.len_utf8() == text.len();
        if "%?&".contains(character) || (is_last && character.is_whitespace()) {
            let bytes = character.to_string().into_bytes();
            encoded.extend(bytes.iter().map(|byte| format!("%{byte:02X}")));
        } else {
            encoded.push(character);
        }
    }
    encoded
}

impl Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = match &self.0 {
            Place::S3(location) => location,
            Place::Directory(path) => {
                let path = path.to_string_lossy();
                // The slash protects trailing white space from being trimmed.
                let slash = if path.trim_end() == path { "" } else { "/" };
                return write!(formatter, "{path}{slash}");
            }
        };
        write!(formatter, "s3://{}", location.bucket)?;
        if !location.prefix.is_empty() {
            write!(formatter, "/{}", encode(&location.prefix))?;
        }
        let text_of = |url: &Url| url.as_str().trim_end_matches('/').to_owned();
        let instance_role = location.instance_role.map(|value| value.to_string());
        let path_style = location.force_path_style.map(|value| value.to_string());
        let credentials = location.credentials.as_ref();
        let credentials = credentials.map(|path| path.display().to_string());
        let mut separator = '?';
        for (name, value) in [
            ("endpoint", location.endpoint.as_ref().map(text_of)),
            ("region", location.region.clone()),
            ("force-path-style", path_style),
            ("credentials", credentials),
            ("instance-role", instance_role),
            ("proxy", location.proxy.as_ref().map(text_of)),
        ] {
            if let Some(value) = value {
                write!(formatter, "{separator}{name}={}", encode(&value))?;
                separator = '&';
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_are_normalised() {
        let relative = std::env::current_dir().unwrap().join("a:b");
        for (text, expected) in [
            ("s3://b", "s3://b"),
            ("S3://b/\n", "s3://b"),
            ("s3://b//x//y/", "s3://b/x/y"),
            ("s3://b/Zürich 1+1/a%20b#", "s3://b/Zürich 1+1/a b#"),
            ("s3://b/100%", "s3://b/100%25"),
            (
                "s3://b?endpoint=localhost:9",
                "s3://b?endpoint=http://localhost:9",
            ),
            (
                "s3://b?endpoint=h.test:80",
                "s3://b?endpoint=https://h.test:80",
            ),
            (
                "s3://b?endpoint=http%3A%2F%2Fh/",
                "s3://b?endpoint=http://h",
            ),
            (
                "s3://b/p?forcePathStyle=TRUE&region=auto&credentials=/a b&",
                "s3://b/p?region=auto&force-path-style=true&credentials=/a b",
            ),
            (
                "s3://b?Proxy=h:3128&instance_role=1",
                "s3://b?instance-role=true&proxy=http://h:3128",
            ),
            ("/a//b%20/", "/a/b%20"),
            ("file:///a%20b", "/a b"),
            ("FILE://localhost/a", "/a"),
            ("./a:b", relative.to_str().unwrap()),
        ] {
            let location: Location = text.parse().unwrap();
            assert_eq!(location.to_string(), expected);
            assert_eq!(location.is_directory(), expected.starts_with('/'));
        }
    }

    #[test]
    fn errors_give_a_remedy_and_no_secret() {
        for (text, remedy) in [
            ("", "s3://BUCKET"),
            ("s3://", "bucket name"),
            ("s3:/x", "two slashes"),
            ("s3//x", "colon"),
            ("gs://b", "endpoint="),
            ("https://id:HIDDEN@h/b", "endpoint="),
            ("host:/path", "./"),
            ("~/backups", "$HOME"),
            ("file://backups", "file:///PATH"),
            ("s3://localhost:9000/b", "endpoint="),
            ("s3://b/../x", "remove it"),
            ("s3://id:HIDDEN@b", "AWS_ACCESS_KEY_ID"),
            ("s3://id:HIDDEN/HIDDEN@b", "AWS_ACCESS_KEY_ID"),
            ("s3://b?secret-access-key=HIDDEN", "AWS_ACCESS_KEY_ID"),
            ("s3://b?endpoint=http://id:HIDDEN@h", "AWS_ACCESS_KEY_ID"),
            ("s3://b?credentials=id:HIDDEN", "path"),
            ("s3://b?credentials=~/file", "$HOME"),
            ("s3://b?endpoint=ftp://h", "https://HOST"),
            ("s3://b?endpoint=h?region=r", "with &"),
            ("s3://b?proxy=http://id:HIDDEN@h", "HTTPS_PROXY"),
            ("s3://b?proxy=socks5://h", "http://HOST"),
            ("s3://b?credentials=/a&instance-role=true", "remove one"),
            ("s3://b?skipVerify=true", "skipVerify is unknown"),
            ("s3://b?region=a&region=b", "twice"),
            ("s3://b?force-path-style=perhaps", "true or false"),
        ] {
            let message = text.parse::<Location>().unwrap_err().to_string();
            assert!(message.contains(remedy), "{text}: {message}");
            assert!(!message.contains("HIDDEN"), "{message}");
        }
    }
}

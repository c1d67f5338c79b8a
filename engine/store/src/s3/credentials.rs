//! S3 credentials from variables or a shared credentials file.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rusty_s3::Credentials;

use crate::error::StoreError;

const FILE_BYTES_MAX: u64 = 1 << 20;
const REMEDY: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add ?credentials=FILE \
                      to the location, with aws_access_key_id and aws_secret_access_key in FILE";

/// Returns the value of an environment variable, unless it is unset or empty.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(crate) struct CredentialSource {
    /// The path and the profile.
    file: Option<(PathBuf, String)>,
    latest: Mutex<Credentials>,
}

impl CredentialSource {
    pub(crate) fn find(file: Option<&Path>, variable: Variables<'_>) -> Result<Self, StoreError> {
        let missing = |cause| StoreError::Invalid(format!("no S3 credentials: {cause}; {REMEDY}"));
        if file.is_none() {
            let key = variable("AWS_ACCESS_KEY_ID");
            match (key, variable("AWS_SECRET_ACCESS_KEY")) {
                (Some(key), Some(secret)) => {
                    let latest = Mutex::new(combine(&key, &secret, variable("AWS_SESSION_TOKEN")));
                    return Ok(CredentialSource { file: None, latest });
                }
                (None, None) => {}
                _ => return Err(missing("only one of the two variables is set".to_owned())),
            }
        }
        let path = (file.map(Path::to_owned))
            .or_else(|| variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from))
            .or_else(|| variable("HOME").map(|home| Path::new(&home).join(".aws/credentials")))
            .ok_or_else(|| missing("none are configured".to_owned()))?;
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        Ok(CredentialSource {
            latest: Mutex::new(read(&path, &profile).map_err(missing)?),
            file: Some((path, profile)),
        })
    }

    /// Reads the file again, which costs little compared with a request. While it is missing or
    /// incomplete, as during a rotation, the previous credentials stay in use.
    pub(crate) fn current(&self) -> Credentials {
        let mut latest = self.latest.lock().unwrap();
        // A pipe, as from process substitution, can be read only once.
        if let Some((path, profile)) = &self.file
            && path.is_file()
            && let Ok(credentials) = read(path, profile)
        {
            *latest = credentials;
        }
        latest.clone()
    }
}

fn combine(key: &str, secret: &str, token: Option<String>) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    }
}

fn read(path: &Path, profile: &str) -> Result<Credentials, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    parse(&String::from_utf8_lossy(&bytes), profile)
        .ok_or_else(|| format!("{} has no keys in a section [{profile}]", path.display()))
}

pub(crate) fn parse(text: &str, profile: &str) -> Option<Credentials> {
    let (mut key, mut secret, mut token) = (None, None, None);
    let mut is_selected = false;
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[') {
            is_selected = section.split(']').next().map(str::trim) == Some(profile);
        } else if is_selected && let Some((name, value)) = line.split_once('=') {
            let value = value.split(" #").next()?.split(" ;").next()?;
            let value = Some(value.trim().trim_matches('"')).filter(|value| !value.is_empty());
            match &*name.trim().to_ascii_lowercase() {
                "aws_access_key_id" => key = value,
                "aws_secret_access_key" => secret = value,
                "aws_session_token" => token = value,
                _ => {}
            }
        }
    }
    Some(combine(key?, secret?, token.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameter_precedes_variables_which_precede_the_shared_file() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".aws/credentials");
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        let text = "\u{feff}[default]\r\naws_access_key_id = a # note\r\n\
                    aws_secret_access_key=b=\r\n#aws_session_token=c\r\n[ other ]\r\n\
                    AWS_ACCESS_KEY_ID=d\r\naws_secret_access_key=e\r\naws_session_token=f";
        std::fs::write(&file, text).unwrap();
        let find = |file: Option<&Path>, set: &[(&str, &str)]| {
            let variable = |name: &str| {
                let found = set.iter().find(|(other, _)| *other == name);
                found.map(|(_, value)| (*value).to_owned())
            };
            CredentialSource::find(file, &variable).map(|source| source.current())
        };
        let home = ("HOME", home.path().to_str().unwrap());
        let keys = [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")];
        let shared = ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap());
        assert_eq!(find(None, &[home]).unwrap(), Credentials::new("a", "b="));
        assert_eq!(find(Some(&file), &keys).unwrap().key(), "a");
        assert_eq!(find(None, &[home, keys[0], keys[1]]).unwrap().key(), "k");
        let other = find(None, &[shared, ("AWS_PROFILE", "other")]).unwrap();
        assert_eq!(other, Credentials::new_with_token("d", "e", "f"));
        for set in [&[][..], &[home, keys[0]], &[home, ("AWS_PROFILE", "x")]] {
            assert!(find(None, set).unwrap_err().to_string().contains(REMEDY));
        }
    }
}

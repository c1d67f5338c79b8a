//! Chooses the source of S3 credentials, and keeps them current.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use jiff::Timestamp;
use rusty_s3::Credentials;

use super::profile::{Profile, combine};
use super::temporary_credentials::{Service, TemporaryCredentials};
use super::transport::{Route, Variables};
use crate::error::StoreError;
use crate::location::S3Location;
use crate::text_file;

const REMEDY: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add ?credentials=FILE \
                      to the location, with aws_access_key_id and aws_secret_access_key in FILE, \
                      or on EC2 add ?instance-role=true";
/// The variable that names a file, and its default in the home directory.
const CREDENTIALS_FILE: (&str, &str) = ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
const CONFIGURATION_FILE: (&str, &str) = ("AWS_CONFIG_FILE", ".aws/config");
/// The settings of a configuration file that stand in for variables.
const SETTINGS: [(&str, &str); 6] = [
    ("AWS_DEFAULT_REGION", "region"),
    ("AWS_ENDPOINT_URL", "endpoint_url"),
    ("AWS_CA_BUNDLE", "ca_bundle"),
    ("AWS_ROLE_ARN", "role_arn"),
    ("AWS_ROLE_SESSION_NAME", "role_session_name"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file"),
];

/// Where the credentials come from. Finding it makes no request.
pub(crate) struct Choice {
    origin: Origin,
    /// The profile of the configuration file, if that is the origin.
    settings: Profile,
}

enum Origin {
    Keys(Credentials, Option<ProfileFile>),
    Service(Service),
}

pub(crate) struct ProfileFile {
    path: PathBuf,
    profile: String,
    is_rereadable: bool,
}

impl Choice {
    pub(crate) fn find(location: &S3Location, variable: Variables<'_>) -> Result<Self, StoreError> {
        let mut settings = Profile::default();
        match find_origin(location, variable, &mut settings) {
            Ok(origin) => Ok(Choice { origin, settings }),
            Err(cause) => Err(StoreError::Invalid(format!(
                "no S3 credentials: {cause}; {REMEDY}"
            ))),
        }
    }

    /// The value that the configuration file has for a variable.
    pub(crate) fn setting(&self, variable: &str) -> Option<String> {
        let (_, name) = SETTINGS.iter().find(|(it, _)| *it == variable)?;
        self.settings.get(name).map(str::to_owned)
    }

    pub(crate) fn is_service(&self) -> bool {
        matches!(self.origin, Origin::Service(_))
    }
}

fn profile_name(variable: Variables<'_>) -> String {
    variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned())
}

fn path_of((name, default): (&str, &str), variable: Variables<'_>) -> Option<PathBuf> {
    let in_home = || variable("HOME").map(|home| Path::new(&home).join(default));
    variable(name).map(PathBuf::from).or_else(in_home)
}

/// The configuration file and its profile, whether or not the credentials come from there.
pub(crate) fn configuration(variable: Variables<'_>) -> Option<(PathBuf, Profile)> {
    let path = path_of(CONFIGURATION_FILE, variable).filter(|it| text_file::is_rereadable(it))?;
    let profile = Profile::read(&path, &profile_name(variable)).ok()?;
    Some((path, profile))
}

fn find_origin(
    location: &S3Location,
    variable: Variables<'_>,
    settings: &mut Profile,
) -> Result<Origin, String> {
    let profile = profile_name(variable);
    if location.instance_role == Some(true) {
        return Ok(Origin::Service(Service::Instance));
    }
    if let Some(path) = &location.credentials {
        let file = ProfileFile::new(path, &profile);
        return Ok(Origin::Keys(file.keys()?, Some(file)));
    }
    match ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(variable) {
        [Some(key), Some(secret)] => {
            let token = variable("AWS_SESSION_TOKEN");
            return Ok(Origin::Keys(combine(&key, &secret, token.as_deref()), None));
        }
        [None, None] => {}
        _ => return Err("only one of the two variables is set".to_owned()),
    }
    let mut causes = Vec::new();
    for kind in [CREDENTIALS_FILE, CONFIGURATION_FILE] {
        let Some(path) = path_of(kind, variable) else {
            continue;
        };
        let file = ProfileFile::new(&path, &profile);
        let found = match Profile::read(&path, &profile) {
            Ok(found) => found,
            // Another source must not stand in for a file that the user has provided.
            Err(error) if error.kind() != ErrorKind::NotFound && path.exists() => {
                return Err(file.unreadable(&error));
            }
            Err(error) => {
                causes.push(file.unreadable(&error));
                continue;
            }
        };
        let no_keys = file.no_keys();
        let Some(origin) = origin_in(&found, file)? else {
            causes.push(no_keys);
            continue;
        };
        if kind == CONFIGURATION_FILE || matches!(origin, Origin::Service(_)) {
            *settings = found;
        }
        return Ok(origin);
    }
    causes.push("there is no web identity or container role".to_owned());
    let service = service_in(variable)?.ok_or_else(|| causes.join(", and "))?;
    Ok(Origin::Service(service))
}

fn origin_in(profile: &Profile, file: ProfileFile) -> Result<Option<Origin>, String> {
    if let Some(keys) = profile.keys() {
        return Ok(Some(Origin::Keys(keys, Some(file))));
    }
    let has = |name: &&str| profile.get(name).is_some();
    if ["role_arn", "web_identity_token_file"].iter().all(has) {
        return Ok(Some(Origin::Service(Service::WebIdentity)));
    }
    let others = ["role_arn", "credential_process", "sso_account_id"];
    match others.into_iter().find(has) {
        Some(name) => Err(format!("{}, and {name} is not supported", file.no_keys())),
        None => Ok(None),
    }
}

fn service_in(variable: Variables<'_>) -> Result<Option<Service>, String> {
    let is_set = |name: &str| variable(name).is_some();
    if is_set("AWS_WEB_IDENTITY_TOKEN_FILE") {
        return if is_set("AWS_ROLE_ARN") {
            Ok(Some(Service::WebIdentity))
        } else {
            Err("AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN".to_owned())
        };
    }
    let is_container = is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI")
        || is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    Ok(is_container.then_some(Service::Container))
}

impl ProfileFile {
    fn new(path: &Path, profile: &str) -> Self {
        Self {
            path: path.to_owned(),
            profile: profile.to_owned(),
            is_rereadable: text_file::is_rereadable(path),
        }
    }

    fn keys(&self) -> Result<Credentials, String> {
        let profile = Profile::read(&self.path, &self.profile);
        let profile = profile.map_err(|error| self.unreadable(&error))?;
        profile.keys().ok_or_else(|| self.no_keys())
    }

    fn unreadable(&self, error: &std::io::Error) -> String {
        let path = self.path.display().to_string();
        if path.to_ascii_lowercase().contains("aws_secret_access_key") {
            "the content of a credentials file was given in place of its path".to_owned()
        } else {
            format!("cannot read {path}: {error}")
        }
    }

    fn no_keys(&self) -> String {
        let (path, profile) = (self.path.display(), &self.profile);
        format!("{path} has no keys in a section [{profile}]")
    }
}

pub(crate) enum CredentialSource {
    Keys(Mutex<Credentials>, Option<ProfileFile>),
    Temporary(Box<TemporaryCredentials>),
}

impl CredentialSource {
    pub(crate) fn new(
        choice: Choice,
        region: &str,
        route: &Route,
        variable: Variables<'_>,
    ) -> Self {
        let variable = |name: &str| variable(name).or_else(|| choice.setting(name));
        match choice.origin {
            Origin::Service(service) => {
                let temporary = TemporaryCredentials::new(service, region, route, &variable);
                Self::Temporary(Box::new(temporary))
            }
            Origin::Keys(keys, file) => {
                Self::Keys(Mutex::new(keys), file.filter(|it| it.is_rereadable))
            }
        }
    }

    /// A file is read again, which costs little compared with a request. While it is missing or
    /// incomplete, as during a rotation, the previous credentials stay in use.
    pub(crate) fn current(&self, now: Timestamp) -> Result<Credentials, String> {
        match self {
            Self::Temporary(temporary) => temporary.current(now),
            Self::Keys(latest, file) => {
                let mut latest = latest.lock().unwrap();
                if let Some(Ok(keys)) = file.as_ref().map(ProfileFile::keys) {
                    *latest = keys;
                }
                Ok(latest.clone())
            }
        }
    }

    /// Returns whether the next attempt gets new credentials.
    pub(crate) fn discard(&self, rejected: &Credentials) -> bool {
        if let Self::Temporary(temporary) = self {
            temporary.discard(rejected);
        }
        matches!(self, Self::Temporary(_))
    }

    /// Why outdated credentials may be in use.
    pub(crate) fn problem(&self) -> Option<String> {
        match self {
            Self::Keys(_, Some(file)) => file.keys().err(),
            _ => None,
        }
    }

    pub(crate) fn disconnect(&self) {
        if let Self::Temporary(temporary) = self {
            temporary.disconnect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The access key or the service that is chosen, or the error. It makes no request.
    fn choose(location: &S3Location, set: &[(&str, &str)]) -> String {
        let variable = |name: &str| {
            let found = set.iter().find(|(other, _)| *other == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        match Choice::find(location, &variable).map(|choice| choice.origin) {
            Ok(Origin::Keys(keys, _)) => keys.key().to_owned(),
            Ok(Origin::Service(service)) => format!("{service:?}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn sources_have_a_fixed_order() {
        let home = tempfile::tempdir().unwrap();
        let [shared, config] = [".aws/credentials", ".aws/config"].map(|it| home.path().join(it));
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        let keys = |key| format!("aws_access_key_id={key}\naws_secret_access_key=s\n");
        std::fs::write(&shared, format!("[default]\n{}", keys("shared"))).unwrap();
        let text = format!(
            "[default]\n{0}[profile other]\n{0}[profile sso]\nsso_account_id=1\n\
             [profile pod]\nrole_arn=r\nweb_identity_token_file=f",
            keys("config")
        );
        std::fs::write(&config, text).unwrap();
        let all = [
            ("AWS_ACCESS_KEY_ID", "variable"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("AWS_SHARED_CREDENTIALS_FILE", shared.to_str().unwrap()),
            ("AWS_CONFIG_FILE", config.to_str().unwrap()),
            ("AWS_ROLE_ARN", "r"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "f"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1"),
        ];
        let mut location = S3Location::default();
        for (skipped, expected) in [
            "variable",
            "only one of the two",
            "shared",
            "config",
            "WebIdentity",
            "without AWS_ROLE_ARN",
            "Container",
            REMEDY,
        ]
        .into_iter()
        .enumerate()
        {
            let chosen = choose(&location, &all[skipped..]);
            assert!(chosen.contains(expected), "{skipped}: {chosen}");
            assert_eq!(chosen == expected, !expected.contains(' '), "{chosen}");
        }
        let home = ("HOME", home.path().to_str().unwrap());
        let profile = |name| choose(&S3Location::default(), &[home, ("AWS_PROFILE", name)]);
        let chosen = ["default", "other", "pod"].map(profile);
        assert_eq!(chosen, ["shared", "config", "WebIdentity"]);
        assert!(profile("sso").contains("sso_account_id is not supported"));
        assert!(profile("x").contains("config has no keys in a section [x]"));

        location.credentials = Some(config.clone());
        assert_eq!(choose(&location, &all), "config");
        (location.credentials, location.instance_role) = (None, Some(true));
        assert_eq!(choose(&location, &all), "Instance");
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let text = "\u{feff}[default]\r\naws_access_key_id = a # note\r\n\
                    aws_secret_access_key='b='\r\n#aws_session_token=c\r\n[ other ]\r\
                    AWS_ACCESS_KEY_ID=d\r\naws_secret_access_key=e\r\naws_session_token=f\n\
                    [Other]\naws_access_key_id=g\n\n";
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [text.as_bytes(), &utf16] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            let keys = |name| Profile::read(file.path(), name).unwrap().keys();
            assert_eq!(keys("default"), Some(Credentials::new("a", "b=")));
            assert_eq!(keys("other"), Some(combine("d", "e", Some("f"))));
        }
    }
}

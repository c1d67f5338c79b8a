//! Rejects environment variables that look like settings but have no effect.

use std::ffi::OsString;

use super::definitions::SETTINGS;
use super::setting::Setting;
use super::sources::closest;
use crate::startup::error::{NodeError, settings as invalid};

const PREFIX: &str = "RINGLITE_";

/// The variables of the commands, the build and the manual's examples that are not settings.
const OTHERS: [&str; 8] = [
    "BUILD_COMMIT",
    "CONFIG",
    "DATABASE",
    "HOSTS",
    "LOG",
    "PASSWORD",
    "PASSWORD_FILE",
    "USER",
];

/// Fails if a variable starts with `RINGLITE_` and is unknown. A mistyped one could otherwise leave
/// a node without its backup, or without client certificates.
pub fn reject_unknown_variables(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(), NodeError> {
    for (name, value) in variables {
        let name = name.to_string_lossy();
        let is_known = |short: &str| {
            OTHERS.contains(&short)
                || SETTINGS.iter().map(Setting::variable).any(|it| it == name)
                || is_of_kubernetes(&name, &value.to_string_lossy())
        };
        if name.strip_prefix(PREFIX).is_some_and(|it| !is_known(it)) {
            return Err(invalid(format!(
                "the environment variable {name} is unknown: correct or unset it. The closest \
                 setting is {}, and `ringlite serve --help` lists all",
                closest(&name).variable()
            )));
        }
    }
    Ok(())
}

/// Whether Kubernetes generates it for a Service whose name starts with `ringlite`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    let starts_with_port = |rest: &str| rest.starts_with(|it: char| it.is_ascii_digit());
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && value.contains("://")
        || name.split("_PORT_").skip(1).any(starts_with_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(variable: &str) -> Result<(), String> {
        let (name, value) = variable.split_once('=').unwrap();
        reject_unknown_variables([(name.into(), value.into())]).map_err(|it| it.to_string())
    }

    #[test]
    fn only_variables_with_a_purpose_are_accepted() {
        for known in [
            "RINGLITE=target/ringlite",
            "RINGLITE_WAL_SIZE=1MiB",
            "RINGLITE_PASSWORD_FILE=a",
            "RINGLITE_SERVICE_HOST=10.0.0.1",
            "RINGLITE_CLIENT_SERVICE_PORT=9001",
            "RINGLITE_CLIENT_SERVICE_PORT_SQL=9001",
            "RINGLITE_PORT=tcp://10.0.0.1:9001",
            "RINGLITE_CLIENT_PORT_9001_TCP=tcp://10.0.0.1:9001",
            "RINGLITE_CLIENT_PORT_9001_TCP_PORT=9001",
        ] {
            assert_eq!(check(known), Ok(()), "{known}");
        }
        for (unknown, closest) in [
            ("RINGLITE_BACKUP_URL=s3://secret", "RINGLITE_BACKUP_"),
            ("RINGLITE_TLS_ASK_CLIENTS=true", "RINGLITE_TLS_"),
            ("RINGLITE_HTTP_PORT=4001", "RINGLITE_HTTP"),
            ("RINGLITE_wal_size=1MiB", "RINGLITE_WAL_SIZE"),
        ] {
            let error = check(unknown).unwrap_err();
            assert!(error.contains(&format!("setting is {closest}")), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn no_setting_has_a_variable_with_another_purpose() {
        for name in SETTINGS.iter().map(Setting::variable) {
            assert!(!is_of_kubernetes(&name, "tcp://"), "{name}");
            assert!(!OTHERS.contains(&&name[PREFIX.len()..]), "{name}");
        }
    }
}

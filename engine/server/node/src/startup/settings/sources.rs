//! The sources of settings: a name and a value, environment variables, and a TOML file.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use ringlite_os::small_file::read_text;
use toml_span::ErrorKind;
use toml_span::value::{Value, ValueInner};

use super::NodeSettings;
use super::definitions::SETTINGS;
use super::parse::Parsed;
use super::secrets::reject_key;
use super::setting::Setting;
use crate::startup::error::{NodeError, settings as invalid};

/// The environment variable that names the configuration file.
pub const CONFIG_VARIABLE: &str = "RINGLITE_CONFIG";

const FILE_MIB_MAX: u64 = 1;
/// An embedding application passes its data directory directly, installs its own logger, and
/// consumes changes itself.
const ONLY_FOR_SERVE: [&str; 7] = [
    "data",
    "log-level",
    "log-format",
    "webhook",
    "webhook-database",
    "webhook-service-id",
    "webhook-timeout",
];

/// A byte offset in the configuration file, and the problem there.
type FileError = (usize, String);

/// Looks a setting up by its name, with `-` or `_` between the words.
///
/// # Errors
/// A message that names the most similar setting.
pub fn find(name: &str) -> Result<&'static Setting, String> {
    let wanted = name.replace('_', "-");
    SETTINGS.iter().find(|it| it.name == wanted).ok_or_else(|| {
        format!(
            "there is no setting {name:?}: the closest is {:?}, and `ringlite serve --help` lists \
             all",
            closest(name).name
        )
    })
}

/// The setting that is most similar to an option, a key or a variable.
pub(super) fn closest(name: &str) -> &'static Setting {
    let wanted = name.replace('_', "-").to_lowercase();
    let wanted = wanted.trim_start_matches("ringlite-").trim_matches('-');
    let similarity = |setting: &Setting| strsim::jaro_winkler(setting.name, wanted);
    let closest = SETTINGS
        .iter()
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    closest.expect("there are settings")
}

impl NodeSettings {
    /// Sets one setting of an embedded node by name.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), NodeError> {
        let setting = find(name).map_err(invalid)?;
        if ONLY_FOR_SERVE.contains(&setting.name) {
            let message = format!("{name} applies only to `ringlite serve`, not to a library");
            return Err(invalid(message));
        }
        if !setting.is_cumulative() {
            setting.clear(self);
        }
        self.store(setting, name, value.as_ref()).map_err(invalid)
    }

    /// Applies the variables of `wanted` that `lookup` finds.
    pub fn load_variables(
        &mut self,
        wanted: impl IntoIterator<Item = &'static Setting>,
        lookup: impl Fn(&str) -> Option<OsString>,
    ) -> Result<(), NodeError> {
        let mut result = Ok(());
        for setting in wanted {
            // Continues after an error, so that the log format applies to its report.
            result = result.and(self.load_variable(setting, &lookup));
        }
        result.map_err(invalid)
    }

    fn load_variable(
        &mut self,
        setting: &Setting,
        lookup: impl Fn(&str) -> Option<OsString>,
    ) -> Parsed<()> {
        let name = setting.variable();
        match lookup(&name) {
            None => Ok(()),
            // A template with a missing value must not start a node without TLS, or a new cluster.
            Some(value) if value.as_encoded_bytes().trim_ascii().is_empty() => {
                Err(format!("{name} is empty: give it a value, or unset it"))
            }
            Some(value) => {
                setting.clear(self);
                self.store(setting, &name, &value)
            }
        }
    }

    /// Applies a configuration file.
    pub fn load_file(&mut self, path: &Path) -> Result<(), NodeError> {
        let name = path.display();
        let unreadable = |error| invalid(format!("cannot read configuration file {name}: {error}"));
        let text = read_text(path, FILE_MIB_MAX).map_err(unreadable)?;
        let absolute = std::path::absolute(path).map_err(unreadable)?;
        let loaded = self.load_toml(&text, absolute.parent().unwrap_or(&absolute));
        loaded.map_err(|(offset, problem)| {
            invalid(format!(
                "{name}, line {}: {problem}",
                line_at(&text, offset)
            ))
        })
    }

    /// Applies the contents of a configuration file. Relative paths are resolved against
    /// `directory`.
    pub fn load_toml(&mut self, text: &str, directory: &Path) -> Result<(), FileError> {
        let document = toml_span::parse(text).map_err(|error| syntax_error(&error))?;
        let mut entries: Vec<_> = document.as_table().into_iter().flatten().collect();
        entries.sort_by_key(|(key, _)| key.span.start);
        let mut seen = BTreeMap::new();
        for (key, value) in entries {
            let (name, offset) = (&*key.name, key.span.start);
            if value.as_table().is_some() {
                let problem = format!(
                    "{name:?} is a section or table: write all settings as top-level keys, such as \
                     tls-ca = \"ca.pem\""
                );
                return Err((offset, problem));
            }
            let setting = find(name).map_err(|problem| (offset, problem))?;
            if let Some(first) = seen.insert(setting.name, offset) {
                let line = line_at(text, first);
                return Err((offset, format!("{name} is already set in line {line}")));
            }
            setting.clear(self);
            let array = value.as_array().filter(|_| setting.is_list());
            for item in array.map_or(std::slice::from_ref(value), Vec::as_slice) {
                let text = text_of(item, setting, directory);
                text.map_err(|problem| format!("{name} {problem}"))
                    .and_then(|text| self.store(setting, name, &text))
                    .map_err(|problem| (item.span.start.max(offset), problem))?;
            }
        }
        Ok(())
    }

    /// `name` is the spelling that the user chose.
    fn store(&mut self, setting: &Setting, name: &str, value: &OsStr) -> Parsed<()> {
        reject_key(value).map_err(|reason| format!("{name} {reason}"))?;
        let stored = setting.store(self, value);
        stored.map_err(|reason| format!("{name} cannot be {value:?}: {reason}"))
    }
}

fn line_at(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    before.filter(|byte| *byte == b'\n').count() + 1
}

fn syntax_error(error: &toml_span::Error) -> FileError {
    let remedy = match error.kind {
        ErrorKind::DuplicateKey { .. } => "set it only once",
        ErrorKind::Unexpected('\r') => "save the file with LF or CRLF line endings",
        ErrorKind::Unexpected(space) if space.is_whitespace() => "replace it with a plain space",
        _ => "write name = \"value\", with quotes around addresses, paths, sizes and durations",
    };
    (
        error.span.start,
        format!("invalid TOML ({error}): {remedy}"),
    )
}

/// Converts a TOML value to the notation of the command line.
fn text_of(value: &Value<'_>, setting: &Setting, directory: &Path) -> Parsed<OsString> {
    Ok(match value.as_ref() {
        ValueInner::String(path) if setting.is_path_value(path) && !path.is_empty() => {
            directory.join(&**path).into()
        }
        ValueInner::String(text) if setting.is_list() && text.trim().is_empty() => {
            return Err("is empty: give it a value, or remove the line".into());
        }
        ValueInner::String(text) => (**text).into(),
        ValueInner::Array(_) | ValueInner::Table(_) if setting.is_list() => {
            return Err("takes a flat array of strings or numbers".into());
        }
        ValueInner::Array(_) | ValueInner::Table(_) => return Err("takes a single value".into()),
        _ if setting.is_path() => return Err("takes a path in quotes".into()),
        ValueInner::Integer(number) => number.to_string().into(),
        ValueInner::Float(number) => number.to_string().into(),
        ValueInner::Boolean(boolean) => boolean.to_string().into(),
    })
}

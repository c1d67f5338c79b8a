//! One setting: its name, its help, and how a value is parsed and stored.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringlite_os::duration_units::months_warning;
use ringlite_os::unexpanded_path::check_path;
use ringlite_types::NodeAddress;
use ringlite_vfs::Extension;

use super::NodeSettings;
use super::parse::{self, Parsed};

/// Returns the field that holds a setting.
type Accessor<T> = fn(&mut NodeSettings) -> &mut T;
/// Stores a value in a field of another type.
type Setter<T> = fn(&mut NodeSettings, T);

/// The type of a setting, the bounds of its values, and where they are stored.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    /// A boolean whose option needs no value.
    Switch(Setter<bool>),
    Boolean(Setter<bool>),
    Integer(u64, u64, Setter<u64>),
    Size(u64, u64, Accessor<u64>),
    OptionalSize(u64, u64, Accessor<Option<u64>>),
    Time(Accessor<Duration>),
    OptionalTime(Duration, Setter<Duration>),
    Choice(&'static [&'static str], Accessor<&'static str>),
    Text(Accessor<Option<String>>),
    Path(Setter<PathBuf>),
    /// A URL or a path.
    Location(Accessor<Option<String>>),
    List(Accessor<Vec<String>>),
    /// A list that [`NodeSettings::set`] extends.
    AllowList(Accessor<Vec<String>>),
    Integers(Accessor<Vec<usize>>),
    Members(Accessor<Vec<NodeAddress>>),
    /// Each value is one library, since a path may contain commas.
    Extensions(Accessor<Vec<Extension>>),
}

/// The definition of a setting.
#[derive(Debug)]
pub struct Setting {
    /// The name of its option, without the leading dashes.
    pub name: &'static str,
    /// Its heading in the help text.
    pub section: &'static str,
    /// The placeholder for its value, such as `SIZE`.
    pub value_name: &'static str,
    pub(super) field: Field,
    /// Lines of text, with an empty one between paragraphs.
    pub(super) help: &'static [&'static str],
    /// A description of the default, if the field does not hold it.
    pub(super) default: Option<&'static str>,
}

impl Setting {
    /// The name of its environment variable.
    pub fn variable(&self) -> String {
        format!("RINGLITE_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// The paragraphs of its help. The first one is a summary.
    pub fn help(&self) -> Vec<String> {
        let paragraphs = self.help.split(|line| line.is_empty());
        paragraphs
            .map(|lines| lines.concat().trim().to_owned())
            .collect()
    }

    /// Its default, as a value or in words.
    pub fn default_text(&self) -> Option<String> {
        let defaults = &mut NodeSettings::new(Path::new(""));
        match self.field {
            Field::Size(_, _, field) => {
                let size = bytesize::ByteSize(*field(defaults));
                Some(size.to_string().replace(".0 ", ""))
            }
            Field::Time(field) => Some(humantime::format_duration(*field(defaults)).to_string()),
            Field::Choice(_, field) => Some((*field(defaults)).to_owned()),
            _ => self.default.map(str::to_owned),
        }
    }

    /// Whether its option means `true` without a value.
    pub fn is_switch(&self) -> bool {
        matches!(self.field, Field::Switch(_))
    }

    /// Whether its values are always paths.
    pub fn is_path(&self) -> bool {
        matches!(self.field, Field::Path(_) | Field::Extensions(_))
    }

    /// Whether this value of it is a path, which a configuration file resolves.
    pub(super) fn is_path_value(&self, value: &str) -> bool {
        // A URL that lacks its colon may have a secret too, and errors quote paths.
        let is_url = || {
            value.split('/').next().is_some_and(|it| it.ends_with(':'))
                || value.trim().to_ascii_lowercase().starts_with("s3//")
        };
        self.is_path() || (matches!(self.field, Field::Location(_)) && !is_url())
    }

    /// Whether it takes several values.
    pub fn is_list(&self) -> bool {
        let is_replaced = matches!(
            self.field,
            Field::List(_) | Field::Integers(_) | Field::Members(_)
        );
        is_replaced || self.is_cumulative()
    }

    /// Whether setting it by name adds to its values, as its builder method does.
    pub(super) fn is_cumulative(&self) -> bool {
        matches!(self.field, Field::AllowList(_) | Field::Extensions(_))
    }

    /// Empties a list. It has no effect on other settings.
    pub fn clear(&self, settings: &mut NodeSettings) {
        match self.field {
            Field::List(field) | Field::AllowList(field) => field(settings).clear(),
            Field::Integers(field) => field(settings).clear(),
            Field::Members(field) => field(settings).clear(),
            Field::Extensions(field) => field(settings).clear(),
            _ => {}
        }
    }

    /// Parses `value` and stores it, or appends it to a list.
    ///
    /// # Errors
    /// Why the value is invalid.
    pub fn store(&self, settings: &mut NodeSettings, value: &OsStr) -> Parsed<()> {
        let text = || value.to_str().ok_or("it is not valid UTF-8");
        match self.field {
            Field::Switch(set) | Field::Boolean(set) => set(settings, parse::boolean(text()?)?),
            Field::Integer(min, max, set) => set(settings, parse::integer(text()?, min, max)?),
            Field::Size(min, max, field) => *field(settings) = parse::size(text()?, min, max)?,
            Field::OptionalSize(min, max, field) => {
                *field(settings) = Some(parse::size(text()?, min, max)?);
            }
            Field::Time(field) => *field(settings) = parse::time(text()?, Duration::MAX)?,
            Field::OptionalTime(max, set) => set(settings, parse::time(text()?, max)?),
            Field::Choice(choices, field) => *field(settings) = parse::choice(text()?, choices)?,
            Field::Text(field) | Field::Location(field) => {
                *field(settings) = Some(parse::string(text()?)?);
            }
            Field::Path(set) => set(settings, parse::path(value)?),
            Field::List(field) | Field::AllowList(field) => {
                field(settings).extend(parse::list(text()?, parse::string)?);
            }
            Field::Integers(field) => {
                let item = |text: &str| Ok(parse::integer(text, 0, usize::MAX as u64)? as usize);
                field(settings).extend(parse::list(text()?, item)?);
            }
            Field::Members(field) => field(settings).extend(parse::list(text()?, parse::member)?),
            Field::Extensions(field) => field(settings).push(parse::extension(text()?)?),
        }
        match self.warning(value)? {
            Some(warning) => settings.warnings.insert(self.name, warning),
            None => settings.warnings.remove(self.name),
        };
        Ok(())
    }

    /// Returns a warning if a valid value may not mean what the user intends.
    fn warning(&self, value: &OsStr) -> Parsed<Option<String>> {
        let text = value.to_string_lossy();
        match (self.field, text.trim().split_once(':')) {
            (Field::Time(_) | Field::OptionalTime(..), _) => Ok(months_warning(&text)),
            (Field::Path(_), _) => check_path(value.as_ref()),
            (Field::Extensions(_), _) => check_path(&parse::extension(&text)?.path),
            (Field::Location(_), Some((scheme, path))) if scheme.eq_ignore_ascii_case("file") => {
                check_path(path.strip_prefix("//localhost").unwrap_or(path).as_ref())
            }
            _ if self.is_path_value(&text) => check_path(text.trim().as_ref()),
            _ => Ok(None),
        }
    }
}

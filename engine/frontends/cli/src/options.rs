//! Command-line options, generated from the definitions of the settings.

use std::ffi::OsString;
use std::path::Path;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint};
use ringlite_node::startup::settings::{SETTINGS, Setting, reject_key};
use ringlite_node::startup::{NodeError, NodeSettings};

/// The settings that clients have too, so that all commands accept their options.
const GLOBAL: [&str; 4] = ["credentials", "tls-ca", "tls-cert", "tls-key"];

/// The settings on the command line, with their values. `IS_GLOBAL` selects the options that are
/// added to the command: those of all commands, or the remaining ones of `serve`.
#[derive(Clone, Debug)]
pub(super) struct Options<const IS_GLOBAL: bool>(Vec<(&'static Setting, Vec<OsString>)>);

impl<const IS_GLOBAL: bool> Options<IS_GLOBAL> {
    /// The settings that the command reads.
    fn in_scope() -> impl Iterator<Item = &'static Setting> {
        SETTINGS
            .iter()
            .filter(|it| !IS_GLOBAL || GLOBAL.contains(&it.name))
    }

    /// Applies the variables, then the options. It continues after an invalid variable, so that the
    /// error is reported in the requested log format.
    pub(super) fn apply(
        &self,
        settings: &mut NodeSettings,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<(), NodeError> {
        let variables = settings.load_variables(Self::in_scope(), variable);
        for (setting, values) in &self.0 {
            setting.clear(settings);
            for value in values {
                let named = |reason| format!("--{} {reason}", setting.name);
                reject_key(value).map_err(|reason| NodeError::Settings {
                    what: named(reason),
                })?;
                let stored = setting.store(settings, value);
                stored.map_err(|what| NodeError::Settings { what })?;
            }
        }
        variables
    }
}

impl<const IS_GLOBAL: bool> clap::Args for Options<IS_GLOBAL> {
    fn augment_args(command: Command) -> Command {
        let own = Self::in_scope().filter(|it| GLOBAL.contains(&it.name) == IS_GLOBAL);
        command.args(own.map(|setting| option(setting, IS_GLOBAL)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_GLOBAL: bool> clap::FromArgMatches for Options<IS_GLOBAL> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |setting: &'static Setting| {
            let values = matches.get_many::<OsString>(setting.name)?;
            Some((setting, values.cloned().collect()))
        };
        Ok(Self(Self::in_scope().filter_map(values).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn option(setting: &'static Setting, is_global: bool) -> Arg {
    // Values are validated while parsing, so that a wrong one is reported as a usage error.
    let validate = |value: OsString| match value.as_encoded_bytes().trim_ascii() {
        // An unset shell variable must not turn `--join "$SEEDS"` into a bootstrap.
        [] => Err("the value is empty".to_owned()),
        _ => {
            let scratch = &mut NodeSettings::new(Path::new(""));
            setting.store(scratch, &value).map(|()| value)
        }
    };
    let mut help = setting.help();
    if let Some(default) = setting.default_text() {
        help[0] += &format!(" [default: {default}]");
    }
    if is_global {
        help[0] += &format!(" [env: {}]", setting.variable());
    }
    let mut option = Arg::new(setting.name)
        .value_name(setting.value_name)
        .value_parser(OsStringValueParser::new().try_map(validate))
        .help(&help[0]);
    if help.len() > 1 {
        option = option.long_help(help.join("\n\n"));
    }
    if setting.is_path() {
        option = option.value_hint(ValueHint::AnyPath);
    }
    if setting.name == "data" {
        return option;
    }
    let option = option
        .long(setting.name)
        .global(is_global)
        .help_heading(setting.section);
    match setting.name {
        // The container image passes a default that its users override.
        "listen" => option.overrides_with("listen"),
        _ if setting.is_list() => option.action(ArgAction::Append),
        _ if setting.is_switch() => option
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        _ => option,
    }
}

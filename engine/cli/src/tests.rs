//! Tests of the argument definitions.

use clap::CommandFactory as _;
use clap::error::ErrorKind;

use super::*;

/// A command line with a former name, and the same with the documented one.
const RENAMED: [(&str, &str); 8] = [
    ("cluster stop a:1 app", "cluster cancel a:1 app"),
    ("user regain data eve", "user reset-admin data eve"),
    ("serve --address a:1", "serve --advertise-address a:1"),
    ("serve --statement-time 7s", "serve --statement-timeout 7s"),
    ("serve --read-time 7s", "serve --read-timeout 7s"),
    (
        "serve --idle-time 7s",
        "serve --idle-transaction-timeout 7s",
    ),
    ("serve --write-wait 7s", "serve --busy-timeout 7s"),
    ("serve --tls-ask-clients", "serve --tls-require-client-cert"),
];

fn parse(line: &str) -> Result<String, ErrorKind> {
    let parsed = Arguments::try_parse_from(["ringlite"].into_iter().chain(line.split(' ')));
    let parsed = parsed.map_err(|error| error.kind())?;
    Ok(format!("{:?}", parsed.command))
}

#[test]
fn the_definitions_are_consistent() {
    Arguments::command().debug_assert();
}

#[test]
fn former_names_have_the_effect_of_the_documented_ones() {
    for (former, documented) in RENAMED {
        assert_eq!(parse(former).unwrap(), parse(documented).unwrap());
        assert_ne!(parse(former), parse("serve"));
    }
}

#[test]
fn help_shows_only_the_documented_names() {
    for (former, documented) in RENAMED {
        let word = |line: &'static str, position| line.split(' ').nth(position).unwrap();
        let mut program = Arguments::command();
        let command = program.find_subcommand_mut(word(former, 0)).unwrap();
        let help = command.render_long_help().to_string();
        let shows = |line| help.split_whitespace().any(|shown| shown == word(line, 1));
        assert!(shows(documented) && !shows(former), "{former} in\n{help}");
    }
}

#[test]
fn an_option_under_both_names_is_rejected() {
    let both = parse("serve --write-wait 1s --busy-timeout 2s");
    assert_eq!(both, Err(ErrorKind::ArgumentConflict));
}

#[test]
fn a_lone_address_defaults_to_the_local_node() {
    for command in ["shell", "cluster status", "cluster databases", "user list"] {
        let explicit = parse(&format!("{command} {LOCAL_ADDRESS}")).unwrap();
        assert_eq!(parse(command).unwrap(), explicit);
        assert_ne!(parse(&format!("{command} a:1")).unwrap(), explicit);
    }
    let script = parse("shell a:1 .tables").unwrap();
    assert!(script.contains(r#"sql: [".tables"]"#), "{script}");
    for incomplete in ["cluster digest app", "cluster drop app", "cluster transfer"] {
        assert_eq!(parse(incomplete), Err(ErrorKind::MissingRequiredArgument));
    }
}

//! Tests of the argument definitions.

use clap::CommandFactory as _;
use clap::error::ErrorKind;

use super::*;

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
fn a_usage_error_shows_only_the_scheme_of_a_url() {
    for command in ["", "serve data", "cluster status", "serve --id"] {
        let line = format!("ringlite {command} https://user:HIDDEN@host/HIDDEN");
        let error = Arguments::try_parse_from(line.split_whitespace()).unwrap_err();
        let shown = without_urls(error).to_string();
        assert!(shown.contains("'https://...'"), "{shown}");
        assert!(!shown.contains("HIDDEN"), "{shown}");
    }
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

/// The settings of `serve` with these arguments and variables.
fn settings_of(line: &str, variables: &[(&str, &str)]) -> NodeSettings {
    let words = ["ringlite"].into_iter().chain(line.split(' '));
    let Command::Serve(args) = Arguments::parse_from(words).command else {
        panic!("{line} is another command");
    };
    let mut settings = NodeSettings::new(Path::new(""));
    let lookup = |name: &str| {
        variables
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.into())
    };
    args.load(&mut settings, lookup).unwrap();
    settings
}

#[test]
fn an_option_overrides_a_variable_which_overrides_the_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let toml = "id = 1\nweight = 1\nshards = 1\nlease = true\njoin = ['a:1']\ncores = [1]\n\
                tls-ca = '/file'\ntls-key = '/file'\ndata = '/file'";
    std::fs::write(&file, toml).unwrap();
    let path = file.path().to_str().unwrap();
    let variables = [
        ("RINGLITE_CONFIG", path),
        ("RINGLITE_ID", "2"),
        ("RINGLITE_WEIGHT", "2"),
        ("RINGLITE_JOIN", "b:1"),
        ("RINGLITE_CORES", "2,3"),
        ("RINGLITE_TLS_CA", "variable"),
    ];
    let line =
        "--tls-ca option serve --id 3 --lease=false --join c:1,d:1 --join e:1 --save-power d";
    let it = settings_of(line, &variables);
    assert_eq!((it.id, it.weight, it.shards), (Some(3), Some(2), Some(1)));
    assert_eq!((it.shard.lease, it.save_power), (false, true));
    assert_eq!(it.seeds, ["c:1", "d:1", "e:1"]);
    assert_eq!(it.cores, [2, 3]);
    assert_eq!(it.tls_ca.unwrap(), Path::new("option"));
    assert_eq!(it.tls_key.unwrap(), Path::new("/file"));
    assert_eq!(it.data, Path::new("d"));

    let missing = [("RINGLITE_CONFIG", "/missing")];
    let it = settings_of(&format!("serve --config {path}"), &missing);
    assert_eq!(it.data, Path::new("/file"));
}

#[test]
fn an_empty_config_variable_is_an_error() {
    let Command::Serve(args) = Arguments::parse_from(["ringlite", "serve"]).command else {
        panic!("another command");
    };
    let lookup = |name: &str| (name == "RINGLITE_CONFIG").then(Default::default);
    let loaded = args.load(&mut NodeSettings::new(Path::new("")), lookup);
    assert!(loaded.unwrap_err().to_string().contains("is empty"));
}

#[test]
fn only_listen_and_lists_may_be_repeated_and_no_value_may_be_empty() {
    let it = settings_of("serve --listen a:1 --listen b:1 --foreign-keys off", &[]);
    assert_eq!(it.listen.unwrap(), "b:1");
    assert_eq!(it.shard.cluster.foreign_keys, Some(false));
    assert_eq!(
        parse("serve --id 1 --id 2"),
        Err(ErrorKind::ArgumentConflict)
    );
    assert_eq!(parse("serve --join="), Err(ErrorKind::ValueValidation));
}

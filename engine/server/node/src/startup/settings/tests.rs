//! Tests of the definitions, the parsers and the sources.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn defaults() -> NodeSettings {
    NodeSettings::new(Path::new("data"))
}

fn from_file(bytes: impl AsRef<[u8]>) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    std::fs::write(&path, bytes).unwrap();
    let mut settings = defaults();
    let relative = |text: String| text.replace(directory.path().to_str().unwrap(), "DIR");
    match settings.load_file(&path) {
        Ok(()) => Ok(relative(format!("{settings:?}"))),
        Err(error) => Err(relative(error.to_string())),
    }
}

fn from_variables(variables: &[(&str, &str)]) -> Result<String, String> {
    let mut settings = defaults();
    let lookup = |name: &str| {
        variables
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.into())
    };
    let loaded = settings.load_variables(SETTINGS, lookup);
    loaded.map_err(|error| error.to_string())?;
    Ok(format!("{settings:?}"))
}

/// A valid value that is not the default.
fn example(setting: &Setting) -> &'static str {
    match setting.value_name {
        "BOOL" if setting.name == "console" => "false",
        "BOOL" | "on|off" => "true",
        "N" | "CORE" => "2",
        "SIZE" if setting.name == "memory" => "96MiB",
        "SIZE" => "3MiB",
        "TIME" => "7ms",
        "LEVEL" => "debug",
        "FORMAT" => "json",
        "ID=HOST:PORT" => "1=a:1",
        _ => "/a",
    }
}

#[test]
fn every_setting_has_its_own_effect_and_the_same_from_each_source() {
    let mut effects = BTreeSet::from([format!("{:?}", defaults())]);
    for setting in SETTINGS {
        let value = example(setting);
        let effect = from_variables(&[(&setting.variable(), value)]).unwrap();
        for key in [setting.name.to_owned(), setting.name.replace('-', "_")] {
            assert_eq!(from_file(format!("{key} = {value:?}")).unwrap(), effect);
            let mut settings = defaults();
            match settings.set(&key, value) {
                Ok(()) => assert_eq!(format!("{settings:?}"), effect),
                Err(error) => assert!(error.to_string().contains("only to"), "{error}"),
            }
        }
        assert!(effects.insert(effect), "{}", setting.name);
    }
}

#[test]
fn a_default_that_is_shown_as_a_value_is_the_default() {
    let has_value = |setting: &&Setting| setting.default.is_none();
    for setting in SETTINGS.iter().filter(has_value) {
        let Some(text) = setting.default_text().filter(|text| !text.is_empty()) else {
            continue;
        };
        let loaded = from_variables(&[(&setting.variable(), &text)]);
        assert_eq!(loaded, from_variables(&[]), "{}", setting.name);
    }
    let mut settings = defaults();
    for name in ["standbys", "voter-gone-after", "foreign-keys"] {
        let default = find(name).unwrap().default.unwrap();
        settings.set(name, default).unwrap();
    }
    let effect = |it: ClusterSettings| {
        let standbys = it.roles().standbys;
        (standbys, it.voter_gone_ticks(), it.enforces_foreign_keys())
    };
    assert_eq!(
        effect(settings.shard.cluster),
        effect(ClusterSettings::default())
    );
}

#[test]
fn no_variable_is_ignored() {
    for (name, blank) in [("RINGLITE_TLS_CA", ""), ("RINGLITE_JOIN", " ")] {
        let error = from_variables(&[(name, blank)]).unwrap_err();
        assert!(error.contains(&format!("{name} is empty")), "{error}");
    }
}

#[test]
fn files_are_accepted_as_people_save_them() {
    let plain = "wal-size = \"1MiB\"\njoin = \"a:1,b:2\"\ncores = \"3\"\nlease = true\n\
                 slow-statement = \"0s\"\n";
    let expected = from_file(plain).unwrap();
    for variant in [
        format!("\u{feff}{plain}"),
        plain.replace('\n', "\r\n"),
        plain.replace('\n', " # größe\n\n\t"),
        plain.replace('"', "'").trim().to_owned(),
        plain.replace(" = ", "="),
        plain.replace("\"1MiB\"", "1_048_576"),
        plain.replace("1MiB", "1 mib"),
        plain.replace("\"0s\"", "0"),
        plain.replace("\"a:1,b:2\"", "[\r\n  \"a:1\",\r\n  \"b:2\",\r\n]"),
        plain.replace("a:1,b:2", "a:1, b:2,"),
        plain.replace("\"3\"", "3"),
        plain.replace("\"3\"", "[3]"),
        plain.replace("true", "\"On\""),
    ] {
        assert_eq!(from_file(&variant).unwrap(), expected, "{variant}");
    }
    let marked = format!("\u{feff}{plain}");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes);
    assert_eq!(from_file(Vec::from_iter(utf16)).unwrap(), expected);
    assert_eq!(from_file(""), from_variables(&[]));
}

#[test]
fn every_duration_in_months_has_a_warning_until_it_is_overridden() {
    // These have a limit below a month, or take a point in time.
    let is_duration = |it: &&Setting| !["spin", "restore-at", "webhook-timeout"].contains(&it.name);
    for setting in (SETTINGS.iter().filter(|it| it.value_name == "TIME")).filter(is_duration) {
        let (mut short, mut long) = (defaults(), defaults());
        setting.store(&mut short, "5M".as_ref()).unwrap();
        setting.store(&mut long, "5months".as_ref()).unwrap();
        assert!(short.warnings[setting.name].contains("means months"));
        long.warnings.clone_from(&short.warnings);
        assert_eq!(format!("{short:?}"), format!("{long:?}"));
        setting.store(&mut short, "5m".as_ref()).unwrap();
        assert!(short.warnings.is_empty());
    }
}

#[test]
fn no_path_setting_takes_an_unexpanded_name_that_does_not_exist() {
    for setting in SETTINGS.iter().filter(|it| it.is_path_value("a")) {
        for path in ["$HOME/a", "~/a", "/a/${USER}"] {
            let errors = [
                from_file(format!("{} = {path:?}", setting.name)),
                from_variables(&[(&setting.variable(), path)]),
            ];
            for error in errors.map(Result::unwrap_err) {
                assert!(error.contains("is not expanded"), "{error}");
            }
        }
    }
    assert!(defaults().set("backup-to", "file:///$HOME/a").is_err());
    assert!(defaults().set("backup-to", "s3://bucket/$a").is_ok());

    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("$HOME")).unwrap();
    let mut settings = defaults();
    let loaded = settings.load_toml("backup-to = '$HOME/a'", directory.path());
    let expected = directory.path().join("$HOME/a");
    assert_eq!(loaded, Ok(()));
    assert_eq!(settings.backup.destination.as_deref(), expected.to_str());
    assert!(settings.warnings["backup-to"].contains("the existing"));
}

#[test]
fn an_error_in_a_file_names_the_line_and_the_remedy() {
    for (line, remedy) in [
        ("wal-sise = 1", "the closest is \"wal-size\""),
        ("RINGLITE_WAL_SIZE = 1", "the closest is \"wal-size\""),
        ("join = \"\"", "join is empty"),
        ("--lease = true", "the closest is \"lease\""),
        ("wal-size = 64", "from 16.0 KiB to 64.0 GiB, not 64 B"),
        ("page-cache = -1", "expected a size"),
        (
            "heartbeat = 50",
            "heartbeat cannot be \"50\": expected a dur",
        ),
        ("heartbeat = 50ms", "with quotes"),
        ("listen = 127.0.0.1:9001", "with quotes"),
        ("listen = “a:1”", "with quotes"),
        ("listen: \"a:1\"", "name = \"value\""),
        ("listen = \"a:1", "unterminated"),
        ("id = 1\rweight = 1", "LF or CRLF"),
        ("id\u{a0}= 1", "plain space"),
        ("```toml", "invalid TOML"),
        ("listen = [\"a:1\"]", "listen takes a single value"),
        ("cluster = [\"a:1\"]", "ID=HOST:PORT"),
        ("cluster = [{ id = 1 }]", "flat array"),
        ("[cluster]\nid = 1", "top-level keys"),
        ("tls.ca = \"ca.pem\"", "top-level keys"),
        ("busy-timeout = \"2s\"", "only once"),
        ("busy_timeout = \"2s\"", "already set in line 2"),
        ("data = \"~/data\"", "write the full path"),
        ("vacuum-into = true", "takes a path"),
        ("log-format = \"xml\"", "one of text, json"),
    ] {
        let error = from_file(format!("# é\r\nbusy-timeout = \"1s\"\r\n{line}")).unwrap_err();
        assert!(error.starts_with("DIR/node.toml, line 3: "), "{error}");
        assert!(error.contains(remedy), "{error}");
    }
    let error = from_file("cores = [\n1,\n\"x\"]").unwrap_err();
    assert!(error.contains("line 3: cores cannot be"), "{error}");
    let error = from_file(b"id = 1\n# gr\xf6\xdfe").unwrap_err();
    assert!(error.contains("save it as UTF-8"));
    let error = from_file("#".repeat(2 << 20)).unwrap_err();
    assert!(error.contains("larger than 1 MiB"), "{error}");
}

#[test]
fn relative_paths_in_a_file_start_at_its_directory() {
    let file = "data = 'd'\ntls-ca = '/ca.pem'\nextension = ['a.so:init', '/b,c.so']";
    let variables = [("RINGLITE_DATA", "DIR/d"), ("RINGLITE_TLS_CA", "/ca.pem")];
    let mut expected = defaults();
    let lookup = |name: &str| {
        variables
            .iter()
            .find(|it| it.0 == name)
            .map(|it| it.1.into())
    };
    expected.load_variables(SETTINGS, lookup).unwrap();
    expected.set("extension", "DIR/a.so:init").unwrap();
    expected.set("extension", "/b,c.so").unwrap();
    assert_eq!(expected.extensions.len(), 2);
    assert_eq!(from_file(file).unwrap(), format!("{expected:?}"));
}

#[test]
fn an_entry_point_follows_the_last_colon() {
    for (text, path, entry_point) in [
        ("/usr/lib/a.so", "/usr/lib/a.so", None),
        ("a.so:sqlite3_a_init", "a.so", Some("sqlite3_a_init")),
        ("/b:c/a.so", "/b:c/a.so", None),
        ("/b:c/a.so:init", "/b:c/a.so", Some("init")),
        ("a.so:", "a.so:", None),
    ] {
        let extension = parse::extension(text).unwrap();
        assert_eq!(extension.path, Path::new(path));
        assert_eq!(extension.entry_point.as_deref(), entry_point);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_file_is_loaded_or_rejected_with_a_position(
        setting in 0..SETTINGS.len(),
        value in r#"["'\[]?([-+0-9]{1,22}|[a-z]{1,3}|MiB|[-.,:=_ #\r\n"'\[\]{}\\é]){0,6}["'\]]?"#,
    ) {
        let text = format!("{} = {value}", SETTINGS[setting].name);
        if let Err((offset, _)) = defaults().load_toml(&text, Path::new("/")) {
            prop_assert!(offset <= text.len());
        }
        drop(defaults().set(SETTINGS[setting].name, &value));
    }
}

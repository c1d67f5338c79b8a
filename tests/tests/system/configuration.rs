//! The configuration file, the environment variables, JSON logs and the reference page.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::internals::settings::{SETTINGS, Setting};
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::wait_until;
use ringlite_tests::process;
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

fn json_lines(log: &str) -> Vec<Value> {
    let parse = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
    log.lines().map(parse).collect()
}

#[test]
fn a_node_takes_its_settings_from_a_file_and_variables_and_logs_json() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    std::fs::create_dir(directory.path().join("copies")).unwrap();
    let file = directory.path().join("ringlite.toml");
    let toml = "id = 7\nweight = 1\nvacuum_into = 'copies'\nlog-format = 'json'\n\
                listen = 'overridden'";
    std::fs::write(&file, toml).unwrap();
    let command = [
        "env",
        &format!("RINGLITE_CONFIG={}", file.display()),
        "RINGLITE_WEIGHT=5",
        // As Kubernetes sets them for services named `ringlite` and `ringlite-http`.
        "RINGLITE_PORT=tcp://127.0.0.1:1",
        "RINGLITE_SERVICE_HOST=127.0.0.1",
        "RINGLITE_HTTP_PORT=tcp://127.0.0.1:1",
        PROGRAM,
        "serve",
    ];
    // Messages that quote this path must remain one JSON string.
    let data = directory.path().join("a\"}\n{\"b");
    let mut node = LoneNode::spawn(&command, &data, 0);
    let mut client = node.wait_until_it_serves().unwrap();
    wait_until("node 7 with weight 5", || {
        let status = client.node_status().unwrap().first;
        let is_set = (status.id, status.members[0].weight) == (7, 5);
        is_set.then_some(()).ok_or(format!("{status:?}"))
    });

    let mut second = Command::new(PROGRAM);
    second.args(["serve", "--log-format=json", "--listen=127.0.0.1:0"]);
    let failed = process::run(second.arg(&data), b"", Duration::from_secs(60));
    let error = json_lines(&failed.stderr).pop().unwrap();
    assert_eq!((failed.code, &error["level"]), (Some(1), &"ERROR".into()));
    let message = error["message"].as_str().unwrap();
    assert!(message.contains(data.to_str().unwrap()), "{message}");

    let lines = json_lines(&node.stop().stderr);
    let listening = format!("listening on {}", node.address());
    let line = lines.iter().find(|line| line["message"] == *listening);
    assert_eq!(line.unwrap()["level"], "INFO");
    assert!(line.unwrap()["timestamp"].as_str().unwrap().ends_with('Z'));
}

#[test]
fn an_invalid_file_or_variable_is_named_and_nothing_starts() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    std::fs::write(directory.path().join("a.toml"), "\nwalsize = '1MiB'").unwrap();
    for (variable, value, expected) in [
        ("RINGLITE_CONFIG", "a.toml", "a.toml, line 2: "),
        ("RINGLITE_CONFIG", "b.toml", "b.toml: No such file"),
        ("RINGLITE_HEARTBEAT", "50", "RINGLITE_HEARTBEAT cannot be"),
        ("RINGLITE_EXPECT", "3", "needs --discover"),
        ("RINGLITE_TLS_ASK_CLIENTS", "true", "is unknown"),
        ("RINGLITE_TLS_CA", "ca.pem", "--tls-cert"),
    ] {
        let mut command = Command::new(PROGRAM);
        command.args(["serve", "--listen=127.0.0.1:0"]);
        command.env(variable, value).current_dir(directory.path());
        let finished = process::run(&mut command, b"", Duration::from_secs(60));
        assert!(finished.refusal().contains(expected), "{finished:?}");
    }
    assert!(!directory.path().join("ringlite-data").exists());
}

fn table_row(setting: &Setting) -> String {
    let value = setting.value_name.replace('|', "/");
    let off = setting.is_switch().then(|| "false".to_owned());
    let default = setting.default_text().or(off).unwrap_or_default();
    let list = if setting.is_list() { "list of " } else { "" };
    let row = format!(
        "| `{}` | {list}`{value}` | {default} | {} |\n",
        setting.name,
        setting.help()[0]
    );
    let name = |word: &str| match word.strip_prefix("--") {
        Some(name) => {
            let (name, rest) = name.split_at(name.trim_end_matches(':').len());
            format!("`{name}`{rest}")
        }
        None => word.to_owned(),
    };
    Vec::from_iter(row.split(' ').map(name)).join(" ")
}

#[test]
fn the_reference_page_lists_the_defined_settings() {
    const MARKER: &str = "<!-- Generated from the definitions of the settings. -->\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let mut expected = format!("{}{MARKER}", page.split_once(MARKER).unwrap().0);
    expected += "\n| name | value | default | meaning |\n|---|---|---|---|\n";
    for section in SETTINGS.chunk_by(|a, b| a.section == b.section) {
        expected += &format!("| **{}** | | | |\n", section[0].section);
        expected.extend(section.iter().map(table_row));
    }
    if std::env::var_os("WRITE_PAGES").is_some() {
        return std::fs::write(&path, expected).unwrap();
    }
    assert!(page == expected, "rewrite it with WRITE_PAGES=1");
}

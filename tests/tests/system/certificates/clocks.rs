//! Certificates on machines whose wall clock is wrong.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use super::*;

/// A wall clock for [`PROGRAM`], which starts in 1970.
struct Clock {
    offset: PathBuf,
    /// A script that runs the program with this clock.
    program: String,
}

impl Clock {
    fn new(directory: &Path) -> Self {
        let arch = std::env::consts::ARCH;
        let library = format!("/usr/lib/{arch}-linux-gnu/faketime/libfaketimeMT.so.1");
        if !Path::new(&library).exists() {
            machine::lacks("libfaketime");
        }
        let (offset, program) = (directory.join("offset"), directory.join("with-clock"));
        let script = format!(
            "#!/bin/sh\nexec env LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE='{}' \
             FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 '{PROGRAM}' \"$@\"\n",
            offset.display()
        );
        // A child writes it: a descriptor that another test's fork inherits would make it busy.
        let mut tee = Command::new("tee");
        process::run(
            tee.arg(&program),
            script.as_bytes(),
            Duration::from_secs(60),
        )
        .succeeded();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let program = program.display().to_string();
        let clock = Self { offset, program };
        clock.set(20 - UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed());
        clock
    }

    fn set(&self, offset_seconds: i64) {
        let new = self.offset.with_extension("new");
        std::fs::write(&new, format!("{offset_seconds:+}\n")).unwrap();
        std::fs::rename(new, &self.offset).unwrap();
    }
}

fn warnings(address: &str, files: &TlsFiles) -> Result<Vec<String>, String> {
    let client = Client::connect_to_with_tls(address, ClientOptions::default(), files);
    let status = client.and_then(|mut client| client.node_status());
    Ok(status.map_err(|error| error.to_string())?.warnings)
}

#[test]
fn nodes_that_start_in_1970_name_the_clock_and_form_their_cluster_once_it_is_set() {
    let directory = directory();
    certificates::make(
        PROGRAM,
        directory.path(),
        &["--host", HOST, "--client", "app"],
    );
    let mut nodes = start_cluster(directory.path(), HOST);
    let clock = Clock::new(directory.path());
    nodes.set_program(&clock.program);
    nodes.stop(0);
    nodes.restart(0);
    let number = nodes.join();
    let address = nodes.nodes[0].address.clone();
    let trusting = TlsFiles::trusting(directory.path().join("ca.pem"));
    wait_until(
        "a warning in the status, and in the log of the new node",
        || {
            let texts = [warnings(&address, &trusting)?.concat(), nodes.words(number)];
            let is_named = (texts.iter()).all(|text| text.contains("clock, which says 1970-01-01"));
            is_named.then_some(()).ok_or(texts.concat())
        },
    );
    let certified = certificates::client(directory.path(), "app");
    let error = warnings(&address, &certified).unwrap_err();
    assert!(error.contains("the clocks of both machines"), "{error}");
    let mut command = Command::new(&clock.program);
    command.current_dir(directory.path());
    command.args(["shell", &nodes.addresses()[0], "--tls-ca=ca.pem"]);
    let finished = process::run(&mut command, b"SELECT 1", Duration::from_secs(60));
    assert!(finished.refusal().contains("says 1970"), "{finished:?}");

    clock.set(0);
    wait_until("a healthy member", || {
        let state = (nodes.members().len(), warnings(&address, &certified)?);
        (state == (2, Vec::new()))
            .then_some(())
            .ok_or(format!("{state:?}"))
    });
}

#[test]
fn certificates_that_were_created_in_1970_outlast_the_setting_of_the_clock() {
    let directory = directory();
    let clock = Clock::new(directory.path());
    let mut command = Command::new(&clock.program);
    command.arg("certificates").arg(directory.path());
    command.args(["--host", HOST, "--days", "3650"]);
    let finished = process::run(&mut command, b"", Duration::from_secs(60));
    assert!(finished.stderr.contains("clock is not set"), "{finished:?}");
    let builder = Node::builder(directory.path().join("data")).listen("127.0.0.1:0");
    builder.tls(files(directory.path(), HOST)).start().unwrap();
}

#[test]
fn a_node_with_a_replaced_disk_steps_aside_although_its_clock_was_set_since_its_start() {
    let directory = directory();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.stop(1);
    nodes.stop(0);
    std::fs::remove_dir_all(&nodes.nodes[0].data).unwrap();
    let clock = Clock::new(directory.path());
    nodes.set_program(&clock.program);
    nodes.restart(0);
    drop(nodes.leader());
    clock.set(0);
    nodes.restart(1);
    wait_until("the new cluster stops", || {
        let log = nodes.words(0);
        log.contains("steps aside").then_some(()).ok_or(log)
    });
}

//! Certificates on machines whose wall clock is wrong.

use ringlite_tests::clock::Clock;

use super::*;

/// A clock in 1970, and a script that runs [`PROGRAM`] with it.
fn unset_clock(directory: &Path) -> (Clock, String) {
    let clock = Clock::new(directory.join("clock"));
    clock.set_to_1970();
    let program = clock.wrap(PROGRAM);
    (clock, program)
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
    let (clock, program) = unset_clock(directory.path());
    nodes.set_program(&program);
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
    let mut command = Command::new(&program);
    command.current_dir(directory.path());
    command.args(["shell", &nodes.addresses()[0], "--tls-ca=ca.pem"]);
    let finished = process::run(&mut command, b"SELECT 1", Duration::from_secs(60));
    assert!(finished.refusal().contains("says 1970"), "{finished:?}");

    clock.set_offset(0);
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
    let (_, program) = unset_clock(directory.path());
    let mut command = Command::new(&program);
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
    let (clock, program) = unset_clock(directory.path());
    nodes.set_program(&program);
    nodes.restart(0);
    drop(nodes.leader());
    clock.set_offset(0);
    nodes.restart(1);
    wait_until("the new cluster stops", || {
        let log = nodes.words(0);
        log.contains("steps aside").then_some(()).ok_or(log)
    });
}

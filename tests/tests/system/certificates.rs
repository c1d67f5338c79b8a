//! A node's check of its own certificate, and certificates that were made with other tools.

mod clocks;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use ringlite::{Client, ClientOptions, Node, TlsFiles};
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{certificates, machine, process};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const HOST: &str = "127.0.0.1";

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn for_host(host: &str) -> CertificateParams {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, host);
    params
}

fn for_purpose(purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = for_host(HOST);
    params.extended_key_usages = vec![purpose];
    params
}

fn write_pair(directory: &Path, name: &str, certificate: &str, key: &KeyPair) {
    std::fs::write(directory.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    std::fs::write(directory.join(format!("{name}.pem")), certificate).unwrap();
}

/// Writes `ca.pem` and `ca.key`. As in go-dqlite's instructions, it names one machine only.
fn make_ca(directory: &Path) -> Issuer<'static, KeyPair> {
    let mut params = for_host("first.example");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    write_pair(directory, "ca", &certificate.pem(), &key);
    Issuer::new(params, key)
}

/// Writes `node.pem` and `node.key`.
fn issue(directory: &Path, params: &CertificateParams, ca: &Issuer<'_, KeyPair>) {
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, ca).unwrap();
    write_pair(directory, "node", &certificate.pem(), &key);
}

fn files(directory: &Path, name: &str) -> TlsFiles {
    let own = |ending: &str| directory.join(format!("{name}.{ending}"));
    TlsFiles::trusting(directory.join("ca.pem")).with_certificate(own("pem"), own("key"))
}

fn start_cluster(directory: &Path, name: &str) -> Nodes {
    let options = certificates::options(directory, name);
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    Nodes::start(PROGRAM, directory, &options)
}

fn wait_for_log(nodes: &Nodes, text: &str, count: usize) {
    wait_until(text, || {
        // A connection makes the node look at its files.
        drop(nodes.leader());
        let log = nodes.words(0);
        let found = log.matches(text).count();
        (found >= count).then_some(()).ok_or(log)
    });
}

#[test]
fn a_new_node_refuses_a_certificate_that_its_peers_would_reject() {
    let (own, other) = (directory(), directory());
    let (ca, other_ca) = (make_ca(own.path()), make_ca(other.path()));
    let mut expired = for_host(HOST);
    expired.not_after = date_time_ymd(2020, 1, 1);
    let mut intermediate = for_host(HOST);
    intermediate.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let server = for_purpose(ExtendedKeyUsagePurpose::ServerAuth);
    let client = for_purpose(ExtendedKeyUsagePurpose::ClientAuth);
    let data = own.path().join("data");
    for (params, ca, host, cause) in [
        (server, &ca, HOST, "lacks clientAuth"),
        (client, &ca, HOST, "lacks serverAuth"),
        (for_host("db.example"), &ca, HOST, "it is for db.example"),
        (for_host("*.ringlite"), &ca, "a.ringlite", "two labels"),
        (for_host(HOST), &other_ca, HOST, "not signed by a CA"),
        (expired, &ca, HOST, "has expired"),
        (intermediate, &ca, HOST, "is a CA certificate"),
    ] {
        issue(own.path(), &params, ca);
        let builder = Node::builder(&data).tls(files(own.path(), "node"));
        let builder = builder
            .listen("127.0.0.1:0")
            .advertise_address(format!("{host}:1"));
        let error = builder.start().err().unwrap().to_string();
        assert!(error.contains("node.pem: "), "{error}");
        assert!(error.contains(cause), "{cause}: {error}");
        assert!(!data.exists());
    }
}

#[test]
fn a_defective_renewal_is_reported_and_does_not_replace_a_working_certificate() {
    let directory = directory();
    let ca = make_ca(directory.path());
    issue(directory.path(), &for_host(HOST), &ca);
    let mut nodes = start_cluster(directory.path(), "node");

    // Clients would reject the node if it used this one.
    issue(directory.path(), &for_host("db.example"), &ca);
    wait_for_log(&nodes, "The previous certificate stays in use", 1);
    let server_only = for_purpose(ExtendedKeyUsagePurpose::ServerAuth);
    issue(directory.path(), &server_only, &ca);
    wait_for_log(&nodes, "lacks clientAuth", 1);

    nodes.stop(0);
    let before = nodes.words(0).matches("lacks clientAuth").count();
    nodes.restart(0);
    wait_for_log(&nodes, "lacks clientAuth", before + 1);
}

#[test]
fn a_key_that_was_unreadable_is_loaded_once_its_mode_and_owner_allow_it() {
    machine::require_other_users();
    machine::require_programs(&["setpriv"]);
    let directory = directory();
    let ca = make_ca(directory.path());
    issue(directory.path(), &for_host(HOST), &ca);
    // Without these capabilities, modes apply to root too.
    let mut command = vec!["setpriv", "--bounding-set=-dac_override,-dac_read_search"];
    let options = certificates::options(directory.path(), "node");
    command.extend([PROGRAM, "serve"]);
    command.extend(options.iter().map(String::as_str));
    let node = LoneNode::spawn(&command, &directory.path().join("data"), 0);
    let trusting = TlsFiles::trusting(directory.path().join("ca.pem"));
    let wait_for = |text: &str| {
        wait_until(text, || {
            // A connection makes the node look at its files.
            let options = ClientOptions::default();
            drop(Client::connect_to_with_tls(
                node.address(),
                options,
                &trusting,
            ));
            let log = node.words();
            log.contains(text).then_some(()).ok_or(log)
        });
    };
    wait_for("listening on");
    let key = directory.path().join("node.key");
    let set_mode = |mode| std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode));
    set_mode(0o200).unwrap();
    wait_for("the mode 200");
    let set_owner = |user| std::os::unix::fs::chown(&key, Some(user), None).unwrap();
    set_owner(12345);
    set_mode(0o600).unwrap();
    wait_for("12345");
    set_owner(0);
    wait_for("were reloaded");
}

#[test]
fn nodes_and_clients_share_one_self_signed_certificate() {
    let (own, other) = (directory(), directory());
    make_ca(own.path());
    make_ca(other.path());
    let mut nodes = start_cluster(own.path(), "ca");
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let options = ClientOptions::default;
    let shared = files(own.path(), "ca");
    let mut client = Client::connect_with_tls(&nodes.addresses(), options(), &shared).unwrap();
    client.open("app").unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();

    // A certificate with the same names is rejected in both directions.
    let address = &nodes.addresses()[0];
    let distrustful = TlsFiles::trusting(other.path().join("ca.pem"));
    let impostor =
        shared.with_certificate(other.path().join("ca.pem"), other.path().join("ca.key"));
    for files in [distrustful, impostor] {
        let status = Client::connect_to_with_tls(address, options(), &files);
        let error = status.and_then(|mut client| client.status()).unwrap_err();
        assert!(error.to_string().contains("TLS fails"), "{error}");
    }
}

#[test]
fn the_command_does_not_sign_in_the_name_of_another_tools_ca() {
    let directory = directory();
    make_ca(directory.path());
    let mut command = Command::new(PROGRAM);
    command.arg("certificates").arg(directory.path());
    let finished = process::run(command.args(["--host", HOST]), b"", Duration::from_secs(60));
    assert!(finished.refusal().contains("is not the CA"), "{finished:?}");
    assert!(!directory.path().join("127.0.0.1.pem").exists());
}

//! The upgrade from a format level that is too old for a rolling one.

use std::path::Path;
use std::process::Command;

use super::{
    End, PAUSE, TIMEOUT, Version, WRITERS, check_rows, copy, set_version, start, three_voters,
    wait_for_advice,
};
use crate::nodes::{Nodes, wait_until};
use crate::oracle::Oracle;
use crate::process;

const REMEDY: &str = "stop all its nodes";

/// Ends three nodes below `directory` under load, and upgrades two of them. The third returns with
/// the older version, and is upgraded last.
///
/// # Panics
/// If a row is lost, the two do not serve alone, or the versions mix.
pub fn upgrade_whole_cluster(directory: &Path, [older, newer]: [&Version; 2], end: End) {
    let mut nodes = three_voters(directory, older);
    let (mut oracle, addresses) = (Oracle::new(&nodes.addresses()), nodes.all_addresses());
    let load = oracle.progress();
    oracle.write_while(&addresses, WRITERS, PAUSE, || {
        load.wait();
        check_refused_start(&mut nodes, [older, newer]);
        check_refused_join(&nodes, &directory.join("newcomer"), newer);
        load.wait();
        (0..3).for_each(|number| end.apply(&mut nodes, number));
        set_version(&mut nodes, newer);
        (0..2).for_each(|number| nodes.restart(number));
        drop(nodes.leader());
        load.wait();

        set_version(&mut nodes, older);
        nodes.restart(2);
        wait_for_advice(&nodes);
        // It keeps no upgraded node from starting.
        end.apply(&mut nodes, 1);
        start(&mut nodes, 1, newer);
        end.apply(&mut nodes, 2);
        start(&mut nodes, 2, newer);
        load.wait();
    });
    check_rows(&nodes, &oracle);
}

/// A rolling upgrade fails at its first node, which can go back.
fn check_refused_start(nodes: &mut Nodes, [older, newer]: [&Version; 2]) {
    nodes.stop(0);
    let data = nodes.nodes[0].data.clone();
    let before = data.with_extension("before");
    copy(&data, &before);
    set_version(nodes, newer);
    nodes.restart(0);
    wait_until("an exit", || {
        nodes.has_exited(0).then_some(()).ok_or(String::new())
    });
    assert!(nodes.words(0).contains(REMEDY), "{}", nodes.words(0));
    let mut diff = Command::new("diff");
    // Any start equalises the two copies of the hard state, and deletes a prepared segment.
    diff.args(["--recursive", "--exclude=hard-state", "--exclude=*.new"]);
    diff.args([&before, &data]);
    process::run(&mut diff, b"", TIMEOUT).succeeded();
    start(nodes, 0, older);
}

fn check_refused_join(nodes: &Nodes, data: &Path, newer: &Version) {
    let address = ringlite_node::local_cluster::free_addresses(1).expect("there are ports");
    let mut serve = Command::new(&newer.program);
    serve.arg("serve").arg(data).args(["--listen", &address[0]]);
    serve.args(["--join", &nodes.nodes[1].address]);
    serve.args(&newer.arguments);
    let finished = process::run(&mut serve, b"", TIMEOUT);
    assert!(finished.refusal().contains(REMEDY), "{finished:?}");
    assert_eq!(nodes.members().len(), 3);
}

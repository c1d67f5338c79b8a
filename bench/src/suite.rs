//! TPC-C and YCSB, whose clients run in the Go program of `bench/loads`.

use std::net::SocketAddr;

use anyhow::Result;

use crate::case::{Case, name_of};
use crate::generator::{Load, Outcome};
use crate::process::{attached, find, output_of};
use crate::systems::Kind;

pub(crate) const PROGRAM: &str = "ringlite-bench-loads";

/// Calls the program with `prepare`, `check` or `run`, and returns its output.
pub(crate) fn call(case: Case, leader: SocketAddr, arguments: &[&str]) -> Result<String> {
    let protocol = match case.system {
        Kind::RingliteHttp | Kind::Rqlite => "rqlite",
        Kind::Etcd => "etcd",
        _ => "dqlite",
    };
    let mut command = attached(&find(PROGRAM)?);
    command.args([
        protocol,
        &leader.to_string(),
        &name_of(case.scenario.workload),
    ]);
    output_of(command.args(arguments))
}

pub(crate) fn load(case: Case, leader: SocketAddr, load: Load) -> Result<Outcome> {
    let [warm_up, length] = [load.warm_up(), load.length].map(|it| format!("{}us", it.as_micros()));
    let output = call(
        case,
        leader,
        &["run", &load.clients.to_string(), &warm_up, &length],
    )?;
    Ok(serde_json::from_str(
        output.lines().last().unwrap_or_default(),
    )?)
}

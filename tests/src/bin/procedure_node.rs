//! An application that embeds a node with [`ringlite_tests::procedures`], and serves HTTP. It takes
//! the arguments that a `LocalCluster` passes to `ringlite serve`.

use std::error::Error;

use ringlite::Node;
use rustix::process::{Signal, set_parent_process_death_signal};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let [
        "serve",
        "--stop-with-parent",
        "--id",
        id,
        "--cluster",
        members,
        data,
        settings @ ..,
    ] = arguments.as_slice()
    else {
        return Err(format!("{arguments:?} are not the arguments of a LocalCluster").into());
    };
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut builder = Node::builder(data).set("id", id)?.set("cluster", members)?;
    for setting in settings {
        let pair = setting.strip_prefix("--").and_then(|it| it.split_once('='));
        let (name, value) = pair.ok_or_else(|| format!("{setting} is not --NAME=VALUE"))?;
        builder = builder.set(name, value)?;
    }
    let node = ringlite_tests::procedures::register(builder).start()?;
    ringlite::http::serve(&node)?;
    Ok(node.wait()?)
}

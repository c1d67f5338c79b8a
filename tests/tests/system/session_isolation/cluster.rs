//! Three voters: a process with the smallest `--memory`, a normal one, and an embedded node.

use std::path::Path;
use std::time::Duration;

use ringlite::{Client, Node, Position};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::nodes::wait_until;
use ringlite_tests::scene;
use serde_json::{Value, json};
use ureq::Agent;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
pub(super) const NODES: usize = 3;
pub(super) const SMALL_NODE: usize = 1;
pub(super) const EMBEDDED_NODE: usize = 3;
const SETTINGS: [(&str, &str); 4] = [
    ("election-timeout", "2s"),
    ("busy-timeout", "20s"),
    ("spin", "0"),
    ("save-power", "true"),
];
/// Just over half of the small node's heap. The node then closes idle connections.
const BALLAST_BYTES: u64 = 9 << 20;

pub(super) struct Cluster {
    pub(super) embedded: Node,
    pub(super) processes: LocalCluster,
    pub(super) leader: usize,
    /// That of the last planned election.
    term: Value,
    agent: Agent,
    /// The session that fills the heap of the small node while that leads.
    ballast: Option<Client>,
}

impl Cluster {
    pub(super) fn start(directory: &Path) -> Self {
        let mut launch = Launch::program(PROGRAM);
        let options = SETTINGS.map(|(name, value)| format!("--{name}={value}"));
        launch.arguments.extend(options);
        launch.wrappers = vec![vec!["env".into(), "RINGLITE_MEMORY=48MiB".into()]];
        let mut processes = scene::launch_nodes(directory, NODES, launch);
        // The embedded node takes the place of a process.
        processes.kill(EMBEDDED_NODE);
        let addresses = processes.addresses();
        let mut builder = Node::builder(processes.data_of(EMBEDDED_NODE))
            .id(EMBEDDED_NODE as u64)
            .listen(&addresses[EMBEDDED_NODE - 1])
            .cluster(Vec::from_iter((1..).zip(addresses)));
        for (name, value) in SETTINGS {
            builder = builder.set(name, value).unwrap();
        }
        let embedded = builder.start().unwrap();
        ringlite::http::serve(&embedded).unwrap();
        Self {
            embedded,
            processes,
            leader: 0,
            term: Value::Null,
            agent: new_agent(),
            ballast: None,
        }
    }

    pub(super) fn address(&self, id: usize) -> String {
        self.processes.addresses().swap_remove(id - 1)
    }

    /// Transfers leadership if necessary, and waits until all nodes follow.
    pub(super) fn make_leader(&mut self, id: usize) {
        scene::make_leader(&mut self.processes, id);
        // The old one may have connections to a killed process.
        self.agent = new_agent();
        for node in 1..=NODES {
            wait_until("a node that reaches the leader", || {
                self.post(node, "/db/execute", &json!(["SELECT 1"]))
            });
        }
        (self.leader, self.term, self.ballast) = (id, self.current_term(), None);
    }

    pub(super) fn restart_leader(&mut self) {
        self.processes.kill(self.leader);
        scene::connect(&mut self.processes);
        self.processes.start_node(self.leader).unwrap();
    }

    /// Whether a busy machine has caused an election, which no model can foresee.
    pub(super) fn had_unplanned_election(&mut self) -> bool {
        self.current_term() != self.term
    }

    fn current_term(&mut self) -> Value {
        wait_until("the leader's status", || {
            let status = scene::connect(&mut self.processes).status();
            let term = status.map_err(|error| error.to_string())?["term"].take();
            assert!(term.is_u64());
            Ok(term)
        })
    }

    /// Makes the small node short of memory, if it leads. It cannot free temporary views.
    pub(super) fn fill_heap(&mut self) -> Result<(), String> {
        if self.leader != SMALL_NODE {
            return Ok(());
        }
        let mut client = scene::open(&mut self.processes, "ballast");
        let list = "1,".repeat(8000);
        for number in 0.. {
            let status = self.get(SMALL_NODE, "/status?key=memory.consumers")?;
            let mut consumers = status.as_array().unwrap().iter();
            let heap = consumers.find(|it| it["name"] == "sqlite").unwrap();
            if heap["bytes"].as_u64() > Some(BALLAST_BYTES) {
                break;
            }
            let view = format!("CREATE TEMP VIEW v{number} AS SELECT 0 IN ({list}1)");
            client.execute(&view, &[]).map_err(|it| it.to_string())?;
        }
        self.ballast = Some(client);
        Ok(())
    }

    /// A position that includes all acknowledged writes to a database.
    pub(super) fn position(&self, database: &str) -> Result<Position, String> {
        let watch = self.get(self.leader, &format!("/db/watch?database={database}"))?;
        Ok(watch["position"].as_str().unwrap().parse().unwrap())
    }

    fn get(&self, node: usize, path: &str) -> Result<Value, String> {
        let url = format!("http://{}{path}", self.address(node));
        json_of(self.agent.get(url).call())
    }

    pub(super) fn post(&self, node: usize, path: &str, body: &Value) -> Result<Value, String> {
        let url = format!("http://{}{path}", self.address(node));
        let request = self.agent.post(url).content_type("application/json");
        json_of(request.send(body.to_string()))
    }
}

fn new_agent() -> Agent {
    let configuration = Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(Duration::from_secs(60)));
    configuration.build().into()
}

/// Any status but 200 is an error.
fn json_of(sent: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> Result<Value, String> {
    let mut response = sent.map_err(|error| error.to_string())?;
    let body = response.body_mut().read_to_string();
    let body = body.map_err(|error| error.to_string())?;
    match response.status().as_u16() {
        200 => serde_json::from_str(&body).map_err(|error| format!("{error}: {body}")),
        status => Err(format!("status {status}: {body}")),
    }
}

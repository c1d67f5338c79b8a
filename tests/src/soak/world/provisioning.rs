//! The options of the nodes, and the steps that set the cluster up.

use ringlite::Node;

use super::access::PASSWORD;
use super::machine::Options;
use super::{CLIENT_HOST, World};
use crate::soak::ledger::{DATABASES, SCHEMA};

const USERS: [(&str, &str); 4] = [
    ("root", "all"),
    ("app", "read,write"),
    ("migrator-0", "read,write,schema"),
    ("migrator-1", "read,write,schema"),
];

impl World<'_> {
    /// The options that a node should run with.
    pub(crate) fn options(&self, node: usize) -> Options {
        let (setup, machine) = (self.setup, &self.machines[node]);
        let mut options = self.common_settings(machine.host);
        options.extend([
            format!("cores={}", (node + setup.seed as usize) % 2),
            format!("spread={}", setup.spread),
            "voter-gone-after=10s".into(),
            format!("webhook={}", self.receiver.url),
            format!("backup-to={}", self.store.url),
            "backup-interval=2s".into(),
            "backup-coarse-interval=6s".into(),
            "backup-full-interval=20s".into(),
            format!("backup-retention={}s", setup.retention.as_secs()),
            format!("backup-fine-retention={}s", setup.fine_retention.as_secs()),
        ]);
        options.extend((setup.seed % 2 == 1).then(|| format!("leader-priority={node}")));
        options.extend(setup.small_wal.then(|| "memory=128MiB".into()));
        options.extend((setup.scarce_memory_bytes).map(|bytes| format!("memory={bytes}")));
        let key = self.store.key.iter();
        options.extend(key.map(|file| format!("backup-key={}", file.display())));
        let options = options.iter().map(|setting| format!("--{setting}"));
        let tls = self.access.options(&self.network.ip_address(machine.host));
        options.chain(tls).collect()
    }

    /// Those that the embedded node has too, as `name=value`.
    fn common_settings(&self, host: usize) -> Vec<String> {
        let own = self.network.address(host);
        let others = self.access.addresses.iter().filter(|it| **it != own);
        let mut settings = vec![
            format!("join={}", Vec::from_iter(others.cloned()).join(",")),
            format!("listen={own}"),
            format!("shards={}", self.setup.shards),
            "heartbeat=200ms".into(),
            "election-timeout=1s".into(),
            "save-power=true".into(),
            "spin=0".into(),
        ];
        settings.extend(self.setup.short_log.then(|| "log-window=64KiB".into()));
        settings.extend(self.setup.small_wal.then(|| "wal-size=512KiB".into()));
        settings
    }

    /// Bootstraps the cluster, and creates its users and databases.
    pub(crate) fn provision(&self) {
        let mut first = self.options(0);
        first.retain(|option| !option.starts_with("--join="));
        Node::init(self.machines[0].data()).expect("the directory is empty");
        self.machines[0].start(first);
        for database in DATABASES {
            self.retry(|| {
                let mut client = self.access.open("root", database)?;
                client.execute(SCHEMA, &[])?;
                client.execute("PRAGMA capture_changes = '*'", &[])
            });
        }
        for (name, permissions) in USERS {
            self.add_user(name, &["--grant", permissions]);
        }
        let password = self.directory.join("password");
        std::fs::write(&password, PASSWORD).unwrap();
        let file = password.to_str().unwrap();
        self.add_user("reader", &["--grant", "read", "--password-from", file]);
        for machine in &self.machines {
            // The first node gets `--join` at its next start.
            machine.start(self.options(machine.number));
        }
        if self.setup.embedded {
            *self.embedded.write().unwrap() = Some(self.embed());
        }
        self.streams.iter().for_each(|stream| stream.resume());
        self.journal.note("the cluster is set up");
    }

    fn add_user(&self, name: &str, options: &[&str]) {
        let add = ["user", "add", &self.access.addresses[0], name];
        self.retry(|| {
            let finished = self.administer(&[&add, options].concat());
            if finished.code == Some(0) || finished.stderr.contains("exists") {
                Ok(())
            } else {
                Err(finished.stderr)
            }
        });
    }

    fn embed(&self) -> Node {
        let files = self.access.files(&self.network.ip_address(CLIENT_HOST));
        let builder = Node::builder(self.directory.join("embedded"));
        let mut builder = builder.tls(files).read_replica(true);
        for setting in self.common_settings(CLIENT_HOST) {
            let (name, value) = setting.split_once('=').unwrap();
            builder = builder.set(name, value).unwrap();
        }
        builder.start().expect("the embedded node starts")
    }

    fn retry<T, E: ToString>(&self, mut step: impl FnMut() -> Result<T, E>) {
        if let Err(error) = self.eventually(|| step().map_err(|error| error.to_string())) {
            let log = self.machines[0].last_log_line();
            panic!("cannot set the cluster up: {error}; the first node has logged: {log}");
        }
    }
}

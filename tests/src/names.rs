//! A real name server, and programs that ask it and no other.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use crate::machine;
use crate::nodes::wait_until;

/// The domain in which short names are looked for.
pub const DOMAIN: &str = "test";

/// A dnsmasq, with addresses of the loopback device that nobody else uses. Dropping it ends it.
pub struct NameServer {
    /// The first three numbers of its addresses.
    network: String,
    program: PathBuf,
    running: Option<Child>,
}

impl NameServer {
    /// One that does not run yet, for `program`.
    ///
    /// # Panics
    /// If `directory` cannot be written.
    pub fn new(program: &str, directory: &Path) -> Self {
        static MADE: AtomicU8 = AtomicU8::new(0);
        machine::require_namespaces();
        machine::require_programs(&["dnsmasq"]);
        let own = std::process::id() % 250 + 1;
        let server = Self {
            network: format!("127.{own}.{}", MADE.fetch_add(1, Ordering::Relaxed)),
            program: directory.join("program"),
            running: None,
        };
        let settings = directory.join("resolv.conf");
        let text = format!("nameserver {}\nsearch {DOMAIN}\n", server.host(253));
        std::fs::write(&settings, text).expect("a file can be written");
        let script = format!(
            "#!/usr/bin/env -S unshare --mount sh -e\n\
             mount --bind '{}' /etc/resolv.conf\n\
             exec '{program}' \"$@\"\n",
            settings.display()
        );
        std::fs::write(&server.program, script).expect("a file can be written");
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&server.program, executable).expect("the file is there");
        server
    }

    /// The program, as it asks this server.
    ///
    /// # Panics
    /// If its path is no text.
    pub fn program(&self) -> &str {
        self.program.to_str().expect("a path that is text")
    }

    /// An address for a host.
    pub fn host(&self, number: usize) -> String {
        format!("{}.{}", self.network, number + 1)
    }

    /// From now on it knows these records, which are options of dnsmasq, and no others.
    ///
    /// # Panics
    /// If it does not start.
    pub fn serve(&mut self, records: &[String]) {
        self.stop();
        let mut command = Command::new("dnsmasq");
        command.args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
        ]);
        command.args([
            "--local=/#/",
            "--bind-interfaces",
            "--listen-address",
            &self.host(253),
        ]);
        let started = command.args(records).stderr(Stdio::null()).spawn();
        self.running = Some(started.expect("dnsmasq can be started"));
        wait_until("a name server", || {
            TcpStream::connect((self.host(253), 53)).map_err(|error| error.to_string())
        });
    }

    fn stop(&mut self) {
        if let Some(mut server) = self.running.take() {
            // It may have ended by itself.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.stop();
    }
}

//! A node with dqlite's life cycle: created, configured, started once, and stopped.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use ringlite_dqlite_files::Contents;
use ringlite_log::member_list;
use ringlite_node::startup::NodeSettings;
use ringlite_node::startup::settings::reject_unknown_variables;
use ringlite_os::transport::Dialer;
use ringlite_types::EntryId;

use crate::directory::{Directory, State};
use crate::running::Running;
use crate::{Error, ListedMember, Result, import, settings, socket};

/// The node behind a `dqlite_node`. `include/dqlite.h` documents its operations.
pub struct Node {
    directory: Directory,
    settings: NodeSettings,
    /// The bound socket, until the node starts.
    socket: Option<socket::Bound>,
    running: Option<Running>,
}

impl Node {
    /// `dqlite_node_create`.
    pub fn new(id: u64, address: &str, directory: &Path) -> Result<Self> {
        directory.read_dir().map_err(Error::io("open", directory))?;
        // The application may change its working directory before the start.
        let directory = Directory(std::path::absolute(directory)?);
        Ok(Self {
            settings: settings::defaults(id, address, &directory.data()),
            directory,
            socket: None,
            running: None,
        })
    }

    /// `dqlite_node_set_bind_address`. Returns the bound address.
    pub fn bind(&mut self, address: &str) -> Result<String> {
        self.check_stopped()?;
        self.socket = None;
        Ok(self.socket.insert(socket::bind(address)?).address.clone())
    }

    /// `dqlite_node_set_connect_func`.
    pub fn set_dialer(
        &mut self,
        dial: impl Fn(&str) -> io::Result<OwnedFd> + Send + Sync + 'static,
    ) -> Result<()> {
        self.settings()?.dialer = Some(Dialer::new(dial));
        Ok(())
    }

    /// `dqlite_node_set_network_latency`.
    pub fn set_network_latency(&mut self, latency: Duration) -> Result<()> {
        self.settings()?.shard.timeouts = settings::timeouts_for(latency)?;
        Ok(())
    }

    /// `dqlite_node_set_failure_domain`.
    pub fn set_failure_domain(&mut self, domain: u64) -> Result<()> {
        self.settings()?.failure_domain = Some(domain);
        Ok(())
    }

    /// `dqlite_node_set_busy_timeout`.
    pub fn set_busy_timeout(&mut self, timeout: Duration) -> Result<()> {
        self.settings()?.shard.write_wait = timeout;
        Ok(())
    }

    /// `dqlite_node_start`.
    pub fn start(&mut self) -> Result<()> {
        let settings = self.effective_settings()?;
        let unbound = || Error::misuse("the node has no socket: set its bind address first");
        let socket = self.socket.take().ok_or_else(unbound)?;
        let lock = self.directory.lock()?;
        // A node that bootstraps cannot be a spare without a log.
        let is_added = settings.management.waits_to_be_added();
        self.directory.finish_restoring()?;
        if self.stage(&settings, !is_added)? {
            self.directory.install_staged()?;
        } else if is_added && self.directory.state()? == State::Empty {
            self.directory.prepare_empty_original()?;
        }
        member_list::check_copy(&self.directory.data())?;
        let running = Running::start(settings, socket, lock)?;
        self.directory.mark()?;
        self.running = Some(running);
        Ok(())
    }

    /// `dqlite_node_stop`. Also returns the error that has stopped the node earlier, if any.
    pub fn stop(&mut self) -> Result<()> {
        let running = self.running.take();
        (running.ok_or_else(|| Error::misuse("the node is not running"))?).stop()
    }

    /// `dqlite_node_recover_ext`.
    pub fn recover(&mut self, members: Vec<ListedMember>) -> Result<()> {
        let settings = self.effective_settings()?;
        let _lock = self.directory.lock()?;
        let (directory, staging) = (&self.directory, self.directory.staging());
        directory.finish_restoring()?;
        if !self.stage(&settings, members.len() == 1)? {
            if let Some(aside) = member_list::better_data_set_aside(&directory.data())? {
                // First, so that an invalid list changes nothing.
                member_list::request_recovery(&aside, members)?;
                member_list::inherit_predecessors(&directory.data(), &aside)?;
                warn!(
                    "this member has not caught up: recovering the data in {}",
                    aside.display()
                );
                return directory.restore(&aside);
            }
            if member_list::has_log(&directory.data())? {
                member_list::request_recovery(&directory.data(), members)?;
                return directory.mark();
            }
            directory.check_nothing_set_aside()?;
            import::convert(Contents::default(), &settings, &staging)?;
        }
        // Before the installation, so that an invalid list changes nothing.
        member_list::request_recovery(&staging, members)?;
        directory.install_staged()
    }

    /// `dqlite_node_describe_last_entry`.
    pub fn last_entry(&self) -> Result<EntryId> {
        self.check_stopped()?;
        Ok(match self.directory.state()? {
            State::Empty => EntryId::default(),
            State::Dqlite => ringlite_dqlite_files::read(&self.directory.0)?.last,
            State::Converted => member_list::last_entry(&self.directory.staging())?,
            State::Restoring => member_list::last_entry(&self.directory.restoring())?,
            State::Ringlite => member_list::last_entry(&self.directory.data())?,
        })
    }

    /// Converts dqlite's files, if there are any, to the staging directory. Returns whether that is
    /// ready to be installed. With `needs_log`, files without a log are an error.
    fn stage(&self, settings: &NodeSettings, needs_log: bool) -> Result<bool> {
        let directory = &self.directory;
        match directory.state()? {
            State::Empty | State::Ringlite | State::Restoring => return Ok(false),
            State::Converted => return Ok(true),
            State::Dqlite => directory.check_files_unused()?,
        }
        let (contents, name) = (
            ringlite_dqlite_files::read(&directory.0)?,
            directory.0.display(),
        );
        if needs_log && contents.members.is_empty() {
            return Err(Error::new(format!(
                "{name} has files of dqlite, but no log: restore its segments and snapshots"
            )));
        }
        warn!("importing the files of dqlite in {name}");
        import::convert(contents, settings, &directory.staging())?;
        Ok(true)
    }

    fn effective_settings(&mut self) -> Result<NodeSettings> {
        let mut settings = self.settings()?.clone();
        reject_unknown_variables(std::env::vars_os())?;
        settings::load_variables(&mut settings, |name| std::env::var_os(name))?;
        settings::configure_process(&settings);
        Ok(settings)
    }

    fn settings(&mut self) -> Result<&mut NodeSettings> {
        self.check_stopped()?;
        Ok(&mut self.settings)
    }

    pub(crate) fn check_stopped(&self) -> Result<()> {
        match self.running {
            Some(_) => Err(Error::misuse(
                "this call is not allowed while the node runs",
            )),
            None => Ok(()),
        }
    }
}

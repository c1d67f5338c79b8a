//! Three nodes on loopback that are filled once, and then measured in any situation.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;

use super::attribution::{self, Attribution};
use super::disturbance::{self, DELETE_OLDEST, REPORT, sleep_until, twice_a_second, with_pauses};
use super::generator::Generator;
use super::samples::Samples;
use super::situation::Situation;
use super::throttle::Throttle;
use crate::error::MeasureError;
use crate::load::Load;
use crate::machine::Jiffies;
use crate::operation::Operation;
use crate::pace::Pace;
use crate::systems::{
    BlockingClient, Etcd, MARKER_TABLE, Remote, Replicated, Rqlite, Server, System as _, build_file,
};
use crate::usage::Usage;
use crate::workload::{BULK_ROWS, Operations, Workload};

const NODES: usize = 3;
const CONNECTIONS: usize = 16;
const SATURATING_CONNECTIONS: usize = 32;
/// A follower may hold a request for as long as the leader does not respond.
const FAILOVER_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The nodes are idle if they write nothing, and use at most [`IDLE_CPU`], for this long.
const IDLE_INTERVAL: Duration = Duration::from_millis(300);
const IDLE_CPU: Duration = Duration::from_millis(60);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds the memory for filling etcd.
const FILL_OPERATIONS_MAX: usize = 100;

/// A filled cluster of any system. Its nodes are suspended between runs, so that their timers and
/// heartbeats do not disturb another cluster.
pub(super) trait Cluster {
    fn supports(&self, situation: Situation) -> bool;

    /// Measures one run. Also returns the steal time during the load, in percent.
    fn measure(
        &mut self,
        situation: Situation,
        rate: u64,
        length: Duration,
    ) -> Result<(Samples, f64), MeasureError>;
}

/// Starts a cluster, and inserts `rows` rows. Ringlite loads them from `database_file`, which is
/// created if it does not exist: ten million rows would take half an hour to insert.
pub(super) fn start(
    server: &Server,
    directory: TempDir,
    rows: i64,
    database_file: &Path,
) -> Result<Box<dyn Cluster>, MeasureError> {
    if let Server::Etcd(_) = server {
        let mut nodes = Nodes::<Etcd>::start(server, directory, Workload::Insert)?;
        let mut bulk = Operations::of_connection(Workload::Bulk, 0);
        let mut fill = (0..rows)
            .step_by(BULK_ROWS)
            .map(|_| bulk.next_operation())
            .peekable();
        while fill.peek().is_some() {
            nodes
                .remote
                .execute(fill.by_ref().take(FILL_OPERATIONS_MAX).collect())?;
        }
        return nodes.into_suspended();
    }
    let mut nodes = Nodes::<Rqlite>::start(server, directory, Workload::Indexed)?;
    let mut fill = Operation::application_preparation(&[Workload::Indexed], rows);
    fill.push(Operation::Define(MARKER_TABLE));
    if nodes.is_ringlite {
        if !database_file.exists() {
            build_file(database_file, fill)?;
        }
        let leader = nodes.remote.leader_index()?;
        BlockingClient(nodes.address(leader)).load(database_file)?;
    } else {
        nodes.remote.execute(fill)?;
    }
    nodes.into_suspended()
}

/// Dropping it removes the nodes and then their data.
struct Nodes<C> {
    remote: Remote<C>,
    directory: TempDir,
    workload: Workload,
    is_ringlite: bool,
}

impl<C: Replicated> Cluster for Nodes<C> {
    fn supports(&self, situation: Situation) -> bool {
        self.workload == Workload::Indexed || !situation.needs_sql()
    }

    fn measure(
        &mut self,
        situation: Situation,
        rate: u64,
        length: Duration,
    ) -> Result<(Samples, f64), MeasureError> {
        let result = self.resume_and_measure(situation, rate, length);
        let result = result.map_err(|error| self.remote.blamed(error));
        self.signal_all(Signal::STOP)?;
        result
    }
}

impl<C: Replicated> Nodes<C> {
    fn start(
        server: &Server,
        directory: TempDir,
        workload: Workload,
    ) -> Result<Self, MeasureError> {
        Ok(Self {
            remote: Remote::start(server, directory.path(), NODES, None)?,
            directory,
            workload,
            is_ringlite: matches!(server, Server::Ringlite(..)),
        })
    }

    fn into_suspended(mut self) -> Result<Box<dyn Cluster>, MeasureError> {
        self.settle()?;
        self.signal_all(Signal::STOP)?;
        Ok(Box::new(self))
    }

    fn resume_and_measure(
        &mut self,
        situation: Situation,
        rate: u64,
        length: Duration,
    ) -> Result<(Samples, f64), MeasureError> {
        cache_large_files(self.directory.path()).map_err(MeasureError::Directory)?;
        self.signal_all(Signal::CONT)?;
        self.settle()?;
        let leader = self.remote.leader_index()?;
        let target = self.address(leader + usize::from(situation.uses_follower()));
        let (connections, pace) = match situation {
            Situation::Saturated => (SATURATING_CONNECTIONS, Pace::BackToBack),
            _ => (CONNECTIONS, Pace::open_at(rate)),
        };
        let load = Load {
            workload: self.workload,
            connections,
            pace,
        };
        let timeout = situation.stops_leader().then_some(FAILOVER_REQUEST_TIMEOUT);
        let term = smol::block_on(C::term(target))?;
        let (processes, before) = (self.remote.processes(), self.usage()?);
        let jiffies = Jiffies::now();
        let generator = Generator::new(load, length);
        // A frozen node would not respond.
        let attributes =
            self.is_ringlite && length > attribution::PERIOD && !situation.stops_leader();
        let nodes: Vec<_> = self.remote.addresses().filter(|_| attributes).collect();
        // This thread causes the disturbance, because a node ends with the thread that starts it.
        let (samples, disturbed, earlier) = std::thread::scope(|scope| {
            let load = scope.spawn(move || generator.run::<C>(target, timeout));
            let earlier = scope.spawn(|| {
                sleep_until(generator.opens + attribution::PERIOD * u32::from(attributes));
                Attribution::read(&nodes)
            });
            sleep_until(generator.opens);
            let disturbed = self.disturb(situation, leader, &generator);
            (load.join(), disturbed, earlier.join())
        });
        let mut samples = samples.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        disturbed?;
        let steal = jiffies.and_then(|before| Jiffies::now()?.steal_percent_since(&before));
        samples.length = length;
        samples.attribution = Attribution::read(&nodes).since(&earlier.unwrap_or_default());
        samples.resident_bytes = Some([before.resident_bytes, self.usage()?.resident_bytes]);
        self.settle()?;
        samples.elections = smol::block_on(C::term(target))?.saturating_sub(term);
        if self.remote.processes() == processes {
            samples.cpu = Some(self.usage()?.cpu.saturating_sub(before.cpu));
        }
        Ok((samples, steal.unwrap_or(0.0)))
    }

    fn disturb(
        &mut self,
        situation: Situation,
        leader: usize,
        generator: &Generator,
    ) -> Result<(), MeasureError> {
        let end = generator.opens + generator.length;
        let client = BlockingClient(self.address(leader));
        // The inserts may go to the other follower.
        let follower = (leader + 2) % NODES;
        match situation {
            Situation::Steady | Situation::ThroughFollower | Situation::Saturated => {}
            Situation::Report => with_pauses(end, || client.query(REPORT))?,
            Situation::Backup => with_pauses(end, || client.backup())?,
            Situation::Deletes => twice_a_second(end, || client.execute(DELETE_OLDEST))?,
            Situation::BusyCores => disturbance::occupy_cores(end),
            Situation::BusyDisk => disturbance::occupy_disk(self.directory.path(), end)
                .map_err(MeasureError::Disturbance)?,
            Situation::SlowFollowerDisk => self.slow_disk(follower, end)?,
            Situation::SlowLeaderDisk => self.slow_disk(leader, end)?,
            Situation::FollowerCatchesUp => self.outage(follower, Signal::KILL, generator)?,
            Situation::LeaderRestarted => self.outage(leader, Signal::TERM, generator)?,
            Situation::LeaderKilled => self.outage(leader, Signal::KILL, generator)?,
            Situation::LeaderFrozen => self.outage(leader, Signal::STOP, generator)?,
        }
        Ok(())
    }

    fn slow_disk(&mut self, index: usize, end: Instant) -> Result<(), MeasureError> {
        let throttle = Throttle::new(self.directory.path()).map_err(MeasureError::Disturbance)?;
        let process = self.remote.nodes()[index].id();
        throttle.add(process).map_err(MeasureError::Disturbance)?;
        sleep_until(end);
        Ok(())
    }

    /// Stops a node with `signal` after one fifth of the run, and brings it back after three.
    fn outage(
        &mut self,
        index: usize,
        signal: Signal,
        generator: &Generator,
    ) -> Result<(), MeasureError> {
        let node = &mut self.remote.nodes()[index];
        sleep_until(generator.opens + generator.length / 5);
        node.signal(signal).map_err(MeasureError::Disturbance)?;
        sleep_until(generator.opens + generator.length * 3 / 5);
        if signal == Signal::STOP {
            return node.signal(Signal::CONT).map_err(MeasureError::Disturbance);
        }
        node.wait().map_err(MeasureError::Disturbance)?;
        self.remote.restart(index)
    }

    /// Waits until all nodes have applied all commits and finished their background work.
    fn settle(&mut self) -> Result<(), MeasureError> {
        self.remote.wait_for_followers()?;
        let deadline = Instant::now() + IDLE_TIMEOUT;
        let mut before = self.usage()?;
        loop {
            std::thread::sleep(IDLE_INTERVAL);
            let now = self.usage()?;
            if now.written_bytes == before.written_bytes && now.cpu <= before.cpu + IDLE_CPU {
                break;
            }
            if Instant::now() >= deadline {
                eprintln!("the nodes are still busy after {IDLE_TIMEOUT:?} without load");
                break;
            }
            before = now;
        }
        // The kernel would otherwise write dirty pages back during a later run.
        let directory = std::fs::File::open(self.directory.path());
        let synced = directory.and_then(|directory| Ok(rustix::fs::syncfs(directory)?));
        synced.map_err(MeasureError::Directory)
    }

    /// The sum over all nodes.
    fn usage(&self) -> Result<Usage, MeasureError> {
        let mut sum = Usage::default();
        for process in self.remote.processes() {
            let usage = Usage::of(process).map_err(MeasureError::Processes)?;
            sum.cpu += usage.cpu;
            sum.written_bytes += usage.written_bytes;
            sum.resident_bytes += usage.resident_bytes;
        }
        Ok(sum)
    }

    fn signal_all(&mut self, signal: Signal) -> Result<(), MeasureError> {
        let mut nodes = self.remote.nodes().iter_mut();
        nodes
            .try_for_each(|node| node.signal(signal))
            .map_err(MeasureError::Processes)
    }

    fn address(&self, index: usize) -> SocketAddr {
        let address = self.remote.addresses().nth(index % NODES);
        address.expect("each node has an address")
    }
}

/// Reads the database files below a directory into the page cache. The kernel may have reclaimed
/// them while their nodes were suspended. Smaller files, such as those for direct IO, are skipped.
fn cache_large_files(directory: &Path) -> std::io::Result<()> {
    const BYTES_MIN: u64 = 16 << 20;
    for entry in directory.read_dir()? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            cache_large_files(&entry.path())?;
        } else if metadata.len() >= BYTES_MIN {
            std::io::copy(
                &mut std::fs::File::open(entry.path())?,
                &mut std::io::sink(),
            )?;
        }
    }
    Ok(())
}

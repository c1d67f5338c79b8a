//! What differs from run to run: everything here is drawn from the seed.

use ringlite_entries::RoleTargets;
use ringlite_raft::FormatLevel;
use ringlite_replica::Config;

use super::adversary::Scheme;
use super::node::Identity;
use super::random::Random;
use super::upgrade::NEXT_LEVEL;

/// How much may break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A majority's disks keep all that they were given: everything must recover.
    Recoverable,
    /// Any log may be damaged: the cluster must recover or refuse, and never lie.
    AnyLog,
    /// Any database file may be damaged, which nothing repairs but new writes: what is damaged must
    /// be told, and never be given out.
    AnyFile,
}

/// The settings of a run.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) size: usize,
    pub(crate) mode: Mode,
    /// An adversary, instead of random faults.
    pub(crate) scheme: Option<Scheme>,
    /// How long the storm lasts, in units of time.
    pub(crate) storm_units: u64,
    pub(crate) segment_bytes: u64,
    pub(crate) election_ticks_max: u32,
    clocks_differ: bool,
    /// Whether nodes join, leave, and are replaced.
    pub(crate) churns: bool,
    roles: RoleTargets,
    pub(crate) voter_gone_ticks: u64,
    lag_entries_max: u64,
    /// How many of a thousand statements leave the core.
    pub(crate) leave_per_mille: u64,
    election_ticks_min: u32,
    heartbeat_ticks: u32,
    /// 0: reads are never answered without asking.
    pub(crate) lease_ticks: u32,
    disk_stall_ticks: u32,
    append_bytes_max: usize,
    window_bytes_max: usize,
    log_cache_bytes_max: usize,
    batches_in_flight_max: usize,
    uncommitted_bytes_max: usize,
    write_queue_max: usize,
    pub(crate) write_idle_ticks: u64,
    part_bytes: usize,
    /// What a transaction writes beyond this goes into a file.
    pub(crate) transaction_memory_bytes: usize,
    large_bytes: u64,
    checkpoint_bytes: u64,
    pub(crate) checkpoint_ticks_max: u64,
    wal_bytes_max: u64,
    pub(crate) log_window_bytes: u64,
    /// What the version understands that the nodes begin with.
    pub(crate) first_format_level_max: FormatLevel,
    /// The links to the nodes with ids up to this are fast, and carry no deltas.
    pub(crate) fast_ids: u64,
}

fn first_format_level_max(scheme: Option<Scheme>, random: &mut Random) -> FormatLevel {
    match scheme {
        // Databases from level 9 have no digest.
        None => random.one_of(&[FormatLevel(9), FormatLevel::OLDEST_SERVED, NEXT_LEVEL]),
        Some(_) => NEXT_LEVEL,
    }
}

impl Settings {
    pub(crate) fn drawn(seed: u64, random: &mut Random) -> Settings {
        let mode = match seed % 16 {
            7 => Mode::AnyFile,
            15 => Mode::AnyLog,
            _ => Mode::Recoverable,
        };
        let size = match mode {
            Mode::AnyLog => random.one_of(&[1, 1, 3, 3, 5]),
            Mode::AnyFile | Mode::Recoverable => random.one_of(&[1, 3, 3, 3, 3, 3, 4, 5, 5, 6, 7]),
        };
        let scheme = scheme_of(seed);
        let size = scheme.map_or(size, Scheme::size);
        // The longer it is, the longer an old leader goes on beside a new one.
        let election_ticks_max = random.one_of(&[10, 20, 50]);
        let election_ticks_min = election_ticks_max / 2;
        let has_leases = random.per_mille(250) && scheme.is_none();
        let clocks_differ = random.per_mille(500);
        let churns = mode == Mode::Recoverable && scheme.is_none() && random.per_mille(400);
        Settings {
            size,
            mode,
            scheme,
            clocks_differ,
            fast_ids: [0, 0, 0, 0, 2, 0, 0, 0, 0, 99][seed as usize % 10],
            churns,
            roles: if churns {
                RoleTargets {
                    voters: random.one_of(&[1, 3, 3, 5]),
                    standbys: random.one_of(&[0, 1, 3]),
                }
            } else {
                steady_roles(size, scheme)
            },
            voter_gone_ticks: if churns {
                random.one_of(&[60, 150])
            } else {
                6_000
            },
            lag_entries_max: random.one_of(&[3, 1024]),
            storm_units: random.one_of(&[2_000, 3_000, 4_000, 4_000, 6_000]),
            segment_bytes: random.one_of(&[128 << 10, 256 << 10, 1 << 20]),
            election_ticks_max,
            leave_per_mille: random.one_of(&[0, 50, 500]),
            election_ticks_min,
            lease_ticks: u32::from(has_leases) * ((election_ticks_min - 1) * 8 / 10),
            disk_stall_ticks: random.one_of(&[0, 40, 200]),
            heartbeat_ticks: random.between(1, u64::from(election_ticks_max) / 5) as u32,
            append_bytes_max: match scheme {
                // One entry after the other.
                Some(Scheme::FigureEight) => 1,
                _ => random.one_of(&[6_000, 12_000, 100_000]),
            },
            window_bytes_max: random.one_of(&[10_000, 30_000, 200_000]),
            log_cache_bytes_max: random.one_of(&[0, 20_000, 1 << 20]),
            batches_in_flight_max: random.one_of(&[1, 1, 2, 8]),
            uncommitted_bytes_max: random.one_of(&[1, 20_000, 1 << 20]),
            write_queue_max: random.one_of(&[1, 3, 100]),
            write_idle_ticks: random.one_of(&[15, 40]),
            part_bytes: random.one_of(&[5_000, 9_000, 60_000]),
            transaction_memory_bytes: random.one_of(&[8_192, 16_384, 16_384, 1 << 20]),
            large_bytes: random.one_of(&[12_000, 12_000, 1 << 20]),
            checkpoint_bytes: random.one_of(&[1, 30_000, 1 << 20]),
            checkpoint_ticks_max: random.one_of(&[5, 100]),
            wal_bytes_max: random.one_of(&[1, 60_000, 1 << 20]),
            log_window_bytes: random.one_of(&[10_000, 60_000, 400_000, 1 << 40]),
            first_format_level_max: first_format_level_max(scheme, random),
        }
    }

    /// The rate of a node's clock; a right one has 1000.
    pub(crate) fn clock_rate(&self, random: &mut Random) -> u64 {
        match (self.clocks_differ, self.lease_ticks > 0) {
            // What leases assume of clocks.
            (true, true) => random.between(950, 1050),
            (true, false) => random.between(900, 1100),
            (false, _) => 1000,
        }
    }

    /// For how many ticks a leader, and who listens to it, may each be busy without anybody missing
    /// it.
    pub(crate) fn harmless_ticks(&self) -> u64 {
        u64::from(self.election_ticks_min.saturating_sub(self.heartbeat_ticks) / 4)
    }

    /// What a node is told at its start.
    pub(crate) fn config(&self, identity: &Identity, seed: u64) -> Config {
        let mut raft = ringlite_raft::Config::new(identity.id, Vec::new(), seed);
        raft.bootstrap = identity.bootstrap();
        raft.lag_entries_max = self.lag_entries_max;
        raft.election_timeout_ticks_min = self.election_ticks_min;
        raft.election_timeout_ticks_max = self.election_ticks_max;
        raft.heartbeat_ticks = self.heartbeat_ticks;
        raft.lease_ticks = self.lease_ticks;
        raft.disk_stall_ticks = self.disk_stall_ticks;
        raft.append_bytes_max = self.append_bytes_max;
        raft.window_bytes_max = self.window_bytes_max;
        raft.log_cache_bytes_max = self.log_cache_bytes_max;
        let mut config = Config::new(raft, identity.known.clone());
        config.options.voters = Some(self.roles.voters);
        config.options.standbys = Some(self.roles.standbys);
        config.options.voter_gone_ticks = Some(self.voter_gone_ticks);
        config.member_wait_ticks = 150;
        config.write_wait_ticks = 60;
        config.write_idle_ticks = self.write_idle_ticks;
        config.write_queue_max = self.write_queue_max;
        config.batches_in_flight_max = self.batches_in_flight_max;
        config.uncommitted_bytes_max = self.uncommitted_bytes_max;
        config.unapplied_bytes_max = self.uncommitted_bytes_max;
        config.part_bytes = self.part_bytes;
        config.large_bytes = self.large_bytes;
        config.checkpoint_bytes = self.checkpoint_bytes;
        config.checkpoint_ticks_max = self.checkpoint_ticks_max;
        config.wal_bytes_max = self.wal_bytes_max;
        config.wal_bytes_hard = 4 * self.wal_bytes_max.max(10_000);
        config.log_window_bytes = self.log_window_bytes;
        config
    }
}

/// The targets of a cluster that nobody joins or leaves.
fn steady_roles(size: usize, scheme: Option<Scheme>) -> RoleTargets {
    RoleTargets {
        voters: match scheme {
            Some(Scheme::Annexation) => 3,
            _ => size.max(3),
        },
        standbys: 3,
    }
}

/// Some seeds have an adversary.
fn scheme_of(seed: u64) -> Option<Scheme> {
    match seed % 16 {
        3 => Some(Scheme::FigureEight),
        5 => Some(Scheme::Amnesia),
        11 => Some(Scheme::Succession),
        13 => Some(Scheme::Annexation),
        _ => None,
    }
}

//! What really happened in a run, counted by kind.

use serde::{Deserialize, Serialize};

macro_rules! kinds {
    ($($name:ident $text:literal,)*) => {
        /// What is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $(#[doc = $text] $name,)*
        }

        impl Kind {
            /// Every kind.
            pub const ALL: &[Kind] = &[$(Kind::$name,)*];

            /// What it is called in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Kind::$name => $text,)*
                }
            }
        }
    };
}

// The faults come first; see `Kind::is_fault`.
kinds! {
    Kill "processes killed",
    PowerLoss "power losses of a node",
    RoomPowerLoss "power losses of all nodes",
    SectorKept "unfinished sectors written at a power loss",
    SectorDropped "unfinished sectors dropped at a power loss",
    SectorGarbled "unfinished sectors garbled at a power loss",
    NoSpaceForFiles "disks too full for a new database",
    Isolation "nodes cut off",
    Split "partitions in two groups",
    BrokenLink "links cut both ways",
    OneWay "cuts in one direction",
    Swizzle "links cut and mended one by one",
    MessageCut "messages swallowed by a cut",
    MessageLost "messages lost",
    MessageRepeated "messages repeated",
    MessageReordered "messages overtaken",
    MessageDelayed "messages delayed",
    Reset "connections reset",
    SessionLinkBroken "links of sessions broken",
    CallDropped "calls whose futures were dropped",
    Cancellation "cancellations of a session's transaction",
    Revocation "revocations of a session's permissions",
    ShortPause "pauses shorter than an election timeout",
    LongPause "pauses longer than an election timeout",
    LongStep "steps that took long",
    SlowWrite "slow writes",
    HungDisk "hung disks",
    WriteError "failed log and manifest writes (EIO)",
    FileError "failed database file writes (EIO)",
    ReadError "failed log reads (EIO)",
    DiskFull "operations refused by a full disk (ENOSPC)",
    BitRot "flipped bits in one of two copies",
    BothCopiesRot "flipped bits in both copies",
    LogRot "flipped bits in logs",
    LogDeleted "deleted logs",
    FileRot "flipped bits in files of databases",
    FileDeleted "database files deleted",
    FileTruncated "database files truncated",
    OlderFile "database files replaced by an older copy",
    ForeignFile "database files replaced by another database's",
    MisdirectedWrite "misdirected writes",
    ClockRate "nodes with a fast or slow clock",
    ClockJump "jumps of a clock",
    FigureEight "leaders killed between an older term's entry and their own",
    Amnesia "damaged nodes left with one that lacks what they have lost",
    Succession "nodes killed in a turn with entries of two leaders",
    Annexation "leaders left with standbys that are to vote",
    StreamBroken "connections of snapshots broken",
    StreamFlip "flipped bits in snapshots on their way",
    BaseMissing "missing bases of deltas",
    BaseStale "stale bases of deltas",
    BaseCorrupt "corrupt bases of deltas",
    BaseCold "bases of deltas read from the disk",
    SwitchCrash "crashes while a snapshot takes the place of everything",
    HungSwitch "disks that hung while a snapshot took the place of everything",
    BeyondAtlas "seeds with more damage than can be survived",
    NoLeader "clusters that refused because a majority was damaged",
    Election "elections won",
    Start "starts of a node",
    RefusedStart "starts refused because of damage",
    DamageFound "starts with a damaged log",
    BaseReplaced "damaged records of a base replaced",
    Repaired "damaged logs repaired from the others",
    WrongFileFound "checks that found a wrong file",
    PageReplaced "pages of wrong files replaced",
    PageRepaired "corrupt pages repaired",
    PageUnverified "reports of pages that a checkpoint could not rebuild",
    BasesLost "corrupt bases on the only surviving voter with their patches",
    Commit "entries committed",
    CompressedLog "starts with compressed records in the log",
    TornLog "torn ends of logs cut off",
    DamageTold "requests refused because of a damaged page",
    RollBack "roll-backs of a database",
    LongRun "statements that left the core",
    Incremented "acknowledged writes with an id",
    WriteRetried "retries of writes with an unknown outcome",
    ProcedureCommitted "acknowledged calls of procedures",
    ProcedureRejected "calls that their procedures rolled back",
    ProcedureReplayed "outputs of procedures replayed from their records",
    AtomicBatchCommitted "acknowledged atomic batches",
    AtomicBatchUnmet "atomic batches rolled back for a wrong number of changes",
    AtomicBatchReplayed "results of atomic batches replayed from their records",
    SessionShared "calls and batches sent while another was in flight in their session",
    LevelTooLow "calls and batches rejected below format level 11",
    ReturnAwaited "borrowed connections that the event loop waited for",
    SessionCommitted "transactions committed through the client machine",
    RestRejected "statements rejected after their transaction's rollback",
    BorrowedConnection "transactions in threads of the program",
    ConnectionReleased "idle connections that were closed or trimmed",
    DatabaseRested "idle databases whose WAL indexes were freed",
    ReadInThread "reads in threads of the program",
    ReadBesideStandstill "of these, while the core stood still",
    FollowerRead "reads on another node, after it caught up",
    FollowerReadForwarded "reads that it forwarded instead",
    Discovered "clusters that three nodes have discovered",
    DiscoveredAmongMore "clusters that more nodes than expected have discovered",
    LogsCompared "recoveries and imports that have chosen their source",
    CloneReported "running clones that a member has reported",
    ImageRejected "calls rejected by a node that has grown from the same image",
    Backfill "backfills",
    WalRestart "restarts of a WAL",
    WalCarriedOver "restarts of a WAL that carried frames over",
    WalPruned "prunings of a WAL with dropped frames",
    LogCut "logs cut",
    SnapshotResumed "snapshots gone on with over another connection",
    SnapshotBlockReused "blocks of a snapshot taken from the member's own files",
    SnapshotSkipped "databases dropped while their snapshot was on its way",
    SnapshotOverwrites "snapshots that let a member overwrite its files",
    SnapshotInstalled "snapshots installed",
    SnapshotGivenUp "snapshots given up",
    Transferred "leadership handed over on request",
    OperatorRefused "requests of operators refused",
    CleanStop "nodes stopped in an orderly way",
    Joined "nodes that joined",
    Replaced "members replaced by a node with an empty disk",
    GaveWay "nodes that gave way to the cluster they had been in",
    MemberRemoved "members removed",
    RoleAssigned "roles given by an operator",
    Reconfigured "changes of members committed",
    Upgraded "nodes started with a newer version",
    ClusterUpgraded "clusters stopped for a newer version",
    TooOld "newcomers refused as their version is too old",
    ToldRemoved "nodes that learned that they were removed",
    TransferInCalm "transfers under clients that hear nothing but \"not leader\"",
    StopInCalm "stops of a leader under such clients",
    LargeInCalm "large commits that disturb no leader",
    LargeSent "transactions sent ahead from a file",
    LargeNotSent "such transactions that could not be sent ahead",
    BackfillAside "backfills beside that of a large transaction",
    DeltaExpanded "entries rebuilt from deltas",
    DeltaFailed "deltas that had to be resent as whole pages",
    LogRead "reads of old entries",
    Acknowledged "writes acknowledged",
    Refused "writes refused",
    Unknown "writes of unknown outcome",
    Read "reads checked",
    ConstraintError "constraint errors checked",
    PatchApplied "patches applied",
    Digest "database digests compared",
    Created "databases created",
    Dropped "databases dropped",
    Restored "databases restored",
    Appended "lists appended to",
    PairWritten "transactions over two databases",
    Lease "seeds with leases",
    HistoryChecked "register histories found linearizable",
}

impl Kind {
    /// Whether it is something that goes wrong, rather than something that is done.
    pub fn is_fault(self) -> bool {
        (self as usize) < Kind::Election as usize
    }
}

/// How often each kind happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally(Vec<u64>);

impl Default for Tally {
    fn default() -> Self {
        Tally(vec![0; Kind::ALL.len()])
    }
}

impl Tally {
    /// It happened once more.
    pub fn count(&mut self, kind: Kind) {
        self.add(kind, 1);
    }

    /// It happened so many times more.
    pub fn add(&mut self, kind: Kind, times: u64) {
        self.0[kind as usize] += times;
    }

    /// How often it happened.
    pub fn of(&self, kind: Kind) -> u64 {
        self.0[kind as usize]
    }

    /// Takes what another one has counted as well.
    pub fn merge(&mut self, other: &Tally) {
        for (own, others) in self.0.iter_mut().zip(&other.0) {
            *own += others;
        }
    }

    /// What never happened, and was therefore not tested.
    pub fn missing(&self) -> Vec<Kind> {
        let kinds = Kind::ALL.iter().copied();
        kinds.filter(|kind| self.of(*kind) == 0).collect()
    }
}

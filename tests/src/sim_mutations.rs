//! The net is tested: each known bug of a list is switched on, and the simulator has to find it.
//!
//! Many of these bugs imitate a mistake that other systems have made. Few seeds find those that
//! need a long coincidence; a comment tells what does.

use std::ops::Range;
use std::path::Path;

use crate::sim_farm::{self, Failure};

/// A mistake, and the bugs that imitate it.
struct Mistake {
    /// What goes wrong. Empty for bugs that imitate nothing, and break a rule of this design.
    what: &'static str,
    /// A system that has made it; may be empty.
    made_by: &'static str,
    /// What `mutation!` calls each bug, and what is wrong with it.
    bugs: &'static [(&'static str, &'static str)],
}

const MISTAKES: &[Mistake] = &[
    Mistake {
        what: "the rest of a lost transaction autocommits",
        made_by: "Ringlite 0.3.0",
        bugs: &[
            (
                "ParkedWriteOutlivesRollback",
                "a write keeps waiting for the lock after its transaction's rollback",
            ),
            (
                "WaitingWriteOutlivesRollback",
                "a pipelined write keeps waiting for its session after the rollback",
            ),
            (
                "LossReportedOnce",
                "only the first request after a rollback is rejected",
            ),
            (
                "SuccessReportsLoss",
                "a successful reply is the only report of a later rollback",
            ),
            (
                "UnsentCallOutlivesTransaction",
                "a call that was issued before the caller saw the loss is sent after it",
            ),
            (
                "ReleaseEndsTransaction",
                "the RELEASE of an inner savepoint counts as the caller's COMMIT",
            ),
        ],
    },
    Mistake {
        what: "",
        made_by: "",
        bugs: &[
            ("RangeDropped", "merging two patches loses the earlier one"),
            ("BaseNotChecked", "a patch is applied to a corrupt base"),
            (
                "PatchesCompacted",
                "the log is compacted although a lagging member may have the only intact base",
            ),
        ],
    },
    Mistake {
        what: "a node believes whatever database file it finds",
        made_by: "Ringlite 0.3.0",
        bugs: &[
            (
                "FileNotChecked",
                "a file's digest is not compared with the log's",
            ),
            (
                "WrongFileLeads",
                "a leader serves although one of its files is wrong",
            ),
        ],
    },
    Mistake {
        what: "a transaction waits for itself",
        made_by: "Ringlite 0.3.0",
        bugs: &[(
            "WaitsForOwnLock",
            "a write queues behind the lock that its session has reserved",
        )],
    },
    Mistake {
        what: "a retried write is applied twice",
        made_by: "",
        bugs: &[
            (
                "RetryDoesNotFence",
                "a late attempt runs after its retry in the same term",
            ),
            (
                "TagOfAnyTermRuns",
                "a late attempt runs in a later term than it was sent for",
            ),
            (
                "RetryOvertakes",
                "a retry does not wait for an attempt that has not committed yet",
            ),
            (
                "ScriptRestartsOnRetry",
                "a half-committed script is run from its start",
            ),
            (
                "OutputNotRecorded",
                "a procedure commits without a record of its output",
            ),
        ],
    },
    Mistake {
        what: "",
        made_by: "",
        bugs: &[
            (
                "DeltaNotVerified",
                "an entry is rebuilt from a wrong base and logged",
            ),
            (
                "DeltaOfAnotherTerm",
                "the delta of a truncated entry is sent for its replacement",
            ),
            (
                "WholePagesNeverSent",
                "a follower that cannot expand a delta gets the same delta again",
            ),
        ],
    },
    Mistake {
        what: "a crash between two writes, of the term and of the vote, lets a node vote twice",
        made_by: "hashicorp/raft",
        bugs: &[
            (
                "VoteNotSaved",
                "the vote is not in the hard state that is saved",
            ),
            (
                "TwoVotesInATerm",
                "a node votes for everybody who asks in a term",
            ),
        ],
    },
    Mistake {
        what: "a vote or an acknowledgement leaves before the disk has it",
        made_by: "",
        bugs: &[
            (
                "VoteBeforeSync",
                "votes leave before the hard state is durable",
            ),
            (
                "AcknowledgedBeforeSync",
                "entries are acknowledged before they are durable",
            ),
        ],
    },
    Mistake {
        what: "the late completion of a write that was truncated since counts for a newer one",
        made_by: "",
        bugs: &[(
            "LateCompletionCounts",
            "the completion of a truncated append counts",
        )],
    },
    Mistake {
        what: "a delayed or repeated append truncates entries that match, though they may be \
               committed",
        made_by: "Redpanda",
        bugs: &[(
            "MatchingEntriesTruncate",
            "a repeated append truncates what it matches",
        )],
    },
    Mistake {
        what: "a follower takes entries for committed that the leader's message has not verified",
        made_by: "",
        bugs: &[(
            "UnverifiedCommits",
            "a follower commits beyond what the message has verified",
        )],
    },
    Mistake {
        what: "a leader commits entries of older terms by counting copies",
        made_by: "canonical/raft",
        bugs: &[
            // The adversary finds it, by figure 8 of the Raft paper. Chance does not in hundreds of
            // seeds.
            (
                "OldTermsCountedAsCommitted",
                "entries of older terms are committed by counting",
            ),
        ],
    },
    Mistake {
        what: "entries are committed without a majority, because progress is not sorted",
        made_by: "openraft",
        bugs: &[(
            "QuorumUnsorted",
            "the quorum index is taken from an unsorted list",
        )],
    },
    Mistake {
        what: "with pre-votes, a node at another term can never rejoin",
        made_by: "",
        bugs: &[(
            "RefusalWithoutTerm",
            "the refusal of a pre-vote does not name the newer term",
        )],
    },
    Mistake {
        what: "a pause or a slow clock hides the end of a lease, and a deposed leader answers \
               reads",
        made_by: "",
        bugs: &[
            // This takes hundreds of seeds.
            (
                "ReadWithoutRound",
                "reads are answered without a round of heartbeats",
            ),
        ],
    },
    Mistake {
        what: "a linearizable read on a follower is stale",
        made_by: "",
        bugs: &[
            (
                "FollowerReadBeforeApply",
                "a follower reads before it has applied the read index",
            ),
            (
                "ReadJoinsEarlierRequest",
                "a read uses a read index that was requested before it arrived",
            ),
            (
                "ReadIndexWithoutQuorum",
                "a leader gives out its read index without a quorum",
            ),
        ],
    },
    Mistake {
        what: "a thread of the program reads while the core stands still, and another node leads",
        made_by: "",
        bugs: &[
            (
                "AloneWithOthers",
                "a leader takes itself for the only voter",
            ),
            (
                "LeaseIsAFlag",
                "threads take a lease to last until the core takes it back",
            ),
        ],
    },
    Mistake {
        what: "nodes that discover each other begin two clusters",
        made_by: "",
        bugs: &[
            (
                "FoundedWithoutPledges",
                "the first node founds a cluster as soon as it has found enough others",
            ),
            (
                "PledgeEndsWithSilence",
                "a node takes its pledge back when somebody does not answer",
            ),
        ],
    },
    Mistake {
        what: "a connection that a thread of the program has counts for one that does not write",
        made_by: "",
        bugs: &[(
            "LentNotWriting",
            "others may write while a connection is lent",
        )],
    },
    Mistake {
        what: "a transaction that has read writes though others have changed that meanwhile",
        made_by: "",
        bugs: &[(
            "ReadsNotRepeated",
            "a transaction moves on to the newest state without a look at what it has read",
        )],
    },
    Mistake {
        what: "the id of a read round is used again, and an old reply confirms the new round",
        made_by: "etcd",
        bugs: &[
            // Hardly any seed finds it, but `raft/tests/scenarios/reads.rs` does.
            (
                "ReadRoundReused",
                "a read waits for a round that was sent before it came",
            ),
            (
                "ServesBeforeItsNoop",
                "a new leader serves before its no-op is committed",
            ),
        ],
    },
    Mistake {
        what: "recovery takes damage for the torn end of a log, and drops acknowledged entries",
        made_by: "",
        bugs: &[
            (
                "CorruptTakenForTorn",
                "a damaged record that was durable is cut off as torn",
            ),
            (
                "DebtForgotten",
                "a damaged log is cut, and what it promised is forgotten",
            ),
            (
                "DebtorStands",
                "a node that has lost a part of its log stands for election",
            ),
            (
                "LostEndGuessed",
                "a node assumes that its deleted log ended at the durable mark",
            ),
            ("DebtorVotes", "a node votes by what is left of its log"),
            // Hardly any seed finds it, but `raft/tests/scenarios/corruption.rs` does.
            (
                "LossNotTold",
                "a leader is not told that what was acknowledged to it is lost",
            ),
        ],
    },
    Mistake {
        what: "two appends in flight reach the disk in reverse order, and leave a hole",
        made_by: "etcd",
        bugs: &[(
            "TruncationForgotten",
            "a restart does not know that a later epoch voids records",
        )],
    },
    Mistake {
        what: "a renamed file is used before its directory, or the record that names it, is \
               durable",
        made_by: "etcd",
        bugs: &[(
            "CutBeforeTheManifest",
            "the log is cut before the manifest says so",
        )],
    },
    Mistake {
        what: "segments and snapshots overlap, or have a gap between them, after a truncation",
        made_by: "canonical/raft",
        bugs: &[(
            "CutBeyondTheSlowest",
            "the log is cut where the slowest member needs it",
        )],
    },
    Mistake {
        what: "entries are applied or truncated out of order",
        made_by: "",
        bugs: &[(
            "HalfARunIsApplied",
            "a leader counts the first part of a run as applied",
        )],
    },
    Mistake {
        what: "a restart believes that its database holds more than it does, which hides rows",
        made_by: "rqlite",
        bugs: &[(
            "TargetTakenForApplied",
            "a restart takes what a file may hold for what it holds",
        )],
    },
    Mistake {
        what: "something that belongs together is applied in part or twice",
        made_by: "rqlite",
        bugs: &[
            (
                "PartsAppliedSingly",
                "parts of a large transaction are applied one by one",
            ),
            (
                "UnfinishedRunSurvives",
                "a new term does not discard an unfinished run",
            ),
            (
                "PagesAheadSurvive",
                "a new term does not discard pages that have come ahead of their transaction",
            ),
            (
                "PagesAheadCutOff",
                "the log is cut behind pages that have come ahead of their transaction",
            ),
            (
                "VoidPiecesStay",
                "no entry discards the pieces of a large transaction that has failed",
            ),
            (
                "PiecesOvertake",
                "pieces go into the log before what their database has committed earlier",
            ),
            (
                "SentPagesNotKept",
                "a deposed leader has nothing of its large transaction, which the next commits",
            ),
        ],
    },
    Mistake {
        what: "the order of writes to different files is assumed and not enforced",
        made_by: "",
        bugs: &[(
            "NoTarget",
            "a file is written before the manifest announces it",
        )],
    },
    Mistake {
        what: "a checkpoint races with a commit that begins the WAL anew, and pages are lost",
        made_by: "SQLite up to 3.51.2",
        bugs: &[
            (
                "NewestFrameBackfilled",
                "a backfill writes frames behind the commit that it ends at",
            ),
            (
                "RestartUnderReaders",
                "a WAL is begun anew under its readers",
            ),
            (
                "PrunedUnderReaders",
                "superseded WAL frames are dropped while a reader needs them",
            ),
        ],
    },
    Mistake {
        what: "a large write keeps a leader from its heartbeats, and another one is elected",
        made_by: "",
        bugs: &[(
            "LargeCommitHoldsTheCore",
            "a large commit takes 400 ms of the core in one step",
        )],
    },
    Mistake {
        what: "",
        made_by: "",
        bugs: &[
            (
                "FilesAheadOfTheLog",
                "files are written ahead of the node's own log",
            ),
            (
                "AnsweredBeforeCommit",
                "a write is answered when it is in the log, not committed",
            ),
            (
                "UncommittedRead",
                "a read does not wait for the entry that it has seen",
            ),
            (
                "UnknownToldAsRefused",
                "a write in flight is refused when leadership is lost",
            ),
            ("NoRollBack", "a deposed leader keeps what did not commit"),
            (
                "OldestImageWins",
                "of two images of a page in a batch the older one is kept",
            ),
            // The adversary finds it, by `Scheme::Succession`.
            (
                "CommitOfTheTurnsEnd",
                "records that are void name a commit index that covers them",
            ),
            (
                "VoteForShorterLog",
                "a vote goes to a log that lacks what this one has",
            ),
            (
                "PreviousTermUnchecked",
                "an append is taken behind an entry of another term",
            ),
            (
                "NoHoldForSnapshots",
                "the log is cut while a snapshot that needs it is on its way",
            ),
            (
                "CopyTakenForItsBeginning",
                "a snapshot's files are said to hold what they held at its beginning",
            ),
            (
                "BlocksComparedByHeader",
                "a snapshot reuses a member's page if only its header is equal",
            ),
            (
                "ShownBeforeItsTarget",
                "a database that came with a snapshot is shown before it is whole",
            ),
            (
                "InstallationForgotten",
                "a restart does not finish an installation",
            ),
            // It takes a new leader with a longer log than the one whose snapshot is being
            // installed. Hardly any seed has that, but `raft/tests/scenarios/membership.rs` does.
            (
                "EntriesWhileInstalling",
                "entries are taken while a snapshot takes the log's place",
            ),
            (
                "MoreThanAnnounced",
                "a backfill writes what committed after its manifest",
            ),
            (
                "VoterNeverHeard",
                "a member becomes a voter before its node has started",
            ),
            (
                "StrangerStays",
                "a node leads an empty cluster at the address of a member, and is left there",
            ),
            (
                "BranchNotStarted",
                "clusters that grow from one image accept each other's nodes",
            ),
            (
                "LogsNotCompared",
                "a recovered cluster continues from a log that lacks commits",
            ),
            (
                "PledgeBroken",
                "a node supports a second source while its first one may still win",
            ),
            (
                "SourceWithoutPledges",
                "a candidate becomes the source without a quorum's support",
            ),
            // The adversary finds it, by `Scheme::Annexation`.
            (
                "TwoChangesAtATime",
                "a change of members is made before the last one is committed",
            ),
            (
                "AbsentMembersUnderstand",
                "the format level rises while a member that is away may be too old",
            ),
            // It takes two leaders in a row that change members, each with a majority of its own.
            // Hardly any seed has that, but `raft/tests/scenarios/membership.rs` does.
            (
                "ChangeBeforeTheNoop",
                "a new leader changes members before its no-op is committed",
            ),
            (
                "HandedOverInTheMiddle",
                "leadership is handed over while a run may still commit",
            ),
        ],
    },
];

/// How a bug was caught.
struct Catch {
    /// How many seeds had been run by then.
    seeds: u64,
    failure: Failure,
}

/// Runs the bugs called `names`, or all if there are none, one after the other; prints a table.
/// Returns whether each was caught within the seeds.
pub fn run(binary: &Path, jobs: usize, seeds: Range<u64>, names: &[String]) -> bool {
    println!("| bug | what is wrong | caught by | seeds | imitates | made by |");
    println!("|---|---|---|---|---|---|");
    let mut all_caught = true;
    let is_wanted = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    for Mistake {
        what,
        made_by,
        bugs,
    } in MISTAKES
    {
        for (name, bug) in bugs.iter().filter(|(name, _)| is_wanted(name)) {
            let (by, count) = match catch(binary, jobs, seeds.clone(), name) {
                Some(caught) => (describe(&caught.failure), caught.seeds.to_string()),
                None => (
                    "**nothing**".to_owned(),
                    format!("> {}", seeds.end - seeds.start),
                ),
            };
            all_caught &= !by.contains("nothing");
            println!("| `{name}` | {bug} | {by} | {count} | {what} | {made_by} |");
        }
    }
    all_caught
}

fn catch(binary: &Path, jobs: usize, seeds: Range<u64>, name: &str) -> Option<Catch> {
    let mut count = 0;
    let mut caught = None;
    sim_farm::run(binary, jobs, Some(name), seeds, |report| {
        count += 1;
        if let Some(failure) = report.failure {
            let seeds = count;
            caught.get_or_insert(Catch { seeds, failure });
        }
        caught.is_none()
    });
    caught
}

fn describe(failure: &Failure) -> String {
    let place = failure.check.rsplit_once(':').map_or("", |(file, _)| file);
    let place = place.trim_start_matches("tests/src/sim/");
    let message: String = failure.message.chars().take(90).collect();
    let message = message.replace(['\n', '|'], " ");
    format!("`{place}`: {message}")
}

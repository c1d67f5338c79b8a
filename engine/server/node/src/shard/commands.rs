//! The commands by which other threads reach a shard.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_protocol::DatabaseEntry;
use ringlite_protocol::backup_head::BackupHead;
use ringlite_raft::LogIndex;
use ringlite_replica::deltas::DeltaCounts;
use ringlite_replica::request::{Replied, Request};
use ringlite_replica::{FormatLevels, Input, Replica, Status};
use ringlite_runtime::executor::{self, Receiver, Sender, TaskStall};
use ringlite_types::statistics::{RunningStatement, SlowCommits, StageTimes};
use ringlite_types::{Error, RequestId, Result, SessionId, SessionOptions};

use super::Shard;
use super::backup::{Backup, PinRequest, PinnedShard};
use super::long_work::LongWork;
use super::pending_requests::Requester;
use super::readers::ReadDatabase;

/// A command for a shard's event loop.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every command is the large one"
)]
pub enum ShardCommand {
    /// A request for the replica.
    Request {
        /// Identifies the request until it is answered.
        id: RequestId,
        /// The options of the session that the request opens, if it opens one.
        options: SessionOptions,
        /// What to do.
        request: Request,
        /// Who gets the reply.
        requester: Requester,
    },
    /// A [`Request::CatchUp`].
    CatchUp {
        /// The index to reach. Without one, the leader is asked for its commit index.
        index: Option<LogIndex>,
        /// Receives the result.
        reply: flume::Sender<Replied>,
    },
    /// The caller of this request has left.
    Abandoned(RequestId),
    /// The caller of this read has left.
    CancelRead(RequestId),
    /// Ends a session, and rolls back its transaction.
    CloseSession(SessionId),
    /// Interrupts a session's running statement.
    Interrupt(SessionId),
    /// Opens a database for readers on other threads.
    Read {
        /// The database's name.
        name: String,
        /// Receives the database.
        reply: flume::Sender<Result<Arc<ReadDatabase>>>,
    },
    /// Requests the replica's status.
    Status(flume::Sender<Status>),
    /// The same without the names of the databases.
    Summary(flume::Sender<Status>),
    /// Requests whether all pages are known to be intact, and starts a scan if that needs one.
    VerifyFiles(flume::Sender<bool>),
    /// Requests the times of the stages of a commit.
    Stages(flume::Sender<Vec<StageTimes>>),
    /// Requests the causes of the slowest commits.
    SlowCommits(flume::Sender<SlowCommits>),
    /// Requests the statements and transactions that are taking long.
    LongWork(flume::Sender<Vec<LongWork>>),
    /// Requests the running statements and the lock holders.
    RunningStatements(flume::Sender<Vec<RunningStatement>>),
    /// Cancels the one with this id, and replies whether it was found.
    CancelStatement(u64, flume::Sender<bool>),
    /// Requests the longest time that a task has blocked the event loop.
    LongestHold(flume::Sender<TaskStall>),
    /// Requests the counts of pages that were logged as deltas.
    DeltaCounts(flume::Sender<DeltaCounts>),
    /// Requests the shard's format level, and the levels that its members support.
    FormatLevels(flume::Sender<FormatLevels>),
    /// Requests the list of the shard's databases.
    Databases(flume::Sender<Vec<DatabaseEntry>>),
    /// Requests [`Replica::has_been_used`].
    HasBeenUsed(flume::Sender<Option<bool>>),
    /// Checks that a node which wants to join has file descriptors for this shard's databases.
    CheckNewcomer {
        /// How many databases the node can open, if it has said so.
        databases_max: Option<u16>,
        /// Receives the verdict.
        reply: flume::Sender<Result<()>>,
    },
    /// A backup at the leader, with all acknowledged writes.
    Backup {
        /// The database's name.
        database: String,
        /// Receives the backup.
        chunks: flume::Sender<Result<BackupChunk>>,
    },
    /// A backup of what this node has applied, with or without a leader.
    LocalBackup {
        /// The database's name.
        database: String,
        /// Receives the backup.
        chunks: flume::Sender<Result<BackupChunk>>,
    },
    /// Pins what this node has applied, for the continuous backup.
    PinDatabases(PinRequest, flume::Sender<Result<PinnedShard>>),
    /// Requests the term of a log entry.
    TermAt(LogIndex, flume::Sender<Option<u64>>),
    /// Replies when the disk has taken the chunks of restores that have arrived so far.
    AwaitRestoreWrites(flume::Sender<()>),
    /// Ends the transactions that have used revoked permissions.
    PermissionsChanged,
    /// Reads the state that the node's shards have published for each other.
    Follow,
    /// Ends the event loop.
    Stop,
}

/// A part of a backup: first the head, then pages.
pub enum BackupChunk {
    /// Describes the database and its position in the log.
    Head(BackupHead),
    /// Consecutive pages.
    Pages(Vec<u8>),
}

/// Sends commands to a shard.
pub type Commands = Sender<ShardCommand>;

/// Sends a command, and waits for its response.
///
/// # Errors
/// [`Error::Stopped`].
pub async fn query<T>(
    shard: &Commands,
    command: impl FnOnce(flume::Sender<T>) -> ShardCommand,
) -> Result<T> {
    let (reply, response) = flume::bounded(1);
    shard.send(command(reply)).map_err(|_| Error::Stopped)?;
    response.recv_async().await.map_err(|_| Error::Stopped)
}

/// Rejects commands while there is no shard. Returns at the stop command.
pub(crate) async fn reject_until_stopped(commands: &Receiver<ShardCommand>) {
    while let Some(command) = commands.recv().await {
        match command {
            ShardCommand::Stop => return,
            ShardCommand::Request {
                requester: Requester { reply, .. },
                ..
            }
            | ShardCommand::CatchUp { reply, .. } => {
                drop(reply.send(Replied::without_session(Err(Error::NotLeader { leader: None }))));
            }
            ShardCommand::Backup { chunks, .. } | ShardCommand::LocalBackup { chunks, .. } => {
                drop(chunks.send(Err(Error::NotLeader { leader: None })));
            }
            ShardCommand::Read { reply, .. } => {
                drop(reply.send(Err(Error::NotLeader { leader: None })));
            }
            // Without a reply the caller would take the node for stopped, instead of retrying.
            ShardCommand::AwaitRestoreWrites(reply) => _ = reply.send(()),
            ShardCommand::Abandoned(_)
            | ShardCommand::CancelRead(_)
            | ShardCommand::CloseSession(_)
            | ShardCommand::Interrupt(_)
            | ShardCommand::Status(_)
            | ShardCommand::Summary(_)
            | ShardCommand::VerifyFiles(_)
            | ShardCommand::Stages(_)
            | ShardCommand::SlowCommits(_)
            | ShardCommand::LongWork(_)
            | ShardCommand::RunningStatements(_)
            | ShardCommand::CancelStatement(..)
            | ShardCommand::LongestHold(_)
            | ShardCommand::DeltaCounts(_)
            | ShardCommand::FormatLevels(_)
            | ShardCommand::Databases(_)
            | ShardCommand::HasBeenUsed(_)
            | ShardCommand::PinDatabases(..)
            | ShardCommand::TermAt(..)
            | ShardCommand::CheckNewcomer { .. }
            // A shard reads that state when it starts.
            | ShardCommand::PermissionsChanged
            | ShardCommand::Follow => {}
        }
    }
}

impl Shard {
    /// Executes the commands of other threads. Returns at the stop command.
    pub async fn serve(self: &Rc<Self>, commands: &Receiver<ShardCommand>) {
        while let Some(command) = commands.recv().await {
            match command {
                ShardCommand::Request {
                    id,
                    options,
                    request,
                    requester,
                } => self.submit_remotely(id, options, request, requester),
                ShardCommand::CatchUp { index, reply } => {
                    let (id, options) = (self.new_request(SessionId(0)), SessionOptions::default());
                    let request = Request::CatchUp { index };
                    self.submit_remotely(id, options, request, Requester::of(reply));
                }
                ShardCommand::Abandoned(request) => self.push(Input::Abandoned { request }),
                ShardCommand::CancelRead(request) => self.push(Input::ReadCancelled { request }),
                ShardCommand::CloseSession(session) => self.push(Input::SessionClosed { session }),
                ShardCommand::Interrupt(session) => self.push(Input::Interrupted { session }),
                ShardCommand::Read { name, reply } => drop(reply.send(self.read_database(&name))),
                ShardCommand::Status(reply) => drop(reply.send(self.published(self.status()))),
                ShardCommand::Summary(reply) => drop(reply.send(self.published(self.summary()))),
                ShardCommand::VerifyFiles(reply) => drop(reply.send(self.repairs.verify_files())),
                ShardCommand::Stages(reply) => drop(reply.send(self.stages())),
                ShardCommand::SlowCommits(reply) => drop(reply.send(self.slow_commits())),
                ShardCommand::LongWork(reply) => drop(reply.send(self.long_work())),
                ShardCommand::RunningStatements(to) => drop(to.send(self.running_statements())),
                ShardCommand::CancelStatement(id, to) => _ = to.send(self.cancel_statement(id)),
                ShardCommand::LongestHold(reply) => drop(reply.send(executor::longest_stall())),
                ShardCommand::DeltaCounts(reply) => {
                    let _ = reply.send(self.with_replica(Replica::delta_counts));
                }
                ShardCommand::FormatLevels(reply) => {
                    drop(reply.send(self.with_replica(Replica::format_levels)));
                }
                ShardCommand::Databases(reply) => drop(reply.send(self.databases())),
                ShardCommand::HasBeenUsed(to) => {
                    _ = to.send(self.with_replica(Replica::has_been_used));
                }
                ShardCommand::Backup { database, chunks } => {
                    executor::spawn(back_up(Rc::clone(self), database, false, chunks)).detach();
                }
                ShardCommand::LocalBackup { database, chunks } => {
                    executor::spawn(back_up(Rc::clone(self), database, true, chunks)).detach();
                }
                ShardCommand::PinDatabases(wanted, to) => _ = to.send(self.pin_databases(&wanted)),
                ShardCommand::TermAt(index, reply) => {
                    let _ = reply.send(self.with_replica(|replica| replica.term_at(index)));
                }
                ShardCommand::AwaitRestoreWrites(reply) => {
                    let shard = Rc::clone(self);
                    let written = async move {
                        shard.wait_for_restores().await;
                        let _ = reply.send(());
                    };
                    executor::spawn(written).detach();
                }
                ShardCommand::CheckNewcomer {
                    databases_max,
                    reply,
                } => {
                    let checked = self.with_replica(|at| at.check_newcomer(false, databases_max));
                    drop(reply.send(checked));
                }
                ShardCommand::PermissionsChanged => self.revoke_permissions(),
                ShardCommand::Follow => self.follow_other_shards(),
                ShardCommand::Stop => return,
            }
        }
    }
}

/// Streams a backup to another thread, which sets the pace.
async fn back_up(
    shard: Rc<Shard>,
    database: String,
    is_local: bool,
    chunks: flume::Sender<Result<BackupChunk>>,
) {
    let copied = async {
        let mut backup = Backup::begin(shard, &database, is_local).await?;
        let mut chunk = BackupChunk::Head(backup.head());
        // The caller may have left.
        while chunks.send_async(Ok(chunk)).await.is_ok() && !backup.is_complete() {
            chunk = BackupChunk::Pages(backup.next_slice().await?);
        }
        Ok(())
    };
    if let Err(error) = copied.await {
        let _ = chunks.send_async(Err(error)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_is_still_starting_does_not_seem_stopped_to_a_restore() {
        let ((commands, received), (reply, response)) = (executor::channel(), flume::bounded(1));
        for command in [ShardCommand::AwaitRestoreWrites(reply), ShardCommand::Stop] {
            assert!(commands.send(command).is_ok());
        }
        executor::run_for_test(async move { reject_until_stopped(&received).await });
        assert_eq!(response.try_recv(), Ok(()));
    }
}

//! The commands by which other threads reach a shard.

use std::rc::Rc;
use std::sync::Arc;

use ringlite_raft::LogIndex;
use ringlite_replica::deltas::DeltaCounts;
use ringlite_replica::{
    Error, FormatLevels, Input, Replica, Result, Status,
    request::{Reply, Request, RequestId, SessionId, SessionOptions},
};

use super::Shard;
use super::backup::{Backup, PinnedShard};
use super::long_work::LongWork;
use super::pending_requests::Asker;
use super::readers::ReadDatabase;
use crate::executor::{self, Hold, Receiver, Sender};
use crate::stages::StageTimes;
use crate::wire::DatabaseEntry;
use crate::wire::backup_head::BackupHead;

/// What other threads ask of a shard's executor.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every command is the large one"
)]
pub enum ShardCommand {
    Ask {
        id: RequestId,
        options: SessionOptions,
        request: Request,
        asker: Asker,
    },
    /// A [`Request::CatchUp`].
    CatchUp {
        index: Option<LogIndex>,
        reply: flume::Sender<Result<Reply>>,
    },
    /// Nobody awaits the answer to this request any more.
    Unheard(RequestId),
    CloseSession(SessionId),
    Interrupt(SessionId),
    /// Opens a database for readers on other threads.
    Read {
        name: String,
        reply: flume::Sender<Result<Arc<ReadDatabase>>>,
    },
    Status(flume::Sender<Status>),
    Stages(flume::Sender<Vec<StageTimes>>),
    LongWork(flume::Sender<Vec<LongWork>>),
    LongestHold(flume::Sender<Hold>),
    DeltaCounts(flume::Sender<DeltaCounts>),
    FormatLevels(flume::Sender<FormatLevels>),
    Databases(flume::Sender<Vec<DatabaseEntry>>),
    /// Checks that a node which wants to join has file descriptors for this shard's databases.
    CheckNewcomer {
        databases_max: Option<u16>,
        reply: flume::Sender<Result<()>>,
    },
    Backup {
        database: String,
        pieces: flume::Sender<Result<BackupPiece>>,
    },
    /// A backup of what this node has applied, with or without a leader.
    LocalBackup {
        database: String,
        pieces: flume::Sender<Result<BackupPiece>>,
    },
    /// Pins what this node has applied, for the continuous backup.
    PinDatabases(flume::Sender<Result<PinnedShard>>),
    /// Asks for the term of a log entry.
    TermAt(LogIndex, flume::Sender<Option<u64>>),
    /// Replies when the disk has taken the chunks of restores that have arrived so far.
    AwaitRestoreWrites(flume::Sender<()>),
    /// Ends the transactions that have used rights which are revoked.
    RightsChanged,
    /// Looks at what the shards of the node have published for each other.
    Follow,
    Stop,
}

/// What a copy that another thread has asked for consists of: a head, then pages.
pub enum BackupPiece {
    Head(BackupHead),
    Pages(Vec<u8>),
}

/// Hands commands to a shard.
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

/// Refuses commands while there is no shard, until it is told to stop.
pub(crate) async fn refuse_until_stopped(commands: &Receiver<ShardCommand>) {
    while let Some(command) = commands.recv().await {
        match command {
            ShardCommand::Stop => return,
            ShardCommand::Ask {
                asker: Asker { reply, .. },
                ..
            }
            | ShardCommand::CatchUp { reply, .. } => {
                drop(reply.send(Err(Error::NotLeader { leader: None })));
            }
            ShardCommand::Backup { pieces, .. } | ShardCommand::LocalBackup { pieces, .. } => {
                drop(pieces.send(Err(Error::NotLeader { leader: None })));
            }
            ShardCommand::Read { reply, .. } => {
                drop(reply.send(Err(Error::NotLeader { leader: None })));
            }
            ShardCommand::Unheard(_)
            | ShardCommand::CloseSession(_)
            | ShardCommand::Interrupt(_)
            | ShardCommand::Status(_)
            | ShardCommand::Stages(_)
            | ShardCommand::LongWork(_)
            | ShardCommand::LongestHold(_)
            | ShardCommand::DeltaCounts(_)
            | ShardCommand::FormatLevels(_)
            | ShardCommand::Databases(_)
            | ShardCommand::PinDatabases(_)
            | ShardCommand::TermAt(..)
            | ShardCommand::AwaitRestoreWrites(_)
            | ShardCommand::CheckNewcomer { .. }
            // A shard looks at that when it starts.
            | ShardCommand::RightsChanged
            | ShardCommand::Follow => {}
        }
    }
}

impl Shard {
    /// Does what other threads ask, until it is told to stop.
    pub async fn serve(self: &Rc<Self>, commands: &Receiver<ShardCommand>) {
        while let Some(command) = commands.recv().await {
            match command {
                ShardCommand::Ask {
                    id,
                    options,
                    request,
                    asker,
                } => self.ask_remotely(id, options, request, asker),
                ShardCommand::CatchUp { index, reply } => {
                    let (id, options) = (self.new_request(SessionId(0)), SessionOptions::default());
                    self.ask_remotely(id, options, Request::CatchUp { index }, Asker::of(reply));
                }
                ShardCommand::Unheard(request) => self.push(Input::Unheard { request }),
                ShardCommand::CloseSession(session) => self.push(Input::SessionClosed { session }),
                ShardCommand::Interrupt(session) => self.push(Input::Interrupted { session }),
                ShardCommand::Read { name, reply } => drop(reply.send(self.read_database(&name))),
                ShardCommand::Status(reply) => drop(reply.send(self.status())),
                ShardCommand::Stages(reply) => drop(reply.send(self.stages())),
                ShardCommand::LongWork(reply) => drop(reply.send(self.long_work())),
                ShardCommand::LongestHold(reply) => drop(reply.send(executor::longest_hold())),
                ShardCommand::DeltaCounts(reply) => {
                    let _ = reply.send(self.with_replica(Replica::delta_counts));
                }
                ShardCommand::FormatLevels(reply) => {
                    drop(reply.send(self.with_replica(Replica::format_levels)));
                }
                ShardCommand::Databases(reply) => drop(reply.send(self.databases())),
                ShardCommand::Backup { database, pieces } => {
                    let backup = back_up(Rc::clone(self), database, false, pieces);
                    executor::spawn(backup).detach();
                }
                ShardCommand::LocalBackup { database, pieces } => {
                    let backup = back_up(Rc::clone(self), database, true, pieces);
                    executor::spawn(backup).detach();
                }
                ShardCommand::PinDatabases(reply) => drop(reply.send(self.pin_databases())),
                ShardCommand::TermAt(index, reply) => {
                    let _ = reply.send(self.with_replica(|replica| replica.term_at(index)));
                }
                ShardCommand::AwaitRestoreWrites(reply) => {
                    let shard = Rc::clone(self);
                    let written = async move {
                        shard.restores_are_written().await;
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
                ShardCommand::RightsChanged => self.revoke_rights(),
                ShardCommand::Follow => self.follow_other_shards(),
                ShardCommand::Stop => return,
            }
        }
    }
}

/// Copies a database for another thread, which takes the pieces as fast as it can.
async fn back_up(
    shard: Rc<Shard>,
    database: String,
    is_local: bool,
    pieces: flume::Sender<Result<BackupPiece>>,
) {
    let copied = async {
        let mut backup = Backup::begin(shard, &database, is_local).await?;
        let mut piece = BackupPiece::Head(backup.head());
        // Whoever has asked may have gone away.
        while pieces.send_async(Ok(piece)).await.is_ok() && !backup.is_complete() {
            piece = BackupPiece::Pages(backup.next_slice().await?);
        }
        Ok(())
    };
    if let Err(error) = copied.await {
        let _ = pieces.send_async(Err(error)).await;
    }
}

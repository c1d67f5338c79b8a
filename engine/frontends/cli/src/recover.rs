//! `ringlite recover`: restarts a node as a single-node cluster after a loss of quorum or log
//! corruption.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

use ringlite_log::forced_recovery::ForcedRecovery;
use ringlite_log::predecessors;
use ringlite_types::ShardPlace;
use ringlite_users::USERS_DATABASE;

use super::{FatalError, tell};

/// Force a node to continue alone, after the permanent loss of the quorum or log corruption
///
/// The node becomes the only member of its cluster, and its log is truncated before the first
/// corrupt record. Acknowledged writes that are not in its log are lost, and databases whose files
/// are missing are dropped. The command reports what may be lost, asks for confirmation, and keeps
/// a copy of the files that it changes. Never restart the other members with their old directories:
/// they could form a second cluster (split brain).
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// The node's data directory; the node must be stopped
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Continue the cluster's continuous backup, which stops the other members from writing to it
    ///
    /// Without --yes, the command asks for this.
    #[arg(long)]
    keep_backup: bool,
}

/// Reports what may be lost, asks for confirmation, and recovers the node.
///
/// # Errors
/// The recovery is not possible, not needed, or not confirmed.
pub(crate) fn run(args: &RecoverArgs) -> Result<(), FatalError> {
    let mut forced = ForcedRecovery::plan(&args.directory)?;
    (forced.iter()).try_for_each(ForcedRecovery::require_complete_files)?;
    if let Some(empty) = forced.iter().find(|shard| shard.has_no_data()) {
        // It would start without that shard's databases, which may include the users.
        return Err(format!(
            "{} has no data{}, or only the oldest, because its node is a spare or has only just \
             joined: recover another member, or start a new cluster from a backup",
            args.directory.display(),
            of_shard(empty.place())
        )
        .into());
    }
    // An earlier attempt may have been interrupted between two shards.
    forced.retain(|shard| !shard.is_unnecessary());
    if forced.is_empty() {
        return Err(format!(
            "{} needs no recovery: its log is intact, no database file is missing, and its node is \
             the only member",
            args.directory.display()
        )
        .into());
    }
    report_losses(&forced)?;
    if !args.yes && !confirms("Continue?")? {
        return Err("nothing was changed: confirm on a terminal, or use --yes".into());
    }
    let has_backup = ringlite_archive::has_had_destination(&args.directory);
    let question = "Keep the backup's destination? Decline if this is a test on a copy.";
    let keeps_backup = args.keep_backup || has_backup && !args.yes && confirms(question)?;
    // It comes first, because a recovery that is complete cannot be repeated.
    let mut kept = Vec::new();
    if keeps_backup {
        kept = predecessors::load(&args.directory);
        kept.push(forced[0].cluster());
    }
    predecessors::keep_backups(&args.directory, &kept)?;
    ForcedRecovery::apply_all(forced, |place, done| {
        tell(format_args!(
            "node {} is now a single-node cluster, with its log{} up to {}; copies of the changed \
             files are in {}",
            done.node.0,
            of_shard(place),
            done.last,
            done.kept.display()
        ));
    })?;
    if has_backup && !keeps_backup {
        tell(format_args!(
            "it will NOT back up to the old cluster's destination: use another --backup-to, or run \
             the `ringlite archive assign` that its status shows"
        ));
    }
    tell(format_args!(
        "start it with: ringlite serve {} --listen HOST:PORT",
        args.directory.display(),
    ));
    Ok(())
}

/// Names a shard, if there are several.
fn of_shard(place: ShardPlace) -> String {
    if place.count == 1 {
        return String::new();
    }
    format!(" of {place}")
}

fn report_losses(forced: &[ForcedRecovery]) -> Result<(), FatalError> {
    for shard in forced {
        if shard.place().count > 1 {
            eprintln!("In {}:", shard.place());
        }
        for line in [explain(shard), explain_files(shard)?].concat() {
            eprintln!("{line}");
        }
    }
    if forced[0].identity_lost() {
        eprintln!(
            "The node will have {} shard(s). If it had more, put their directories back first, or \
             their databases are LOST.",
            forced[0].place().count
        );
    }
    Ok(())
}

fn explain(forced: &ForcedRecovery) -> Vec<String> {
    let mut lines = Vec::new();
    let (node, others) = forced.members();
    if forced.identity_lost() {
        lines.push(
            "Its identity is corrupt or missing, and is rebuilt from its other files, which may \
             not list all members. If it belongs to a cluster that can still run, do not do this: \
             start it with an empty data directory and --join."
                .to_owned(),
        );
    }
    if !others.is_empty() || forced.lacks_members() {
        let names: Vec<_> = others.iter().map(u64::to_string).collect();
        let mut names = if names.is_empty() {
            String::new()
        } else {
            format!("node {}", names.join(", "))
        };
        if forced.lacks_members() {
            names += if names.is_empty() { "" } else { " and " };
            names += "any members that joined in the lost part of its log";
        }
        lines.push(format!(
            "Node {node} will be the only member of its cluster, without {names}. Writes that they \
             acknowledged without it are lost. Never start them again with their old directories: \
             move these aside, and keep them until you have checked the data. If a majority of the \
             members can still run, do not do this."
        ));
    } else if !forced.identity_lost() {
        lines.push(format!("Node {node} is the only member of its cluster."));
    }
    if forced.is_spare() {
        lines.push("LOST: all writes since it became a spare.".to_owned());
    }
    lines.extend(forced.unfinished_snapshot().map(explain_rollback));
    if let Some(fault) = forced.fault() {
        lines.push(format!("Its log is corrupt: {fault}."));
    }
    lines.push(format!("Its log is kept up to {}.", forced.last()));
    if forced.lacks_end() {
        lines.push("LOST: everything after that. The former end of the log is unknown.".to_owned());
    } else if let Some(owed) = forced.owed() {
        lines.push(format!(
            "LOST: everything after that. It may have acknowledged entries up to {owed}."
        ));
    } else if forced.votes_lost() {
        lines.push("LOST: any entries after that, of which no record is left.".to_owned());
    }
    if forced.votes_lost() {
        lines.push("Its hard state is corrupt or outdated: its vote is unknown.".to_owned());
    }
    lines
}

fn explain_rollback((path, mut consistent): (PathBuf, Vec<String>)) -> String {
    // The users cannot be restored.
    consistent.retain(|name| name != USERS_DATABASE);
    let (files, path) = (path.join("databases"), path.display());
    let remedy = if consistent.is_empty() {
        "None of its files is known to be consistent.".to_owned()
    } else {
        format!(
            "Its files of the databases {consistent:?} are consistent, and may be newer: after the \
             recovery, load them from {} with `ringlite restore --replace`.",
            files.display()
        )
    };
    format!(
        "LOST: all writes since it fell behind. It has received a snapshot, but not the entries \
         that complete it, so it returns to its older copy. If another member is left, recover \
         that instead. The snapshot is moved to {path}. {remedy} Afterwards you can delete {path}."
    )
}

fn explain_files(forced: &ForcedRecovery) -> Result<Vec<String>, FatalError> {
    let mut lines = Vec::new();
    for database in forced.torn_databases() {
        lines.push(format!(
            "The file of database {database:?} may hold part of the lost entries, and may be \
             corrupt: run PRAGMA integrity_check, or restore it from a backup."
        ));
    }
    lines.extend(forced.missing_databases().map(explain_missing));
    for database in forced.unchecked_databases() {
        lines.push(format!(
            "The file of database {database:?} has no checksums, so the node will accept it even \
             if it is an older copy, and lose the changes that it lacks. If it may be one, do not \
             confirm: recover another member."
        ));
    }
    for name in forced.unlisted_files()? {
        lines.push(format!(
            "The file {name:?} belongs to no database in the manifest, and is moved to the copies. \
             If its data is missing afterwards, load it from there with `ringlite restore`."
        ));
    }
    Ok(lines)
}

fn explain_missing((database, path): (&str, PathBuf)) -> String {
    let cause = if path.exists() {
        "is marked as another database's, such as an earlier or later one of that name, and is \
         moved to the copies, from where `ringlite restore` can load it. If you have copied \
         the right file over another one, do not confirm: first start the node once"
    } else {
        "is missing, perhaps because its drop is lost with the log. If the file was removed by \
         mistake, do not confirm: put it back, and run this command again. After a recovery, \
         never copy it into the directory, but load it with `ringlite restore`"
    };
    let path = path.display();
    let consequence = if database == USERS_DATABASE {
        " It holds the users: until one is added, every client that the node admits has \
         full access. They cannot be restored from a backup, so add them again."
    } else {
        ""
    };
    format!(
        "LOST: database {database:?} will be dropped. Its file {path} {cause}. To load it from a \
         continuous backup, choose a time before this recovery with --at.{consequence}"
    )
}

fn confirms(question: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question} Type yes: ");
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

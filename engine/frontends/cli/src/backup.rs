//! `ringlite backup` and `ringlite restore`.

use std::fs::DirBuilder;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};

use ringlite_protocol::backup_head::BackupHead;
use ringlite_router::SourceFile;
use ringlite_wire::{Client, ClientError, ClientOptions};
use rusqlite::ffi::{SQLITE_IOERR, SQLITE_NOTFOUND};
use tempfile::TempPath;

use super::output::report;
use super::progress::Progress;
use super::{Nodes, dump_file, restored_capture, tell, tls};

/// How often a copy or an upload is begun anew because the leader has changed.
const ATTEMPTS_MAX: usize = 5;

/// Back up a database, or all of them, to SQLite files without blocking writes
///
/// The backup is a consistent snapshot that includes everything committed before the command
/// started. It is written to FILE.partial and renamed when complete.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The database name
    #[arg(value_name = "DB", required_unless_present = "all")]
    database: Option<String>,
    /// The output file, replaced if it exists; - for standard output
    ///
    /// A backup on standard output is complete only if the exit status is 0.
    #[arg(value_name = "FILE", required_unless_present = "all")]
    file: Option<PathBuf>,
    /// Back up all databases and the users, one after another, to files in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "database")]
    all: Option<PathBuf>,
    /// Back up from the first listed node instead of the leader; recent commits may be missing
    #[arg(long)]
    local: bool,
}

/// Restore a database from a SQLite file or a SQL dump
///
/// The file may have any page size, and be in rollback-journal or WAL mode. A dump is first
/// converted to a SQLite file in TMPDIR. The restore is atomic: the database becomes visible only
/// when all of it is durable on a quorum.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The database name
    #[arg(value_name = "DB")]
    database: String,
    /// The input file; - for standard input, which is buffered in TMPDIR
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace an existing database of this name, and abort its open transactions
    #[arg(long)]
    replace: bool,
    /// Skip the PRAGMA quick_check of the file
    #[arg(long)]
    no_check: bool,
}

impl BackupArgs {
    /// What `.backup` of the shell asks.
    pub(super) fn new(nodes: &Nodes, database: &str, file: &str, local: bool) -> Self {
        Self {
            nodes: nodes.clone(),
            database: Some(database.to_owned()),
            file: Some(file.into()),
            all: None,
            local,
        }
    }
}

impl RestoreArgs {
    pub(super) fn new(nodes: Nodes, database: &str, file: PathBuf, replace: bool) -> Self {
        Self {
            nodes,
            database: database.to_owned(),
            file,
            replace,
            no_check: false,
        }
    }
}

/// Why a restore has not ended well.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    /// It has not happened.
    #[error("{0}")]
    NotDone(#[from] ClientError),
    /// The database exists, and was not to be replaced.
    #[error("{0}: choose another name, or use `ringlite restore --replace`")]
    Exists(String),
    /// Nobody knows whether it has happened.
    #[error(
        "the file was sent, but the final response was lost: the restore may or may not have \
         happened, check before you retry it ({0})"
    )]
    OutcomeUnknown(#[source] ClientError),
}

/// Copies a database into a file, or all of them into a directory.
///
/// # Errors
/// Those of the connection, the cluster and the file. The caller prints it.
pub(crate) fn run_backup(args: &BackupArgs) -> Result<(), ClientError> {
    if args.file.as_deref().is_some_and(is_standard_stream) && io::stdout().is_terminal() {
        let reason = "it is a terminal; redirect it to a file or a pipe";
        return Err(stdout_error(io::Error::other(reason)));
    }
    let mut client = if args.local {
        let addresses = args.nodes.addresses();
        let address = addresses.first().map_or("", String::as_str);
        tls::connect_to(address, ClientOptions::default())?
    } else {
        args.nodes.leader()?
    };
    match (&args.database, &args.file, &args.all) {
        (Some(database), Some(file), _) => back_up(&mut client, database, file, args.local),
        (.., Some(directory)) => {
            create_directory(directory)?;
            back_up_all(&mut client, directory, args.local)
        }
        _ => unreachable!("the arguments require a destination"),
    }
}

/// A database that the node cannot deliver fails the command only after the others are copied.
fn back_up_all(client: &mut Client, directory: &Path, local: bool) -> Result<(), ClientError> {
    let mut outcome = Ok(());
    for name in client.databases()?.into_iter().map(|it| it.name) {
        match back_up(client, &name, &directory.join(&name), local) {
            Err(ClientError::Failure { code, .. }) if code == SQLITE_NOTFOUND as u64 => {
                report(format_args!("{name} is skipped, because it was dropped"));
            }
            Err(error @ ClientError::Failure { .. }) => {
                report(format_args!("{name} is not copied: {error}"));
                outcome = Err(error);
            }
            copied => copied?,
        }
    }
    outcome
}

/// Creates a directory for backups, which only its owner can read, unless it exists.
pub(super) fn create_directory(path: &Path) -> Result<(), ClientError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|source| ClientError::File {
        path: path.to_owned(),
        action: "create",
        source,
    })
}

fn back_up(
    client: &mut Client,
    database: &str,
    file: &Path,
    local: bool,
) -> Result<(), ClientError> {
    let is_piped = is_standard_stream(file);
    let mut attempts_left = ATTEMPTS_MAX;
    let head = loop {
        attempts_left -= 1;
        let progress = Progress::begin(&format!("backing up {database}"));
        let advance = |done, total| progress.advance(done, total);
        let copied = if is_piped {
            // What has been written cannot be taken back.
            backup_to_stdout(client, database, local, || attempts_left = 0, advance)
        } else {
            client.backup(database, local, file, advance)
        };
        match copied {
            Ok(head) => break head,
            Err(error) if attempts_left > 0 && is_worth_repeating(&error) => {
                drop(progress);
                report(format_args!("beginning anew: {error}"));
                client.reconnect()?;
            }
            Err(error) => return Err(error),
        }
    };
    let summary = format!(
        "{} pages of {} bytes, the state at index {}",
        head.page_count, head.page_size, head.applied.0
    );
    if is_piped {
        report(format_args!("{database}: {summary}"));
    } else {
        tell(format_args!("{}: {summary}", file.display()));
    }
    Ok(())
}

fn is_standard_stream(file: &Path) -> bool {
    file.as_os_str() == "-"
}

fn backup_to_stdout(
    client: &mut Client,
    database: &str,
    local: bool,
    mut on_write: impl FnMut(),
    progress: impl FnMut(u64, u64),
) -> Result<BackupHead, ClientError> {
    let mut out = io::stdout().lock();
    let write = |bytes: &[u8]| {
        on_write();
        out.write_all(bytes).map_err(stdout_error)
    };
    let head = client.stream_backup(database, local, write, progress)?;
    out.flush().map_err(stdout_error)?;
    Ok(head)
}

fn stdout_error(source: io::Error) -> ClientError {
    ClientError::File {
        path: "standard output".into(),
        action: "write the backup to",
        source,
    }
}

/// A temporary SQLite file with the content of a pipe or of a dump; `None` if `file` can be
/// restored as it is.
fn temporary_copy(file: &Path) -> io::Result<Option<TempPath>> {
    let spool = |pipe: &mut dyn io::Read| {
        let mut copy = tempfile::NamedTempFile::new()?;
        io::copy(pipe, &mut copy).map(|_| copy.into_temp_path())
    };
    let spooled = if is_standard_stream(file) {
        Some(spool(&mut io::stdin().lock())?)
    } else if file.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        Some(spool(&mut std::fs::File::open(file)?)?)
    } else {
        None
    };
    let file = spooled.as_deref().unwrap_or(file);
    if dump_file::is_dump(file) {
        dump_file::load(file).map(Some)
    } else {
        Ok(spooled)
    }
}

/// Whether the node has changed its role meanwhile, so that another attempt may well succeed.
fn is_worth_repeating(error: &ClientError) -> bool {
    let was_given_up = matches!(error, ClientError::Failure { code, .. }
        if *code == SQLITE_IOERR as u64);
    error.is_not_leader()
        || error.is_outcome_unknown()
        || error.is_connection_lost()
        || was_given_up
}

/// Makes a file a database.
///
/// # Errors
/// Those of the file, the connection and the cluster. The caller prints it.
pub(crate) fn run_restore(args: &RestoreArgs) -> Result<(), RestoreError> {
    let rejected = |reason: String| ClientError::NotRestorable {
        path: if is_standard_stream(&args.file) {
            "standard input".into()
        } else {
            args.file.clone()
        },
        reason,
    };
    let loaded = temporary_copy(&args.file).map_err(|error| rejected(error.to_string()))?;
    let checking = Progress::begin(&format!("checking {}", args.file.display()));
    let opened = SourceFile::open(loaded.as_deref().unwrap_or(&args.file), !args.no_check);
    let mut file = opened.map_err(|error| match error {
        // SQLite also reports this for an FTS4 index of only some rows.
        ClientError::NotRestorable { reason, .. } if reason.contains("inverted index") => rejected(
            reason + "; if that index is meant to differ from its content, pass --no-check",
        ),
        ClientError::NotRestorable { reason, .. }
            if reason.contains("SQLite") && reason.contains("header") =>
        {
            rejected(
                reason + "; unpack it if it is compressed, or save it as UTF-8 if it is a SQL dump",
            )
        }
        // The user does not know the temporary copy.
        ClientError::NotRestorable { reason, .. } => rejected(reason),
        error => error,
    })?;
    drop(checking);
    let mut client = args.nodes.leader()?;
    let substitute = || restored_capture::substitute(&args.nodes, &args.database, &mut file);
    let (mut file, _copy) = match args.replace.then(substitute).flatten() {
        Some((substitute, path)) => (substitute, Some(path)),
        None => (file, None),
    };
    // The members are places to look for the next leader. It works without, if less well.
    let _ = client.cluster();
    let mut attempts_left = ATTEMPTS_MAX;
    loop {
        attempts_left -= 1;
        let progress = Progress::begin(&format!("restoring {}", args.database));
        let advance = |done, total| progress.advance(done, total);
        let sent = client.send_restore(&args.database, &mut file, args.replace, advance);
        drop(progress);
        let is_sent = sent.is_ok();
        let error = match sent.and_then(|()| client.finish_restore()) {
            Ok(()) => break,
            Err(error) => error,
        };
        if is_sent && (error.is_outcome_unknown() || error.is_connection_lost()) {
            return Err(RestoreError::OutcomeUnknown(error));
        }
        if let ClientError::Failure { message, .. } = &error
            && message.ends_with("already exists")
        {
            return Err(RestoreError::Exists(message.clone()));
        }
        if attempts_left == 0 || !is_worth_repeating(&error) {
            return Err(error.into());
        }
        report(format_args!("beginning anew: {error}"));
        client.reconnect()?;
    }
    tell(format_args!(
        "{}: {} bytes restored",
        args.database,
        file.bytes()
    ));
    Ok(())
}

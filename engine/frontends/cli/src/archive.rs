//! `ringlite archive`: reads and assigns the continuous backup, without a cluster.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use ringlite_archive::{Archive, At, Location, Moment, Range, Restored, Verified};
use ringlite_os::duration_units::minutes_warning;
use serde_json::json;

use super::backup::{RestoreArgs, run_restore};
use super::output::{Format, print_json, print_table, report};
use super::progress::Progress;
use super::{Nodes, tell};

type Outcome = Result<(), Box<dyn Error>>;

/// List, verify and restore the continuous backup that `ringlite serve --backup-to` writes
#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the restorable moments of each database
    ///
    /// Within --backup-fine-retention, every backed-up state can be restored. Of older states, one
    /// is kept for each --backup-coarse-interval, and a time is rounded down to such a state.
    List {
        #[command(flatten)]
        source: Source,
        /// Print JSON, even on a terminal
        #[arg(long)]
        json: bool,
    },
    /// Download and apply all files, and check them against the checksums in the backup
    Verify {
        #[command(flatten)]
        source: Source,
        /// Verify only this database
        database: Option<String>,
        /// Make the nodes start a new timeline, with a full copy, for each corrupt database
        ///
        /// This writes to the backup, so use the nodes' key file. For a backup in a directory, run
        /// the command as the nodes' system user.
        #[arg(long)]
        repair: bool,
    },
    Restore(Restore),
    /// Give a destination to a cluster that reports that it cannot write there
    ///
    /// This undoes a release or a takeover, or accepts a new, empty directory. The
    /// cluster's error shows the complete command. The history stays, and any other cluster stops
    /// writing there. Use the nodes' key file. For a backup in a directory, run the command as the
    /// nodes' system user.
    Assign {
        #[command(flatten)]
        source: Source,
        /// The cluster's id, from its error
        #[arg(long, value_name = "ID", value_parser = parse_cluster)]
        cluster: u64,
    },
    /// Take a destination from its cluster, so that a restored cluster can continue the backup
    ///
    /// The owner stops writing there, and the history stays. The next cluster that starts with
    /// --restore-from and this --backup-to becomes the owner. Use the nodes' key file. For a backup
    /// in a directory, run the command as the nodes' system user.
    Release {
        #[command(flatten)]
        source: Source,
    },
    /// Create a key for `ringlite serve --backup-key`
    Keygen {
        /// The new key file
        file: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct Source {
    /// The backup: s3://BUCKET/PREFIX, or a directory
    #[arg(value_name = "URL")]
    location: String,
    /// The key of an encrypted backup
    #[arg(long, value_name = "FILE", env = "RINGLITE_BACKUP_KEY")]
    #[arg(hide_env_values = true)]
    key: Option<PathBuf>,
}

/// Restore a database as it was at a moment, to a SQLite file or into a running cluster
///
/// Databases of one shard are consistent with each other if they are restored with --all, or with
/// the same absolute time within the listed range.
#[derive(Debug, clap::Args)]
struct Restore {
    #[command(flatten)]
    source: Source,
    /// The name of the database in the backup
    #[arg(required_unless_present = "all")]
    database: Option<String>,
    /// The SQLite file to create
    #[arg(required_unless_present_any = ["all", "into"])]
    file: Option<PathBuf>,
    /// The moment: "10 minutes ago", 2030-01-31T14:05:00Z, or a local time such as
    /// "2030-01-31 15:05" [default: the latest]
    ///
    /// If a wrong clock makes the time ambiguous, the error lists the candidates to give instead.
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    at: Option<Time>,
    /// Restore into the running cluster at these addresses, through a file in TMPDIR
    #[arg(long, value_name = "ADDR[,ADDR...]", conflicts_with_all = ["file", "all"])]
    into: Option<String>,
    /// With --into: the name of the restored database [default: its name in the backup]
    #[arg(
        long = "as",
        value_name = "NAME",
        requires = "into",
        conflicts_with_all = ["file", "all"]
    )]
    name: Option<String>,
    /// Restore all databases to files in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "database")]
    all: Option<PathBuf>,
    /// Replace an existing file or database
    #[arg(long)]
    replace: bool,
}

/// The value of `--at`. Its warning is kept until logging has started.
#[derive(Clone, Debug)]
struct Time {
    at: At,
    warning: Option<String>,
}

fn parse_time(text: &str) -> Result<Time, String> {
    Ok(Time {
        at: At::parse(text)?,
        warning: minutes_warning(text),
    })
}

pub(crate) fn run(args: ArchiveArgs) -> Outcome {
    match args.command {
        Command::List { source, json } => list(source.open()?, json),
        Command::Verify {
            source,
            database,
            repair,
        } => verify(source.open()?, database.as_deref(), repair),
        Command::Restore(restore) => restore.run(),
        Command::Assign { source, cluster } => assign(&source, cluster),
        Command::Release { source } => release(&source),
        Command::Keygen { file } => generate_key(&file),
    }
}

impl Source {
    fn open(&self) -> Result<Archive, Box<dyn Error>> {
        let location: Location = self.location.parse()?;
        Ok(Archive::open(&location, self.key.as_deref())?)
    }
}

fn parse_cluster(text: &str) -> Result<u64, &'static str> {
    let id = u64::from_str_radix(text, 16)
        .ok()
        .filter(|_| text.len() == 16);
    id.ok_or("copy the 16 hexadecimal digits from the backup's error in `ringlite cluster status`")
}

fn assign(source: &Source, cluster: u64) -> Outcome {
    let location: Location = source.location.parse()?;
    let next = if ringlite_archive::assign(&location, source.key.as_deref(), cluster)? {
        "continues its backup with new timelines"
    } else {
        "starts a new backup there"
    };
    tell(format_args!(
        "{location} now belongs to cluster {cluster:016x}, which {next}"
    ));
    Ok(())
}

fn release(source: &Source) -> Outcome {
    let location: Location = source.location.parse()?;
    ringlite_archive::release(&location, source.key.as_deref())?;
    tell(format_args!(
        "{location} is released: the next restored cluster continues it"
    ));
    Ok(())
}

fn list(mut archive: Archive, json: bool) -> Outcome {
    let ranges = archive.ranges()?;
    let out = &mut io::stdout().lock();
    if json || Format::of_stdout() == Format::Json {
        print_json(out, &ranges.iter().map(range_object).collect())?;
    } else {
        let header = [
            "database",
            "coarse from",
            "fine from",
            "to",
            "stored",
            "then",
        ];
        print_table(out, &header, ranges.iter().map(range_row))?;
        for (from, to) in BTreeSet::from_iter(ranges.iter().flat_map(|it| &it.clock_steps)) {
            writeln!(out, "the clock jumped from {from} to {to}")?;
        }
    }
    for problem in lost_timelines(&archive, None)? {
        report(format_args!("{problem}"));
    }
    let damages = ranges.iter().filter_map(|range| range.damage.as_ref());
    fail_on(
        damages
            .map(ToString::to_string)
            .chain(archive.unreadable_shards()),
    )
}

fn range_object(range: &Range) -> serde_json::Value {
    let step =
        |(from, to): &(Moment, Moment)| json!({"from": from.to_string(), "to": to.to_string()});
    json!({
        "database": range.database,
        "location": range.location,
        "from": range.first.to_string(),
        "fine_from": range.fine_from.map(|moment| moment.to_string()),
        "to": range.last.to_string(),
        "clock_jumps": Vec::from_iter(range.clock_steps.iter().map(step)),
        "ended": range.has_ended,
        "stored_bytes": range.stored_bytes,
        "error": range.damage.as_ref().map(ToString::to_string),
    })
}

fn range_row(range: &Range) -> Vec<String> {
    let cell = |moment: Option<Moment>| moment.map_or("-".to_owned(), |it| it.to_string());
    let then = if range.has_ended { "ended" } else { "current" };
    vec![
        range.database.clone(),
        cell(Some(range.first).filter(|first| Some(*first) != range.fine_from)),
        cell(range.fine_from),
        range.last.to_string(),
        ByteSize(range.stored_bytes).to_string(),
        then.to_owned(),
    ]
}

fn verify(mut archive: Archive, database: Option<&str>, repair: bool) -> Outcome {
    let mut bar: Option<(String, Progress)> = None;
    let verified = archive.verify(database, |name, done, total| {
        bar.take_if(|(shown, _)| shown != name);
        let begin = || {
            (
                name.to_owned(),
                Progress::begin(&format!("verifying {name}")),
            )
        };
        bar.get_or_insert_with(begin).1.advance(done, total);
    });
    drop(bar);
    let verified = verified?;
    for timeline in &verified {
        if let Ok(files) = timeline.files {
            let (name, first, last) = (&timeline.database, timeline.first, timeline.last);
            tell(format_args!(
                "{name}: ok, {files} files, from {first} to {last}"
            ));
        }
    }
    let problems = verified.iter().filter_map(|timeline| {
        let damage = timeline.files.as_ref().err()?;
        Some(format!("{damage}; {}", remedy(&archive, timeline, repair)))
    });
    fail_on(
        lost_timelines(&archive, database)?
            .into_iter()
            .chain(archive.unreadable_shards())
            .chain(problems),
    )
}

fn lost_timelines(
    archive: &Archive,
    database: Option<&str>,
) -> Result<Vec<String>, Box<dyn Error>> {
    let describe = |location| {
        format!(
            "{location} is a timeline of a lost manifest, which Ringlite neither restores nor \
             deletes: Litestream can restore it if it is not encrypted; move it out of the backup, \
             or delete it"
        )
    };
    Ok(archive
        .lost_timelines(database)?
        .into_iter()
        .map(describe)
        .collect())
}

/// Repairs a damaged timeline if that is requested, and returns what is left to do.
fn remedy(archive: &Archive, damaged: &Verified, repair: bool) -> String {
    if damaged.has_ended {
        return "this timeline has ended, and is reported until it expires".to_owned();
    }
    match repair.then(|| archive.repair(damaged)) {
        None => "add --repair to make the nodes upload a new full copy".to_owned(),
        Some(Ok(())) => format!(
            "a new full copy follows the next write to {}, or within the coarse interval",
            damaged.database
        ),
        Some(Err(error)) => format!("the repair has failed: {error}"),
    }
}

/// Prints all problems but the last, which becomes the error.
fn fail_on(problems: impl Iterator<Item = impl ToString>) -> Outcome {
    let mut problems: Vec<_> = problems.map(|problem| problem.to_string()).collect();
    let last = problems.pop();
    for problem in problems {
        report(format_args!("{problem}"));
    }
    last.map_or(Ok(()), |problem| Err(problem.into()))
}

impl Restore {
    fn at(&self) -> Option<&At> {
        self.at.as_ref().map(|time| &time.at)
    }

    fn run(&self) -> Outcome {
        if let Some(warning) = self.at.as_ref().and_then(|time| time.warning.as_ref()) {
            warn!("--at: {warning}");
        }
        if self
            .file
            .iter()
            .chain(&self.all)
            .any(|path| path.as_os_str() == "-")
        {
            return Err(
                "cannot restore to standard output: give a path, or ./- for that name".into(),
            );
        }
        let mut archive = self.source.open()?;
        match (&self.database, &self.file, &self.into, &self.all) {
            (Some(database), Some(file), ..) => {
                self.check_is_free(file)?;
                self.to_file(&mut archive, database, file)
            }
            (Some(database), _, Some(list), _) => {
                self.to_cluster(&mut archive, database, Nodes { list: list.clone() })
            }
            (.., Some(directory)) => {
                let databases = archive.databases(self.at())?;
                let files = databases.iter().map(|name| (name, directory.join(name)));
                files.clone().try_for_each(|it| self.check_is_free(&it.1))?;
                super::backup::create_directory(directory)?;
                let mut problems = Vec::from_iter(archive.unreadable_shards());
                for (name, file) in files {
                    let failure = self.to_file(&mut archive, name, &file).err();
                    problems
                        .extend(failure.map(|error| format!("{name} is not restored: {error}")));
                }
                fail_on(problems.into_iter())
            }
            _ => unreachable!("the arguments require a destination"),
        }
    }

    fn check_is_free(&self, file: &Path) -> Outcome {
        if file.is_dir() || file.as_os_str().as_encoded_bytes().ends_with(b"/") {
            let file = file.display();
            return Err(format!("{file} is a directory: give the path of a file to create").into());
        }
        if !self.replace && file.exists() {
            Err(format!("{} exists: add --replace to replace it", file.display()).into())
        } else {
            Ok(())
        }
    }

    fn to_file(&self, archive: &mut Archive, database: &str, file: &Path) -> Outcome {
        let restored = self.download(archive, database, file)?;
        let (file, size) = (file.display(), ByteSize(restored.bytes));
        let state = self.describe(database, &restored);
        tell(format_args!("{file}: restored {state}, {size}"));
        Ok(())
    }

    fn to_cluster(&self, archive: &mut Archive, database: &str, nodes: Nodes) -> Outcome {
        let name = self.name.as_deref().unwrap_or(database);
        // Before the download, which may take long.
        let exists = nodes
            .leader()?
            .databases()?
            .iter()
            .any(|it| it.name == name);
        if exists && !self.replace {
            let remedy = "add --replace to replace it, or choose another name with --as";
            return Err(format!("the cluster has a database {name:?}: {remedy}").into());
        }
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("restored");
        let restored = self.download(archive, database, &file)?;
        run_restore(&RestoreArgs::new(nodes, name, file, self.replace))?;
        tell(format_args!(
            "{name} is now {}",
            self.describe(database, &restored)
        ));
        Ok(())
    }

    fn download(
        &self,
        archive: &mut Archive,
        database: &str,
        file: &Path,
    ) -> Result<Restored, String> {
        let progress = Progress::begin(&format!("restoring {database}"));
        let advance = |done, total| progress.advance(done, total);
        let restore = |archive: &Archive| archive.restore(database, self.at(), file, advance);
        let restored = match self.all {
            // All files have to come from the same manifests.
            Some(_) => restore(archive),
            None => archive.despite_retention(restore),
        };
        restored.map_err(|error| match error {
            ringlite_archive::Error::Local(error) => {
                format!("cannot write {}: {error}", file.display())
            }
            error => error.to_string(),
        })
    }

    /// Names the moment that was restored, and why it is earlier than the requested one.
    fn describe(&self, database: &str, restored: &Restored) -> String {
        let reason = match self.at() {
            None => "its latest backup".to_owned(),
            Some(at) if restored.is_rounded => format!("its coarse backup for {at}"),
            Some(at) => format!("its last backup at or before {at}"),
        };
        format!("{database} as of {} ({reason})", restored.moment)
    }
}

fn generate_key(path: &Path) -> Outcome {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(ringlite_archive::generate_key().as_bytes())?;
        file.sync_all()
    });
    let path = path.display();
    written.map_err(|error| format!("cannot create {path}: {error}"))?;
    tell(format_args!(
        "{path}: give it to all nodes, and keep a copy elsewhere: a restore needs it"
    ));
    Ok(())
}

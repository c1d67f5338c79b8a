//! Finds database files that were deleted, moved or replaced while the node runs.
//!
//! If the file was open, the node warns and keeps using it until it stops, so that an operator can
//! still save it. If it was closed, the node fetches its pages from another member.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ringlite_raft::LogIndex;
use ringlite_runtime::executor;
use ringlite_runtime::set_aside::SetAside;
use ringlite_types::DatabaseId;
use ringlite_vfs::{DATABASE_FILE_SUFFIXES, Database};

use super::Repairs;

const INTERVAL: Duration = Duration::from_secs(3);
/// The most repairs that begin in each interval.
const REPAIRS_MAX: usize = 256;

/// A database with a file that has lost its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Lost {
    name: String,
    id: DatabaseId,
    /// Whether one of its two files is also closed, and so out of reach.
    is_gone: bool,
}

impl Repairs {
    /// Examines the files only when their directory has changed, since there may be thousands. It
    /// also keeps the warning about files that were [set aside](SetAside) current.
    pub(in crate::shard) async fn watch_for_lost_files(self: Rc<Self>) {
        let directory = self.sql.borrow().directory().to_owned();
        let (mut last_change, mut suspects, mut lost) = (None, Vec::new(), Vec::new());
        let mut had_copies = false;
        while !self.halt.is_raised() {
            executor::sleep(INTERVAL).await;
            let path = directory.clone();
            let examine = move || {
                let change = path.metadata().and_then(|it| it.modified());
                (change.ok(), SetAside::of(&path).has_files())
            };
            let (change, is_kept) = executor::unblock(examine).await;
            if std::mem::replace(&mut had_copies, is_kept) != is_kept {
                self.report_set_aside(is_kept);
            }
            if last_change.replace(change) == Some(change) && suspects.is_empty() {
                continue;
            }
            // A restore or a snapshot also replaces files, just before it closes their databases.
            let earlier = std::mem::replace(&mut suspects, self.find_lost_files().await);
            let confirmed = suspects
                .iter()
                .filter(|it| earlier.binary_search(it).is_ok());
            let confirmed = Vec::from_iter(confirmed);
            let names = Vec::from_iter(confirmed.iter().map(|file| file.name.clone()));
            if names != lost {
                lost = names;
                self.report_lost_files(&lost);
            }
            self.start_repairs(confirmed).await;
        }
    }

    /// The result is sorted.
    async fn find_lost_files(&self) -> Vec<Lost> {
        let open = self.sql.borrow().open_databases();
        let examine = |database: &Database| {
            let is_gone = DATABASE_FILE_SUFFIXES
                .iter()
                .any(|it| database.is_file_gone(it));
            (is_gone || database.has_lost_its_file()).then(|| Lost {
                name: database.name().to_owned(),
                id: DatabaseId(LogIndex(database.label())),
                is_gone,
            })
        };
        executor::unblock(move || {
            let mut lost = Vec::from_iter(open.iter().filter_map(examine));
            // These may be the last handles of databases that were dropped meanwhile.
            open.into_iter().for_each(Database::free);
            lost.sort_unstable();
            lost
        })
        .await
    }

    /// The order is random, so that files which no member can supply do not hold up the others.
    async fn start_repairs(&self, mut files: Vec<&Lost>) {
        fastrand::shuffle(&mut files);
        let began = Instant::now();
        for file in files.iter().filter(|it| it.is_gone).take(REPAIRS_MAX) {
            if began.elapsed() < INTERVAL {
                self.start_repair(file).await;
            }
        }
    }

    /// The name stays free for the right file unless another member has the database. Without a
    /// digest, a restart during the repair could not tell that the new file is incomplete.
    async fn start_repair(&self, file: &Lost) {
        if self.replica.with(|it| it.logged_digest(file.id)).is_none()
            || self.right_checksums(file.id, 1).await.is_err()
            || self.halt.is_raised()
        {
            return;
        }
        let (name, replaced) = (&file.name, self.sql.borrow().replace_gone_files(file.id));
        match replaced {
            Ok(()) => warn!("a file of database {name} is gone, and is fetched from other nodes"),
            Err(error) => debug!("cannot replace a file of database {name} yet: {error}"),
        }
    }

    /// Only the log names the databases, since every user can read the warnings.
    fn report_lost_files(&self, names: &[String]) {
        let (prefix, node) = (self.peers.place().prefix(), self.peers.identity().node);
        let warning = (!names.is_empty()).then(|| {
            warn!("{prefix}the files of these databases were deleted or replaced: {names:?}");
            format!(
                "{prefix}node {node} uses a database file that was deleted, moved or replaced, \
                 and loses it when it stops. Move it back, and restart the node if this warning \
                 stays. Or save every database that its log names with `ringlite backup` now, \
                 which fails for an idle one whose file was closed. If another member has the \
                 files, this node fetches the closed ones. For the others restart it, or replace \
                 it if the format level is below 10. Otherwise load the backups with `ringlite \
                 restore --replace`, or into a new node if the whole directory is gone"
            )
        });
        (self.shards).set_warnings(&format!("{prefix}lost files"), Vec::from_iter(warning));
    }
}

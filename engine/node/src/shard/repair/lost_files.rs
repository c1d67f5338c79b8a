//! Warns of database files that were deleted, moved or replaced while the node runs.
//!
//! If the file was open, the node keeps using it until it stops, and an operator can still save it.

use std::rc::Rc;
use std::time::Duration;

use ringlite_runtime::executor;
use ringlite_runtime::set_aside::SetAside;
use ringlite_vfs::Database;

use super::Repairs;

const INTERVAL: Duration = Duration::from_secs(3);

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
                .filter(|name| earlier.binary_search(name).is_ok());
            let confirmed = Vec::from_iter(confirmed.cloned());
            if confirmed != lost {
                lost = confirmed;
                self.report_lost_files(&lost);
            }
        }
    }

    /// The names of the databases, in order.
    async fn find_lost_files(&self) -> Vec<String> {
        let open = self.sql.borrow().open_databases();
        executor::unblock(move || {
            let lost = open.iter().filter(|database| database.has_lost_its_file());
            let mut names = Vec::from_iter(lost.map(|database| database.name().to_owned()));
            // These may be the last handles of databases that were dropped meanwhile.
            open.into_iter().for_each(Database::free);
            names.sort_unstable();
            names
        })
        .await
    }

    /// Only the log names the databases, since every user can read the warnings.
    fn report_lost_files(&self, names: &[String]) {
        let (prefix, node) = (self.peers.place().prefix(), self.peers.identity().node);
        let warning = (!names.is_empty()).then(|| {
            warn!("{prefix}the files of these databases were deleted or replaced: {names:?}");
            format!(
                "{prefix}node {node} uses a database file that was deleted, moved or replaced, \
                 and loses it when it stops. Move it back, or save every database that its log \
                 names with `ringlite backup` now, which fails for an idle one whose file was \
                 closed. If another member has the files, restart this node, or replace it if \
                 the format level is below 10. \
                 Otherwise load the backups with `ringlite restore --replace`, or into a new node \
                 if the whole directory is gone"
            )
        });
        (self.shards).set_warnings(&format!("{prefix}lost files"), Vec::from_iter(warning));
    }
}

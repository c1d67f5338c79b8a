//! Keeps a copy of an outvoted database before it is repaired, and reports files that were set
//! aside.
//!
//! Data from before format level 10 has no digest, so a majority decides which copy is right. If
//! an operator has spoilt most copies in the same way, the outvoted one is the only good one.

use std::io::ErrorKind;

use ringlite_runtime::executor;
use ringlite_runtime::set_aside::SetAside;
use ringlite_types::{DatabaseId, Result};
use ringlite_vfs::Disk;

use super::{Repairs, failed};

impl Repairs {
    /// Copies the file as of its last checkpoint, since its WAL may have pages of the majority's
    /// copy.
    pub(super) async fn save_if_outvoted(&self, id: DatabaseId) -> Result<()> {
        let file = self.replica.with(|replica| replica.wrong_file(id));
        let outvoted = file.filter(|it| it.is_outvoted && !self.saved.borrow().contains(&id));
        let Some(file) = outvoted else {
            return Ok(());
        };
        let set_aside = SetAside::of(self.sql.borrow().directory());
        let name = file.name.clone();
        let copy =
            move || set_aside.copy_outvoted(&name, id.0.0, |it| Ok(Disk::at(it)?.free_bytes));
        match executor::unblock_write(copy).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                return Err(failed(&format!("cannot first keep a copy of it: {error}")));
            }
            Err(error) => warn!("cannot keep the outvoted database {}: {error}", file.name),
        }
        self.saved.borrow_mut().insert(id);
        Ok(())
    }

    pub(super) fn report_set_aside(&self, has_files: bool) {
        let (place, node) = (self.peers.place(), self.peers.identity().node);
        let prefix = place.prefix();
        let warning = has_files.then(|| {
            format!(
                "{prefix}node {node} has set aside a database file, which differed from the \
                 majority's copy or belonged to none of its databases. If you need its data, load \
                 it with `ringlite restore`. Then remove it from the directory shard-{}/set-aside",
                place.number
            )
        });
        (self.shards).set_warnings(&format!("{prefix}set aside"), Vec::from_iter(warning));
    }
}

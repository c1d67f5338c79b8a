//! The digest that commits update page by page equals the digest of the whole database.

use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;
use ringlite_vfs::CommitPoint;

use crate::sim::node::Process;

/// Checks a database that a node serves as of the entry `applied`, which is the commit `at`.
pub(crate) fn check(process: &Process, id: DatabaseId, at: &CommitPoint, applied: LogIndex) {
    let replica = process.replica();
    if replica.serves_at().0 == applied
        && let Some(logged) = replica.logged_digest(id)
        && let Ok(database) = process.databases.sql.database(id)
        && let Ok(own) = database.content_digest(at)
    {
        assert_eq!(own, logged, "{} as of {applied}", database.name());
    }
}

//! The extent of a database's stream, and what the webhook has stored there.

use ringlite_changes::epochs::Cursors;
use ringlite_changes::tables::{self, Queries as _};
use ringlite_changes::{ChangeCursor, TABLE};
use ringlite_types::{Result, Value};

use super::WatchedDatabase;
use super::reading::unsigned;

/// One snapshot of a stream.
#[derive(Clone, Debug)]
pub struct StreamProgress {
    /// The ids of the cluster and the database. A restore or a recovery changes them.
    pub database: [u64; 2],
    /// Changes when capture is turned off and on.
    pub nonce: u32,
    /// The newest batch that retention has removed, or 0.
    pub expired: u64,
    /// The newest batch, or 0.
    pub last: u64,
    /// The position that `PRAGMA changes_delivered` has stored.
    pub delivered: Option<ChangeCursor>,
    /// The JSON that it has stored.
    pub report: Option<String>,
}

impl WatchedDatabase {
    /// Reads this node's copy, without waiting for a leader.
    ///
    /// # Errors
    /// Capture is off, the database does not exist, or the node has stopped.
    pub fn progress(&self) -> Result<StreamProgress> {
        let copy = self.copy()?;
        self.read(&copy, |reading, origin| {
            let value = |column: &str, clause: &str| {
                let rows = reading.rows(&format!("SELECT {column} FROM {TABLE} {clause} LIMIT 1"));
                rows.map(|rows| rows.concat().pop())
            };
            let id = |order: &str| {
                let id = value("id", &format!("WHERE id > 0 ORDER BY id {order}"));
                id.map(|id| id.as_ref().and_then(unsigned))
            };
            let batch = tables::delivered(reading)?.map(|stored| stored.batch);
            Ok(StreamProgress {
                database: [self.shard.positions().cluster(), copy.id().0.0],
                nonce: tables::configuration(reading, "main")?.map_or(0, |it| it.nonce),
                expired: id("ASC")?.map_or(0, |first| first - 1),
                last: id("DESC")?.unwrap_or(0),
                // A restore starts another stream, but keeps the batches and their numbers.
                delivered: (batch.map(|it| Cursors::new(reading, origin).at(it))).transpose()?,
                report: match value("data", "WHERE id = -2")? {
                    Some(Value::Text(json)) => Some(json),
                    _ => None,
                },
            })
        })
    }
}

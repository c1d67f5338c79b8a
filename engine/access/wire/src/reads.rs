//! Reads at a consistency level, and the positions that they can wait for.

use ringlite_protocol::position::Position;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_protocol::{OPEN_EXTENDED, Request};
use ringlite_types::RowBatch;

use super::{Client, ClientError};

impl Client {
    /// Runs one read-only statement in `database` at the given consistency level, and collects its
    /// rows. Only `linearizable` needs an open database. Any node serves `local` and
    /// [`ReadLevel::After`]; one that cannot catch up responds "not leader". Ringlite only.
    ///
    /// # Errors
    /// See [`Client::execute`].
    pub fn query_at(
        &mut self,
        level: ReadLevel,
        database: &str,
        sql: &str,
    ) -> Result<RowBatch, ClientError> {
        if level == ReadLevel::Linearizable {
            return self.query(sql, &[]);
        }
        let [level, index_min, staleness_max_ms] = level.to_wire();
        let (database, sql) = (database.to_owned(), sql.to_owned());
        let read = Request::Read {
            level: level | OPEN_EXTENDED,
            index_min,
            staleness_max_ms,
            database: database.clone(),
            sql,
        };
        let response = self.request_about(&database, &read)?;
        self.collect(response)
    }

    /// A position that includes all statements of this connection, for [`ReadLevel::After`]. It is
    /// `None` before the connection's first statement, and with dqlite.
    pub fn position(&self) -> Option<Position> {
        Some(self.connection.as_ref()?.trailer?.position)
    }
}

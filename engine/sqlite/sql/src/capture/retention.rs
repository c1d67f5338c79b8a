//! Deletes the batches that exceed a stream's retention.

use ringlite_changes::codec::LAYOUT_IDS;
use ringlite_changes::configuration::Configuration;
use ringlite_changes::epochs::{self, Epoch};
use ringlite_changes::tables::{DEFINITION, Queries as _};
use ringlite_types::Result;

use super::reserved_table::Table;
use crate::statement::InternalStatements;

/// Deleting a batch writes about this much at most. Its overflow pages are only freed.
const LEAF_BYTES: i64 = 4096;
/// Copying the retained batches writes them about this many times.
const COPY_FACTOR: i64 = 3;
const COPY_GAIN_BYTES_MIN: i64 = 1 << 20;
/// Larger limits are never reached, and could overflow.
const LIMIT_MAX: u64 = 1 << 60;

/// The most that one commit deletes.
pub(super) struct Limits {
    /// The first batch that is kept in any case.
    pub(super) kept: i64,
    pub(super) batches: u64,
    pub(super) bytes: u64,
}

pub(super) struct Retention<'a> {
    pub(super) internal: &'a InternalStatements,
    pub(super) table: &'a Table,
    pub(super) configuration: &'a Configuration,
    /// The stream clock.
    pub(super) clock_ms: i64,
}

/// The batches from the oldest one to `last`.
struct Expired {
    last: i64,
    count: i64,
    /// The `total_bytes` before them.
    start_bytes: i64,
}

impl Retention<'_> {
    /// Deletes some of the expired batches.
    pub(super) fn prune(&self, limits: &Limits) -> Result<()> {
        match self.find_expired(limits)? {
            Some(expired) => self.delete(expired.last),
            None => Ok(()),
        }
    }

    /// Deletes all expired batches but the newest, whose id the next one needs.
    pub(super) fn prune_all(&self) -> Result<()> {
        let table = &self.table.name;
        let limits = Limits {
            kept: self.table.newest(self.internal)?.id,
            batches: LIMIT_MAX,
            bytes: LIMIT_MAX,
        };
        let Some(expired) = self.find_expired(&limits)? else {
            return Ok(());
        };
        let total_at = |id: i64| self.number(&format!("total_bytes FROM {table} WHERE id = {id}"));
        let end_bytes = total_at(expired.last)?.unwrap_or(0);
        let kept_bytes = total_at(limits.kept)?.unwrap_or(0) - end_bytes;
        let written_bytes = (end_bytes - expired.start_bytes).min(expired.count * LEAF_BYTES);
        if written_bytes > COPY_FACTOR * kept_bytes + COPY_GAIN_BYTES_MIN {
            self.replace_table(&expired, kept_bytes)?;
        }
        self.delete(expired.last)
    }

    /// DELETE writes each page that it empties, which a nearly full disk cannot take. DROP TABLE
    /// does not.
    fn replace_table(&self, expired: &Expired, kept_bytes: i64) -> Result<()> {
        let (table, last) = (&self.table.name, expired.last);
        let copy = format!("{}._ringlite_retained", self.table.schema);
        let end_bytes = expired.start_bytes + kept_bytes;
        let beyond = format!("id FROM {table} WHERE id > 0 AND total_bytes > {end_bytes}");
        let reused = self.number(&format!("{beyond} ORDER BY id"))?.unwrap_or(0);
        [
            // The copy takes these pages, so that the file does not grow.
            format!("DELETE FROM {table} WHERE id BETWEEN 1 AND {reused}"),
            format!("CREATE TABLE {copy} {DEFINITION}"),
            format!("INSERT INTO {copy} SELECT * FROM {table} WHERE id <= 0"),
            format!("INSERT INTO {copy} SELECT * FROM {table} WHERE id > {last}"),
            // A rename would change the table's statement, and check all views and triggers.
            format!("DROP TABLE {table}"),
            format!("CREATE TABLE {table} {DEFINITION}"),
            format!("INSERT INTO {table} SELECT * FROM {copy}"),
            format!("DROP TABLE {copy}"),
        ]
        .iter()
        .try_for_each(|sql| self.internal.run(sql))
    }

    fn find_expired(&self, limits: &Limits) -> Result<Option<Expired>> {
        let table = &self.table.name;
        let oldest = format!("FROM {table} WHERE id > 0 ORDER BY id");
        let oldest = format!("SELECT id, total_bytes - length(data) {oldest} LIMIT 1");
        let Some([oldest, start_bytes]) = self.internal.numbers(&oldest)? else {
            return Ok(None);
        };
        let end = limits.kept.min(oldest + limits.batches.cast_signed());
        let retention_bytes = self.configuration.retention_bytes.min(LIMIT_MAX);
        let is_recent = self.is_recent()?;
        let first_kept = self.number(&format!(
            "id FROM {table} WHERE id >= {oldest} AND id < {end} AND ({is_recent} AND total_bytes \
             > (SELECT total_bytes FROM {table} ORDER BY id DESC LIMIT 1) - {retention_bytes} \
             OR total_bytes - length(data) - ({start_bytes}) >= {}) ORDER BY id",
            limits.bytes
        ))?;
        let end = first_kept.unwrap_or(end);
        Ok((end > oldest).then_some(Expired {
            last: end - 1,
            count: end - oldest,
            start_bytes,
        }))
    }

    /// The SQL condition that a batch is within the retention time. The stream clock never goes
    /// back, so only one epoch can have both recent and expired batches.
    fn is_recent(&self) -> Result<String> {
        let retention_ms = self.configuration.retention_ms.min(LIMIT_MAX);
        let cutoff_ms = self.clock_ms - retention_ms.cast_signed();
        let epoch = |condition: String| {
            let rows = self.internal.rows(&format!(
                "SELECT id, data FROM {} WHERE {condition} LIMIT 1",
                self.table.name
            ))?;
            rows.first().map(|row| Epoch::of_row(row)).transpose()
        };
        let (start, end) = (epochs::IDS.start, epochs::IDS.end);
        let is_later = format!("id > {start} AND id < {end} AND data ->> 'start_ms' > {cutoff_ms}");
        let later = epoch(format!("{is_later} ORDER BY id"))?;
        let end = later.map_or(end, |later| later.id());
        let mixed = epoch(format!("id < {end} ORDER BY id DESC"))?.unwrap_or_default();
        Ok(format!(
            "(id >= {} OR id >= {} AND time >= {})",
            later.map_or(LIMIT_MAX, |later| later.first),
            mixed.first,
            cutoff_ms.saturating_sub(mixed.wall_offset_ms)
        ))
    }

    /// Deletes the batches up to `last`, and the rows that only they need. The cursor after `last`
    /// stays valid, so its epoch is kept.
    fn delete(&self, last: i64) -> Result<()> {
        let (table, epoch) = (&self.table.name, epochs::IDS.start + last);
        let (layouts, layouts_end) = (LAYOUT_IDS.start, LAYOUT_IDS.end);
        [
            format!("id BETWEEN 1 AND {last}"),
            format!("id < (SELECT max(id) FROM {table} WHERE id <= {epoch})"),
            format!("id >= {layouts} AND id < {layouts_end} AND first_id <= {last}"),
        ]
        .iter()
        .try_for_each(|it| {
            self.internal
                .run(&format!("DELETE FROM {table} WHERE {it}"))
        })
    }

    /// The first result of `SELECT query`.
    fn number(&self, query: &str) -> Result<Option<i64>> {
        let numbers = self.internal.numbers(&format!("SELECT {query} LIMIT 1"))?;
        Ok(numbers.map(|[number]| number))
    }
}

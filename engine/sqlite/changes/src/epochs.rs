//! Epochs: runs of batches that one leader has stored while its wall clock did not jump.
//!
//! An epoch has a random tag, which distinguishes its cursors from those of a lost history. It also
//! relates the times of its batches to the *stream clock*, which measures their age, and advances
//! only by time that a monotonic clock has measured.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{SystemTime, UNIX_EPOCH};

use ringlite_runtime::boot_clock;
use ringlite_types::{Result, Value};
use serde::{Deserialize, Serialize};

use super::ChangeCursor;
use super::tables::{Queries, malformed};

/// The ids of epochs in the reserved table. Each is the start of this range plus the epoch's first
/// batch.
pub const IDS: Range<i64> = -(1 << 62)..-(1 << 61);
/// A larger step of the wall clock begins a new epoch.
const STEP_MAX_MS: u64 = 250;
const NS_PER_MS: i64 = 1_000_000;

fn boot_ns() -> i64 {
    boot_clock::uptime().as_nanos() as i64
}

/// A shard's current period of leadership.
#[derive(Default)]
pub struct Tenure {
    cluster: AtomicU64,
    since_ns: AtomicI64,
}

impl Tenure {
    /// Begins a new period.
    pub fn begin(&self) {
        self.since_ns.store(boot_ns(), Relaxed);
    }

    /// The number that stands for the cluster in new cursors.
    pub fn cluster(&self) -> u64 {
        self.cluster.load(Relaxed)
    }

    /// Sets [`Tenure::cluster`].
    pub fn set_cluster(&self, cluster: u64) {
        self.cluster.store(cluster, Relaxed);
    }

    /// The current time, for the stream with this origin.
    pub fn now(&self, origin: ChangeCursor) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        Now {
            origin: origin.stream,
            boot: boot_clock::id(),
            leader_since_ns: self.since_ns.load(Relaxed),
            boot_ms: boot_ns() / NS_PER_MS,
            wall_ms: wall.unwrap_or_default().as_millis() as i64,
        }
    }
}

/// A reading of the leader's clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    origin: u64,
    boot: u64,
    leader_since_ns: i64,
    boot_ms: i64,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: i64,
}

/// An epoch, stored as JSON. `docs/FORMAT.md` explains the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// Its first batch. 0 stands for the batches from before the first epoch.
    #[serde(skip)]
    pub first: u64,
    origin: u64,
    tag: u64,
    boot: u64,
    leader_since_ns: i64,
    /// The stream clock at its first batch.
    pub start_ms: i64,
    boot_offset_ms: i64,
    /// The difference between the stream clock and the wall clock.
    pub wall_offset_ms: i64,
}

impl Epoch {
    /// The batches from before the first epoch. Their cursors have no tag.
    pub fn untagged(now: &Now) -> Self {
        Self {
            origin: now.origin,
            ..Self::default()
        }
    }

    /// Reads the id and the data of a row.
    pub fn of_row(row: &[Value]) -> Result<Self> {
        let [Value::Integer(id), Value::Text(json)] = row else {
            return Err(malformed());
        };
        Ok(Self {
            first: id.abs_diff(IDS.start),
            ..serde_json::from_str(json).map_err(|_| malformed())?
        })
    }

    /// The id of its row in the reserved table.
    pub fn id(&self) -> i64 {
        IDS.start + self.first.cast_signed()
    }

    /// Whether a batch that is stored now belongs to this epoch.
    pub fn continues(&self, now: &Now) -> bool {
        let by_wall_clock = now.wall_ms.saturating_add(self.wall_offset_ms);
        (self.origin, self.boot, self.leader_since_ns)
            == (now.origin, now.boot, now.leader_since_ns)
            && by_wall_clock.abs_diff(self.clock_ms(now, 0)) <= STEP_MAX_MS
    }

    /// The stream clock, if this is the newest epoch and the newest batch has the time `last_ms`.
    /// Where the elapsed time is unknown, it counts the least that can have passed.
    pub fn clock_ms(&self, now: &Now, last_ms: i64) -> i64 {
        let led_ms = if self.origin == now.origin {
            now.boot_ms - now.leader_since_ns / NS_PER_MS
        } else {
            // The database may have been restored a moment ago.
            0
        };
        let clock_ms = match self.first {
            0 => last_ms.saturating_add(led_ms).min(now.wall_ms),
            _ if self.boot == now.boot => now.boot_ms.saturating_add(self.boot_offset_ms),
            _ => (last_ms.saturating_add(self.wall_offset_ms)).saturating_add(led_ms),
        };
        clock_ms.max(self.start_ms)
    }

    /// The epoch after this one. Its arguments are those of [`Epoch::clock_ms`].
    #[must_use]
    pub fn successor(&self, first: u64, now: &Now, last_ms: i64) -> Self {
        let start_ms = self.clock_ms(now, last_ms);
        Self {
            first,
            origin: now.origin,
            // A machine that is resumed twice from one snapshot repeats the keys of the hasher.
            tag: RandomState::new().hash_one(SystemTime::now()),
            boot: now.boot,
            leader_since_ns: now.leader_since_ns,
            start_ms,
            boot_offset_ms: start_ms - now.boot_ms,
            wall_offset_ms: start_ms - now.wall_ms,
        }
    }
}

/// Derives the cursors of a stream from its epochs.
pub struct Cursors<'a> {
    queries: &'a dyn Queries,
    origin: ChangeCursor,
    /// The epoch that was found last, and the first batch after it.
    known: Option<(Option<Epoch>, u64)>,
}

impl<'a> Cursors<'a> {
    /// `origin` is the position before the stream's first batch.
    pub fn new(queries: &'a dyn Queries, origin: ChangeCursor) -> Self {
        Self {
            queries,
            origin,
            known: None,
        }
    }

    /// The cursor after a batch.
    pub fn at(&mut self, batch: u64) -> Result<ChangeCursor> {
        let stream = self.origin.stream ^ self.epoch(batch)?.map_or(0, |epoch| epoch.tag);
        Ok(ChangeCursor { stream, batch })
    }

    /// The cursor that a batch had when it was stored, before any restore.
    pub fn original(&mut self, batch: u64) -> Result<ChangeCursor> {
        let stream = (self.epoch(batch)?).map_or(self.origin.stream, |it| it.origin ^ it.tag);
        Ok(ChangeCursor { stream, batch })
    }

    fn epoch(&mut self, batch: u64) -> Result<Option<Epoch>> {
        if let Some((epoch, end)) = self.known
            && (epoch.map_or(0, |it| it.first)..end).contains(&batch)
        {
            return Ok(epoch);
        }
        // Parameters keep the statement cache from filling with variants.
        let id = Value::Integer(IDS.start.saturating_add_unsigned(batch).min(IDS.end - 1));
        let find = |condition: String| {
            let sql = format!(
                "SELECT id, data FROM {} WHERE {condition} LIMIT 1",
                super::TABLE
            );
            let rows = self.queries.rows_with(&sql, std::slice::from_ref(&id))?;
            rows.first().map(|row| Epoch::of_row(row)).transpose()
        };
        let epoch = find("id <= ? ORDER BY id DESC".into())?;
        let next = find(format!("id > ? AND id < {} ORDER BY id", IDS.end))?;
        self.known = Some((epoch, next.map_or(u64::MAX, |next| next.first)));
        Ok(epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const IN_2026_MS: i64 = 1_798_000_000_000;
    const IN_2036_MS: i64 = 2_100_000_000_000;

    /// A machine that has led since one hour after its boot.
    fn now(boot: u64, boot_hours: i64, wall_ms: i64) -> Now {
        Now {
            origin: 1,
            boot,
            leader_since_ns: HOUR_MS * NS_PER_MS,
            boot_ms: boot_hours * HOUR_MS,
            wall_ms,
        }
    }

    #[test]
    fn the_stream_clock_counts_only_measured_time() {
        for then_ms in [20_000, IN_2026_MS, IN_2036_MS] {
            let then = now(1, 2, then_ms);
            let epoch = Epoch::untagged(&then).successor(1, &then, then_ms);
            assert!(epoch.continues(&now(1, 3, then_ms + HOUR_MS + 100)));
            for wall_ms in [20_000, IN_2026_MS, IN_2036_MS] {
                let hours_since_start = |now: Now| {
                    assert!(!epoch.continues(&now));
                    let next = epoch.successor(9, &now, then_ms + HOUR_MS);
                    assert!(next.continues(&now) && next.tag != epoch.tag);
                    (next.start_ms - epoch.start_ms) / HOUR_MS
                };
                assert_eq!(hours_since_start(now(1, 7, wall_ms)), 5);
                // One hour up to the last batch, and six as the leader on another machine.
                let elsewhere = now(2, 7, wall_ms);
                assert_eq!(hours_since_start(elsewhere), 7);
                let restored = Now {
                    origin: 2,
                    ..elsewhere
                };
                assert_eq!(hours_since_start(restored), 1);
            }
        }
    }

    #[test]
    fn a_wrong_clock_does_not_age_untagged_batches() {
        let clock_ms = |now: Now, last_ms| Epoch::untagged(&now).clock_ms(&now, last_ms);
        assert_eq!(clock_ms(now(1, 1, IN_2036_MS), IN_2026_MS), IN_2026_MS);
        assert_eq!(clock_ms(now(1, 1, IN_2026_MS), IN_2036_MS), IN_2026_MS);
    }

    #[test]
    fn the_row_is_that_of_the_format() {
        let json = r#"{"origin":1,"tag":2,"boot":3,"leader_since_ns":4,"start_ms":5,"#.to_owned()
            + r#""boot_offset_ms":-6,"wall_offset_ms":7}"#;
        let id = -4_611_686_018_427_387_887;
        let epoch = Epoch::of_row(&[Value::Integer(id), Value::Text(json.clone())]).unwrap();
        assert_eq!((epoch.first, epoch.id()), (17, id));
        assert_eq!(serde_json::to_string(&epoch).unwrap(), json);
    }
}

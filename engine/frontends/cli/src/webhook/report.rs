//! The webhook's report, which is stored in the database with its position, so every node has it.

use ringlite_router::StreamProgress;
use serde::{Deserialize, Serialize};

/// Identifies a period of uninterrupted change capture in one database. It ends when the database
/// is restored, or capture is turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CapturePeriod {
    pub(super) database: [u64; 2],
    pub(super) nonce: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The period in which the delivered position was stored.
    #[serde(rename = "incarnation")]
    pub(super) period: Option<CapturePeriod>,
    pub(super) losses: Losses,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Losses {
    pub(super) count: u64,
    /// The cause of the last loss.
    pub(super) cause: Option<String>,
    /// Whether the last loss still causes a warning.
    pub(super) is_recent: bool,
    /// The batch at which the last gap ended, so that a second attempt does not count it again.
    pub(super) counted: Option<(CapturePeriod, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Loss {
    #[error("changes expired before they were delivered: raise PRAGMA change_retention")]
    Expired,
    #[error("change capture was off for a while")]
    CaptureOff,
    #[error("the receiver rejected a row as too large: raise its limit, and write the row again")]
    TooLarge,
    #[error("the receiver may have rows that the restored database lacks: reload its copy")]
    Restored,
    #[error("a table changed before this node had mirrored its rows: reload the receiver's copy")]
    NotMirrored,
}

impl CapturePeriod {
    pub(super) fn of(progress: &StreamProgress) -> Self {
        Self {
            database: progress.database,
            nonce: progress.nonce,
        }
    }
}

impl Report {
    pub(super) fn of(progress: &StreamProgress) -> Self {
        let stored = progress.report.as_deref().map(serde_json::from_str);
        stored.and_then(Result::ok).unwrap_or_default()
    }
}

/// Whether the stored position belongs to the current period, and not to a restored file.
/// `None` if the report names no period.
pub(super) fn is_position_current(progress: &StreamProgress) -> Option<bool> {
    (Report::of(progress).period).map(|stored| stored == CapturePeriod::of(progress))
}

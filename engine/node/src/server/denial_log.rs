//! Logs and counts denied requests.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_runtime::printable::shorten;
use ringlite_sql::users::Users;

/// An equal denial is not logged again for this long.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The reason may quote a name that the client has chosen.
const REASON_CHARACTERS_MAX: usize = 300;
/// The size of the tables that [`evict_if_full`] maintains.
const ENTRIES_MAX: usize = 1_024;

/// The denials of one executor.
pub struct DenialLog {
    /// Holds the counter of the whole node.
    users: Arc<Users>,
    logged_at: RefCell<HashMap<String, Instant>>,
}

impl DenialLog {
    pub(super) fn new(users: Arc<Users>) -> Self {
        Self {
            users,
            logged_at: RefCell::default(),
        }
    }

    /// Counts a denial, and logs it unless an equal one was logged recently.
    pub fn record(&self, who: &str, why: &str) {
        self.users.count_denial();
        let text = format!("{who} is refused: {}", shorten(why, REASON_CHARACTERS_MAX));
        let is_recent = |at: &Instant| at.elapsed() < LOG_INTERVAL;
        let mut logged_at = self.logged_at.borrow_mut();
        if logged_at.get(&text).is_some_and(is_recent) {
            return;
        }
        evict_if_full(&mut logged_at, is_recent);
        warn!("{text}");
        logged_at.insert(text, Instant::now());
    }
}

/// If the table is full, removes the entries that are not needed, or all if that is not enough.
pub(super) fn evict_if_full<K, V>(table: &mut HashMap<K, V>, is_needed: impl Fn(&V) -> bool) {
    if table.len() >= ENTRIES_MAX {
        table.retain(|_, value| is_needed(value));
    }
    if table.len() >= ENTRIES_MAX {
        table.clear();
    }
}

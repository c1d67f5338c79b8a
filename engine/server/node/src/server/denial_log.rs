//! Logs and counts denied requests.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

use ringlite_os::logging::RepeatLimit;
use ringlite_os::printable::shorten;
use ringlite_users::Users;

/// The reason may quote a name that the client has chosen.
const REASON_CHARACTERS_MAX: usize = 300;

/// The denials of one executor.
pub struct DenialLog {
    /// Holds the counter of the whole node.
    users: Arc<Users>,
    logged: RefCell<RepeatLimit<String>>,
}

impl DenialLog {
    pub(super) fn new(users: Arc<Users>) -> Self {
        Self {
            users,
            logged: RefCell::new(RepeatLimit::new(1)),
        }
    }

    /// Counts a denial, and logs it unless an equal one was logged in the last minute.
    pub fn record(&self, who: &str, why: &str) {
        self.users.count_denial();
        let text = format!("{who} is refused: {}", shorten(why, REASON_CHARACTERS_MAX));
        let is_admitted = self.logged.borrow_mut().admit(text.clone(), Instant::now());
        if is_admitted.is_some() {
            warn!("{text}");
        }
    }
}

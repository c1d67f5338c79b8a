//! The memory of password checks. One takes most of the account at the smallest setting.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use ringlite_os::lock;

use super::{Admitted, Charge, Consumer, has_room_for, large_budget_bytes, limit_bytes};
use crate::turns::Turn;

/// How long a check waits for large requests. Those of a slow client may never end.
const REQUESTS_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long it then waits for statements with large values.
const STATEMENTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long it then waits for idle sessions to give up their memory.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

static RUNNING: Mutex<()> = Mutex::new(());

/// The memory of one password check. While it exists, other large work waits.
pub struct PasswordMemory {
    _charge: Charge,
    _precedence: Option<(Admitted, Turn)>,
    _running: Option<MutexGuard<'static, ()>>,
}

impl PasswordMemory {
    /// Blocks until there is room, but never fails. With a memory setting, one runs at a time.
    pub fn reserve(bytes: usize) -> Self {
        let running = limit_bytes().map(|_| lock(&RUNNING));
        // Requests and SQLite's heap may still grow to the size of the whole account.
        let is_tight = limit_bytes().is_some_and(|limit| bytes > limit / 8);
        let precedence = is_tight.then(Self::await_large_work);
        let charge = Charge::new(Consumer::Passwords, bytes);
        let passing_bytes = || Consumer::Sqlite.bytes() + Consumer::Requests.bytes();
        wait_until(ROOM_WAIT_MAX, || {
            has_room_for(0) || passing_bytes() <= bytes / 8
        });
        super::due_trim().inspect(|trim| trim());
        Self {
            _charge: charge,
            _precedence: precedence,
            _running: running,
        }
    }

    /// The requests come first, since their statements may need turns in order to end.
    fn await_large_work() -> (Admitted, Turn) {
        let admitted = Admitted::enqueue(large_budget_bytes());
        if !wait_until(REQUESTS_WAIT_MAX, || admitted.enter(false)) {
            admitted.enter(true);
        }
        let turn = Turn::enqueue();
        wait_until(STATEMENTS_WAIT_MAX, || turn.has_come());
        (admitted, turn)
    }
}

/// Returns false if the time ends first.
fn wait_until(time: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() >= time {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

//! The idle connections of this process, so that a new session needs no handshake.

use std::sync::{Arc, Mutex, MutexGuard};

use ringlite_types::SessionOptions;

use super::socket::Socket;
use super::target::Target;

const IDLE_MAX: usize = 32;
const LOCK_ATTEMPTS_MAX: usize = 100;

struct Idle {
    target: Arc<Target>,
    options: SessionOptions,
    socket: Socket,
}

/// Oldest first.
static IDLE: Mutex<Vec<Idle>> = Mutex::new(Vec::new());

/// It never blocks: in the child of a fork, the thread that holds the lock no longer exists.
fn lock() -> Option<MutexGuard<'static, Vec<Idle>>> {
    let attempt = |_| {
        IDLE.try_lock()
            .inspect_err(|_| std::thread::yield_now())
            .ok()
    };
    (0..LOCK_ATTEMPTS_MAX).find_map(attempt)
}

pub(super) fn take(target: &Target, options: SessionOptions) -> Option<Socket> {
    loop {
        let mut all = lock()?;
        let fits = |idle: &Idle| *idle.target == *target && idle.options == options;
        let place = all.iter().rposition(fits)?;
        let Idle { socket, .. } = all.remove(place);
        drop(all);
        if !socket.is_inherited() && socket.connection.client.is_connected() {
            return Some(socket);
        }
    }
}

pub(super) fn keep(target: &Arc<Target>, options: SessionOptions, socket: Socket) {
    let Some(mut all) = lock() else {
        return;
    };
    if all.len() == IDLE_MAX {
        all.remove(0);
    }
    let target = Arc::clone(target);
    all.push(Idle {
        target,
        options,
        socket,
    });
}

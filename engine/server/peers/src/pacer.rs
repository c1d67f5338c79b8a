//! Limits the bulk data in a socket to what the link carries in a few milliseconds, because no
//! message can overtake data that the kernel already has.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::{Duration, Instant};

use ringlite_runtime::executor::unacknowledged_bytes;

const LIMIT_BYTES_MIN: usize = 4 << 10;
const LIMIT_BYTES_INITIAL: usize = 32 << 10;
const LIMIT_BYTES_MAX: usize = 4 << 20;
/// A limit that was not reached for this long no longer describes the link.
const LIMIT_EXPIRES_AFTER: Duration = Duration::from_secs(1);
/// How long unsent data may wait in the socket.
const SOCKET_DELAY: Duration = Duration::from_millis(20);
/// The queueing delay that background data may cause in the network.
const NETWORK_DELAY: Duration = Duration::from_millis(5);
const POLL_PAUSE_MIN: Duration = Duration::from_millis(1);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(50);
/// LZ4 halves pages at several hundred MB/s. On faster links it would cost more than it saves.
const SLOW_BYTES_PER_SECOND: u64 = 50_000_000;

/// The kernel's view of the sending side of a TCP connection.
#[derive(Clone, Copy, Default)]
pub struct SocketState {
    unsent_bytes: usize,
    /// Including the unsent bytes.
    unacknowledged_bytes: usize,
    /// Since the connection began.
    acknowledged_bytes: u64,
    round_trip_min: Duration,
    /// Zero while unknown.
    bytes_per_second: u64,
}

impl SocketState {
    /// Fields that the kernel does not report are zero, which disables pacing and compression.
    pub fn of(socket: BorrowedFd<'_>) -> io::Result<Self> {
        // SAFETY: the structure consists of integers.
        let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
        let mut bytes = size_of_val(&info) as libc::socklen_t;
        let (file, into) = (socket.as_raw_fd(), (&raw mut info).cast());
        // SAFETY: the kernel writes at most `bytes` bytes, which is the size of `info`.
        if unsafe { libc::getsockopt(file, libc::SOL_TCP, libc::TCP_INFO, into, &raw mut bytes) }
            < 0
        {
            return Err(io::Error::last_os_error());
        }
        Ok(Self {
            unsent_bytes: info.tcpi_notsent_bytes as usize,
            // The counters of `info` cannot provide this: they include locally dropped packets.
            unacknowledged_bytes: unacknowledged_bytes(socket)?,
            acknowledged_bytes: info.tcpi_bytes_acked,
            round_trip_min: Duration::from_micros(info.tcpi_min_rtt.into()),
            bytes_per_second: info.tcpi_delivery_rate,
        })
    }

    /// Whether compression saves time on this connection.
    pub fn is_slow(&self) -> bool {
        (1..SLOW_BYTES_PER_SECOND).contains(&self.bytes_per_second)
    }
}

/// Adapts the limit of one connection to the time that a full socket takes to drain.
pub(super) struct Pacer {
    limit_bytes: usize,
    /// The socket's count at the last allowance.
    acknowledged_bytes: u64,
    is_full: bool,
    /// When the limit was last reached.
    filled_at: Instant,
    /// How long after that the socket was last seen full. Unlike the time until it is seen drained,
    /// this does not include stalls of the event loop.
    drain_time: Duration,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limit_bytes: LIMIT_BYTES_INITIAL,
            acknowledged_bytes: 0,
            is_full: false,
            filled_at: now,
            drain_time: Duration::ZERO,
        }
    }

    /// How many bytes may be written now.
    ///
    /// Normally only unsent data counts, so that TCP competes for the link as usual. In the
    /// background, data in flight counts too, which keeps the queues of the network short.
    pub(super) fn allowance(
        &mut self,
        socket: &SocketState,
        is_background: bool,
        now: Instant,
    ) -> usize {
        let (backlog, target) = if is_background {
            (
                socket.unacknowledged_bytes,
                2 * socket.round_trip_min + NETWORK_DELAY,
            )
        } else {
            (socket.unsent_bytes, SOCKET_DELAY)
        };
        if self.is_full {
            if backlog > self.limit_bytes / 4 {
                self.drain_time = now - self.filled_at;
                return 0;
            }
            self.is_full = false;
            let delivered = socket
                .acknowledged_bytes
                .saturating_sub(self.acknowledged_bytes);
            self.adapt(target, delivered as usize);
        } else if now - self.filled_at > LIMIT_EXPIRES_AFTER {
            self.limit_bytes = self.limit_bytes.min(LIMIT_BYTES_INITIAL);
        }
        self.acknowledged_bytes = socket.acknowledged_bytes;
        let allowance = self.limit_bytes.saturating_sub(backlog);
        if allowance == 0 {
            self.filled(now);
        }
        allowance
    }

    /// Records that the allowance was used up.
    pub(super) fn filled(&mut self, now: Instant) {
        self.is_full = true;
        self.filled_at = now;
        self.drain_time = Duration::ZERO;
    }

    /// How long to wait after an allowance of zero.
    pub(super) fn pause(&self) -> Duration {
        (self.drain_time / 8).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX)
    }

    fn adapt(&mut self, target: Duration, delivered_bytes: usize) {
        // Data also leaves quickly into a congestion window that is too large for the link.
        let is_delivered = delivered_bytes >= self.limit_bytes / 2;
        let limit_bytes = if self.drain_time < target / 2 && is_delivered {
            self.limit_bytes * 2
        } else if self.drain_time > target {
            (self.limit_bytes as f64 * target.div_duration_f64(self.drain_time)) as usize
        } else {
            self.limit_bytes
        };
        self.limit_bytes = limit_bytes.clamp(LIMIT_BYTES_MIN, LIMIT_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturates a link for 3 s, polling it every `pause_ms`. Returns the bytes carried in the last
    /// second, and the largest backlog in it.
    fn saturate(pacer: &mut Pacer, bytes_per_ms: usize, pause_ms: usize) -> (usize, usize) {
        let start = pacer.filled_at;
        let mut socket = SocketState::default();
        let (mut carried, mut backlog) = (0, 0);
        for ms in (0..3_000).step_by(pause_ms) {
            let now = start + Duration::from_millis(ms);
            let allowance = pacer.allowance(&socket, false, now);
            if allowance > 0 {
                socket.unsent_bytes += allowance;
                pacer.filled(now);
            }
            let drained = socket.unsent_bytes.min(bytes_per_ms * pause_ms);
            if ms >= 2_000 {
                carried += drained;
                backlog = backlog.max(socket.unsent_bytes);
            }
            socket.unsent_bytes -= drained;
            socket.acknowledged_bytes += drained as u64;
        }
        (carried, backlog)
    }

    #[test]
    fn the_link_stays_busy_and_the_backlog_short_as_its_speed_changes() {
        let mut pacer = Pacer::new(Instant::now());
        for bytes_per_ms in [125, 125_000, 12_500, 1_250, 125] {
            let (carried, backlog) = saturate(&mut pacer, bytes_per_ms, 1);
            assert_eq!(carried, bytes_per_ms * 1_000);
            assert!(backlog <= bytes_per_ms * 40, "{backlog} at {bytes_per_ms}");
        }
    }

    #[test]
    fn the_limit_does_not_grow_without_acknowledgements() {
        let now = Instant::now();
        let mut pacer = Pacer::new(now);
        for _ in 0..3 {
            let allowance = pacer.allowance(&SocketState::default(), false, now);
            assert_eq!(allowance, LIMIT_BYTES_INITIAL);
            pacer.filled(now);
        }
    }

    #[test]
    fn a_slow_event_loop_is_not_mistaken_for_a_slow_link() {
        let (carried, _) = saturate(&mut Pacer::new(Instant::now()), 12_500, 50);
        assert!(carried > 10_000_000, "{carried}");
    }
}

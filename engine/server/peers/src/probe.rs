//! Finds out whether a link is *fast*: whether it carries patches sooner than their deltas could be
//! made. Small messages cannot show that, so the sender adds *probes*, frames of padding whose
//! arrival the receiver times.
//!
//! A test sends probes of growing sizes, and ends at the first that is too slow. So a slow link
//! wastes few bytes, and a traffic shaper's burst of less than the last probe does not pass for
//! speed.

use std::time::{Duration, Instant};

use ringlite_raft::{FRAME_HEADER_BYTES, FRAME_VERSION};

/// 500 Mbit/s.
const FAST_BYTES_PER_MICROSECOND: usize = 62;
/// The time that a probe may take in addition.
const SLACK: Duration = Duration::from_micros(500);

/// The sizes of the probes of a test.
const TEST: [usize; 4] = [4 << 10, 16 << 10, 64 << 10, 256 << 10];
/// The probe that checks whether a link is still fast. If it fails, a test decides.
const CHECK_BYTES: usize = 64 << 10;
/// After a test or a check, a link carries this many times their bytes before the next one.
const CARRIED_PER_PROBED: usize = 32;
/// The bytes of appends before the first test.
const FIRST_CARRIED_BYTES: usize = 64 << 10;

const TYPE_AT: usize = 10;
const PROBE: u8 = 34;

/// A byte that the receiver of a link sends back. Each also acknowledges the keepalives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Alive = 0,
    InTime = 1,
    TooSlow = 2,
    /// Sent in place of all others by a node whose links are metered.
    Metered = 3,
}

impl Reply {
    pub(super) fn of(byte: u8) -> Self {
        let mut all = [Self::InTime, Self::TooSlow, Self::Metered].into_iter();
        all.find(|it| *it as u8 == byte).unwrap_or(Self::Alive)
    }
}

pub(super) fn is_probe(header: &[u8; FRAME_HEADER_BYTES]) -> bool {
    header[TYPE_AT] == PROBE
}

/// A probe with this many bytes of padding.
pub(super) fn encode(bytes: usize) -> Vec<u8> {
    let mut frame = Vec::from((bytes as u32).to_le_bytes());
    frame.extend([0; 4]);
    frame.extend(FRAME_VERSION.to_le_bytes());
    frame.push(PROBE);
    frame.resize(FRAME_HEADER_BYTES + bytes, 0);
    frame
}

/// The receiver's timing of a probe. It measures between moments at which no data was available, so
/// a stall of this node does not count against the link.
#[derive(Default)]
pub(super) struct Timing(Option<(Instant, Instant)>);

impl Timing {
    /// Records that the rest of a probe has not arrived yet.
    pub(super) fn waits(&mut self, now: Instant) {
        self.0.get_or_insert((now, now)).1 = now;
    }

    /// The verdict on a probe that is complete.
    pub(super) fn end(&mut self, bytes: usize) -> Reply {
        let allowed = SLACK + Duration::from_micros((bytes / FAST_BYTES_PER_MICROSECOND) as u64);
        match self.0.take() {
            Some((first, last)) if last - first > allowed => Reply::TooSlow,
            _ => Reply::InTime,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The next probe is due after this many bytes of appends.
    Waiting(usize),
    Checking,
    /// The probe at this place of [`TEST`] has been sent.
    Testing(usize),
}

/// The sender's knowledge of one link, which outlasts its connections.
pub(super) struct Prober {
    /// A link to this machine is fast without any probe.
    is_loopback: bool,
    is_metered: bool,
    is_fast: Option<bool>,
    /// `None` if the connection gets no probes.
    stage: Option<Stage>,
}

impl Prober {
    pub(super) fn new(address: &str) -> Self {
        let is_loopback = match address.parse::<std::net::SocketAddr>() {
            Ok(address) => address.ip().is_loopback(),
            Err(_) => address.starts_with("localhost:"),
        };
        Self {
            is_loopback,
            is_metered: false,
            is_fast: is_loopback.then_some(true),
            stage: None,
        }
    }

    /// `None` before its first test has ended. A metered link is never fast.
    pub(super) fn is_fast(&self) -> Option<bool> {
        self.is_metered.then_some(false).or(self.is_fast)
    }

    /// Starts a new connection, whose peer may have other settings than before.
    pub(super) fn connected(&mut self, allows_probes: bool) {
        self.is_metered = false;
        let probes = allows_probes && !self.is_loopback;
        self.stage = probes.then_some(Stage::Waiting(FIRST_CARRIED_BYTES));
    }

    /// Counts bytes of appends, as they are sent. Returns the size of a probe that is due now.
    pub(super) fn carried(&mut self, bytes: usize) -> Option<usize> {
        let Some(Stage::Waiting(due)) = self.stage else {
            return None;
        };
        self.enter(match (due.checked_sub(bytes), self.is_fast) {
            (Some(due), _) => Stage::Waiting(due),
            (None, Some(true)) => Stage::Checking,
            (None, _) => Stage::Testing(0),
        })
    }

    /// Handles a reply. Returns the size of a probe that is to be sent now.
    pub(super) fn replied(&mut self, reply: Reply) -> Option<usize> {
        if reply == Reply::Metered {
            (self.is_metered, self.stage) = (true, None);
        }
        let after = |probed: usize| Stage::Waiting(CARRIED_PER_PROBED * probed);
        let next = match (self.stage?, reply) {
            (Stage::Waiting(_), _) | (_, Reply::Alive | Reply::Metered) => return None,
            (Stage::Checking, Reply::InTime) => after(CHECK_BYTES),
            (Stage::Checking, Reply::TooSlow) => Stage::Testing(0),
            (Stage::Testing(at), Reply::InTime) if at + 1 < TEST.len() => Stage::Testing(at + 1),
            (Stage::Testing(_), Reply::InTime) => {
                self.is_fast = Some(true);
                after(CHECK_BYTES)
            }
            (Stage::Testing(at), Reply::TooSlow) => {
                self.is_fast = Some(false);
                after(TEST[..=at].iter().sum())
            }
        };
        self.enter(next)
    }

    fn enter(&mut self, stage: Stage) -> Option<usize> {
        self.stage = Some(stage);
        match stage {
            Stage::Waiting(_) => None,
            Stage::Checking => Some(CHECK_BYTES),
            Stage::Testing(at) => Some(TEST[at]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Carries 8 MB of appends over a link of this speed, which lets 20 KB pass at once. Returns
    /// the bytes of the probes.
    fn carry(prober: &mut Prober, mbit: usize) -> usize {
        let (mut probed, start) = (0, Instant::now());
        for _ in 0..8_000 {
            let mut probe = prober.carried(1_000);
            while let Some(bytes) = probe {
                let time = Duration::from_micros((bytes.saturating_sub(20_000) * 8 / mbit) as u64);
                let mut timing = Timing::default();
                timing.waits(start);
                timing.waits(start + time);
                probed += bytes;
                probe = prober.replied(timing.end(bytes));
            }
        }
        probed
    }

    fn connected(address: &str) -> Prober {
        let mut prober = Prober::new(address);
        prober.connected(true);
        prober
    }

    #[test]
    fn the_verdict_follows_the_speed_and_costs_a_small_part_of_the_traffic() {
        let mut prober = connected("10.0.0.2:9001");
        assert_eq!(prober.is_fast(), None);
        for mbit in [100, 1_000, 10, 1, 10_000, 200] {
            let probed = carry(&mut prober, mbit);
            assert_eq!(prober.is_fast(), Some(mbit > 500), "{mbit} Mbit/s");
            assert!(probed < 700_000, "{probed} bytes at {mbit} Mbit/s");
        }
    }

    #[test]
    fn one_slow_check_does_not_end_a_fast_link() {
        let mut prober = connected("10.0.0.2:9001");
        carry(&mut prober, 1_000);
        assert_eq!(prober.carried(usize::MAX), Some(CHECK_BYTES));
        assert_eq!(prober.replied(Reply::TooSlow), Some(TEST[0]));
        assert_eq!(prober.is_fast(), Some(true));
    }

    #[test]
    fn loopback_and_metered_links_get_no_probes() {
        for address in ["127.0.0.1:9001", "[::1]:9001", "localhost:9001"] {
            let mut prober = connected(address);
            assert_eq!((carry(&mut prober, 1), prober.is_fast()), (0, Some(true)));
        }
        for address in ["127.0.0.1:9001", "10.0.0.2:9001"] {
            let mut prober = connected(address);
            prober.replied(Reply::of(3));
            let probed = carry(&mut prober, 10_000);
            assert_eq!((probed, prober.is_fast()), (0, Some(false)));
        }
    }

    /// If this fails, the format has changed.
    #[test]
    fn golden_bytes() {
        let frame = [2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 34, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(encode(2), frame);
    }
}

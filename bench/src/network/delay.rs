//! Delays the packets between nodes in a thread, because many kernels are built without netem.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rustix::event::{PollFd, PollFlags, Timespec};

/// As large as the packets on loopback, which keeps the relay's CPU time low.
pub(super) const MTU: usize = 65_000;
/// The offset of the last byte of the destination in an IPv4 header. It is the node's id.
const DESTINATION: usize = 19;
/// The thread notices within this time that it should end.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Creates a TUN device in the current namespace. It lasts as long as the file.
pub(super) fn create_device(name: &str) -> Result<File> {
    let mut options = File::options();
    options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK);
    let file = options
        .open("/dev/net/tun")
        .context("cannot open /dev/net/tun")?;
    // SAFETY: All fields of `ifreq` are integers or raw pointers.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } < 0 {
        return Err(io::Error::last_os_error()).context("cannot create a TUN device");
    }
    Ok(file)
}

/// Dropping it ends its thread.
pub(super) struct Relay {
    _alive: Arc<()>,
}

impl Relay {
    /// `devices` are those of the nodes 1, 2 and so on.
    pub(super) fn start(devices: Vec<File>, delay: Duration) -> Self {
        let alive = Arc::new(());
        let owner = Arc::downgrade(&alive);
        std::thread::spawn(move || relay(&devices, delay, &owner));
        Self { _alive: alive }
    }
}

fn relay(devices: &[File], delay: Duration, owner: &Weak<()>) {
    // At a normal priority, busy nodes would lengthen the delay.
    // SAFETY: The call only reads `sched_param`, whose fields are integers.
    let changed = unsafe {
        let mut priority: libc::sched_param = std::mem::zeroed();
        priority.sched_priority = 1;
        libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const priority)
    };
    if changed < 0 {
        let error = io::Error::last_os_error();
        eprintln!("the delay will vary with the load, without a real-time priority: {error}");
    }
    let (mut in_flight, mut buffer) = (VecDeque::<(Instant, Vec<u8>)>::new(), vec![0; MTU]);
    let mut polled = Vec::from_iter(devices.iter().map(|file| PollFd::new(file, PollFlags::IN)));
    while owner.strong_count() > 0 {
        let until = |(due, _): &(Instant, _)| due.saturating_duration_since(Instant::now());
        let wait = Timespec::try_from(in_flight.front().map_or(WAIT_MAX, until));
        // After an error, the reads below find nothing.
        let _ = rustix::event::poll(&mut polled, wait.ok().as_ref());
        for mut device in devices {
            while let Ok(bytes) = device.read(&mut buffer) {
                in_flight.push_back((Instant::now() + delay, buffer[..bytes].to_vec()));
            }
        }
        while let Some((_, packet)) = in_flight.pop_front_if(|(due, _)| *due <= Instant::now()) {
            let is_ipv4 = packet.first().is_some_and(|byte| byte >> 4 == 4);
            let node = packet.get(DESTINATION).filter(|_| is_ipv4);
            let index = node.and_then(|id| usize::from(*id).checked_sub(1));
            if let Some(mut device) = index.and_then(|index| devices.get(index)) {
                // A network may drop packets.
                let _ = device.write(&packet);
            }
        }
    }
}

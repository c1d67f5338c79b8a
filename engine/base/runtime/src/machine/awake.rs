//! Keeps the CPU out of deep idle states while a node has work.
//!
//! A commit is a chain of short steps with waits between them. In a virtual machine, an idle core
//! is returned to the host, and waking it takes longer than the steps. The kernel's CPU latency QoS
//! (`Documentation/power/pm_qos_interface.rst`) makes idle cores poll instead, which delays no
//! thread or interrupt.

use std::cell::{Cell, RefCell};
use std::fs::{File, OpenOptions};
use std::io::Write;

const DEVICE: &str = "/dev/cpu_dma_latency";
const DRIVER: &str = "/sys/devices/system/cpu/cpuidle/current_driver";
/// The maximum wake-up latency of a core, in microseconds.
const LATENCY_MAX: i32 = 0;
/// The value that withdraws the request (`PM_QOS_DEFAULT_VALUE`).
const NO_REQUEST: i32 = -1;

/// Opens the device for latency requests. Logs the reason and returns `None` if that fails.
pub fn device() -> Option<File> {
    let device = OpenOptions::new().write(true).open(DEVICE);
    if let Err(error) = &device {
        info!(
            "cores sleep between the steps of a commit, which increases latency: cannot open \
             {DEVICE} for writing: {error}"
        );
    }
    device.ok()
}

/// Whether requests have any effect. Without a cpuidle driver, the kernel accepts them but still
/// lets cores sleep.
pub fn is_effective() -> bool {
    std::fs::read_to_string(DRIVER).is_ok_and(|driver| driver.trim() != "none")
}

/// A latency request that is active while the node has work.
#[derive(Debug)]
pub struct Awake {
    device: RefCell<Option<File>>,
    is_held: Cell<bool>,
}

impl Awake {
    /// Uses a file from [`device`]. Without one, all methods do nothing.
    pub fn new(device: Option<File>) -> Self {
        Self {
            device: RefCell::new(device),
            is_held: Cell::new(false),
        }
    }

    /// Keeps cores awake. If the request was not active, this costs a system call, which wakes the
    /// other cores.
    pub fn hold(&self) {
        if !self.is_held.replace(true) {
            self.request_latency(LATENCY_MAX);
        }
    }

    /// Lets cores sleep until the next [`hold`](Self::hold).
    pub fn release(&self) {
        if self.is_held.replace(false) {
            self.request_latency(NO_REQUEST);
        }
    }

    /// Withdraws the request permanently.
    pub fn end(&self) {
        drop(self.device.take());
    }

    #[expect(
        clippy::host_endian_bytes,
        reason = "the kernel takes an int in native byte order"
    )]
    fn request_latency(&self, latency: i32) {
        if let Some(device) = &mut *self.device.borrow_mut()
            && let Err(error) = device.write_all(&latency.to_ne_bytes())
        {
            warn!("{DEVICE} rejected the latency request: {error}");
        }
    }
}

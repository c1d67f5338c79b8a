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
/// The longest time in us that waking a core may take.
const LATENCY_MAX: i32 = 0;
/// The value that asks for nothing (`PM_QOS_DEFAULT_VALUE`).
const NO_REQUEST: i32 = -1;

/// Opens the device that takes such a request. `None` if this process may not make any, which is
/// said in the log.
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

/// Whether the kernel does what it is asked for: without a driver for idle cores it takes requests,
/// and lets cores sleep all the same.
pub fn is_heeded() -> bool {
    std::fs::read_to_string(DRIVER).is_ok_and(|driver| driver.trim() != "none")
}

/// A request that is made while there is work.
#[derive(Debug)]
pub struct Awake {
    device: RefCell<Option<File>>,
    is_held: Cell<bool>,
}

impl Awake {
    /// Asks by `device`, which [`device`] has opened. Without one it asks for nothing.
    pub fn new(device: Option<File>) -> Self {
        Self {
            device: RefCell::new(device),
            is_held: Cell::new(false),
        }
    }

    /// Keeps cores awake, because there is work. If there was none before, this costs a system
    /// call, which wakes the other cores.
    pub(crate) fn hold(&self) {
        if !self.is_held.replace(true) {
            self.ask(LATENCY_MAX);
        }
    }

    /// Lets cores sleep, because there is no work any more.
    pub fn release(&self) {
        if self.is_held.replace(false) {
            self.ask(NO_REQUEST);
        }
    }

    /// Lets cores sleep for good.
    pub fn end(&self) {
        drop(self.device.take());
    }

    #[expect(
        clippy::host_endian_bytes,
        reason = "the kernel takes an int as this machine has it"
    )]
    fn ask(&self, latency: i32) {
        if let Some(device) = &mut *self.device.borrow_mut()
            && let Err(error) = device.write_all(&latency.to_ne_bytes())
        {
            warn!("{DEVICE} rejected the latency request: {error}");
        }
    }
}

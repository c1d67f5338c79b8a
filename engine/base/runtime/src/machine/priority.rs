//! The scheduling priority of a node's threads.
//!
//! A commit passes through several threads, and each waits for a whole time slice if a process of
//! equal priority has its core. So `ringlite serve` lowers the nice value of all its threads where
//! it may. The kernel derives their IO priority from that too. An embedded node's threads have the
//! priority of the thread that starts it.

use rustix::process::{getpriority_process, setpriority_process};

/// The nice value of a raised process. Its threads get nine times the share of a normal one.
const RAISED_NICE: i32 = -10;
/// The time slice of background work. Since Linux 6.12, a waking thread with a shorter one, such as
/// an event loop, preempts it.
const BACKGROUND_SLICE_NS: u64 = 20_000_000;

/// Raises the priority of this thread, and of the threads that it starts later, as far as that is
/// permitted. A nice value other than 0 is the operator's choice, and is kept. Returns the new one.
pub fn raise() -> i32 {
    match own_nice() {
        // RLIMIT_NICE may allow only a part of the way.
        0 => (RAISED_NICE..0)
            .find(|nice| setpriority_process(None, *nice).is_ok())
            .unwrap_or(0),
        chosen => chosen,
    }
}

/// The nice value that [`raise`] would reach. It changes nothing.
pub fn attainable() -> i32 {
    let probe = std::thread::spawn(raise).join();
    probe.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// On Linux, each thread has its own nice value.
fn own_nice() -> i32 {
    getpriority_process(None).unwrap_or(0)
}

/// Makes this thread yield to the rest of the node. It gets no less CPU time than an ordinary
/// process, so that it keeps up on a busy machine. Whatever the kernel denies stays as it is.
pub fn lower_for_background() {
    let nice = own_nice().max(0);
    let _ = setpriority_process(None, nice);
    // SAFETY: the struct has only integers. The kernel reads it only during the call, and the id 0
    // means this thread.
    unsafe {
        if libc::syscall(libc::SYS_sched_getscheduler, 0) != libc::SCHED_OTHER.into() {
            return;
        }
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        attributes.size = size_of_val(&attributes) as u32;
        // A thread with this policy preempts no other when it wakes up.
        attributes.sched_policy = libc::SCHED_BATCH.cast_unsigned();
        (attributes.sched_nice, attributes.sched_runtime) = (nice, BACKGROUND_SLICE_NS);
        libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
    }
}

/// Lets this thread run only while its core is otherwise idle. Without privileges that is final.
///
/// # Errors
/// The kernel denies it.
pub fn make_idle() -> std::io::Result<()> {
    // SAFETY: the struct has only integers, and this policy requires a priority of 0. The kernel
    // reads it only during the call, and the id 0 means this thread.
    let result = unsafe {
        let parameters: libc::sched_param = std::mem::zeroed();
        libc::syscall(
            libc::SYS_sched_setscheduler,
            0,
            libc::SCHED_IDLE,
            &raw const parameters,
        )
    };
    match result {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nice_value_is_raised_only_from_zero_and_if_that_is_permitted() {
        let before = own_nice();
        let check = move || {
            if setpriority_process(None, RAISED_NICE).is_ok() {
                setpriority_process(None, 0).unwrap();
                assert_eq!((attainable(), own_nice()), (RAISED_NICE, 0));
                assert_eq!((raise(), own_nice()), (RAISED_NICE, RAISED_NICE));
                lower_for_background();
                assert_eq!(own_nice(), 0);
            }
            setpriority_process(None, before.max(1)).unwrap();
            lower_for_background();
            assert_eq!(raise(), before.max(1));
        };
        std::thread::spawn(check).join().unwrap();
        assert_eq!(own_nice(), before);
    }
}

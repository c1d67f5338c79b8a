//! Whether a caller blocks its thread, or awaits.

/// Whether the thread that polls a call may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It may: the future is run by `block_on`.
    Blocking,
    /// It belongs to an async runtime.
    Async,
}

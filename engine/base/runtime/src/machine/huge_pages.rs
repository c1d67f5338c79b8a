//! Keeps transparent huge pages out of this process.

/// With the kernel's setting `always`, each partly used region of a heap or a stack would take
/// 2 MiB, and some commits would wait while the kernel clears one. Only a process that Ringlite
/// owns may call this.
pub fn opt_out() {
    // A sandbox may forbid the call, which only costs memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

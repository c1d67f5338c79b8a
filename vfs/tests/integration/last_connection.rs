//! A connection with an extension outlives all other handles of its VFS.

use std::alloc::{GlobalAlloc, Layout, System};

use ringlite_vfs::{Extension, PageSize, Vfs, VfsOptions, create_database_file, first_page};

/// Overwrites freed memory, so that a use after free crashes.
struct Poisoning;

// SAFETY: `System` does the allocation, and memory is overwritten only when its owner frees it.
unsafe impl GlobalAlloc for Poisoning {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is that of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller passes an allocation of this layout that it no longer uses.
        unsafe {
            memory.write_bytes(0xde, layout.size());
            System.dealloc(std::hint::black_box(memory), layout);
        }
    }
}

#[global_allocator]
static ALLOCATOR: Poisoning = Poisoning;

/// Any function that ignores its arguments and returns 0 is a valid entry point.
fn empty_extension() -> Extension {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    let mut paths = maps.split_whitespace();
    Extension {
        path: paths.find(|path| path.contains("/libc.so")).unwrap().into(),
        entry_point: Some("sched_yield".into()),
    }
}

#[test]
fn the_last_connection_unloads_its_extensions() {
    // The second VFS reuses the structure of the first.
    for _ in 0..2 {
        let directory = tempfile::tempdir().unwrap();
        let vfs = Vfs::register(VfsOptions {
            extensions: vec![empty_extension()],
            ..VfsOptions::new(directory.path(), directory.path())
        })
        .unwrap();
        create_database_file(directory.path(), "app", &first_page(PageSize::DEFAULT)).unwrap();
        let connection = vfs.open("app").unwrap().connect().unwrap();
        drop(vfs);
        connection.close().unwrap();
    }
}

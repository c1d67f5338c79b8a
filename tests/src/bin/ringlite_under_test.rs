//! The `ringlite` command as the tests run it: the same code and the same allocator, built with
//! the tests.

#[path = "../../../engine/src/allocator.rs"]
mod allocator;

fn main() -> std::process::ExitCode {
    ringlite::cli::main_with_allocator(allocator::return_memory_promptly)
}

//! The `ringlite` command.

mod allocator;

fn main() -> std::process::ExitCode {
    ringlite::cli::main_with_allocator(allocator::return_memory_promptly)
}

//! The `leat` command.

use std::process::ExitCode;

/// A busy server frees the memory of hundreds of requests at once. With the allocator of glibc, that takes a quarter of its time.
/// mimalloc is about as fast, but keeps freed memory for each thread: ten times as much as is in use, under bulk loads on a folder.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    leat::commands::main()
}

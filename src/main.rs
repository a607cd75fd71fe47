//! The `leat` command.

use std::process::ExitCode;

/// A busy server frees the memory of hundreds of requests at once. With the allocator of glibc, that takes a quarter of its time.
/// mimalloc is a little faster than jemalloc, but keeps freed memory for each thread, and so needs ten times as much under bulk loads.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    leat::commands::main()
}

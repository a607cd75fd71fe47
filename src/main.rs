//! The `leat` program: chooses the memory allocator, and calls `cli::main`.
//!
//! jemalloc finds its settings by the name of a symbol, so a wrong name still compiles, but lets the process use far more
//! memory than its budget.

use std::process::ExitCode;

/// A busy server frees the memory of hundreds of requests at once. With the allocator of glibc, that takes a quarter of its time.
/// mimalloc is a little faster than jemalloc, but keeps freed memory for each thread, and so needs ten times as much under bulk loads.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// All threads use the memory that any of them has freed. With more arenas, a process needs far more than its `--memory-mib`.
///
/// If threads wait for the one arena on a machine with many cores, `_RJEM_MALLOC_CONF=narenas:8` overrides this setting.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "jemalloc reads its settings from this symbol")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 10] = b"narenas:1\0";

fn main() -> ExitCode {
    leat::cli::main()
}

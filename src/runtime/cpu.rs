//! Long computations, on threads that serve no requests.
//!
//! Encoding or decompressing megabytes on an async thread would delay all other requests there. So large inputs go to
//! Tokio's blocking pool, at most one for each processor. A computation cannot be cancelled once it runs, and its panic
//! resumes in the caller.

use std::panic::resume_unwind;
use std::sync::LazyLock;

use futures::FutureExt;
use tokio::sync::Semaphore;

use crate::runtime::task::keep_polling;
use crate::types::machine;

/// Largest input that is handled at once. Changing threads takes longer.
const INLINE_BYTES_MAX: usize = 16 * 1024;

/// One computation for each processor. More would only slow each other down.
static PROCESSORS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// Runs a computation with an input of this size.
pub(crate) async fn run<T: Send + 'static>(
    input_bytes: usize,
    compute: impl FnOnce() -> T + Send + 'static,
) -> T {
    // A simulated machine has one thread.
    if input_bytes <= INLINE_BYTES_MAX || machine::simulated().is_some() {
        return compute();
    }
    let start = PROCESSORS.acquire().map(|permit| {
        // The computation continues if its request is cancelled, so it holds the permit until it ends.
        tokio::task::spawn_blocking(move || {
            let _permit = permit.expect("the semaphore is never closed");
            compute()
        })
    });
    // A caller that nobody polls would receive a permit, and never use it.
    let computation = keep_polling(start).await;
    match computation.await {
        Ok(done) => done,
        Err(error) => resume_unwind(error.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn callers_that_nobody_polls_keep_no_processor() {
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let busy = PROCESSORS.acquire_many(count.try_into().unwrap()).await;
        let compute = || run(usize::MAX, || ()).boxed();
        let mut unpolled: Vec<_> = std::iter::repeat_with(compute).take(count).collect();
        for caller in &mut unpolled {
            assert!(caller.now_or_never().is_none());
        }
        drop(busy);
        let other = tokio::time::timeout(Duration::from_secs(30), compute()).await;
        other.expect("a processor becomes free");
    }
}

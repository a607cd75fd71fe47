//! Runs optional work while a step waits.
//!
//! This is for prefetching without a spawned task, so that nothing outlives a function's invocation. The optional work
//! can be cancelled at any point, or never start, so no result may depend on it.

/// Runs a step, and loads what it may need later. `optional` begins only if the step has to wait, and is dropped when the step ends.
pub async fn beside<T>(step: impl Future<Output = T>, optional: impl Future<Output = ()>) -> T {
    let optional = async {
        optional.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        done = step => done,
        never = optional => never,
    }
}

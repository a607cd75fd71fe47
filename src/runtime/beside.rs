//! Runs optional work while a step waits.

/// Runs a step, and loads what it may need later. `optional` begins only if the step has to wait, and is dropped when the step ends.
pub(crate) async fn beside<T>(
    step: impl Future<Output = T>,
    optional: impl Future<Output = ()>,
) -> T {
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

//! Does the same work for many items at once.
//!
//! A store can have thousands of basins, tokens or subscriptions. A command that took them one by one would spend
//! hours waiting for round trips.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::Semaphore;

/// Items that are worked on at the same time.
pub(crate) const ITEMS_AT_ONCE: usize = 64;
/// The sum of the weights of the items that [`each_by_weight`] works on at the same time.
const WEIGHT_MAX: u32 = 512;

/// Yields the results of `work` in the order of the items. The work runs only while the stream is polled, so the
/// consumer must await nothing else until it drops the stream.
pub(crate) fn each<'a, T, F>(
    items: impl IntoIterator<Item = T, IntoIter: Send + 'a>,
    work: impl FnMut(T) -> F + Send + 'a,
) -> BoxStream<'a, F::Output>
where
    F: Future<Output: Send> + Send + 'a,
{
    each_up_to(items, ITEMS_AT_ONCE, work)
}

/// Like [`each`], for items of which only `at_once` fit into memory.
pub(crate) fn each_up_to<'a, T, F>(
    items: impl IntoIterator<Item = T, IntoIter: Send + 'a>,
    at_once: usize,
    work: impl FnMut(T) -> F + Send + 'a,
) -> BoxStream<'a, F::Output>
where
    F: Future<Output: Send> + Send + 'a,
{
    stream::iter(items).map(work).buffered(at_once).boxed()
}

/// Like [`each`], for work that is concurrent itself. The weight of an item is about the number of requests that its
/// work sends at once. A very heavy item runs alone.
pub(crate) fn each_by_weight<'a, T: Sync, F>(
    items: &'a [T],
    weight: fn(&T) -> u64,
    work: impl Fn(&'a T) -> F + Send + 'a,
) -> BoxStream<'a, F::Output>
where
    F: Future<Output: Send> + Send + 'a,
{
    let capacity = Arc::new(Semaphore::new(WEIGHT_MAX as usize));
    each(items, move |item| {
        let weight = u32::try_from(weight(item)).unwrap_or(u32::MAX);
        let share = capacity.clone().acquire_many_owned(weight.min(WEIGHT_MAX));
        let work = Box::pin(work(item));
        async move {
            let _share = share.await;
            work.await
        }
    })
}

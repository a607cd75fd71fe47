//! Memory budget for request bodies, queued appends and responses.
//!
//! Each consumer, for example a connection or a stream, may hold as much as is still free. So one that is stuck holds at
//! most half of the budget, two hold a third each, and there is always some left for others.
//!
//! The budget counts only what callers reserve, and callers that wait for more while they hold some can block each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::runtime::cgroup;
use crate::runtime::telemetry::frequent::HELD_MEMORY;
use crate::runtime::telemetry::repeats::RecentWarnings;
use crate::runtime::timeout::within;

/// Budget of the process. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    bytes_max: usize,
    held: Mutex<usize>,
    released: Notify,
}

/// Part of the budget that one consumer may use. Clones belong to the same consumer.
#[derive(Clone, Debug)]
pub struct Share(Arc<Consumer>);

#[derive(Debug)]
struct Consumer {
    budget: Budget,
    held: Mutex<usize>,
}

/// Memory that counts against the budget until this is dropped.
#[derive(Debug)]
#[must_use = "the memory is released when this is dropped"]
pub struct Held {
    share: Share,
    bytes: usize,
}

/// The budget was used up for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the server has no memory left for this request; try again later, or set a higher --memory-mib"
)]
pub struct OutOfMemory;

impl Budget {
    /// Creates a budget of this size.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Pool {
            bytes_max,
            held: Mutex::default(),
            released: Notify::new(),
        }))
    }

    /// Size of the budget in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Whether less than a quarter is free.
    #[must_use]
    pub fn is_short(&self) -> bool {
        *self.0.held.lock() > self.0.bytes_max / 4 * 3
    }

    /// Explains why work waits, which an append session does without ever failing.
    fn warn_if_short(&self) {
        static RECENT: RecentWarnings = RecentWarnings::new();
        if self.is_short() {
            RECENT.limit("memory", || {
                tracing::warn!(
                    budget_bytes = self.0.bytes_max,
                    "work waits, because the memory budget is full: set a higher --memory-mib"
                );
            });
        }
    }

    /// Creates the share of a new consumer.
    #[must_use]
    pub fn share(&self) -> Share {
        Share(Arc::new(Consumer {
            budget: self.clone(),
            held: Mutex::default(),
        }))
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(256 * 1024 * 1024)
    }
}

impl Share {
    /// Number of bytes that the consumer holds.
    #[must_use]
    pub fn held(&self) -> usize {
        *self.0.held.lock()
    }

    /// Size of the whole budget.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.0.budget.bytes_max()
    }

    /// Whether half of the budget would stay free if this much were taken.
    pub(crate) fn has_spare(&self, bytes: usize) -> bool {
        let pool = &self.0.budget.0;
        pool.held.lock().saturating_add(bytes) <= pool.bytes_max / 2
    }

    /// Takes memory for optional work, but only if half of the budget stays free for requests that need it.
    pub(crate) fn try_take_spare(&self, bytes: usize) -> Option<Held> {
        if !self.has_spare(bytes) {
            return None;
        }
        self.try_take(bytes)
    }

    /// Takes memory if the consumer may have it now.
    pub fn try_take(&self, bytes: usize) -> Option<Held> {
        let pool = &self.0.budget.0;
        // A request that needs more than everything waits until it is alone.
        let bytes = bytes.min(pool.bytes_max);
        let mut held = pool.held.lock();
        let mut own = self.0.held.lock();
        let free = pool.bytes_max.saturating_sub(*held);
        let is_allowed = bytes == 0 || bytes <= free && (*own == 0 || *own + bytes <= free);
        is_allowed.then(|| {
            *held += bytes;
            *own += bytes;
            if bytes > 0 {
                HELD_MEMORY.with(|gauge| gauge.set(*held as f64));
            }
            Held {
                share: self.clone(),
                bytes,
            }
        })
    }

    /// Takes memory as soon as the consumer may have it.
    pub async fn take(&self, bytes: usize) -> Held {
        loop {
            let mut released = std::pin::pin!(self.0.budget.0.released.notified());
            released.as_mut().enable();
            if let Some(held) = self.try_take(bytes) {
                return held;
            }
            self.0.budget.warn_if_short();
            released.await;
        }
    }

    /// Waits for memory like [`Self::take`], but no longer than `longest`.
    pub async fn take_within(&self, bytes: usize, longest: Duration) -> Result<Held, OutOfMemory> {
        if let Some(held) = self.try_take(bytes) {
            return Ok(held);
        }
        within(longest, self.take(bytes)).await.ok_or(OutOfMemory)
    }
}

impl Held {
    /// Adds more memory of the same consumer.
    pub(crate) fn add(&mut self, mut more: Self) {
        self.bytes += std::mem::take(&mut more.bytes);
    }

    /// Number of bytes that are held.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Ties the held memory to `data`. The memory is released when the last copy of the data is dropped.
    #[must_use]
    pub(crate) fn keep(mut self, data: Bytes) -> Bytes {
        self.shrink(data.len());
        Bytes::from_owner(HeldBytes { data, _held: self })
    }

    /// Releases all but `bytes` of the held memory.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        if let Some(unused) = self.bytes.checked_sub(bytes) {
            self.release(unused);
        }
    }

    /// Counts at least this much, even beyond the budget. It is for memory that is in use already, where waiting would save none.
    pub(crate) fn raise_to(&mut self, bytes: usize) {
        let more = bytes.saturating_sub(self.bytes);
        if more == 0 {
            return;
        }
        self.bytes += more;
        let mut held = self.share.0.budget.0.held.lock();
        *held += more;
        *self.share.0.held.lock() += more;
        HELD_MEMORY.with(|gauge| gauge.set(*held as f64));
    }

    fn release(&mut self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.bytes -= bytes;
        let pool = &self.share.0.budget.0;
        let mut held = pool.held.lock();
        *held -= bytes;
        *self.share.0.held.lock() -= bytes;
        HELD_MEMORY.with(|gauge| gauge.set(*held as f64));
        drop(held);
        pool.released.notify_waiters();
    }
}

/// Holds the data of a response, if it needs memory: see [`Held::keep`].
#[must_use]
pub(crate) fn keep_until_sent(held: Option<Held>, data: impl Into<Bytes>) -> Bytes {
    match held {
        Some(held) => held.keep(data.into()),
        None => data.into(),
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

struct HeldBytes {
    data: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Memory that this process may use, in bytes: that of its container or service, or of the machine.
#[must_use]
pub(crate) fn of_machine() -> Option<usize> {
    let limit = cgroup::memory_limit();
    let machine = std::fs::read_to_string("/proc/meminfo").ok();
    let machine =
        machine.and_then(|text| number(text.strip_prefix("MemTotal:")?)?.checked_mul(1_024));
    [limit, machine].into_iter().flatten().min()
}

fn number(text: &str) -> Option<usize> {
    text.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn stuck_consumers_leave_memory_for_others() {
        let budget = Budget::new(64 * MIB);
        let fill = |share: &Share| std::iter::from_fn(|| share.try_take(MIB)).collect::<Vec<_>>();
        let first = budget.share();
        let second = budget.share();
        let third = budget.share();
        let held = fill(&first);
        assert_eq!(held.len(), 32);
        let others = fill(&second);
        assert_eq!(others.len(), 16);
        assert_eq!(fill(&third).len(), 8);
        drop((held, others));
        assert_eq!((first.held(), *budget.0.held.lock()), (0, 0));
    }

    #[tokio::test]
    async fn a_consumer_waits_until_memory_is_released() {
        let budget = Budget::new(64 * MIB);
        let one = budget.share();
        let other = budget.share();
        let all = one.take(1_000 * MIB).await;
        assert_eq!(all.bytes(), 64 * MIB);
        let mut waiting = Box::pin(other.take(MIB));
        assert!((&mut waiting).now_or_never().is_none());
        let soon = Duration::from_millis(5);
        assert_eq!(other.take_within(MIB, soon).await.err(), Some(OutOfMemory));
        let data = all.keep(Bytes::from_static(b"abc"));
        let copy = data.clone();
        assert_eq!((waiting.await.bytes(), one.held()), (MIB, 3));
        drop(data);
        assert_eq!((one.held(), &*copy), (3, &b"abc"[..]));
        drop(copy);
        assert_eq!(one.held(), 0);
    }
}

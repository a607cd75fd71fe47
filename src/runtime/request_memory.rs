//! The part of the memory budget that one request holds for its body, and for what is decoded from the body.
//!
//! These bytes can outlive the request: if its client leaves or its deadline passes, its batch stays in the queue of the
//! stream, or on its way to another server. So whoever takes the bytes over also keeps [`RequestMemory::current`], and the
//! budget is released with the last handle. The handle is a task-local value, so that no kind of append can forget to pass it on.

use std::any::Any;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::runtime::memory::Held;
use crate::types::limits::DURABLE_APPEND_BYTES_MAX;

/// The least that a body counts once it has outlived its request. A small body shares the read buffer of its connection,
/// and the limit on connections no longer bounds the number of such buffers.
const ABANDONED_BYTES_MIN: usize = 8 * 1024;

tokio::task_local! {
    static CURRENT: RequestMemory;
}

/// A handle that keeps the memory of a request counted against the budget.
#[derive(Clone, Debug)]
pub(crate) struct RequestMemory(Arc<Mutex<Permits>>);

/// A handle that does not keep the memory counted.
pub(crate) struct WeakRequestMemory(Weak<Mutex<Permits>>);

/// The handle of the request itself, which is dropped when its handler ends or is cancelled.
pub(crate) struct HandlerMemory(RequestMemory);

#[derive(Debug)]
struct Permits {
    body: Held,
    /// The size above which the handler refuses the body, or more.
    body_bytes_max: usize,
    decoded: Vec<Box<dyn Any + Send>>,
}

impl HandlerMemory {
    pub(crate) fn new(body: Held) -> Self {
        let permits = Permits {
            body,
            body_bytes_max: DURABLE_APPEND_BYTES_MAX,
            decoded: Vec::new(),
        };
        Self(RequestMemory(Arc::new(Mutex::new(permits))))
    }

    /// Runs the handler of the request, in which [`RequestMemory::current`] returns this memory.
    pub(crate) fn scope<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self.0.clone(), handler)
    }

    pub(crate) fn downgrade(&self) -> WeakRequestMemory {
        WeakRequestMemory(Arc::downgrade(&self.0.0))
    }
}

impl Drop for HandlerMemory {
    fn drop(&mut self) {
        let RequestMemory(permits) = &self.0;
        let is_outlived = Arc::strong_count(permits) > 1;
        if is_outlived {
            permits.lock().body.raise_to(ABANDONED_BYTES_MIN);
        }
    }
}

impl WeakRequestMemory {
    pub(crate) fn upgrade(&self) -> Option<RequestMemory> {
        self.0.upgrade().map(RequestMemory)
    }
}

impl RequestMemory {
    /// The memory of the request whose handler is running; `None` outside a handler, or if the request has no body.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_get().ok()
    }

    /// The size for which a body takes memory while its real size is unknown.
    pub(crate) fn body_bytes_max(&self) -> usize {
        self.0.lock().body_bytes_max
    }

    /// Notes that the handler takes a body of this size. Call it before the body is read.
    pub(crate) fn allow_body(&self, bytes: usize) {
        let mut permits = self.0.lock();
        permits.body_bytes_max = permits.body_bytes_max.max(bytes);
    }

    /// Adds memory for the body.
    pub(crate) fn grow_body(&self, more: Held) {
        self.0.lock().body.add(more);
    }

    /// Releases all but `bytes` of the memory for the body.
    pub(crate) fn shrink_body(&self, bytes: usize) {
        self.0.lock().body.shrink(bytes);
    }

    /// Keeps a permit for decoded data for as long as the memory for the body.
    pub(crate) fn keep(&self, permit: impl Any + Send) {
        self.0.lock().decoded.push(Box::new(permit));
    }
}

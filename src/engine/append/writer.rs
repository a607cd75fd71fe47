//! The writer of a stream: takes queued batches and commits them together.
//!
//! A stream has at most one writer per process. It ends when the queue is empty, and outlives its callers, because a
//! queued batch may be committed although its client is gone.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::engine::Shared;
use crate::engine::append::group::BatchGroup;
use crate::engine::append::queue::{Queue, WriterMemory};
use crate::engine::versions::{EntryHold, Ticket, Versions};
use crate::types::time::{Deadline, monotonic};

/// A writer, at first polled by the caller that found the queue without one: a lone append wakes no other task. When
/// that caller has its outcome or goes away, the writer continues as a task.
pub(crate) struct WriterTask {
    writer: Option<BoxFuture<'static, ()>>,
    tasks: TaskTracker,
}

impl WriterTask {
    pub(crate) fn new(writer: BoxFuture<'static, ()>, tasks: TaskTracker) -> Self {
        Self { writer: Some(writer), tasks }
    }
}

impl Future for WriterTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(writer) = &mut self.writer else { return Poll::Ready(()) };
        ready!(writer.as_mut().poll(context));
        self.writer = None;
        Poll::Ready(())
    }
}

impl Drop for WriterTask {
    fn drop(&mut self) {
        // A writer that panicked has returned its queue already.
        if let (Some(writer), Ok(runtime)) = (self.writer.take(), Handle::try_current())
            && !std::thread::panicking()
        {
            self.tasks.spawn_on(writer, &runtime);
        }
    }
}

/// The right to write from a queue. If the writer panics, its callers learn that nobody will answer.
struct QueueLease<'a> {
    queue: &'a Queue,
    is_returned: bool,
}

impl QueueLease<'_> {
    /// Returns the queue with the memory of its writer, if it is empty. Otherwise the writer keeps its memory.
    fn return_if_empty(&mut self, memory: Box<WriterMemory>) -> Option<Box<WriterMemory>> {
        let mut queue = self.queue.lock();
        if !queue.batches.is_empty() {
            return Some(memory);
        }
        (queue.has_writer, queue.memory, self.is_returned) = (false, Some(memory), true);
        None
    }
}

impl Drop for QueueLease<'_> {
    fn drop(&mut self) {
        if !self.is_returned {
            let mut queue = self.queue.lock();
            queue.has_writer = false;
            queue.bytes = 0;
            queue.batches.clear();
        }
    }
}

/// Commits the batches of one stream, group after group.
pub(crate) struct Writer<'a> {
    pub(crate) versions: &'a Versions,
    pub(crate) queue: &'a Queue,
    pub(crate) memory: Box<WriterMemory>,
    /// The next group, if its upload began during the last commit.
    pub(crate) prepared: Option<Box<BatchGroup>>,
}

impl<'a> Writer<'a> {
    /// The writer of a queue that the caller has claimed.
    pub(crate) fn new(versions: &'a Versions, queue: &'a Queue, memory: Box<WriterMemory>) -> Self {
        Self { versions, queue, memory, prepared: None }
    }

    /// Commits until the queue is empty.
    pub(crate) async fn run(mut self) {
        let mut lease = QueueLease { queue: self.queue, is_returned: false };
        let _active = self.versions.shared.journals.count_writer();
        let mut last = LastCommit::default();
        loop {
            let mut hold = None;
            let group = match self.prepared.take() {
                Some(group) => *group,
                None => {
                    hold = last.wait(self.versions, self.queue).await;
                    let batches = self.queue.take();
                    if batches.is_empty() {
                        let Some(memory) = lease.return_if_empty(self.memory) else { return };
                        self.memory = memory;
                        continue;
                    }
                    self.check_clock().await;
                    BatchGroup::new(batches, self.versions.shared.clock.now_ms(), Ticket::take())
                }
            };
            let bytes = group.own().iter().map(|batch| batch.encoded_bytes).sum();
            let (batches, began) = (group.len(), monotonic());
            let mut commit = std::pin::pin!(self.commit(group));
            // When the commit first waits, it has joined the entry, or it needs the store and the entry goes without it.
            poll_fn(|context| {
                let _hold = hold.take();
                commit.as_mut().poll(context)
            })
            .await;
            let ended = monotonic();
            last = LastCommit {
                batches,
                bytes,
                took: ended.saturating_duration_since(began),
                ended: Some(ended),
            };
        }
    }

    /// Measures the time of the store again after somebody has changed the local time.
    async fn check_clock(&self) {
        let Shared { clock, options, .. } = &*self.versions.shared;
        if clock.has_jumped() {
            // The response sets the clock, if the store reports its time.
            Box::pin(self.try_refresh(Deadline::after(options.write_timeout))).await;
            clock.accept_jump();
        }
    }
}

/// Size and duration of the last commit.
#[derive(Debug, Default)]
struct LastCommit {
    batches: usize,
    bytes: usize,
    took: Duration,
    ended: Option<Instant>,
}

impl LastCommit {
    /// Waits for more batches: until the next entry if they go into a journal.
    async fn wait(&self, versions: &Versions, queue: &Queue) -> Option<EntryHold> {
        match versions.journal_for(self.bytes.max(queue.bytes())) {
            Some(journal) if queue.len() > 0 => return journal.next_entry().await,
            Some(_) => {}
            None => self.wait_for_more(versions, queue).await,
        }
        None
    }

    /// Waits until as many batches are queued as the last commit had, at most the flush interval or the duration of that
    /// commit. A lone batch never waits.
    async fn wait_for_more(&self, versions: &Versions, queue: &Queue) {
        let Some(ended) = self.ended else { return };
        if self.batches < 2 {
            return;
        }
        let class = versions.known().map(|known| known.doc.config.storage_class).unwrap_or_default();
        let deadline = ended + versions.shared.options.flush_interval(class).min(self.took);
        while queue.len() < self.batches {
            let left = deadline.saturating_duration_since(monotonic());
            if left.is_zero() || tokio::time::timeout(left, queue.arrival()).await.is_err() {
                return;
            }
        }
    }
}

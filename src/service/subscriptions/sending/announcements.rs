//! Batches the queue messages by which a Lambda function reports appends to streams that have subscriptions.
//!
//! Such an *announcement* starts the delivery function, a separate Lambda function that sends the events.
//!
//! A function announces appends before it acknowledges them, because it may be frozen or killed afterwards. With many requests in
//! one process, a request may find that another one has taken its append, and is still announcing it. So announcements are made
//! in rounds, one at a time, and each caller waits for a round that began after its call. Callers that wait together share that round.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::sync::broadcast::{Receiver, error::TryRecvError};

use crate::types::id::{Incarnation, StreamHash};

/// Streams that are announced at the same time. Each needs a connection to the queue.
const STREAMS_AT_ONCE: usize = 32;

/// The incarnation of a basin or bucket, and the hash of a followed stream in it.
type FollowedStream = (Incarnation, StreamHash);

/// Collects appends, and announces each of their streams once per round.
#[derive(Debug)]
pub(crate) struct Announcements {
    /// Number of calls of [`Self::announce`] so far.
    calls: AtomicU64,
    /// Locked during a round.
    rounds: Mutex<Rounds>,
}

#[derive(Debug)]
struct Rounds {
    appends: Receiver<FollowedStream>,
    /// Number of calls that were made before the last complete round began.
    calls_served: u64,
}

impl Announcements {
    pub(crate) fn new(appends: Receiver<FollowedStream>) -> Self {
        let rounds = Rounds {
            appends,
            calls_served: 0,
        };
        Self {
            calls: AtomicU64::new(0),
            rounds: Mutex::new(rounds),
        }
    }

    /// Calls `send` for each stream with appends from before this call, or waits for a concurrent call that does so.
    pub(crate) async fn announce<F: Future<Output = ()>>(
        &self,
        send: impl Fn(FollowedStream) -> F,
    ) {
        let earlier_calls = self.calls.fetch_add(1, Ordering::SeqCst);
        let mut rounds = self.rounds.lock().await;
        if rounds.calls_served > earlier_calls {
            return;
        }
        let calls = self.calls.load(Ordering::SeqCst);
        let mut streams = BTreeSet::new();
        loop {
            match rounds.appends.try_recv() {
                Ok(stream) => {
                    streams.insert(stream);
                }
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        stream::iter(streams)
            .for_each_concurrent(STREAMS_AT_ONCE, send)
            .await;
        rounds.calls_served = calls;
    }
}

//! Starts and signals the schedulers of a server, or the one of a local handler.
//!
//! The scheduler of a [`LocalHandler`] polls, and so needs neither a takeover nor a sweep.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::JoinSet};

use crate::runtime::priority::Priority;
use crate::service::subscriptions::sending::scheduler::{RoundPermit, Scheduler};
use crate::service::subscriptions::sending::takeover::hand_over_deliveries;
use crate::service::subscriptions::{LocalHandler, Subscriptions};
use crate::storage::format::subscription::Topic;

/// Pause after a panic in the scheduler of a local handler.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The running schedulers of a server, with the channel by which each is asked for a round.
pub(super) struct Schedulers {
    pub(super) subscriptions: Subscriptions,
    pub(super) signals: BTreeMap<String, mpsc::Sender<Option<RoundPermit>>>,
    pub(super) tasks: JoinSet<()>,
}

impl Schedulers {
    pub(super) fn new(subscriptions: Subscriptions) -> Self {
        Self {
            subscriptions,
            signals: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Tells the other servers to check all subscriptions, if this one may leave work behind. Its running requests are
    /// still protected by their leases.
    pub(super) fn hand_over(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        self.tasks
            .spawn(hand_over_deliveries(self.subscriptions.clone()));
    }

    pub(super) fn signal(&mut self, topic: Topic) {
        self.signal_with(topic, None);
    }

    /// Asks for a round, which holds the permit until it ends.
    pub(super) fn signal_with(&mut self, topic: Topic, permit: Option<RoundPermit>) {
        let key = topic.prefix();
        let permit = match self.signals.get(&key) {
            Some(signal) => match signal.try_send(permit) {
                Err(mpsc::error::TrySendError::Closed(permit)) => permit,
                Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => return,
            },
            None => permit,
        };
        let (signal, signals) = mpsc::channel(1);
        self.signals.insert(key, signal);
        let scheduler = Scheduler::new(self.subscriptions.clone(), topic);
        self.tasks
            .spawn(Priority::Background.scope(scheduler.serve(permit, signals)));
    }
}

/// Delivers the subscriptions of a local handler until it is stopped, and then completes the running attempts.
pub(crate) async fn run_handler(
    mut subscriptions: Subscriptions,
    topic: Topic,
    handler: LocalHandler,
) {
    let handler = Arc::new(handler);
    let mut stop = handler.stop.clone();
    let mut appends = subscriptions.context.engine.followed_appends();
    let mut changes = subscriptions.context.engine.feed_changes();
    subscriptions.handler = Some(handler.clone());
    let mut schedulers = Schedulers::new(subscriptions);
    schedulers.signal(topic.clone());
    loop {
        let needs_round = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            append = appends.recv() => append.map_or(true, |(basin, stream)| handler.stream_in(basin) == stream),
            changed = changes.recv(), if topic.stream.is_none() => {
                let changed = changed.ok().and_then(|basin| schedulers.subscriptions.topic_of(basin, None));
                changed.is_none_or(|changed| changed == topic)
            }
            Some(_) = schedulers.tasks.join_next() => true,
        };
        // A scheduler that polls ends only with a panic. The signal then starts another one.
        if schedulers.tasks.is_empty() {
            tokio::time::sleep(RESTART_PAUSE).await;
        }
        if needs_round {
            schedulers.signal(topic.clone());
        }
    }
    schedulers.signals.clear();
    while schedulers.tasks.join_next().await.is_some() {}
}

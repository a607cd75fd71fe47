//! Subscriptions of all types, with receivers and workers that fail.
//!
//! One follows the feed of the basin, and one the first stream. Those of Durable Streams have a bucket of their own, and timers a basin.

mod clients;
mod crash;
mod format;
mod pace;
mod single;
mod timers;

pub(super) use self::clients::{Deliveries, Node};
use super::client::Client;
use super::history::{Batch, Call};
use super::ledger::Soundness;
use super::network::LATE_MS_MAX;
use super::plan::{Action, Incident};
use super::site::Site;
use super::{MINUTE, events, one_in};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum SubscriptionJob {
    AppendMessage,
    DeleteMessages,
    Work,
    Pause,
    /// A move to the start, or a new query.
    Rewind,
    ParkOrResend,
    AppendTimers,
    OperateTimers,
}

impl SubscriptionJob {
    pub(super) async fn run(self, client: &Client, batch: Batch) {
        let node = Node::new(client.clone());
        match self {
            Self::AppendMessage => node.append_message(batch.records[0].into()).await,
            Self::DeleteMessages => node.delete_stream().await,
            Self::Work => _ = node.work().await,
            Self::AppendTimers => timers::append(&node).await,
            Self::OperateTimers => _ = timers::operate(&node).await,
            Self::Pause => single::pause(&node, batch).await,
            Self::Rewind if one_in(2) => single::change_query(&node).await,
            Self::Rewind => single::rewind(&node).await,
            Self::ParkOrResend => drop(single::park_or_resend(&node).await),
        }
    }
}

pub(super) async fn set_up(client: Client) {
    let node = Node::new(client);
    node.set_up().await;
    single::set_up(&node).await;
    timers::set_up(&node).await;
}

/// Follows the end of the faults. Checks that each subscription delivers everything, unless a user or a loss has ended it.
pub(super) fn check(site: &mut Site) {
    if site.ledger.lock().soundness != Soundness::Intact {
        return;
    }
    let has_faults = !site.plan.has_only_failing_receivers();
    // If only receivers fail, nothing may wait for a sweep.
    if has_faults {
        // A sweep refuses to run on a machine whose clock is over a minute wrong.
        if site.plan.incidents.contains(&Incident::ClockStep) {
            let Client { network, host, .. } = site.client(0);
            network.set_skew(&host, site.plan.skew_ms);
        }
        site.advance(LATE_MS_MAX + MINUTE);
        site.disturb(0, Incident::Sweep, 0);
    }
    for _ in 0..4 {
        site.advance(MINUTE);
        let node = Node::new(site.client(0));
        site.spawn(0, async move { _ = node.work().await });
    }
    if site.history.lock().deliveries.pace.is_slow {
        pace::await_backlogs(site);
    }
    let has_stream = !site
        .history
        .lock()
        .calls_of(events::STREAM)
        .any(Call::may_delete);
    if has_stream {
        site.complete(0, async |client| single::release(&Node::new(client)).await);
    }
    pace::await_backlogs(site);
    site.complete(0, async |client| Node::new(client).check_wakes().await);
    if has_stream {
        site.complete(0, async |client| single::check(&Node::new(client)).await);
    }
    if ![Action::DeleteContainer, Action::ReplaceFeed]
        .iter()
        .any(|action| site.plan.actions.contains(action))
    {
        let repeats = site.complete(0, async |client| Node::new(client).check_feed().await);
        assert!(
            has_faults || repeats == 0,
            "{repeats} events were sent again after their confirmation"
        );
    }
    timers::check(site);
    crash::check(site);
}

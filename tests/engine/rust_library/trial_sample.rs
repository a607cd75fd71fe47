//! The reaction `end_trial` of the manual: as it is shown, and with lost responses and duplicate deliveries.

use std::time::Duration;

use futures::TryStreamExt;
use leat::reactions::{Handler, ReactionContext, ReactionError, Subscription};
use leat::testing::TestClock;
use leat::typed::{DomainEvent, EventDraft, EventError, EventStream, RecordedEvent};
use leat::{Leat, QueryItem};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum TrialEvent {
    Started { trial: u32, until: u64 },
    Ended { trial: u32 },
}

impl DomainEvent for TrialEvent {
    fn tags(&self) -> Vec<String> {
        let (Self::Started { trial, .. } | Self::Ended { trial }) = self;
        vec![format!("trial:{trial}")]
    }

    fn due_at(&self) -> Option<u64> {
        match self {
            Self::Started { until, .. } => Some(*until),
            Self::Ended { .. } => None,
        }
    }
}

async fn end_trial(
    event: RecordedEvent<TrialEvent>,
    context: ReactionContext<TrialEvent>,
) -> Result<(), ReactionError> {
    let trial = match event.data {
        Ok(TrialEvent::Started { trial, .. }) => trial,
        // A later release may have added this type to the query, so the event must come again.
        Ok(_) => {
            return Err(ReactionError::unavailable(
                "this release expects only `started`",
            ));
        }
        Err(_erased) => return Ok(()),
    };
    // An event can come twice, and the id stores the end only once.
    let ended = EventDraft::new(TrialEvent::Ended { trial }).with_id(format!("ended:{trial}"));
    context.stream.append_skipping_stored([ended]).await?;
    Ok(())
}

async fn set_up(leat: &Leat) -> Result<(EventStream<TrialEvent>, Handler<TrialEvent>), EventError> {
    let trials = EventStream::new(leat, "my-trials", "events")?;
    trials.set_up().await?;
    trials
        .subscribe(
            "ends",
            Subscription::to_handler()
                .query(QueryItem::of_type("started"))
                .when_due(),
        )
        .await?;
    let handler = Handler::new(&trials).on("ends", end_trial);
    Ok((trials, handler))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let leat = Leat::open("memory:").await?;
    let (trials, handler) = set_up(&leat).await?;
    handler.start().await?; // Leat calls the reactions in the background, until `close`
    trials
        .append([TrialEvent::Started {
            trial: 1,
            until: trials.now_ms(),
        }])
        .await?;
    assert!(
        trials
            .follow(QueryItem::of_type("ended"))
            .await?
            .try_next()
            .await?
            .is_some()
    );
    let status = trials.subscription_status("ends").await?; // for a health check
    assert!(status.lag < Duration::from_secs(60) && status.parked_events == 0);
    leat.close().await;

    // In a test, a clock delivers to the handler, without waiting.
    let clock = TestClock::new();
    let leat = Leat::builder("memory:").test_clock(&clock).open().await?;
    let (trials, handler) = set_up(&leat).await?;
    trials
        .append([TrialEvent::Started {
            trial: 1,
            until: trials.now_ms() + 30 * DAY_MS,
        }])
        .await?;
    clock
        .run_for(Duration::from_millis(29 * DAY_MS), &handler)
        .await?;
    assert!(trials.last(QueryItem::of_type("ended")).await?.is_none());
    clock
        .run_for(Duration::from_millis(DAY_MS), &handler)
        .await?;
    assert!(trials.last(QueryItem::of_type("ended")).await?.is_some());
    Ok(())
}

#[cfg(test)]
mod tests {
    use leat::Erase;

    use super::*;
    use crate::helpers::bad_day::{BadDay, assert_is_in_manual, deliver_through_failures};

    async fn tags_of_ends(trials: &EventStream<TrialEvent>) -> Vec<String> {
        let ends = trials.read(QueryItem::of_type("ended")).await.unwrap();
        ends.map_ok(|event| event.tags).try_concat().await.unwrap()
    }

    #[test]
    fn the_sample_runs_as_the_manual_shows_it() {
        main().unwrap();
        assert_is_in_manual(include_str!("trial_sample.rs"));
    }

    #[apply(simulated_test!)]
    async fn each_trial_ends_once_despite_lost_responses_duplicates_and_an_erased_start() {
        let clock = TestClock::new();
        let builder = Leat::builder("memory:").test_clock(&clock);
        let leat = builder.open().await.unwrap();
        let (trials, _) = set_up(&leat).await.unwrap();
        let day = BadDay::new(&leat, "my-trials", "events");
        let handler = Handler::new(&trials).on("ends", day.reaction(end_trial));
        let until = trials.now_ms() + 30 * DAY_MS;
        let starts = [1, 2, 3].map(|trial| TrialEvent::Started { trial, until });
        trials.append(starts).await.unwrap();
        let second = Erase::matching(QueryItem::tag("trial:2"));
        trials.erase(second).await.unwrap();

        deliver_through_failures(&clock, Duration::from_millis(30 * DAY_MS), &handler).await;
        assert_eq!(tags_of_ends(&trials).await, ["trial:1", "trial:3"]);
        assert_eq!(day.lost_responses(), 2);

        // A subscription that starts over gets each timer once more, except the erased one.
        let deliveries = day.deliveries();
        trials.unsubscribe("ends").await.unwrap();
        let starts = Subscription::to_handler().query(QueryItem::of_type("started"));
        let from_start = starts.when_due().start_at(0);
        trials.subscribe("ends", from_start).await.unwrap();
        deliver_through_failures(&clock, Duration::ZERO, &handler).await;
        assert_eq!(day.deliveries(), deliveries + 2);
        assert_eq!(tags_of_ends(&trials).await, ["trial:1", "trial:3"]);
    }
}

//! Leases that expire, and outcomes that the store does not take at once.

use leat::reactions::Handler;
use leat::store::Operation;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::helpers::deployments::{DOCUMENTS, NEW, OLD, SECOND, TIMINGS, Timing, World};
use crate::helpers::fake_store::Fault;
use crate::helpers::shop::paid;

/// A world in which this many payments are due, and no handler runs.
async fn with_backlog(timing: Timing, payments: u64) -> World {
    let world = World::new(timing).await;
    let writer = world.subscribed(OLD).await;
    world.append(&writer.shop, (0..payments).map(paid)).await;
    sleep(3 * SECOND).await;
    world
}

#[apply(simulated_test!)]
async fn an_event_that_crashes_each_instance_is_parked_and_stays_parked_after_a_resend() {
    for timing in TIMINGS {
        let world = with_backlog(timing, 3).await;
        for expected in [vec![0, 1], vec![0, 1], vec![1]] {
            world.start(OLD, Some(1)).await;
            assert_eq!(world.begun_after(10).await, expected, "{timing:?}");
            assert!(world.status().await.failures > 0);
            world.assert_error_has("lease").await;
        }
        world.start(OLD, Some(1)).await;
        assert_eq!(world.begun_after(10).await, [2], "{timing:?}");

        world.patch(json!({"resend": "all"})).await;
        assert_eq!(world.begun_after(10).await, [1], "{timing:?}");
        world.start(OLD, Some(1)).await;
        assert!(world.begun_after(10).await.is_empty());
        world.assert_error_has("event 1 stays parked").await;
        let status = world.status().await;
        assert_eq!((status.failures, status.parked_events), (0, 1));
    }
}

#[apply(simulated_test!)]
async fn a_crashing_event_gets_no_event_of_another_subscription_parked() {
    let world = World::new(Timing::Arrival).await;
    let shop = world.subscribed(OLD).await.shop;
    shop.subscribe("slow", world.subscription(OLD))
        .await
        .expect("stored");
    world.append(&shop, [paid(0)]).await;
    for _ in 0..4 {
        let instance = world.subscribed(OLD).await;
        let faults = instance.faults.clone();
        let handler = Handler::new(&instance.shop)
            .on("mails", move |_, _| {
                let faults = faults.clone();
                async move {
                    sleep(SECOND).await;
                    faults.die_after(0, Fault::Hang);
                    Ok(())
                }
            })
            .on("slow", |_, _| async {
                sleep(2 * SECOND).await;
                Ok(())
            });
        handler.start().await.expect("started");
        sleep(15 * SECOND).await;
    }
    assert_eq!(world.status().await.parked_events, 1);
    let slow = shop.subscription_status("slow").await.expect("loaded");
    assert_eq!((slow.failures, slow.parked_events), (0, 0));
}

#[apply(simulated_test!)]
async fn kills_at_different_events_park_nothing_even_in_batches_of_one() {
    for timing in TIMINGS {
        let world = with_backlog(timing, 2).await;
        world.patch(json!({"batch_events": 1})).await;
        for fatal in [Some(0), Some(1), None] {
            world.start(OLD, fatal).await;
            sleep(10 * SECOND).await;
        }
        assert_eq!(world.begun_after(0).await, [0, 0, 1, 1], "{timing:?}");
        assert_eq!(world.status().await.parked_events, 0);
    }
}

#[apply(simulated_test!)]
async fn the_expiry_of_a_void_wake_is_no_failure() {
    let world = with_backlog(Timing::Arrival, 1).await;
    world.start(OLD, Some(0)).await;
    sleep(SECOND).await;
    world.start(NEW, None).await;
    assert_eq!(world.begun_after(10).await, [0, 0]);
    assert_eq!(world.status().await.last_error, None);
}

#[apply(simulated_test!)]
async fn a_resend_that_is_requested_after_a_crash_is_not_blamed_for_it() {
    let world = with_backlog(Timing::Arrival, 2).await;
    world.patch(json!({"park": 0})).await;
    world.start(OLD, Some(1)).await;
    sleep(SECOND).await;
    world.patch(json!({"resend": "all"})).await;
    world.start(OLD, None).await;
    assert_eq!(world.begun_after(10).await, [1, 0, 1]);
}

#[apply(simulated_test!)]
async fn an_instance_that_learns_late_of_its_lease_begins_no_batch() {
    for timing in TIMINGS {
        let world = with_backlog(timing, 2).await;
        world.start(OLD, None).await.suspend_at_next_commit();
        sleep(SECOND).await;
        world.start(OLD, None).await;
        assert_eq!(world.begun_after(10).await, [0, 1], "{timing:?}");
        assert!(world.begun_after(30).await.is_empty(), "{timing:?}");
    }
}

#[apply(simulated_test!)]
async fn a_lease_whose_commit_was_indefinite_is_no_failure() {
    let world = with_backlog(Timing::Arrival, 1).await;
    let faults = world.start(OLD, None).await.faults;
    faults.inject(Operation::Replace, DOCUMENTS, 1, Fault::DropAfterApply);
    faults.inject_after(
        (1, usize::MAX),
        Operation::Get,
        DOCUMENTS,
        Fault::Unavailable,
    );
    assert!(world.begun_after(30).await.is_empty());
    faults.heal();
    assert_eq!(world.begun_after(30).await, [0]);
    assert_eq!(world.status().await.last_error, None);
}

#[apply(simulated_test!)]
async fn a_finished_batch_is_not_repeated_after_an_outage() {
    for timing in TIMINGS {
        for operation in [Operation::Get, Operation::Replace] {
            let world = with_backlog(timing, 8).await;
            let faults = world.start(OLD, None).await.faults;
            sleep(SECOND).await;
            faults.inject(operation, "", usize::MAX, Fault::Unavailable);
            sleep(60 * SECOND).await;
            faults.heal();
            assert_eq!(world.begun_after(90).await, Vec::from_iter(0..8));
            assert_eq!(world.status().await.last_error, None);
        }
    }
}

#[apply(simulated_test!)]
async fn closing_retries_an_outcome_only_while_its_lease_lasts() {
    for (refusals, is_stored) in [(3, true), (usize::MAX, false)] {
        let world = with_backlog(Timing::Arrival, 1).await;
        let instance = world.start(OLD, None).await;
        sleep(SECOND / 10).await;
        instance
            .faults
            .inject(Operation::Replace, DOCUMENTS, refusals, Fault::Refused);
        timeout(7 * SECOND, instance.leat.close()).await.unwrap();
        assert_eq!(world.status().await.lag.is_zero(), is_stored);
    }
}

//! A handler in today's library takes over the subscriptions that a release has stored for it.

use std::time::Duration;

use leat::Leat;
use leat::reactions::Handler;
use leat::typed::{DomainEvent, EventStream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;

use crate::fixture::{HANDLERS_BASIN, WELCOMES};
use crate::upgrade::{DAY_MS, Upgraded, releases_with_expired_leases, releases_with_handlers};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClubEvent {
    Joined { member: u64 },
}

impl DomainEvent for ClubEvent {
    fn tags(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Starts a handler of the subscription `badges`, and returns its first event. The reaction never ends.
pub(crate) async fn first_guest(leat: &Leat) -> ClubEvent {
    let guests = EventStream::<ClubEvent>::new(leat, HANDLERS_BASIN, "guests").unwrap();
    let (sender, mut received) = mpsc::channel(2);
    let handler = Handler::new(&guests).on("badges", move |event, _| {
        let sender = sender.clone();
        async move {
            let _ = sender.try_send(event.data?);
            std::future::pending().await
        }
    });
    handler.start().await.unwrap();
    let first = tokio::time::timeout(Duration::from_secs(60), received.recv()).await;
    first.unwrap().unwrap()
}

#[apply(simulated_test!)]
async fn an_event_that_has_crashed_two_processes_of_a_release_is_parked() {
    for release in releases_with_expired_leases() {
        let store = Upgraded::open(release).await;
        store.sweep(DAY_MS).await;
        let first = first_guest(&Leat::over(store.service())).await;
        assert_eq!(first, ClubEvent::Joined { member: 2 }, "{release}");
    }
}

#[apply(simulated_test!)]
async fn a_started_handler_gets_the_event_that_has_waited_for_it_also_after_a_restore() {
    for release in releases_with_handlers() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        let resume = restored.client().root("PATCH", WELCOMES);
        resume.json(&json!({"paused": false})).send().await.is(200);
        for store in [store, restored] {
            store.sweep(DAY_MS).await;
            let leat = Leat::over(store.service());
            let club = EventStream::<ClubEvent>::new(&leat, HANDLERS_BASIN, "club").unwrap();
            let (sender, mut received) = mpsc::channel(2);
            let handler = Handler::new(&club).on("welcomes", move |event, _| {
                let sender = sender.clone();
                async move {
                    sender.try_send(event.data?).unwrap();
                    Ok(())
                }
            });
            handler.start().await.unwrap();
            let first = tokio::time::timeout(Duration::from_secs(60), received.recv()).await;
            assert_eq!(first.unwrap(), Some(ClubEvent::Joined { member: 2 }));
            leat.close().await;
        }
    }
}

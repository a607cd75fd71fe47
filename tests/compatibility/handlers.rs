//! A handler in today's library takes over the subscriptions that a release has stored for it.

use std::time::Duration;

use leat::Leat;
use leat::reactions::Handler;
use leat::typed::{DomainEvent, EventStream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;

use crate::fixture::{HANDLERS_BASIN, WELCOMES};
use crate::upgrade::{DAY_MS, releases_with_handlers};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClubEvent {
    Joined { member: u64 },
}

impl DomainEvent for ClubEvent {
    fn tags(&self) -> Vec<String> {
        Vec::new()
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

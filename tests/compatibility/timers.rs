//! Today's code sends the timers of each release that has them, and removes the answers that its erasures have left.

use std::sync::Arc;

use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use serde_json::{Value, json};

use crate::fake_store::timed;
use crate::feeds::{Receiver, deliver};
use crate::fixture::{ADDRESS, HASTY, RENEWALS, TIMERS_BASIN, TRIAL_ENDS, TRIALS_BASIN, in_basin};
use crate::upgrade::{
    DAY_MS, Upgraded, releases_with_feed_timers, releases_with_left_answers, releases_with_timers,
    releases_with_warnings,
};

async fn parked_reason(store: &Upgraded) -> Value {
    let list = store.client().root("GET", &format!("{RENEWALS}/parked"));
    list.send().await.is(200).json()["parked"][0]["reason"].take()
}

#[apply(simulated_test!)]
async fn the_waiting_timers_come_at_their_times_also_after_a_restore() {
    for release in releases_with_timers() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        let resume = restored.client().root("PATCH", RENEWALS);
        resume.json(&json!({"paused": false})).send().await.is(200);
        // Both stores have the same clock.
        for expected in [
            json!([]),
            json!([["renewals", 3, 1]]),
            json!([["renewals", 2, 2]]),
        ] {
            assert_eq!(deliver(&store, TIMERS_BASIN).await, expected);
            assert_eq!(deliver(&restored, TIMERS_BASIN).await, expected);
            store.clock.advance_ms(DAY_MS + 1_000);
        }
    }
}

#[apply(simulated_test!)]
async fn the_waiting_timers_of_a_feed_come_at_their_times_also_after_a_restore() {
    for release in releases_with_feed_timers() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        let resume = restored.client().root("PATCH", TRIAL_ENDS);
        resume.json(&json!({"paused": false})).send().await.is(200);
        for expected in [vec![], vec![json!(1)], vec![json!(2)]] {
            for store in [&store, &restored] {
                let delivered = deliver(store, TRIALS_BASIN).await;
                let events = delivered.as_array().unwrap();
                let data: Vec<_> = events.iter().map(|event| event[2].clone()).collect();
                assert_eq!(data, expected);
            }
            store.clock.advance_ms(DAY_MS + 1_000);
        }
    }
}

#[apply(simulated_test!)]
async fn an_answer_that_an_erasure_of_the_release_has_left_is_hidden_and_leaves_with_the_sweeps() {
    for release in releases_with_left_answers() {
        let (store, backup) = crate::backups::open(release).await;
        // In a restored store, the erasure counts as cleaned up, as does an old one.
        let restored = crate::backups::restore(&store, &backup).await;
        for store in [restored, store] {
            let reason = "the receiver answered with status 400";
            assert!(!store.holders(ADDRESS).await.is_empty());
            assert_eq!(parked_reason(&store).await, reason);
            store.sweep(2 * DAY_MS).await;
            assert_eq!(store.holders(ADDRESS).await, [""; 0]);
            assert_eq!(parked_reason(&store).await, reason);

            let erasures = store.keys("meta/erasures/basin-timers-basin/").await;
            assert_eq!(erasures.len(), 2, "that of the release, and one of answers");

            let backup = Backup::new(timed(&store.clock));
            let service = store.service();
            backup.save(&service, None, Copies::Changes).await.unwrap();
            let new = store.empty().await;
            let restore = backup.restore(&new.service(), Selection::Store, None).await;
            let restore = restore.unwrap();
            restore.run(Expired::Remove, Mode::Apply).await.unwrap();
            assert_eq!(new.holders(ADDRESS).await, [""; 0]);
        }
    }
}

#[apply(simulated_test!)]
async fn a_new_subscription_removes_the_answers_of_a_deleted_one_and_backups_report_no_loss() {
    for release in releases_with_timers() {
        let (store, backup) = crate::backups::open(release).await;
        let client = store.client();
        client.root("DELETE", RENEWALS).send().await.is(204);
        let settings = json!({"url": "renewals", "stream": "contracts"});
        let service = store.service();
        service
            .subscriptions()
            .set_webhooks(Arc::new(Receiver::default()));
        let create = store.client_of(service).root("PUT", RENEWALS);
        create.json(&settings).send().await.is(201);
        let read = client.root("GET", "/v1/streams/$leat-parked/records?seq_num=0");
        let copies = in_basin(read, TIMERS_BASIN).send().await.is(200).json();
        let copies = copies.to_string();
        assert!(!copies.contains(ADDRESS), "{copies}");
        let service = store.service();
        let saved = backup.save(&service, None, Copies::Changes).await.unwrap();
        assert_eq!(saved.generation.damage.count, 0, "{saved}");
    }
}

#[apply(simulated_test!)]
async fn a_warning_remains_and_an_erased_answer_stays_away() {
    for release in releases_with_warnings() {
        let store = Upgraded::open(release).await;
        store.sweep(2 * DAY_MS).await;
        let status = store.client().root("GET", HASTY).send().await.is(200);
        let warnings = status.json()["warnings"].to_string();
        assert!(warnings.contains("sent before its due time"), "{warnings}");
        assert_eq!(
            parked_reason(&store).await,
            "the receiver answered with status 400"
        );
        assert_eq!(store.holders(ADDRESS).await, [""; 0]);
    }
}

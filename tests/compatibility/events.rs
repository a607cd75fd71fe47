//! Today's code uses the event index, the erasure and the parked events of each release that has them.

use leat::backup::{Expired, Mode, Selection};
use leat::{store::Store, types::time::rfc3339_ms};
use serde_json::{Value, json};

use crate::feeds::deliver;
use crate::fixture::{ERASED, EVENTS, EVENTS_BASIN, PARKING, in_basin, note};
use crate::support::client::{Answer, Client};
use crate::upgrade::{DAY_MS, Upgraded, releases_with_events};

async fn read_seat(client: &Client, stream: &str, seat: u64) -> Answer {
    in_basin(
        client.root(
            "GET",
            &format!("/v1/streams/{stream}/events?tag=seat:{seat}"),
        ),
        EVENTS_BASIN,
    )
    .send()
    .await
}

/// The only event of a stream that has the tag of this seat.
async fn event_of_seat(client: &Client, stream: &str, seat: u64) -> Value {
    let mut page = read_seat(client, stream, seat).await.is(200).json();
    assert_eq!(page["events"].as_array().unwrap().len(), 1, "{page}");
    page["events"][0].take()
}

/// Books a seat on the condition that it is free.
async fn book(client: &Client, seat: u64) -> Answer {
    let tags = [format!("seat:{seat}")];
    let body = json!({"events": [{"type": "booked", "tags": tags}], "condition": {"fail_if_events_match": [{"tags": tags}]}});
    in_basin(client.root("POST", "/v1/streams/shop/events"), EVENTS_BASIN)
        .json(&body)
        .send()
        .await
}

/// Asserts that of two neighbours only the first is erased, and that both still hold their seats.
async fn assert_is_erased(store: &Upgraded) {
    let client = store.client();
    for stream in ["shop", "$all"] {
        let erased = event_of_seat(&client, stream, ERASED).await;
        assert!(
            erased["erased"] == true && erased["data"].is_null(),
            "{erased}"
        );
        assert_eq!(
            event_of_seat(&client, stream, ERASED + 1).await["data"],
            note(ERASED + 1)
        );
    }
    book(&client, ERASED).await.is(412);
    assert_eq!(store.holders(&note(ERASED)).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn queries_conditions_and_ids_cover_the_events_of_the_release_and_new_ones() {
    for release in releases_with_events() {
        let store = Upgraded::open(release).await;
        let client = store.client();
        let first = json!({"events": [{"type": "booked", "id": "event-0", "tags": ["seat:0"], "data": note(0)}]});
        let repeat =
            in_basin(client.root("POST", "/v1/streams/shop/events"), EVENTS_BASIN).json(&first);
        assert_eq!(repeat.send().await.is(200).json()["first"], 0);
        assert_eq!(book(&client, EVENTS).await.is(200).json()["first"], EVENTS);
        for sweeps_every_ms in [0, 2 * DAY_MS] {
            store.sweep(sweeps_every_ms).await;
            let client = store.client();
            for seat in [0, 255, 256, 511, 512, EVENTS - 1, EVENTS] {
                assert_eq!(event_of_seat(&client, "shop", seat).await["position"], seat);
                book(&client, seat).await.is(412);
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_query_uses_the_segments_of_the_release_instead_of_reading_all_events() {
    for release in releases_with_events() {
        let store = Upgraded::open(release).await;
        for key in store.holders(&note(0)).await {
            store.store.delete(&key).await.unwrap();
        }
        let client = store.client();
        assert_eq!(event_of_seat(&client, "shop", 450).await["data"], note(450));
        read_seat(&client, "shop", 0).await.is(500);
    }
}

#[apply(simulated_test!)]
async fn sweeps_clean_up_the_erasure_of_the_release() {
    for release in releases_with_events() {
        let store = Upgraded::open(release).await;
        let is_scheduled = async || {
            store
                .keys("due/")
                .await
                .iter()
                .any(|key| key.contains("/erasure-"))
        };
        assert!(is_scheduled().await);
        store.sweep(2 * DAY_MS).await;
        assert!(!is_scheduled().await);
        assert_is_erased(&store).await;
    }
}

#[apply(simulated_test!)]
async fn neither_generation_of_the_backup_returns_the_erased_event() {
    for release in releases_with_events() {
        let (store, backup) = crate::backups::open(release).await;
        let generations = backup.list().await.unwrap().generations;
        assert_eq!(generations.len(), 2);
        for generation in generations {
            let new = store.empty().await;
            let at_ms = rfc3339_ms(&generation.finished_at.unwrap());
            let restore = backup
                .restore(&new.service(), Selection::Store, at_ms)
                .await
                .unwrap();
            let report = restore.run(Expired::Remove, Mode::Apply).await.unwrap();
            assert_eq!(report.problems.count, 0, "{report}");
            assert_is_erased(&new).await;
        }
    }
}

#[apply(simulated_test!)]
async fn parked_events_are_sent_again_also_after_a_restore() {
    for release in releases_with_events() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        for store in [store, restored] {
            let change = json!({"paused": false, "resend": "all", "position": EVENTS});
            store
                .client()
                .root("PATCH", PARKING)
                .json(&change)
                .send()
                .await
                .is(200);
            let resent = json!([
                ["picky", ERASED, ""],
                ["picky", ERASED + 1, json!(note(ERASED + 1)).to_string()]
            ]);
            assert_eq!(deliver(&store, EVENTS_BASIN).await, resent);
            assert_eq!(
                store
                    .client()
                    .root("GET", PARKING)
                    .send()
                    .await
                    .is(200)
                    .json()["parked_events"],
                0
            );
        }
    }
}

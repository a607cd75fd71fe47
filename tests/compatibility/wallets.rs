//! Today's code uses the saved state, the fine segment, the delay and the limited credentials of each release that has them.

use leat::store::Store;
use serde_json::{Value, json};

use crate::feeds::deliver;
use crate::fixture::{BALANCE, DELAYED, LARGE_EVENTS, OWN_BALANCE, WALLETS_BASIN, in_basin};
use crate::fixture::{ERASED, EVENTS_BASIN};
use crate::support::client::{Answer, Client};
use crate::upgrade::releases_with_lasting_states;
use crate::upgrade::{DAY_MS, Upgraded, releases_with_marks, releases_with_states};

async fn get(client: &Client, path: &str) -> Answer {
    let call = in_basin(client.root("GET", path), WALLETS_BASIN);
    call.send().await
}

fn data_of(page: &Value) -> Value {
    let events = page["events"].as_array().unwrap();
    events.iter().map(|event| event["data"].clone()).collect()
}

#[apply(simulated_test!)]
async fn a_read_begins_with_the_saved_state_of_the_release_also_after_sweeps() {
    for release in releases_with_states() {
        let store = Upgraded::open(release).await;
        for sweeps_every_ms in [0, 2 * DAY_MS] {
            store.sweep(sweeps_every_ms).await;
            let page = get(&store.client(), BALANCE).await.is(200).json();
            assert_eq!(page["state"]["data"], 30, "{page}");
            assert_eq!(data_of(&page), json!([5]));
        }
    }
}

#[apply(simulated_test!)]
async fn a_stream_of_the_release_has_a_mark_that_stays_known_through_an_erasure_and_its_cleanup() {
    for release in releases_with_states() {
        let store = Upgraded::open(release).await;
        let client = store.client();
        let page = get(&client, BALANCE).await.is(200).json();
        let erase = client.root("POST", "/v1/streams/wallets/erase");
        let erase = in_basin(erase, WALLETS_BASIN).json(&json!({"positions": [1]}));
        erase.send().await.is(200);
        store.clock.advance_ms(2 * DAY_MS);
        store.sweep(0).await;
        let mark = page["mark"].as_str().unwrap();
        let path = format!("/v1/streams/wallets/events?limit=1&since={mark}");
        let later = get(&client, &path).await.is(200).json();
        assert_eq!(later["erased"], json!([[1, 1]]));
    }
}

#[apply(simulated_test!)]
async fn a_mark_of_the_release_still_leads_to_its_erasure_after_the_cleanup() {
    for release in releases_with_marks() {
        let store = Upgraded::open(release).await;
        let mark = store.fixture.mark_before_erasure.as_ref().unwrap();
        let path = format!("/v1/streams/shop/events?limit=1&since={mark}");
        for sweeps_every_ms in [0, 2 * DAY_MS] {
            store.sweep(sweeps_every_ms).await;
            let read = in_basin(store.client().root("GET", &path), EVENTS_BASIN);
            let page = read.send().await.is(200).json();
            assert_eq!(page["erased"], json!([[ERASED, ERASED]]));
        }
    }
}

#[apply(simulated_test!)]
async fn a_token_of_the_release_with_only_events_keeps_to_them_and_to_its_own_state() {
    for release in releases_with_marks() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        let token = store.fixture.tenant_token.as_ref().unwrap();
        let bob = store.client().with_token(token);
        let page = get(&bob, OWN_BALANCE).await.is(200).json();
        assert_eq!(page["state"]["data"], 7, "{page}");
        for bob in [bob, restored.client().with_token(token)] {
            let own = get(&bob, "/v1/streams/wallets/events").await;
            assert_eq!(data_of(&own.is(200).json()), json!([7]));
            get(&bob, BALANCE).await.is(403);
        }
    }
}

#[apply(simulated_test!)]
async fn a_query_uses_the_fine_segment_of_the_release_instead_of_reading_large_events() {
    for release in releases_with_states() {
        let store = Upgraded::open(release).await;
        for key in store.keys("data/").await {
            let object = store.store.get(&key).await.unwrap().unwrap();
            if String::from_utf8_lossy(&object.bytes).contains("scan 0.") {
                store.store.delete(&key).await.unwrap();
            }
        }
        let client = store.client();
        let of_bob = get(&client, "/v1/streams/wallets/events?tag=wallet:bob").await;
        assert_eq!(data_of(&of_bob.is(200).json()), json!([7]));
        let lost = get(&client, "/v1/streams/wallets/events?tag=scan:0").await;
        lost.is(500);
    }
}

#[apply(simulated_test!)]
async fn the_token_and_the_link_of_the_release_keep_to_their_query_also_after_a_restore() {
    for release in releases_with_states() {
        let (store, backup) = crate::backups::open(release).await;
        let restored = crate::backups::restore(&store, &backup).await;
        let limited = store.fixture.limited.as_ref().unwrap();
        for client in [store.client(), restored.client()] {
            let with_token = (client.with_token(&limited.token), String::new());
            let with_link = (client.without_token(), format!("&link={}", limited.link));
            for (reader, link) in [with_token, with_link] {
                let read = async |rest: &str| {
                    get(&reader, &format!("/v1/streams/wallets/{rest}{link}")).await
                };
                let permitted = read("events?limit=100").await.is(200).json();
                assert_eq!(data_of(&permitted), json!([10, 20, 5]));
                read("events?tag=wallet:bob").await.is(403);
                read("records?seq_num=0").await.is(403);
            }
        }
    }
}

#[apply(simulated_test!)]
async fn the_events_that_wait_for_a_delay_are_sent_when_it_has_passed() {
    for release in releases_with_states() {
        let store = Upgraded::open(release).await;
        let shown = get(&store.client(), DELAYED).await.is(200).json();
        assert_eq!(shown["delay_ms"], DAY_MS);
        assert_eq!(deliver(&store, WALLETS_BASIN).await, json!([]));

        store.clock.advance_ms(DAY_MS + 1_000);
        let deposits = (LARGE_EVENTS..).zip([10, 20, 5, 7]);
        let expected = deposits.map(|(position, cents)| json!(["delayed", position, cents]));
        assert_eq!(
            deliver(&store, WALLETS_BASIN).await,
            expected.collect::<Value>()
        );
    }
}

#[apply(simulated_test!)]
async fn only_the_state_that_has_outlived_an_erasure_in_the_release_is_served() {
    for release in releases_with_lasting_states() {
        let store = Upgraded::open(release).await;
        let read = async |parameters: &str| {
            let path = format!("/v1/streams/people/events?{parameters}");
            get(&store.client(), &path).await.is(200).json()
        };
        for sweeps_every_ms in [0, 2 * DAY_MS] {
            store.sweep(sweeps_every_ms).await;
            assert_eq!(read("tag=ann&state=name-1").await["state"]["data"], "ann");
            assert_eq!(read("tag=bob&state=name-1").await["state"], Value::Null);
            let metadata = &read("tag=ann").await["events"][0]["metadata"];
            assert_eq!(metadata["client-event-version"], "2");
        }
    }
}

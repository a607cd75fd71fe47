//! Calls that arrive together at a new stream share its creation, and the looks for a lost manifest.

use std::time::Duration;

use futures::future::join_all;
use leat::store::{Operation, Store, list_all};
use serde_json::json;
use tokio::time::sleep;

use super::{add, get, page, post, servers};
use crate::fake_store::{Fault, Faulty};

/// A listing that took longer would be hedged.
const SLOW_LISTING: Duration = Duration::from_millis(200);

fn slow_down(store: &Faulty) {
    let delay = Fault::Delay(Duration::from_millis(40));
    for operation in [
        Operation::Get,
        Operation::List,
        Operation::Put,
        Operation::Create,
        Operation::Replace,
    ] {
        store.inject(operation, "", usize::MAX, delay);
    }
}

#[apply(simulated_test!)]
async fn the_first_100_appends_create_their_stream_once_with_one_listing() {
    let (store, [client, _]) = servers().await;
    slow_down(&store);
    let append = async |number: u64| {
        sleep(Duration::from_millis(10 * number)).await;
        let tags = [format!("order:{number}")];
        let event = json!({"type": "placed", "tags": tags, "id": number.to_string()});
        let condition = json!({"fail_if_events_match": [{"tags": tags}]});
        post(&client, json!({"events": [event], "condition": condition}))
            .await
            .is(200);
    };
    join_all((0..100).map(append)).await;
    assert_eq!(store.count(Operation::List, ""), 1);
    assert_eq!(store.count(Operation::Create, "catalog/"), 1);
    assert_eq!(store.count(Operation::Create, "manifest/"), 1);
    assert_eq!(page(&client, "").await["head"], 99);
}

#[apply(simulated_test!)]
async fn the_first_100_appends_to_a_plain_stream_prepare_it_once() {
    let (store, [client, _]) = servers().await;
    client.stream("s").await;
    let markers = store.count(Operation::Put, "due/");
    slow_down(&store);
    join_all((0..100).map(|_| add(&client, "a", &[]))).await;
    assert_eq!(store.count(Operation::List, ""), 1);
    assert_eq!(store.count(Operation::Put, "due/") - markers, 1);
}

#[apply(simulated_test!)]
async fn reads_that_wait_for_a_look_share_the_next_one() {
    let (store, [client, _]) = servers().await;
    let delay = Fault::Delay(SLOW_LISTING);
    store.inject(Operation::List, "", usize::MAX, delay);
    join_all((0..100).map(|_| page(&client, ""))).await;
    assert_eq!(store.count(Operation::List, ""), 2);
}

#[apply(simulated_test!)]
async fn no_call_relies_on_a_look_that_began_before_it() {
    let (store, [client, other]) = servers().await;
    let late = Fault::AnswerLate(SLOW_LISTING);
    store.inject(Operation::List, "catalog/", 1, late);
    let later = async {
        sleep(Duration::from_millis(100)).await;
        add(&other, "a", &[]).await;
        for manifest in list_all(&store, "manifest/".to_owned()).await.unwrap() {
            store.delete(&manifest.key).await.unwrap();
        }
        let append = post(&client, json!({"events": [{"type": "b"}]}));
        tokio::join!(get(&client, ""), append)
    };
    let (early, (read, append)) = tokio::join!(page(&client, ""), later);
    assert_eq!(early["events"], json!([]));
    read.refused(500, "storage", "leat repair");
    append.refused(500, "storage", "leat repair");
}

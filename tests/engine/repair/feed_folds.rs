//! After a restore or repair, a fold of a feed has its former result and times, or fails and names the remedy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leat::backup::{Expired, Restored, Selection};
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::storage::key;
use leat::types::{secret::SigningKey, time::Deadline};
use leat::{Erase, FeedConfig, QueryItem, Record, RetentionPolicy};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::helpers::backups::{DAY, delete_basin, keeping, restore, sweep_all, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::feed_folds::{accept, assert_refused, fold, stream};
use crate::helpers::feeds::{container, feed_without_history};
use crate::helpers::objects::lose;
use crate::helpers::repair::{Harm, body, harm, heal, manifest_of, repair, small};
use crate::helpers::requests::{call, call_path};
use crate::helpers::restored_feeds::{assert_agrees, enable, former};

/// Appends a payment that is large enough for a chunk.
async fn pay(process: &Process, order: &str, cents: u64) {
    process.clock.advance_ms(10);
    let record = Record::new(cents.to_string())
        .with_header("type", "paid")
        .with_header("note", body(0));
    stream(process, order)
        .append([record])
        .await
        .expect("appended");
    process.clock.advance_ms(10);
}

async fn delete(process: &Process, order: &str) {
    stream(process, order).delete().await.expect("deleted");
}

async fn trim(process: &Process, order: &str, to: u64) {
    let command = Record::new(to.to_be_bytes().to_vec()).with_header("", "trim");
    stream(process, order)
        .append([command])
        .await
        .expect("trimmed");
}

async fn cents(process: &Process) -> Vec<u64> {
    let payments = fold(process).await.expect("folded");
    payments.into_iter().map(|(cents, _)| cents).collect()
}

/// A new store that is restored a day after a backup.
async fn moved(process: &Process) -> (Process, Restored) {
    process.save().await;
    process.clock.advance_ms(DAY);
    process.copy(None).await
}

async fn restore_basin(process: &Process) -> Restored {
    restore(process, whole_basin(), Expired::Remove)
        .await
        .expect("restored")
}

async fn restore_feed(process: &Process) {
    process
        .service
        .feeds()
        .setup()
        .remove_feed(&container())
        .await
        .expect("removed");
    let feed = Selection::Stream(container(), name("$all"));
    restore(process, feed, Expired::Remove)
        .await
        .expect("restored");
}

/// A feed with one payment of `open`, and one of a deleted stream.
async fn shop(cluster: &Cluster) -> Process {
    let process = keeping(cluster).await;
    enable(&process).await;
    pay(&process, "settled", 1).await;
    pay(&process, "open", 2).await;
    delete(&process, "settled").await;
    assert_eq!(cents(&process).await, [1, 2]);
    process
}

#[apply(simulated_test!)]
async fn a_fold_keeps_records_that_are_gone_from_their_streams_through_several_restores() {
    let cluster = small();
    let mut process = keeping(&cluster).await;
    pay(&process, "older", 99).await;
    pay(&process, "idle", 99).await;
    enable(&process).await;
    let brief = json!({"retention_policy": {"age": 60}});
    assert_eq!(call_path(&process, "PUT", "expired", &brief).await.0, 201);
    for (amount, order) in (1..).zip(["older", "deleted", "again", "trimmed", "expired"]) {
        pay(&process, order, amount).await;
        cents(&process).await;
        process.clock.advance_ms(DAY);
    }
    delete(&process, "deleted").await;
    delete(&process, "again").await;
    pay(&process, "again", 6).await;
    trim(&process, "trimmed", 1).await;
    sweep_all(&cluster).await;
    for amount in 7..10 {
        let before = fold(&process).await;
        let (copy, report) = moved(&process).await;
        assert_eq!(report.incomplete_feeds.count, 0, "{report}");
        assert_eq!(fold(&copy).await, before);
        pay(&copy, "again", amount).await;
        process = copy;
    }
    assert_eq!(cents(&process).await, Vec::from_iter(1..10));
}

#[apply(simulated_test!)]
async fn uncollected_records_get_their_order_and_the_times_of_their_arrival() {
    let process = keeping(&small()).await;
    pay(&process, "older", 99).await;
    enable(&process).await;
    let mut expected = Vec::new();
    for (amount, order) in (1..).zip(["a", "b", "c", "c", "older", "b", "new", "a", "c"]) {
        pay(&process, order, amount).await;
        expected.push((amount, process.clock.now_ms() - 10));
        if amount == 3 {
            expected = fold(&process).await.expect("folded");
        }
    }
    process.clock.advance_ms(DAY);
    let (unread, _) = moved(&process).await;
    assert_eq!(fold(&moved(&unread).await.0).await, Ok(expected));
}

#[apply(simulated_test!)]
async fn a_read_up_to_a_former_position_fails_and_names_the_stream_that_has_it() {
    let process = shop(&small()).await;
    let former = former(&enable(&process).await);
    let (copy, _) = moved(&process).await;
    for bounds in ["before=2", "before=2&backwards=true&limit=1"] {
        let path = format!("$all/events?{bounds}");
        let (status, refusal) = call_path(&copy, "GET", &path, &Value::Null).await;
        assert!(
            status == 409 && refusal.to_string().contains("$former-feed-"),
            "{refusal}"
        );
        let path = format!("{former}/events?type=paid&{bounds}");
        let (_, page) = call_path(&copy, "GET", &path, &Value::Null).await;
        assert_eq!(page["events"][0]["data"], 1, "{page}");
    }
}

#[apply(simulated_test!)]
async fn a_feed_without_the_uncollected_records_of_a_deleted_stream_is_refused_until_it_is_accepted()
 {
    for order in ["open", "new"] {
        let process = shop(&small()).await;
        pay(&process, order, 3).await;
        delete(&process, order).await;
        let (copy, report) = moved(&process).await;
        assert!(report.to_string().contains("--accept-feed"), "{report}");
        assert_refused(&copy).await;
        let (copy, _) = moved(&copy).await;
        assert_refused(&copy).await;
        accept(&copy).await;
        assert_eq!(cents(&moved(&copy).await.0).await, [1, 2]);
    }
}

#[apply(simulated_test!)]
async fn uncollected_records_that_were_trimmed_count_as_lost() {
    for order in ["open", "new"] {
        let process = shop(&small()).await;
        pay(&process, order, 3).await;
        trim(&process, order, 2).await;
        process.clock.advance_ms(DAY);
        let error = fold(&moved(&process).await.0).await.expect_err("lost");
        assert!(error.contains("erase that position"), "{error}");
    }
}

#[apply(simulated_test!)]
async fn expired_events_do_not_return_and_a_subscription_that_missed_them_begins_before_the_feed() {
    let process = shop(&small()).await;
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    call(
        &process,
        "PUT",
        mailer,
        r#"{"url":"receiver","position":0}"#,
    )
    .await;
    let config = FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(3 * DAY / 1_000)),
        ..feed_without_history()
    };
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &config)
        .await
        .expect("changed");
    process.clock.advance_ms(5 * DAY);
    pay(&process, "new", 3).await;
    let (copy, _) = moved(&process).await;
    assert_refused(&copy).await;
    accept(&copy).await;
    assert_eq!(cents(&copy).await, [3]);
    let first = copy.read_all("$all", 0).await.expect("readable")[0].seq_num;
    assert_eq!(call(&copy, "GET", mailer, "").await["position"], first - 1);
}

#[apply(simulated_test!)]
async fn a_stream_that_is_restored_into_its_feed_counts_once_and_can_be_erased_there() {
    let process = shop(&small()).await;
    process.save().await;
    for amount in 3..6 {
        pay(&process, "open", amount).await;
        delete(&process, "open").await;
        let before = fold(&process).await;
        restore_basin(&process).await;
        assert_eq!(fold(&process).await, before);
    }
    let (copy, _) = moved(&process).await;
    assert_eq!(cents(&copy).await, [1, 2, 3, 4, 5]);
    assert_agrees(&copy, &["open"]).await;
    let erase = Erase::matching(QueryItem::of_type("paid")).confirm_all();
    stream(&copy, "open").erase(erase).await.expect("erased");
    assert!(!copy.bodies("$all").await.contains(&"2".to_owned()));
    let (_, page) = call_path(&copy, "GET", "$all/events?type=paid", &Value::Null).await;
    assert_eq!(page["events"].as_array().map(Vec::len), Some(5), "{page}");
}

/// Keeps the events of all calls.
#[derive(Debug, Default)]
struct Receiver(Mutex<Vec<Value>>);

#[async_trait::async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, Call { body, .. }: Call<'_>) -> Result<Answer, CallError> {
        let batch: Value = serde_json::from_slice(&body).expect("JSON");
        let events = batch["events"].as_array().expect("a list");
        self.0.lock().extend_from_slice(events);
        Ok(Answer::new(200, Bytes::new()))
    }
}

#[apply(simulated_test!)]
async fn a_subscription_gets_a_restored_stream_again_as_records_but_not_as_events() {
    for (format, field, expected) in [
        ("events", "data", json!([1, 2, 3])),
        ("records", "body", json!(["1", "2", "2", "3"])),
    ] {
        let process = shop(&small()).await;
        process.save().await;
        delete(&process, "open").await;
        restore_basin(&process).await;
        pay(&process, "open", 3).await;

        let receiver = Arc::new(Receiver::default());
        process
            .service
            .subscriptions()
            .set_webhooks(receiver.clone());
        let mailer = "/v1/basins/test-basin/subscriptions/mailer";
        let query = json!([{"types": ["paid"]}]);
        let settings = json!({"url": "receiver", "position": 0, "format": format, "query": query});
        call(&process, "PUT", mailer, &settings.to_string()).await;
        let deadline = Deadline::after(Duration::from_secs(60));
        let delivery = process
            .service
            .subscriptions()
            .deliver(&container(), deadline)
            .await;
        delivery.expect("delivered");

        let events = receiver.0.lock();
        let received: Value = events.iter().map(|event| event[field].clone()).collect();
        assert_eq!(received, expected);
    }
}

#[apply(simulated_test!)]
async fn a_subscription_goes_on_after_its_chunks_were_healed() {
    let cluster = small();
    let process = shop(&cluster).await;
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    let settings = json!({"url": "receiver", "stream": "open", "position": 0, "format": "events"});
    let receiver = Arc::new(Receiver::default());
    process
        .service
        .subscriptions()
        .set_webhooks(receiver.clone());
    call(&process, "PUT", mailer, &settings.to_string()).await;
    process.save().await;
    lose(&cluster, "data/").await;
    heal(&cluster).await;

    let process = cluster.process();
    process
        .service
        .subscriptions()
        .set_webhooks(receiver.clone());
    pay(&process, "open", 3).await;
    let deadline = Deadline::after(Duration::from_secs(60));
    let delivery = process
        .service
        .subscriptions()
        .deliver(&container(), deadline)
        .await;
    delivery.expect("delivered");
    let events = receiver.0.lock();
    let received: Value = events.iter().map(|event| event["data"].clone()).collect();
    assert_eq!(received, json!([2, 3]));
}

#[apply(simulated_test!)]
async fn a_stream_without_its_manifest_returns_with_only_its_uncollected_records() {
    for is_restored in [false, true] {
        let cluster = small();
        let process = shop(&cluster).await;
        pay(&process, "open", 3).await;
        process.save().await;
        let manifest = key::manifest(&manifest_of(&cluster, "open").await.hash);
        harm(&cluster, &manifest, Harm::Removed).await;
        if is_restored {
            restore_basin(&cluster.process()).await;
        } else {
            repair(&cluster).await;
        }
        let process = cluster.process();
        pay(&process, "open", 4).await;
        assert_eq!(cents(&process).await, [1, 2, 3, 4]);
    }
}

#[apply(simulated_test!)]
async fn a_stream_that_was_saved_behind_its_feed_counts_once_and_goes_on() {
    let cluster = small();
    let process = shop(&cluster).await;
    process.save().await;
    pay(&process, "open", 3).await;
    assert_eq!(cents(&process).await, [1, 2, 3]);
    // The next generation keeps the earlier row of this stream.
    let manifest = key::manifest(&manifest_of(&cluster, "open").await.hash);
    harm(&cluster, &manifest, Harm::Overwritten).await;
    let (copy, _) = moved(&cluster.process()).await;
    // Neither a deletion nor a creation follows the saved events.
    let (_, last) = call_path(
        &copy,
        "GET",
        "$all/events?backwards=true&limit=1",
        &Value::Null,
    )
    .await;
    assert_eq!(last["events"][0]["data"], 3, "{last}");
    pay(&copy, "open", 4).await;
    assert_eq!(cents(&copy).await, [1, 2, 3, 4]);
    assert_agrees(&copy, &["open"]).await;
}

#[apply(simulated_test!)]
async fn a_feed_that_began_without_the_saved_events_is_refused_until_it_is_restored() {
    for is_enabled_by_program in [false, true] {
        let process = shop(&small()).await;
        let before = fold(&process).await;
        process.save().await;
        delete_basin(&process).await;
        if is_enabled_by_program {
            let config = leat::BasinConfig::event_store();
            process
                .service
                .basins()
                .ensure_basin(&basin(), config)
                .await
                .expect("created");
            enable(&process).await;
        } else {
            let one = Selection::Stream(container(), name("open"));
            restore(&process, one, Expired::Remove)
                .await
                .expect("restored");
            assert_refused(&process).await;
        }
        assert_eq!(restore_basin(&process).await.incomplete_feeds.count, 1);
        assert_refused(&process).await;
        restore_feed(&process).await;
        assert_eq!(fold(&process).await, before);
    }
}

#[apply(simulated_test!)]
async fn a_feed_that_is_older_than_its_streams_is_refused() {
    let process = shop(&small()).await;
    process.save().await;
    pay(&process, "open", 3).await;
    restore_feed(&process).await;
    assert_refused(&process).await;
    accept(&process).await;
    assert_eq!(cents(&process).await, [1, 2, 3]);
}

//! Feeds in backups and restores, and after the loss of the express store.

use std::time::Duration;

use leat::api::{self, ApiOptions};
use leat::backup::{Expired, Selection};
use leat::service::DurableError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::ReadFrom;
use leat::types::name::ContainerName;
use leat::{FeedConfig, FeedInfo, RetentionPolicy};
use serde_json::Value;

use crate::helpers::backups::{
    DAY, delete_basin, keeping, restore, restore_frozen, small, sweep_all, whole_basin,
};
use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::durable_streams::{at, fork_of, new};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::{container, feed_without_history};
use crate::helpers::journals;
use crate::helpers::objects::assert_tidy;
use crate::helpers::requests::{call, call_path, send};
use crate::helpers::restored_feeds::{
    assert_agrees, assert_has_lost_nothing, enable, events, former,
};

/// Saves a feed with six events. It lacks the last record of `b`, and the deletion of `gone`.
async fn saved(cluster: &Cluster) -> (Process, FeedInfo) {
    let process = keeping(cluster).await;
    let feed = enable(&process).await;
    for stream in ["b", "a", "gone", "b"] {
        cluster.clock.advance_ms(10);
        process.tail("$all").await.expect("collected");
        process.append(stream, &[stream]).await.expect("appended");
    }
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("gone"))
        .await
        .expect("deleted");
    process.save().await;
    (process, feed)
}

const REBUILT: [&str; 8] = [
    "b:created:0",
    "b:record:0",
    "a:created:0",
    "a:record:0",
    "gone:created:0",
    "gone:record:0",
    "gone:deleted:1",
    "b:record:1",
];

#[apply(simulated_test!)]
async fn a_restored_feed_has_the_records_in_their_order_and_no_position_of_the_former_one() {
    let (source, feed) = saved(&small()).await;
    let config = FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(1_000_000)),
        ..feed.config.clone()
    };
    source
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &config)
        .await
        .expect("changed");
    source.save().await;
    source
        .append("a", &["not saved"; 20])
        .await
        .expect("appended");
    let end = source.tail("$all").await.expect("collected");

    let (copy, report) = source.copy(None).await;
    for position in [0, 3, end] {
        assert_eq!(events(&copy, position).await, REBUILT);
    }
    let first = copy.read_all("$all", 0).await.expect("readable")[0].seq_num;
    assert!((end + 1..1 << 53).contains(&first));
    assert!(report.to_string().contains(&format!(
        "begins at {first}; the stream {:?}",
        former(&feed)
    )));
    assert_eq!(
        copy.bodies(&former(&feed)).await,
        ["", "b", "", "a", "", "gone"]
    );
    // A program that enables the feed whenever it starts finds its settings.
    assert_eq!(enable(&copy).await.config, config);
    assert_agrees(&copy, &["a", "b", "new"]).await;
    copy.save().await;
    assert_agrees(&copy.copy(None).await.0, &["a", "b", "new"]).await;
}

#[apply(simulated_test!)]
async fn the_restore_of_a_feed_can_crash_at_any_store_call() {
    for calls in 0.. {
        let cluster = small();
        let (process, feed) = saved(&cluster).await;
        let dying = cluster.process();
        delete_basin(&process).await;
        dying.faults.die_after(calls, Fault::DropAfterApply);
        let work = tokio::time::timeout(
            Duration::from_secs(60),
            restore(&dying, whole_basin(), Expired::Remove),
        );
        let is_done = matches!(work.await, Ok(Ok(_)));
        let again = restore(&process, whole_basin(), Expired::Remove)
            .await
            .expect("restored");
        assert_eq!(events(&process, 0).await, REBUILT, "{calls}: {again}");
        assert_eq!(process.bodies(&former(&feed)).await.len(), 6);
        if is_done {
            sweep_all(&cluster).await;
            // An unused upload of a stream without chunks waits for its yearly visit.
            cluster.clock.advance_ms(365 * DAY);
            sweep_all(&cluster).await;
            assert_tidy(&cluster).await;
            assert_eq!(process.service_list("feed-markers/").await, []);
            return assert!(again.is_empty() && calls > 50);
        }
    }
}

#[apply(simulated_test!)]
async fn a_feed_that_exists_shows_a_restored_stream_after_its_uncollected_deletion() {
    let (process, _) = saved(&small()).await;
    let position = process.tail("$all").await.expect("collected");
    process.append("a", &["not saved"]).await.expect("appended");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("a"))
        .await
        .expect("deleted");
    let report = restore(&process, whole_basin(), Expired::Remove)
        .await
        .expect("restored");
    assert_eq!(
        (report.streams, report.feeds, report.changed_feeds.count),
        (1, 0, 0)
    );
    assert_eq!(
        events(&process, position).await,
        [
            "a:record:1",
            "a:deleted:2",
            "a:created:0",
            "a:record:0",
            "a:record:1"
        ]
    );
    assert_agrees(&process, &["a", "b"]).await;
}

#[apply(simulated_test!)]
async fn a_removed_feed_returns_if_it_is_asked_for_and_its_place_is_free() {
    let (process, _) = saved(&small()).await;
    let restore = async |stream| {
        restore(
            &process,
            Selection::Stream(container(), name(stream)),
            Expired::Remove,
        )
        .await
        .expect("done")
    };
    process
        .service
        .feeds()
        .setup()
        .remove_feed(&container())
        .await
        .expect("removed");
    let other = restore("a").await;
    assert!(other.is_empty() && other.changed_feeds.first[0].contains("it has no feed"));
    enable(&process).await;
    assert!(restore("$all").await.changed_feeds.first[0].contains("it has got another feed"));
    assert_eq!(events(&process, 0).await, [""; 0]);
    process
        .service
        .feeds()
        .setup()
        .remove_feed(&container())
        .await
        .expect("removed");
    process
        .append("$all", &["ordinary"])
        .await
        .expect("appended");
    assert!(restore("$all").await.problems.first[0].contains("stream `$all` already exists"));
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("$all"))
        .await
        .expect("deleted");
    assert_eq!(restore("$all").await.feeds, 1);
    assert_eq!(events(&process, 0).await, REBUILT);
}

#[apply(simulated_test!)]
async fn the_restored_feed_of_a_bucket_refuses_former_offsets_and_shows_a_deleted_source_only_as_deleted()
 {
    let source = small().process();
    source.create("source", &new("a")).await.expect("created");
    let bucket = ContainerName::Bucket(at("source").bucket);
    source
        .service
        .feeds()
        .setup()
        .enable_feed(&bucket, &feed_without_history())
        .await
        .expect("enabled");
    source
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    source
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    source.text("$all").await.expect("collected");
    source.save().await;

    let copy = source.copy(None).await.0;
    let Err(Error::Trimmed { start }) = copy.text_from("$all", ReadFrom::At(1)).await else {
        panic!("accepted")
    };
    let text = copy
        .text_from("$all", ReadFrom::At(start))
        .await
        .expect("readable");
    assert_eq!(
        (
            text.matches(r#""stream":"#).count(),
            text.matches(r#""stream":"fork""#).count(),
            text.matches(r#""deleted","stream":"source""#).count()
        ),
        (3, 2, 1)
    );
}

#[apply(simulated_test!)]
async fn a_recovered_stream_appears_again_with_the_records_that_are_left() {
    for (mut cluster, is_collected) in [
        (small(), true),
        (small(), false),
        (journals::cluster(), true),
    ] {
        cluster.options.manifest_limits = crate::helpers::cluster::SMALL;
        let cluster = cluster.with_express();
        let server = keeping(&cluster).await;
        enable(&server).await;
        for number in 0..30 {
            server
                .append("s", &[&format!("{number:0100}")])
                .await
                .expect("appended");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if is_collected {
            assert_agrees(&server, &["s"]).await;
        }
        for listed in server.service_list("express/").await {
            cluster.store.delete(&listed.key).await.expect("deleted");
        }
        let config = leat::cli::recover::RecoverConfig {
            dry_run: false,
            yes: true,
        };
        leat::cli::recover::run(cluster.store.clone(), config, &mut Vec::new())
            .await
            .expect("recovered");
        let process = crate::helpers::journals::function(&cluster);
        let left = process.tail("s").await.expect("recovered");
        assert!(left < 30);
        assert_eq!(
            events(&process, 0).await.last(),
            Some(&format!("s:record:{}", left - 1))
        );
        assert_agrees(&process, &["s"]).await;
        sweep_all(&cluster).await;
        assert_eq!(process.service_list("feed-markers/").await, []);
    }
}

#[apply(simulated_test!)]
async fn a_restored_feed_has_its_index_and_has_lost_nothing_until_its_events_expire() {
    let (source, _) = saved(&small()).await;
    let (status, _) = call_path(&source, "PUT", "$all/index", &Value::Null).await;
    assert_eq!(status, 200);
    source.save().await;
    let (copy, _) = source.copy(None).await;
    assert_has_lost_nothing(&copy).await;

    let mut feed = copy
        .service
        .feeds()
        .setup()
        .feed(&container())
        .await
        .expect("loaded")
        .expect("restored");
    feed.config.retention_policy = Some(RetentionPolicy::Age(60));
    let changed = copy
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &feed.config)
        .await;
    changed.expect("changed");
    copy.clock.advance_ms(DAY);
    let (_, page) = call_path(&copy, "GET", "$all/events", &Value::Null).await;
    assert!(page["oldest"].as_u64() > Some(1 << 50), "{page}");
}

#[apply(simulated_test!)]
async fn subscriptions_return_paused_at_a_position_that_skips_nothing() {
    let (source, _) = saved(&small()).await;
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    let agents = "/v1/stream/__ds/subscriptions/agents";
    let url = "receiver";
    call(
        &source,
        "PUT",
        mailer,
        &format!(r#"{{"url":"{url}","position":2}}"#),
    )
    .await;
    call(&source, "PUT", "/v1/stream/wake/pool", "").await;
    call(
        &source,
        "PUT",
        agents,
        r#"{"type":"pull-wake","pattern":"chats/*","wake_stream":"wake/pool"}"#,
    )
    .await;
    source.save().await;
    assert!(
        restore(&source, whole_basin(), Expired::Remove)
            .await
            .expect("done")
            .is_empty()
    );
    assert_eq!(call(&source, "GET", mailer, "").await["status"], "active");

    let (copy, report) = source.copy(None).await;
    assert!(
        report
            .to_string()
            .contains("2 feeds, 2 paused subscriptions"),
        "{report}"
    );
    assert_eq!(call(&copy, "GET", agents, "").await["status"], "paused");
    let first = copy.read_all("$all", 0).await.expect("readable")[0].seq_num;
    call(&source, "DELETE", mailer, "").await;
    assert_eq!(
        restore(&source, whole_basin(), Expired::Remove)
            .await
            .expect("restored")
            .subscriptions,
        1
    );
    for (process, position) in [(&copy, first + 2), (&source, 2)] {
        let shown = call(process, "GET", mailer, "").await;
        assert!(
            shown["status"] == "paused" && shown["position"] == position && shown["url"] == url,
            "{shown}"
        );
    }

    let (frozen, report) = restore_frozen("backup-with-feeds-1.json", &source).await;
    assert_eq!(
        (report.streams, report.feeds, report.subscriptions),
        (4, 2, 2),
        "{report}"
    );
    // The feed in that backup had collected all changes.
    let mut collected = REBUILT;
    collected.swap(6, 7);
    assert_eq!(events(&frozen, 0).await, collected);

    // Damaged ones keep their state of the generation before.
    for listed in source.service_list("subscriptions/").await {
        crate::bucket_policy::overwrite(&source.faults, &listed.key, "damaged".into()).await;
    }
    source.save().await;
    let report = source.copy(None).await.1;
    assert_eq!(
        (report.subscriptions, report.problems.count),
        (2, 2),
        "{report}"
    );
}

#[apply(simulated_test!)]
async fn a_subscription_of_one_stream_returns_at_its_position_with_its_parked_events() {
    let (source, _) = saved(&small()).await;
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    call(&source, "DELETE", "/v1/basins/test-basin/feed", "").await;
    call(
        &source,
        "PUT",
        mailer,
        r#"{"url":"receiver","stream":"a","position":0,"headers":{"x-key":"k"}}"#,
    )
    .await;
    let position = call(&source, "PATCH", mailer, r#"{"park":0}"#).await["position"].clone();
    let mut parked = call(&source, "GET", &format!("{mailer}/parked"), "").await;
    assert_eq!(parked["parked"][0]["event"]["type"], "record");
    // After the restore, the position of the parked event belongs to an earlier history.
    parked["parked"][0]["parked_in"] = call(&source, "GET", mailer, "").await["history"].take();
    source.save().await;
    assert!(
        restore(&source, whole_basin(), Expired::Remove)
            .await
            .expect("done")
            .is_empty()
    );

    let (copy, _) = source.copy(None).await;
    let shown = call(&copy, "GET", mailer, "").await;
    assert!(
        shown["status"] == "paused" && shown["position"] == position,
        "{shown}"
    );
    assert_eq!(
        call(&copy, "GET", &format!("{mailer}/parked"), "").await,
        parked
    );
    // The stream has another incarnation now, so its first event must not replace the parked one.
    call(&copy, "PATCH", mailer, r#"{"position":0}"#).await;
    let request = http::Request::patch(mailer).header("host", "localhost");
    let (_, refusal) = send(
        &api::router(copy.service.clone(), ApiOptions::default()),
        request,
        r#"{"park":0}"#,
    )
    .await;
    assert!(refusal.contains("another event is parked"), "{refusal}");
    // The backup lacks the key of the header.
    call(&copy, "PATCH", mailer, r#"{"paused":false,"resend":"all"}"#).await;
    let deadline = leat::types::time::Deadline::after(std::time::Duration::from_secs(10));
    copy.service
        .subscriptions()
        .deliver(&"test-basin".try_into().expect("valid"), deadline)
        .await
        .expect("tried");
    assert!(
        call(&copy, "GET", mailer, "").await["last_error"]
            .to_string()
            .contains("set `headers` again")
    );
}

#[apply(simulated_test!)]
async fn a_subscription_of_a_recovered_stream_fails_until_it_gets_a_position() {
    let cluster = small().with_express();
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    let server = keeping(&cluster).await;
    server.append("s", &["kept"]).await.expect("appended");
    call(&server, "PUT", mailer, r#"{"url":"receiver","stream":"s"}"#).await;
    for body in ["may be", "lost"] {
        server.append("s", &[body]).await.expect("appended");
    }
    for listed in server.service_list("express/").await {
        cluster.store.delete(&listed.key).await.expect("deleted");
    }
    let config = leat::cli::recover::RecoverConfig {
        dry_run: false,
        yes: true,
    };
    leat::cli::recover::run(cluster.store.clone(), config, &mut Vec::new())
        .await
        .expect("recovered");
    let process = crate::helpers::journals::function(&cluster);
    let shown = call(&process, "GET", mailer, "").await;
    assert!(
        shown["status"] == "failed" && shown["last_error"].to_string().contains("set `position`"),
        "{shown}"
    );
    assert_eq!(
        call(&process, "PATCH", mailer, r#"{"position":1}"#).await["status"],
        "active"
    );
}

#[apply(simulated_test!)]
async fn a_subscription_keeps_its_place_only_in_a_feed_that_has_the_saved_events() {
    let mailer = "/v1/basins/test-basin/subscriptions/mailer";
    let (source, _) = saved(&small()).await;
    call(&source, "PUT", mailer, r#"{"url":"receiver","position":2}"#).await;
    source.save().await;
    let restored = async |advice: &str| {
        let report = restore(&source, whole_basin(), Expired::Remove).await;
        let report = report.expect("restored").to_string();
        assert!(report.contains(advice), "{report}");
        let first = source.read_all("$all", 0).await.expect("readable")[0].seq_num;
        let shown = call(&source, "GET", mailer, "").await;
        shown["position"].as_u64().expect("a position") - first
    };
    let remove_feed = async || {
        call(&source, "DELETE", "/v1/basins/test-basin/feed", "").await;
        source.sweep().await.expect("swept");
        source.clock.advance_ms(1_000);
    };
    remove_feed().await;
    assert_eq!(restored("continue where they were saved").await, 2);

    // A restore that is interrupted after it has filled the feed leaves the same state.
    call(&source, "DELETE", mailer, "").await;
    assert_eq!(restored("set `position` 0").await, 2);

    // The saved feed is now itself a restored one.
    source.save().await;
    remove_feed().await;
    assert_eq!(restored("continue where they were saved").await, 2);

    remove_feed().await;
    call(
        &source,
        "PUT",
        "/v1/basins/test-basin/feed",
        r#"{"history":true}"#,
    )
    .await;
    assert_eq!(restored("unless you set their `position`: mailer").await, 0);
}

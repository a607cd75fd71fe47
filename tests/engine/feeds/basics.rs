//! Feeds: events of both APIs, enabling and removing, retention, damage and interruptions.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use leat::service::ServiceError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::{Append, Creation, ReadFrom};
use leat::store::{Operation, Store};
use leat::types::config::{BasinConfig, RetentionPolicy};
use leat::types::durable::{Closing, ContentType, Lifetime};
use leat::types::feed::{FeedConfig, FeedFilter, FeedState};
use leat::types::name::{BasinName, ContainerName};
use prost::Message;

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, impatient, name};
use crate::helpers::durable_streams::{at, fork_of, new, post};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::{
    DAY_MS, command, container, events, line, sweep_after, weekly_feed, with_feed,
};
use crate::helpers::fixtures::frozen;

fn with_history() -> FeedConfig {
    FeedConfig {
        history: Some(true),
        retention_policy: Some(RetentionPolicy::Infinite),
        ..FeedConfig::default()
    }
}

#[apply(simulated_test!)]
async fn changes_of_several_processes_appear_once_in_the_order_of_their_calls() {
    let cluster = Cluster::new();
    let one = with_feed(&cluster, &weekly_feed()).await;
    let other = cluster.process();
    one.append("b", &["0", "1"]).await.unwrap();
    other.append("a", &["0"]).await.unwrap();
    other
        .append_input(
            "b",
            batch(vec![
                command("fence", b"x"),
                command("trim", &9u64.to_be_bytes()),
            ]),
        )
        .await
        .unwrap();
    one.service
        .streams()
        .delete_stream(&basin(), &name("a"))
        .await
        .unwrap();
    other.append("a", &["again"]).await.unwrap();
    let expected = [
        "created b 0",
        "record b 0",
        "record b 1",
        "created a 0",
        "record a 0",
        "fence b 2",
        "trim b 3",
        "deleted a 1",
        "created a 0",
        "record a 0",
    ];
    for reader in [&cluster.process(), &one, &other] {
        assert_eq!(events(reader).await, expected);
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    assert_eq!(one.bodies("$all").await.last().unwrap(), "again");
    assert!(one.service_list("feed-markers/").await.is_empty());
}

#[apply(simulated_test!)]
async fn a_bucket_has_json_events_with_forks_closes_and_deletions() {
    let process = Cluster::new().process();
    let bucket = ContainerName::Bucket(at("a").bucket);
    process
        .service
        .durable()
        .buckets()
        .create_bucket(&at("a").bucket)
        .await
        .unwrap();
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&bucket, &FeedConfig::default())
        .await
        .unwrap();
    let json = Creation {
        content_type: ContentType::new("application/json").ok(),
        ..new(r#"{"n": 1e999}"#)
    };
    process.create("json", &json).await.unwrap();
    process
        .create("a", &new(&"x".repeat(100_000)))
        .await
        .unwrap();
    process.create("fork", &fork_of("a", None)).await.unwrap();
    process
        .post(
            "a",
            Append {
                closing: Closing::Close,
                ..post(b"hi")
            },
        )
        .await
        .unwrap();
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("a"), Precondition::NONE)
        .await
        .unwrap();
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .unwrap();
    let mut reader = process
        .service
        .durable()
        .read(&at("$all"), ReadFrom::Start, Precondition::NONE)
        .await
        .unwrap();
    let messages = reader.read_messages(1 << 20).await.unwrap();
    let expected = [
        "created json 0",
        "record json 0",
        "created a 0",
        "record a 0",
        "created fork 0",
        "record fork 0",
        "record a 1",
        "closed a 2",
        "deleted a 2",
        "deleted fork 1",
    ];
    assert_eq!(messages.iter().map(line).collect::<Vec<_>>(), expected);
    assert!(messages[1].body.ends_with(br#""data":{"n": 1e999}}"#));
    assert!(messages[6].body.ends_with(br#""data_base64":"aGk="}"#));
}

#[apply(simulated_test!)]
async fn history_begins_with_the_first_readable_record() {
    for (config, expected) in [
        (weekly_feed(), &["record a 3"][..]),
        (with_history(), &["created a 2", "record a 2", "record a 3"]),
    ] {
        let cluster = Cluster::timed();
        let process = cluster.process_with_basin().await;
        process.append("a", &["expired", "expired"]).await.unwrap();
        cluster.clock.advance_ms(8 * DAY_MS);
        process.append("a", &["old"]).await.unwrap();
        let reader = with_feed(&cluster, &config).await;
        process.append("a", &["new"]).await.unwrap();
        assert_eq!(events(&reader).await, expected);
    }
}

#[apply(simulated_test!)]
async fn a_backlog_of_interleaved_streams_is_collected_in_order() {
    let mut cluster = Cluster::new();
    cluster.options.manifest_limits = SMALL;
    let process = with_feed(&cluster, &weekly_feed()).await;
    let mut expected = Vec::new();
    for seq_num in 0..12 {
        for stream in ["e", "a", "d", "g", "b", "f", "c"] {
            process.append(stream, &[&"x".repeat(300)]).await.unwrap();
            expected.extend((seq_num == 0).then(|| format!("created {stream} 0")));
            expected.push(format!("record {stream} {seq_num}"));
        }
    }
    let one = cluster.process();
    let other = cluster.process();
    assert_eq!(
        tokio::join!(events(&one), events(&other)),
        (expected.clone(), expected)
    );
}

/// The steps end inside a batch, and before batches whose records they have loaded.
#[apply(simulated_test!)]
async fn a_backlog_of_interleaved_batches_is_collected_in_order() {
    let cluster = Cluster::new();
    let process = with_feed(&cluster, &weekly_feed()).await;
    let mut expected = Vec::new();
    for first in [0, 900, 1_800] {
        for stream in ["c", "a", "b"] {
            process.append(stream, &["x"; 900]).await.unwrap();
            expected.extend((first == 0).then(|| format!("created {stream} 0")));
            expected
                .extend((first..first + 900).map(|seq_num| format!("record {stream} {seq_num}")));
        }
    }
    assert_eq!(events(&cluster.process()).await, expected);
}

#[apply(simulated_test!)]
async fn records_that_are_too_large_or_gone_are_named() {
    let process = with_feed(&Cluster::new(), &weekly_feed()).await;
    process
        .append("gone", &[&"x".repeat(100_000), "y"])
        .await
        .unwrap();
    process
        .faults
        .delete(&process.service_list("data/").await[0].key)
        .await
        .unwrap();
    process.append("gone", &["z"]).await.unwrap();
    process
        .append("large", &[&"x".repeat((1 << 20) - 8)])
        .await
        .unwrap();
    let cold = Cluster {
        store: process.meter.clone(),
        ..Cluster::new()
    }
    .process();
    assert_eq!(
        events(&cold).await,
        [
            "created gone 0",
            "lost gone 0",
            "record gone 2",
            "created large 0",
            "reference large 0"
        ]
    );
}

#[apply(simulated_test!)]
async fn history_leaves_out_a_stream_that_has_expired() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    process
        .service
        .durable()
        .buckets()
        .create_bucket(&at("a").bucket)
        .await
        .unwrap();
    for (stream, secs) in [("expired", 1), ("live", 1_000)] {
        process
            .create(
                stream,
                &Creation {
                    lifetime: Some(Lifetime::IdleSecs(secs)),
                    ..new("x")
                },
            )
            .await
            .unwrap();
    }
    cluster.clock.advance_ms(10_000);
    let config = FeedConfig {
        history: Some(true),
        ..FeedConfig::default()
    };
    let feed = process
        .service
        .feeds()
        .setup()
        .enable_feed(&ContainerName::Bucket(at("a").bucket), &config)
        .await
        .unwrap();
    assert_eq!(
        feed.config.retention_policy,
        Some(RetentionPolicy::Infinite)
    );
    let mut reader = process
        .service
        .durable()
        .read(&at("$all"), ReadFrom::Start, Precondition::NONE)
        .await
        .unwrap();
    let messages = reader.read_messages(1 << 20).await.unwrap();
    assert_eq!(
        messages.iter().map(line).collect::<Vec<_>>(),
        ["created live 0", "record live 0"]
    );
}

#[apply(simulated_test!)]
async fn a_read_from_the_start_of_a_bucket_skips_events_that_expire_after_it_has_begun() {
    for has_filter in [false, true] {
        let cluster = Cluster::timed();
        let process = cluster.process();
        process
            .service
            .durable()
            .buckets()
            .create_bucket(&at("a").bucket)
            .await
            .unwrap();
        let config = FeedConfig {
            retention_policy: Some(RetentionPolicy::Age(100)),
            ..FeedConfig::default()
        };
        process
            .service
            .feeds()
            .setup()
            .enable_feed(&ContainerName::Bucket(at("a").bucket), &config)
            .await
            .unwrap();
        for stream in ["old", "new"] {
            cluster.clock.advance_ms(60_000);
            process.create(stream, &new("x")).await.unwrap();
            process
                .service
                .durable()
                .durable_properties(&at("$all"))
                .await
                .unwrap();
        }
        let service = if has_filter {
            process.service.with_feed_filter(FeedFilter::default())
        } else {
            process.service
        };
        let mut from_start = service
            .durable()
            .read(&at("$all"), ReadFrom::Start, Precondition::NONE)
            .await
            .unwrap();
        let mut at_zero = service
            .durable()
            .read(&at("$all"), ReadFrom::At(0), Precondition::NONE)
            .await
            .unwrap();
        cluster.clock.advance_ms(60_000);
        let messages = from_start.read_messages(1 << 20).await.unwrap();
        assert_eq!(
            messages.iter().map(line).collect::<Vec<_>>(),
            ["created new 0", "record new 0"]
        );
        assert_matches!(
            at_zero.read_messages(1 << 20).await,
            Err(leat::service::DurableError::Trimmed { start: 2 })
        );
    }
}

#[apply(simulated_test!)]
async fn a_damaged_stream_delays_only_itself() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &weekly_feed()).await;
    process.append("a", &["0"]).await.unwrap();
    let (_, key) = process
        .faults
        .log()
        .into_iter()
        .rfind(|(_, key)| key.starts_with("manifest/"))
        .unwrap();
    let intact = cluster.store.get(&key).await.unwrap().unwrap().bytes;
    cluster.store.put(&key, "damaged".into()).await.unwrap();
    process.append("b", &["0"]).await.unwrap();
    assert_eq!(
        events(&cluster.process()).await,
        ["created b 0", "record b 0"]
    );
    assert_eq!(cluster.process().sweep().await.unwrap().failures, 1);
    cluster.store.put(&key, intact).await.unwrap();
    assert_eq!(
        events(&cluster.process()).await[2..],
        ["created a 0", "record a 0"]
    );
}

#[apply(simulated_test!)]
async fn events_outlive_their_records_until_the_retention_of_the_feed_ends() {
    let cluster = Cluster::timed();
    let config = FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(60 * 86_400)),
        ..FeedConfig::default()
    };
    let process = with_feed(&cluster, &config).await;
    process.append("a", &[&"x".repeat(100_000)]).await.unwrap();
    sweep_after(&cluster, 30).await;
    assert!(process.service_list("data/32d/").await.is_empty());
    assert_eq!(
        events(&cluster.process()).await,
        ["created a 0", "record a 0"]
    );
    sweep_after(&cluster, 90).await;
    assert!(process.service_list("data/").await.is_empty());
    process.append("a", &["1"]).await.unwrap();
    assert_eq!(events(&process).await, ["record a 1"]);
    assert_eq!(cluster.process().tail("$all").await.unwrap(), 3);
}

#[apply(simulated_test!)]
async fn a_feed_keeps_its_events_for_years_if_its_basin_keeps_records_that_long() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let mut config = BasinConfig {
        create_stream_on_append: true,
        ..BasinConfig::default()
    };
    config.default_stream_config.retention_policy = Some(RetentionPolicy::Infinite);
    process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .unwrap();
    let feed = process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &FeedConfig::default())
        .await
        .unwrap();
    assert_eq!(
        feed.config.retention_policy,
        Some(RetentionPolicy::Infinite)
    );
    process.append("a", &[&"x".repeat(100_000)]).await.unwrap();
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("a"))
        .await
        .unwrap();
    for days in [30, 1_000] {
        sweep_after(&cluster, days).await;
    }
    assert_eq!(
        events(&cluster.process()).await,
        ["created a 0", "record a 0", "deleted a 1"]
    );
}

#[apply(simulated_test!)]
async fn the_sweeper_finishes_enabling_and_removing_after_a_crash_at_any_request() {
    for requests in 0.. {
        let cluster = Cluster {
            options: impatient(),
            ..Cluster::timed()
        };
        let writer = cluster.process_with_basin().await;
        let dying = cluster.process();
        writer.append("a", &["0"]).await.unwrap();
        dying.faults.die_after(requests, Fault::DropAfterApply);
        let both = async {
            dying
                .service
                .feeds()
                .setup()
                .enable_feed(&container(), &with_history())
                .await?;
            dying
                .service
                .feeds()
                .setup()
                .remove_feed(&container())
                .await
        };
        let has_survived = matches!(
            tokio::time::timeout(Duration::from_secs(60), both).await,
            Ok(Ok(true))
        );
        writer
            .service
            .streams()
            .delete_stream(&basin(), &name("a"))
            .await
            .unwrap();
        sweep_after(&cluster, 1).await;
        if let Some(feed) = writer
            .service
            .feeds()
            .setup()
            .feed(&container())
            .await
            .unwrap()
        {
            assert_eq!(feed.state, FeedState::Active, "{requests}");
            let events = events(&writer).await;
            assert!(
                events.is_empty() || events == ["created a 0", "record a 0", "deleted a 1"],
                "{requests}: {events:?}"
            );
            writer
                .service
                .feeds()
                .setup()
                .remove_feed(&container())
                .await
                .unwrap();
        }
        sweep_after(&cluster, 2).await;
        assert_nothing_of_a_feed(&writer).await;
        if has_survived {
            break;
        }
    }
}

#[apply(simulated_test!)]
async fn a_sweep_continues_if_it_cannot_list_the_feeds() {
    let cluster = Cluster::timed();
    with_feed(&cluster, &weekly_feed())
        .await
        .append("a", &["0"])
        .await
        .unwrap();
    let sweeper = cluster.process();
    sweeper.faults.inject(
        Operation::List,
        "feed-markers/",
        usize::MAX,
        Fault::Unavailable,
    );
    assert_eq!(sweeper.sweep().await.unwrap().failures, 1);
    assert_eq!(sweeper.faults.count(Operation::List, "subscriptions/"), 1);
}

const FRAME_HEADER_BYTES: usize = 12;

/// Whether the stored manifest or basin record with this key names a feed.
async fn has_feed_role(store: &dyn Store, key: &str) -> bool {
    #[derive(Clone, PartialEq, Message)]
    struct Document {
        #[prost(message, required, tag = "1")]
        header: Header,
    }
    #[derive(Clone, PartialEq, Message)]
    struct Header {
        #[prost(bytes = "vec", optional, tag = "7")]
        feed_role: Option<Vec<u8>>,
    }
    let bytes = store.get(key).await.expect("stored").expect("stored").bytes;
    let document = Document::decode(&bytes[FRAME_HEADER_BYTES..]).expect("stored");
    document.header.feed_role.is_some()
}

async fn assert_nothing_of_a_feed(process: &Process) {
    for listed in process.service_list("").await {
        let key = listed.key;
        assert!(!key.starts_with("feed"), "{key}");
        if key.starts_with("manifest/") || key.starts_with("basins/") {
            assert!(!has_feed_role(&process.faults, &key).await, "{key}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_feed_ends_with_its_basin() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &weekly_feed()).await;
    process.append("a", &[&"x".repeat(100_000)]).await.unwrap();
    sweep_after(&cluster, 1).await;
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .unwrap();
    process.service.finish().await;
    sweep_after(&cluster, 2).await;
    assert_nothing_of_a_feed(&process).await;
    assert!(process.service_list("data/").await.is_empty());
}

#[apply(simulated_test!)]
async fn only_the_first_of_several_appends_writes_a_marker_and_an_idle_read_lists_once() {
    let process = with_feed(&Cluster::new(), &weekly_feed()).await;
    let before = process.faults.count(Operation::Put, "feed-markers/");
    for _ in 0..3 {
        process.append("a", &["x"]).await.unwrap();
    }
    assert_eq!(
        process.faults.count(Operation::Put, "feed-markers/") - before,
        1
    );
    tokio::time::sleep(Duration::from_secs(3)).await;
    process.tail("$all").await.unwrap();
    process.service.wait_until_idle().await;
    let before = process.meter.counts();
    process.tail("$all").await.unwrap();
    assert_eq!(
        process.meter.counts() - before,
        leat::store::Counts {
            list: 1,
            get: 3,
            ..Default::default()
        }
    );
}

#[apply(simulated_test!)]
async fn a_basin_without_a_feed_keeps_its_requests_and_documents_beside_one_with_a_feed() {
    let mut counts = Vec::new();
    for other_has_feed in [false, true] {
        let cluster = Cluster::timed();
        let other = BasinName::try_from("other-basin").unwrap();
        let first = cluster.process_with_basin().await;
        first
            .service
            .basins()
            .ensure_basin(&other, BasinConfig::default())
            .await
            .unwrap();
        if other_has_feed {
            first
                .service
                .feeds()
                .setup()
                .enable_feed(&ContainerName::Basin(other), &weekly_feed())
                .await
                .unwrap();
        }
        let process = cluster.process();
        for stream in ["kept", "kept", "deleted"] {
            process.append(stream, &["x"]).await.unwrap();
        }
        assert_eq!(process.bodies("kept").await, ["x", "x"]);
        process
            .service
            .streams()
            .delete_stream(&basin(), &name("deleted"))
            .await
            .unwrap();
        process.service.wait_until_idle().await;
        counts.push(process.meter.counts());
        for (_, key) in process.faults.log() {
            assert!(!key.starts_with("feed"), "{key}");
            if key.starts_with("manifest/") || key.starts_with("basins/") {
                assert!(!has_feed_role(&*cluster.store, &key).await, "{key}");
            }
        }
    }
    assert_eq!(counts[0], counts[1]);
}

#[apply(simulated_test!)]
async fn a_damaged_checkpoint_is_rebuilt() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &with_history()).await;
    for _ in 0..2 {
        process.append("a", &["x"]).await.unwrap();
        sweep_after(&cluster, 1).await;
        cluster
            .store
            .put(
                &process.service_list("feeds/").await[0].key,
                "damaged".into(),
            )
            .await
            .unwrap();
    }
    assert_eq!(
        events(&cluster.process()).await,
        ["created a 0", "record a 0", "record a 1"]
    );
}

#[apply(simulated_test!)]
async fn a_stream_that_joins_after_the_removal_leaves_again() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    let slow = cluster.process();
    process.append("a", &["x"]).await.unwrap();
    slow.faults.hold(Operation::Replace, "manifest/");
    let remove = async {
        slow.faults.seen(1, Operation::Replace, "manifest/").await;
        process
            .service
            .feeds()
            .setup()
            .remove_feed(&container())
            .await
            .unwrap();
        // They push `a` off the first page of the catalog.
        for number in 0..1_000 {
            process.append(&number.to_string(), &["x"]).await.unwrap();
        }
        slow.faults.release();
    };
    let container = container();
    let config = weekly_feed();
    let enabled = tokio::join!(
        slow.service
            .feeds()
            .setup()
            .enable_feed(&container, &config),
        remove
    )
    .0;
    assert_matches!(
        enabled,
        Err(leat::service::DurableError::Other(
            Error::TransactionConflict(_)
        ))
    );
    sweep_after(&cluster, 2).await;
    assert_nothing_of_a_feed(&process).await;
}

/// The example has a checkpoint with a position, markers, and a stream in state `Deleting`.
#[apply(simulated_test!)]
async fn a_store_with_a_feed_in_format_6_continues() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &with_history()).await;
    process.append("a", &["0"]).await.unwrap();
    sweep_after(&cluster, 0).await;
    process.append("a", &["1"]).await.unwrap();
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("a"))
        .await
        .unwrap();
    let mut objects = BTreeMap::new();
    for listed in process.service_list("").await {
        let bytes = cluster.store.get(&listed.key).await.unwrap().unwrap().bytes;
        objects.insert(listed.key, BASE64_STANDARD.encode(bytes));
    }
    let stored = frozen(
        "feed-6.json",
        &serde_json::to_vec_pretty(&objects).unwrap().into(),
    );

    let cluster = Cluster::timed();
    for (key, text) in serde_json::from_slice::<BTreeMap<String, String>>(&stored).unwrap() {
        cluster
            .store
            .put(&key, BASE64_STANDARD.decode(text).unwrap().into())
            .await
            .unwrap();
    }
    // A sweep finds feeds behind a full page of other work.
    for number in 0..1_000 {
        cluster
            .store
            .put(&format!("due/0009999999/{number}"), "".into())
            .await
            .unwrap();
    }
    sweep_after(&cluster, 1).await;
    let process = cluster.process();
    assert!(process.service_list("feed-markers/").await.is_empty());
    assert_eq!(
        process
            .service
            .feeds()
            .setup()
            .feed(&container())
            .await
            .unwrap()
            .unwrap()
            .config,
        with_history()
    );
    assert_eq!(
        events(&process).await,
        ["created a 0", "record a 0", "record a 1", "deleted a 2"]
    );
}

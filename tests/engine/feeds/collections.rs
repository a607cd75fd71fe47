//! Collections that overlap with other collections, cleanups and writers.

use leat::service::durable::Precondition;
use leat::service::durable::ReadFrom;
use leat::store::Operation;
use leat::types::feed::FeedEvent;
use leat::types::name::ContainerName;
use leat::types::record::Record;
use tokio::time::sleep;

use crate::helpers::cluster::{SMALL, batch, record};
use crate::helpers::durable_streams::{at, new};
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_races::{
    MARKERS, MOMENT, QUIET, SECOND, append, collect, delete, during, servers, ticking, writer,
};
use crate::helpers::feeds::{events, sweep_after, weekly_feed, with_feed};
use crate::helpers::journals::{streams, with_journal};
use crate::helpers::objects::manifest_key;

/// Lets the other tasks do all that they can within the current millisecond.
async fn run_ready_tasks() {
    for _ in 0..1_000 {
        tokio::task::yield_now().await;
    }
}

#[apply(simulated_test!)]
async fn a_change_in_the_millisecond_of_the_cutoff_does_not_overtake_an_unlisted_one() {
    // A collection that finds a change of the current millisecond is followed by a second one.
    for earlier_collections in [0, 1] {
        let cluster = ticking();
        let process = writer(&cluster).await;
        let held = cluster.process();
        let slow = cluster.process();
        held.faults.hold(Operation::Put, MARKERS);
        slow.faults.inject_after(
            (earlier_collections, 1),
            Operation::List,
            MARKERS,
            Fault::AnswerLate(SECOND),
        );
        let in_order = async {
            append(&held, "b").await;
            append(&process, "a").await;
        };
        let in_one_millisecond = async {
            sleep(SECOND).await;
            let change = async {
                if earlier_collections > 0 {
                    append(&process, "c").await;
                }
            };
            let read = async {
                run_ready_tasks().await;
                tokio::join!(collect(&slow), async {
                    run_ready_tasks().await;
                    held.faults.release();
                });
            };
            tokio::join!(Box::pin(change), Box::pin(read));
        };
        tokio::join!(Box::pin(in_order), Box::pin(in_one_millisecond));
        let mut events = events(&process).await;
        events.retain(|event| !event.contains(" c "));
        assert_eq!(events[2..], ["created b 0", "record b 0", "record a 1"]);
    }
}

#[apply(simulated_test!)]
async fn a_journal_with_more_streams_than_a_step_takes_is_collected_in_the_order_of_its_changes() {
    let mut cluster = ticking();
    let names = streams(4);
    with_feed(&cluster, &weekly_feed()).await;
    let server = with_journal(&servers(&cluster), &names).await;
    sleep(QUIET).await;
    sweep_after(&cluster, 0).await;
    let mut expected = Vec::new();
    for name in names.iter().chain(names.iter().rev()) {
        let seq_num = server.append(name, &["x"]).await.unwrap().start.seq_num;
        expected.push(format!("record {name} {seq_num}"));
    }
    assert_eq!(
        server.service_list(MARKERS).await.len(),
        1,
        "only the journal has a marker"
    );
    // With these limits, a step takes two streams.
    cluster.options.manifest_limits = SMALL;
    assert_eq!(
        events(&cluster.process()).await[4 * names.len()..],
        expected
    );
}

#[apply(simulated_test!)]
async fn the_timestamps_of_clients_do_not_order_events() {
    let process = writer(&ticking()).await;
    append(&process, "b").await;
    process
        .append_input(
            "a",
            batch(vec![Record {
                timestamp: Some(1),
                ..record(b"x")
            }]),
        )
        .await
        .unwrap();
    assert_eq!(
        events(&process).await[2..],
        ["created b 0", "record b 0", "record a 1"]
    );
}

#[apply(simulated_test!)]
async fn changes_that_another_process_collects_during_a_step_are_not_appended_again() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    slow.faults.inject(
        Operation::Get,
        &manifest_key(&process, "a").await,
        1,
        Fault::AnswerLate(SECOND),
    );
    assert_eq!(during(&slow, collect(&slow), collect(&process)).await, 2);
}

#[apply(simulated_test!)]
async fn a_read_sees_the_changes_whose_markers_another_process_removes_before_their_listing() {
    // With these limits, the first step lists three markers and appends the changes of two.
    for earlier_pages in [0, 1] {
        let mut cluster = ticking();
        let process = with_feed(&cluster, &weekly_feed()).await;
        for name in streams(6) {
            append(&process, &name).await;
            sleep(MOMENT).await;
        }
        sleep(QUIET).await;
        cluster.options.manifest_limits = SMALL;
        let slow = cluster.process();
        slow.faults.inject_after(
            (earlier_pages, 1),
            Operation::List,
            MARKERS,
            Fault::Delay(SECOND),
        );
        let meanwhile = async {
            collect(&process).await;
            sleep(MOMENT).await;
            assert!(process.service_list(MARKERS).await.is_empty());
        };
        assert_eq!(during(&slow, collect(&slow), meanwhile).await, 12);
    }
}

#[apply(simulated_test!)]
async fn a_read_sees_the_events_of_its_step_although_the_load_after_their_commit_fails() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    sleep(SECOND).await;
    let slow = cluster.process();
    let key = manifest_key(&process, "$all").await;
    slow.faults
        .inject(Operation::Replace, &key, 1, Fault::SentTwiceBeforeHeldGet);
    // The held GET confirms the commit, but shows a later version, which the process must still load.
    let meanwhile = async {
        append(&process, "b").await;
        collect(&process).await;
        slow.faults.release();
        slow.faults.inject(Operation::Get, &key, 1, Fault::Refused);
    };
    assert_eq!(during(&slow, collect(&slow), meanwhile).await, 4);
}

#[apply(simulated_test!)]
async fn a_step_that_loses_to_an_earlier_cutoff_appends_the_remaining_changes() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let early = cluster.process();
    let late = cluster.process();
    let key = manifest_key(&process, "$all").await;
    for collector in [&early, &late] {
        collector
            .faults
            .inject(Operation::Replace, &key, 1, Fault::Delay(10 * MOMENT));
    }
    let meanwhile = async {
        append(&process, "b").await;
        assert_eq!(collect(&late).await, 4);
    };
    during(&early, collect(&early), meanwhile).await;
}

#[apply(simulated_test!)]
async fn saving_a_position_does_not_forget_a_later_one() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    sleep(QUIET).await;
    slow.faults
        .hold(Operation::Replace, &manifest_key(&process, "a").await);
    let meanwhile = async {
        append(&process, "a").await;
        assert_eq!(collect(&slow).await, 3);
    };
    during(&slow, collect(&slow), meanwhile).await;
    sleep(SECOND).await;
    assert_eq!(events(&slow).await[2..], ["record a 1"]);
}

#[apply(simulated_test!)]
async fn a_slow_cleanup_does_not_forget_the_position_of_a_later_incarnation() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    // The first marker stays. Its deletion will delay the cleanup of the second.
    process
        .faults
        .inject(Operation::Delete, MARKERS, usize::MAX, Fault::Unavailable);
    sleep(QUIET).await;
    collect(&process).await;
    sleep(MOMENT).await;
    append(&process, "a").await;
    slow.faults
        .inject(Operation::Delete, MARKERS, 1, Fault::Delay(QUIET));
    assert_eq!(collect(&slow).await, 3);
    sleep(SECOND).await;
    delete(&process, "a").await;
    append(&process, "a").await;
    assert_eq!(collect(&process).await, 6);
    slow.faults
        .inject(Operation::List, MARKERS, 1, Fault::Delay(QUIET));
    assert_eq!(collect(&slow).await, 6);
}

#[apply(simulated_test!)]
async fn a_stream_with_large_first_content_arrives_when_its_creation_completes() {
    let cluster = ticking();
    let bucket = at("a").bucket;
    let process = cluster.process();
    let slow = cluster.process();
    process
        .service
        .durable()
        .buckets()
        .create_bucket(&bucket)
        .await
        .unwrap();
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&ContainerName::Bucket(bucket), &leat::FeedConfig::default())
        .await
        .unwrap();
    slow.faults.hold(Operation::Create, "manifest/");
    let meanwhile = async { process.create("b", &new("x")).await.unwrap() };
    during(
        &slow,
        slow.create("a", &new(&"x".repeat(100_000))),
        meanwhile,
    )
    .await
    .unwrap();
    let mut reader = process
        .service
        .durable()
        .read(&at("$all"), ReadFrom::Start, Precondition::NONE)
        .await
        .unwrap();
    let messages = reader.read_messages(1 << 20).await.unwrap();
    let streams = messages
        .iter()
        .map(|message| FeedEvent::parse(message).unwrap().stream.to_string());
    assert_eq!(streams.collect::<Vec<_>>(), ["b", "b", "a", "a"]);
}

//! A commit that adds several chunks stores each batch once and in order, also beside faults and other work.

use std::time::Duration;

use futures::future::join_all;
use leat::service::durable::Append;
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::store::Operation;
use leat::types::durable::Producer;
use leat::types::feed::FeedConfig;
use s2_api::v1::stream::proto::AppendInput;
use tokio::time::sleep;

use crate::helpers::backups::keeping;
use crate::helpers::cluster::{Cluster, Process, batch};
use crate::helpers::durable_streams::{new, post};
use crate::helpers::erasure::{erase, note, odd, secrets};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::Faulty;
use crate::helpers::fake_store::latencies::OF_COSTS;
use crate::helpers::fast_sessions::{
    FAST, INPUT_BYTES, cluster, grown, input, session, start, try_session, try_session_of,
};
use crate::helpers::feeds::container;
use crate::helpers::objects::assert_tidy;
use crate::helpers::sweeps;

const DAY: Duration = Duration::from_secs(86_400);

/// The positions of the large inputs in a stream. Each must be stored once, whole, and in the order of its number.
async fn stored_positions(cluster: &Cluster, stream: &str) -> Vec<u64> {
    let mut stored = cluster.process().read_all(stream, 0).await.expect("read");
    assert!(stored.is_sorted_by_key(|record| record.timestamp));
    stored.retain(|record| record.body.len() >= INPUT_BYTES);
    for (number, record) in (0..).zip(&stored) {
        assert!(record.body == vec![number; INPUT_BYTES], "input {number}");
    }
    stored.iter().map(|record| record.seq_num).collect()
}

#[apply(simulated_test!)]
async fn no_input_is_stored_after_a_rejected_one() {
    // One input of each group that the first commit of the grown window could add.
    for rejected in [12, 20, 28, 36, 44] {
        let cluster = cluster(FAST);
        let process = start(&cluster).await;
        let make_input = move |number| AppendInput {
            match_seq_num: (number == rejected).then_some(0),
            ..input(number, INPUT_BYTES)
        };
        let (positions, failure) = try_session_of(&process, "s", 60, make_input).await;
        assert_eq!((positions.len(), failure), (rejected.into(), Some(412)));
        process.service.wait_until_idle().await;
        assert_eq!(stored_positions(&cluster, "s").await, positions);
    }
}

#[apply(simulated_test!)]
async fn each_input_can_match_the_position_that_the_previous_one_leaves() {
    let cluster = cluster(FAST);
    let process = start(&cluster).await;
    let make_input = |number| AppendInput {
        match_seq_num: Some(u64::from(number) + 1),
        ..input(number, INPUT_BYTES)
    };
    let (positions, failure) = try_session_of(&process, "s", 64, make_input).await;
    assert_eq!((positions, failure), ((1..=64).collect(), None));
    assert!(process.faults.count(Operation::Replace, "manifest/") < 8);
}

#[apply(simulated_test!)]
async fn a_session_survives_a_conflict_or_a_lost_response_of_a_shared_commit() {
    for fault in [
        Fault::Conflict,
        Fault::SentTwice,
        Fault::DropAfterApply,
        Fault::Unavailable,
        Fault::ApplyLate(Duration::from_millis(100)),
    ] {
        let cluster = cluster(FAST);
        let process = start(&cluster).await;
        // The first commit of the session has one chunk, and the second has several.
        process
            .faults
            .inject_after((1, 2), Operation::Replace, "manifest/", fault);
        let (positions, failure) = try_session(&process, "s", 64).await;
        assert_eq!((positions.len(), failure), (64, None), "{fault:?}");
        process.service.wait_until_idle().await;
        assert_eq!(stored_positions(&cluster, "s").await, positions);
    }
}

/// Sends 56 large appends of these producers to a Durable Stream, without waiting for their responses.
async fn produce(process: &Process, producers: u8) -> Vec<Result<(), leat::service::DurableError>> {
    process.create("d", &new("")).await.expect("created");
    let append = async |number: u8| {
        sleep(u32::from(number) * Duration::from_millis(1)).await;
        let id = format!("producer-{}", number % producers);
        let append = Append {
            producer: Some(Producer::new(&id, 0, (number / producers).into()).expect("valid")),
            ..post(&vec![number; INPUT_BYTES])
        };
        process.post("d", append).await.map(drop)
    };
    join_all((0..56).map(append)).await
}

/// Checks that each append is stored once, in the order of its producer.
async fn assert_produced(cluster: &Cluster, producers: u8) {
    let text = cluster.process().text("d").await.expect("read");
    let bodies = text.as_bytes().chunks(INPUT_BYTES);
    let mut stored: Vec<_> = bodies.map(|body| body[0]).collect();
    let mut sent: Vec<_> = (0..56).collect();
    stored.sort_by_key(|number| number % producers);
    sent.sort_by_key(|number| number % producers);
    assert_eq!(stored, sent);
}

#[apply(simulated_test!)]
async fn the_appends_of_a_producer_share_commits() {
    let cluster = cluster(FAST);
    let process = cluster.process();
    assert!(produce(&process, 1).await.iter().all(Result::is_ok));
    assert_produced(&cluster, 1).await;
    let commits = process.faults.count(Operation::Replace, "manifest/");
    assert!(commits < process.faults.count(Operation::Put, "data/") - 1);
}

#[apply(simulated_test!)]
async fn producers_in_the_producer_page_keep_their_sequence() {
    let mut cluster = cluster(FAST);
    cluster.options.manifest_limits.producer_bytes_max = 400;
    let outcomes = produce(&cluster.process(), 28).await;
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert_produced(&cluster, 28).await;
}

#[apply(simulated_test!)]
async fn a_commit_takes_no_more_chunks_than_the_manifest_has_room_for() {
    let mut cluster = cluster(FAST);
    cluster.options.manifest_limits = ManifestLimits {
        refs_max: 4,
        page_refs_max: 4,
        ..ManifestLimits::DEFAULT
    };
    session(&start(&cluster).await, "s", 100).await;
    assert_eq!(stored_positions(&cluster, "s").await.len(), 100);
}

#[derive(Clone, Copy, Debug)]
enum OtherWork {
    Append,
    Erasure,
    Feed,
    ChangeOfRetention,
}

#[apply(simulated_test!)]
async fn a_full_window_loses_nothing_beside_the_work_of_another_process() {
    for work in [
        OtherWork::Append,
        OtherWork::Erasure,
        OtherWork::Feed,
        OtherWork::ChangeOfRetention,
    ] {
        let plain = Cluster {
            options: leat::engine::Options::default(),
            ..sweeps::cluster()
        };
        let class = OF_COSTS.without_jitter().with_uplink(FAST);
        let cluster = Cluster {
            store: Faulty::over(plain.store.clone())
                .with_latencies(class, Duration::ZERO)
                .into_store(),
            clock: plain.clock.clone(),
            options: plain.options.clone(),
        };
        let process = keeping(&cluster).await;
        if let OtherWork::Feed = work {
            let enabled = process
                .service
                .feeds()
                .setup()
                .enable_feed(&container(), &FeedConfig::default())
                .await;
            enabled.expect("enabled");
        }
        let secret = batch(vec![note(1, 20)]);
        process.append_input("s", secret).await.expect("appended");
        let other = cluster.process();
        let other_work = async {
            grown(&process).await;
            match work {
                OtherWork::Append => assert!(other.append("s", &["small"]).await.is_ok()),
                OtherWork::Erasure => assert!(erase(&other, &odd()).await.is_ok()),
                OtherWork::Feed => assert!(other.tail("$all").await.is_ok()),
                OtherWork::ChangeOfRetention => sweeps::keep_for(&other, "s", 30).await,
            }
        };
        let ((positions, failure), ()) = tokio::join!(try_session(&process, "s", 110), other_work);
        assert_eq!((positions.len(), failure), (110, None), "{work:?}");
        process.service.wait_until_idle().await;

        for _ in 0..3 {
            sleep(DAY).await;
            sweeps::sweep(&plain.process()).await;
        }
        assert_eq!(stored_positions(&plain, "s").await, positions, "{work:?}");
        match work {
            OtherWork::Erasure => assert!(secrets(&plain.process()).await.is_empty()),
            // The feed also has the creation of the stream, and its first record.
            OtherWork::Feed => assert_eq!(other.tail("$all").await.expect("collected"), 112),
            OtherWork::Append | OtherWork::ChangeOfRetention => assert_tidy(&plain).await,
        }
    }
}

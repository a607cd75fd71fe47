//! Damage to a feed, and to the streams and the record of a basin with a feed.

use leat::storage::key;
use leat::{FeedConfig, FeedInfo, RetentionPolicy};

use crate::helpers::backups::{DAY, keeping, sweep_all};
use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::feed_folds::{accept, assert_refused};
use crate::helpers::feeds::container;
use crate::helpers::journals;
use crate::helpers::repair::{
    Harm, assert_loss, body, drill, harm, keys, manifest_of, repair, small,
};
use crate::helpers::requests::call;
use crate::helpers::restored_feeds::{
    assert_agrees, assert_has_lost_nothing, enable, events, former,
};

/// A feed with a checkpoint and three events. The stream `s` has a chunk, and two more records, the last of which is not collected.
async fn with_feed() -> (Cluster, FeedInfo) {
    let cluster = small();
    let process = keeping(&cluster).await;
    let feed = enable(&process).await;
    for body in [&body(0), "1", "2"] {
        process.sweep().await.expect("collected");
        cluster.clock.advance_ms(10);
        process.append("s", &[body]).await.expect("appended");
    }
    process.service.wait_until_idle().await;
    (cluster, feed)
}

async fn assert_unchanged(process: &Process) {
    assert_eq!(events(process, 2).await, ["s:record:1", "s:record:2"]);
    assert_agrees(process, &["s", "new"]).await;
}

#[apply(simulated_test!)]
async fn uncollected_changes_and_deletions_are_no_damage() {
    let (cluster, _) = with_feed().await;
    assert_eq!(repair(&cluster).await, "");
    cluster
        .process()
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert_eq!(repair(&cluster).await, "");
    assert_eq!(
        events(&cluster.process(), 3).await,
        ["s:record:2", "s:deleted:3"]
    );
}

#[apply(simulated_test!)]
async fn a_marker_and_a_checkpoint_are_replaced_without_loss() {
    for (prefix, how) in [
        ("feed-markers/", Harm::Removed),
        ("feeds/", Harm::FlippedBit),
        ("feeds/", Harm::Overwritten),
    ] {
        let (cluster, _) = with_feed().await;
        harm(&cluster, &keys(&cluster, prefix).await[0], how).await;
        assert_loss(&drill(&cluster, assert_unchanged).await, None);
    }
}

#[apply(simulated_test!)]
async fn a_feed_with_expired_events_goes_on_after_the_loss_of_its_checkpoint() {
    let (cluster, _) = with_feed().await;
    let brief = FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(60)),
        ..FeedConfig::default()
    };
    cluster
        .process()
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &brief)
        .await
        .expect("changed");
    sweep_all(&cluster).await;
    harm(&cluster, &keys(&cluster, "feeds/").await[0], Harm::Removed).await;
    cluster
        .process()
        .append("s", &["3"])
        .await
        .expect("appended");
    assert_loss(
        &repair(&cluster).await,
        Some("what its expired events were"),
    );
    assert_eq!(events(&cluster.process(), 4).await, ["s:record:3"]);
}

#[apply(simulated_test!)]
async fn a_rebuilt_stream_appears_again() {
    let (cluster, _) = with_feed().await;
    harm(
        &cluster,
        &key::manifest(&manifest_of(&cluster, "s").await.hash),
        Harm::Overwritten,
    )
    .await;
    drill(&cluster, async |process| {
        assert_eq!(events(process, 3).await, ["s:created:0", "s:record:0"]);
        assert_agrees(process, &["s"]).await;
    })
    .await;
}

#[apply(simulated_test!)]
async fn a_feed_without_its_manifest_is_built_again_above_its_positions() {
    for how in [Harm::Overwritten, Harm::Removed] {
        let (cluster, feed) = with_feed().await;
        harm(
            &cluster,
            &key::manifest(&manifest_of(&cluster, "$all").await.hash),
            how,
        )
        .await;
        let shown = drill(&cluster, async |process| {
            // After a crash of the repair, it finishes the new feed.
            process.sweep().await.expect("swept");
            assert_eq!(
                events(process, 3).await,
                ["s:created:0", "s:record:0", "s:record:1", "s:record:2"]
            );
            assert_eq!(process.bodies(&former(&feed)).await, ["", &body(0)]);
            assert_agrees(process, &["s"]).await;
        });
        assert_loss(&shown.await, Some("the positions of its readers"));
        repair(&cluster).await;
        assert_refused(&cluster.process()).await;
        accept(&cluster.process()).await;
        assert_has_lost_nothing(&cluster.process()).await;
    }
}

#[apply(simulated_test!)]
async fn a_feed_goes_on_after_placeholders_for_its_own_events() {
    let (cluster, _) = with_feed().await;
    let feed = manifest_of(&cluster, "$all").await;
    harm(
        &cluster,
        &feed.levels[0][0].key(&feed.hash, feed.header.incarnation),
        Harm::Removed,
    )
    .await;
    harm(&cluster, &keys(&cluster, "feeds/").await[0], Harm::Removed).await;
    assert_loss(&repair(&cluster).await, Some("records 0 to 1"));
    assert_eq!(
        events(&cluster.process(), 2).await,
        ["s:record:1", "s:record:2"]
    );
}

#[apply(simulated_test!)]
async fn a_basin_keeps_its_feed_when_its_record_is_replaced() {
    for (how, is_swept) in [
        (Harm::Overwritten, false),
        (Harm::Removed, false),
        (Harm::Removed, true),
    ] {
        let (cluster, feed) = with_feed().await;
        harm(&cluster, &key::basin(&basin()), how).await;
        if is_swept {
            cluster.process().sweep().await.expect("swept");
        }
        assert_loss(&repair(&cluster).await, Some("the settings of its feed"));
        assert_eq!(enable(&cluster.process()).await, feed);
        assert_agrees(&cluster.process(), &["s"]).await;
    }
}

#[apply(simulated_test!)]
async fn a_feed_that_was_built_again_keeps_its_start_when_the_record_of_its_basin_is_replaced() {
    for is_swept in [false, true] {
        let (cluster, _) = with_feed().await;
        let manifest = key::manifest(&manifest_of(&cluster, "$all").await.hash);
        harm(&cluster, &manifest, Harm::Removed).await;
        repair(&cluster).await;
        accept(&cluster.process()).await;
        if is_swept {
            cluster.clock.advance_ms(2 * DAY);
            cluster.process().sweep().await.expect("swept");
        }
        harm(&cluster, &key::basin(&basin()), Harm::Removed).await;
        assert_loss(&repair(&cluster).await, Some("the settings of its feed"));
        assert_has_lost_nothing(&cluster.process()).await;
    }
}

#[apply(simulated_test!)]
async fn streams_of_a_damaged_journal_agree_with_their_feed() {
    for is_collected in [false, true] {
        let cluster = journals::cluster();
        enable(&keeping(&cluster).await).await;
        let owner = journals::with_journal(&cluster, &journals::streams(2)).await;
        for stream in ["s0", "s1"] {
            owner.append(stream, &["3"]).await.expect("appended");
        }
        let entries = keys(&cluster, "journal/").await;
        if is_collected {
            owner.tail("$all").await.expect("collected");
        }
        harm(&cluster, &entries[entries.len() - 3], Harm::Overwritten).await;
        let shown = drill(&cluster, async |process| {
            assert!(events(process, 0).await.contains(&"s1:record:3".to_owned()));
            assert_agrees(process, &["s0", "s1"]).await;
        });
        assert_loss(&shown.await, Some("records from 3 on"));
    }
}

#[apply(simulated_test!)]
async fn subscriptions_wait_at_the_start_of_a_feed_that_was_built_again() {
    let (cluster, _) = with_feed().await;
    let path = "/v1/basins/test-basin/subscriptions/mailer";
    call(&cluster.process(), "PUT", path, r#"{"url":"receiver"}"#).await;
    harm(
        &cluster,
        &key::manifest(&manifest_of(&cluster, "$all").await.hash),
        Harm::Overwritten,
    )
    .await;
    repair(&cluster).await;
    let first = cluster
        .process()
        .read_all("$all", 0)
        .await
        .expect("readable")[0]
        .seq_num;
    let shown = call(&cluster.process(), "GET", path, "").await;
    assert!(
        shown["status"] == "paused" && shown["position"] == first,
        "{shown}"
    );
}

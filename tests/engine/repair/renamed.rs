//! Repairs from a backup of a stream whose name was taken again after the loss of its manifest.

use futures::FutureExt;
use leat::types::name::ContainerName;

use crate::helpers::backups::keeping;
use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::erasure::{
    append_later, clean_up, erase, fill, lose_manifest, note, odd, secrets, secrets_in, with_feed,
};
use crate::helpers::objects::lose;
use crate::helpers::repair::{
    assert_stream, body, heal, healer, manifest_of, repair, small, with_chunks,
};

/// Loses the manifest of `s`, and lets an append take its name. Returns the start of the name that a repair will give it.
async fn take_name(cluster: &Cluster) -> String {
    let incarnation = manifest_of(cluster, "s").await.header.incarnation;
    lose_manifest(cluster, "s").await;
    cluster.clock.advance_ms(10);
    let appended = cluster.process().append("s", &["new"]).await;
    appended.expect("created");
    cluster.clock.advance_ms(10);
    format!("lost-{incarnation}")
}

/// The whole name that a plan gives a stream, which may end in hyphens.
fn name_in(shown: &str, start: &str) -> String {
    let (_, rest) = shown.split_once(start).expect(shown);
    let hyphens = rest.chars().take_while(|letter| *letter == '-');
    start.chars().chain(hyphens).collect()
}

#[apply(simulated_test!)]
async fn a_renamed_stream_gets_all_saved_records_at_their_positions() {
    for is_saved_after_loss in [false, true] {
        let cluster = with_chunks(2).await;
        let process = cluster.process();
        process.append("s", &["2", "3"]).await.expect("appended");
        process.save().await;
        let lost = take_name(&cluster).await;
        if is_saved_after_loss {
            cluster.process().save().await;
        }
        let shown = heal(&cluster).await;
        assert!(!shown.contains("a guess"), "{shown}");
        assert_stream(&cluster.process(), &name_in(&shown, &lost), 4, 0..0).await;
        assert_eq!(cluster.process().bodies("s").await, ["new"]);
    }
}

#[apply(simulated_test!)]
async fn an_erasure_under_the_former_name_reaches_a_renamed_stream() {
    for is_before_loss in [false, true] {
        let cluster = small();
        let process = keeping(&cluster).await;
        // Index pages number the first chunks, so these do not pass through the backup.
        fill(
            &process,
            &[1_100, 1_100, 1_100, 1_100, 1_100, 1_100, 20, 20],
        )
        .await;
        process.service.wait_until_idle().await;
        process.save().await;
        append_later(&process, note(9, 1_100)).await;
        if is_before_loss {
            erase(&process, &odd()).await.expect("erased");
        }
        let lost = take_name(&cluster).await;
        if !is_before_loss {
            // Erasures are refused until the first plan has moved the lost stream. The second one rebuilds it.
            let repairer = healer(&cluster, cluster.store.clone());
            let plan = repairer.plan(None, None).await.expect("planned");
            assert_eq!(repairer.apply(&plan).await, []);
            erase(&cluster.process(), &odd()).await.expect("erased");
        }
        let shown = heal(&cluster).await;
        let bodies = cluster.process().bodies(&name_in(&shown, &lost)).await;
        let is_erased: Vec<_> = bodies.iter().map(String::is_empty).collect();
        let expected = [false, true, false, true, false, true, false, true, true];
        assert_eq!(is_erased, expected, "{shown}");
        lose(&cluster, "objects/").await;
        clean_up(&cluster).await;
        assert_eq!(secrets(&cluster.process()).await, [0, 2, 4, 6], "{shown}");
    }
}

#[apply(simulated_test!)]
async fn an_erasure_under_the_new_name_holds_in_what_is_taken_from_the_former_row() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    process.save().await;
    let lost = take_name(&cluster).await;
    let lost = name_in(&heal(&cluster).await, &lost);
    let process = cluster.process();
    let erasures = process.service.erasures();
    let (container, stream, request) = (ContainerName::from(&basin()), name(&lost), odd());
    let erased = erasures
        .erase_records(&container, &stream, &request)
        .boxed()
        .await;
    erased.expect("erased");
    clean_up(&cluster).await;
    lose_manifest(&cluster, &lost).await;
    lose(&cluster, "data/").await;
    lose(&cluster, "index/").await;
    let shown = heal(&cluster).await;
    let bodies = cluster.process().bodies(&lost).await;
    let is_erased: Vec<_> = bodies.iter().map(String::is_empty).collect();
    assert_eq!(is_erased, [false, true], "{shown}");
    lose(&cluster, "objects/").await;
    let left = secrets_in(&*cluster.store).await;
    assert_eq!(left.into_keys().collect::<Vec<_>>(), [0], "{shown}");
}

#[apply(simulated_test!)]
async fn a_renamed_stream_takes_no_numbers_from_a_backup_of_its_former_history() {
    let cluster = with_chunks(1).await;
    let process = cluster.process();
    process.append("s", &["old"]).await.expect("appended");
    process.save().await;
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    cluster.clock.advance_ms(10);
    let appended = cluster.process().append("s", &[&body(1)]).await;
    appended.expect("appended");
    let lost = take_name(&cluster).await;
    let shown = heal(&cluster).await;
    assert!(
        shown.contains("the saved stream has another history"),
        "{shown}"
    );
    assert_stream(&cluster.process(), &name_in(&shown, &lost), 2, 0..0).await;
}

#[apply(simulated_test!)]
async fn a_former_feed_takes_nothing_from_the_backup() {
    let (cluster, process) = with_feed().await;
    process.save().await;
    lose_manifest(&cluster, "$all").await;
    let shown = heal(&cluster).await;
    assert!(shown.contains("to the stream $former-feed-"), "{shown}");
    assert!(!shown.contains("use the backup of"), "{shown}");
}

//! What an erasure selects after a repair, and what it must leave alone.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leat::cli::repair::Repairer;
use leat::storage::{format::manifest::Manifest, key};
use leat::store::Operation;
use leat::types::feed::FeedConfig;
use leat::types::id::ObjectId;
use leat::{Erase, Record};

use crate::helpers::backups::{keeping, small};
use crate::helpers::cluster::{Process, basin, name};
use crate::helpers::erasure::{
    append_later, clean_up, erase, fill, note, odd, secret, secrets, secrets_in, with_feed,
    with_interrupted_erasure,
};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::weekly_feed;
use crate::helpers::journals;
use crate::helpers::objects::manifest_key;
use crate::helpers::repair::repair;

/// The start of `$former-feed-`, as the keys of a catalog encode it.
const FORMER_FEEDS_IN_KEYS: &str = "4hj6";

async fn has_pending_erasure(process: &Process) -> bool {
    process
        .service_list("due/")
        .await
        .iter()
        .any(|marker| marker.key.contains("/erasure-"))
}

#[apply(simulated_test!)]
async fn a_deleted_stream_that_a_repair_brings_back_is_erased_but_its_newer_records_stay() {
    let (cluster, process) = with_feed().await;
    let key = manifest_key(&process, "s").await;
    process
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    process.service.wait_until_idle().await;
    cluster
        .store
        .put(&key, "damaged".into())
        .await
        .expect("written");
    repair(&cluster).await;
    let process = cluster.process();
    assert_eq!(process.bodies("s").await, ["", ""]);

    append_later(&process, note(5, 0)).await;
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [5]);
    assert!(cluster.process().bodies("$all").await.contains(&secret(5)));
    assert!(!has_pending_erasure(&process).await);
}

#[apply(simulated_test!)]
async fn a_repair_erases_an_earlier_stream_of_the_name_that_it_brings_back() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100]).await;
    let key = manifest_key(&process, "s").await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    append_later(&process, note(1, 20)).await;
    process
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    cluster
        .store
        .put(&key, "damaged".into())
        .await
        .expect("written");
    let plan = repair(&cluster).await;
    assert!(plan.contains("apply the erasures of its name"), "{plan}");
    assert_eq!(cluster.process().bodies("s").await, [""]);
    clean_up(&cluster).await;
    assert!(secrets(&process).await.is_empty());
}

#[apply(simulated_test!)]
async fn a_new_record_at_the_position_of_a_lost_one_stays_even_with_an_old_timestamp() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100, 20]).await;
    erase(&process, &odd()).await.expect("erased");
    cluster
        .store
        .delete(&manifest_key(&process, "s").await)
        .await
        .expect("deleted");
    repair(&cluster).await;
    let process = cluster.process();
    assert_eq!(process.tail("s").await.expect("repaired"), 2);
    append_later(
        &process,
        Record {
            timestamp: Some(1),
            ..note(5, 20)
        },
    )
    .await;
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 5]);
}

#[apply(simulated_test!)]
async fn a_repaired_stream_is_erased_exactly_up_to_the_time_of_the_request() {
    // The request falls on each place within a chunk, and between two chunks.
    for older in 4..12 {
        let cluster = small();
        let process = keeping(&cluster).await;
        fill(&process, &vec![300; older]).await;
        let eraser = cluster.process();
        eraser
            .faults
            .inject(Operation::Put, "data/", usize::MAX, Fault::Refused);
        erase(&eraser, &Erase::everything())
            .await
            .expect_err("interrupted");
        for number in older..40 {
            append_later(&process, note(number, 300)).await;
        }
        cluster
            .store
            .delete(&manifest_key(&process, "s").await)
            .await
            .expect("deleted");
        repair(&cluster).await;
        let bodies = cluster.process().bodies("s").await;
        assert_eq!(bodies.iter().position(|body| !body.is_empty()), Some(older));
        assert_eq!(bodies[older].trim(), secret(older));
        assert!(bodies.len() > 30 && bodies[older..].iter().all(|body| !body.is_empty()));
    }
}

#[apply(simulated_test!)]
async fn erasing_a_placeholder_destroys_nothing_that_is_left_of_its_record() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&(&basin()).into(), &FeedConfig::default())
        .await
        .expect("enabled");
    // Without terms, the record has the fingerprint of its placeholder.
    let body = format!("{:1100}", secret(0));
    append_later(&process, Record::new(body.clone())).await;
    let chunk = process.service_list("data/").await.remove(0).key;
    assert_eq!(process.tail("$all").await.expect("collected"), 2);
    process.service.wait_until_idle().await;
    let intact = process.save().await;
    cluster
        .store
        .put(&chunk, secret(1).into())
        .await
        .expect("written");
    repair(&cluster).await;

    let process = cluster.process();
    // The repeat finds a placeholder that is erased already.
    for records in [1, 0] {
        let erased = erase(&process, &Erase::positions([0]))
            .await
            .expect("erased");
        assert_eq!((erased.records, erased.copies), (records, 0));
    }
    clean_up(&cluster).await;
    assert_eq!(cluster.process().bodies("$all").await[1], body);
    assert!(secrets_in(&*cluster.store).await[&1].starts_with("meta/damaged/"));
    assert_eq!(
        process.save().await.generation.damage.count,
        1,
        "the backup keeps the lost record"
    );
    assert_eq!(
        process.copy(Some(&intact)).await.0.bodies("s").await,
        [body]
    );
}

#[apply(simulated_test!)]
async fn the_copies_of_a_lost_feed_are_erased_even_if_a_new_feed_has_its_name() {
    let (cluster, process) = with_feed().await;
    cluster
        .store
        .delete(&manifest_key(&process, "$all").await)
        .await
        .expect("deleted");
    let process = cluster.process();
    process
        .service
        .feeds()
        .setup()
        .remove_feed(&(&basin()).into())
        .boxed()
        .await
        .expect("removed");
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&(&basin()).into(), &weekly_feed())
        .boxed()
        .await
        .expect("enabled");
    erase(&process, &odd())
        .await
        .expect_err("it waits for the repair");
    let plan = repair(&cluster).await;
    assert!(plan.contains("to the stream $former-feed-"), "{plan}");
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_repair_says_that_erasures_do_not_reach_a_lost_feed_that_was_removed() {
    let (cluster, process) = with_feed().await;
    cluster
        .store
        .delete(&manifest_key(&process, "$all").await)
        .await
        .expect("deleted");
    cluster
        .process()
        .service
        .feeds()
        .setup()
        .remove_feed(&(&basin()).into())
        .boxed()
        .await
        .expect("removed");
    let plan = repair(&cluster).await;
    assert!(
        plan.contains("no erasure reaches the copies in it"),
        "{plan}"
    );
}

#[apply(simulated_test!)]
async fn a_journal_with_a_lost_or_damaged_marker_does_not_keep_erased_records() {
    for is_lost in [true, false] {
        let mut cluster = small();
        cluster.options.journal = Some(journals::eager());
        let owner = keeping(&cluster).await;
        for number in 0..8 {
            append_later(&owner, note(number, 20)).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        owner.service.close_journal().await;
        cluster.options.journal = None;
        erase(&cluster.process(), &odd()).await.expect("erased");
        assert!(secrets_in(&*cluster.store).await[&7].starts_with("journal/"));
        for marker in owner
            .service_list("due/")
            .await
            .iter()
            .filter(|of| of.key.contains("/journal-"))
        {
            cluster.store.delete(&marker.key).await.expect("deleted");
            if !is_lost {
                cluster
                    .store
                    .put(&marker.key, "damaged".into())
                    .await
                    .expect("written");
            }
        }
        assert_eq!(
            repair(&cluster).await.contains("has no due marker"),
            is_lost
        );
        clean_up(&cluster).await;
        assert_eq!(secrets(&owner).await, [0, 2, 4, 6]);
        assert_eq!(
            repair(&cluster).await,
            "",
            "a journal without records needs no marker"
        );
    }
}

#[apply(simulated_test!)]
async fn the_cleanup_removes_an_abandoned_submission_from_the_express_store() {
    for is_deleted in [false, true] {
        let cluster = small().with_express();
        let process = keeping(&cluster).await;
        fill(&process, &[20, 20]).await;
        let stored = process
            .service_list("express/manifest/")
            .await
            .remove(0)
            .key;
        let stored = cluster
            .store
            .get(&stored)
            .await
            .expect("read")
            .expect("listed");
        let manifest = Manifest::decode_any(&stored.bytes).expect("intact");
        let inbox = key::express_inbox(&manifest.hash, manifest.header.incarnation);
        let submission =
            key::submission(&inbox, 0, ObjectId::from_slice(&[1; 16]).expect("16 bytes"));
        cluster
            .store
            .put(&submission, secret(1).into())
            .await
            .expect("written");
        erase(&process, &odd()).await.expect("erased");
        if is_deleted {
            process
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .boxed()
                .await
                .expect("deleted");
        }
        clean_up(&cluster).await;
        assert!(!secrets(&process).await.contains(&1));
    }
}

#[apply(simulated_test!)]
async fn a_record_without_room_for_the_mark_is_erased_and_stays_readable() {
    let process = keeping(&small()).await;
    let tag = "t".repeat(1024 * 1024 - 20);
    append_later(&process, Record::new("private").with_header("tag", tag)).await;
    append_later(&process, Record::new("next")).await;
    for records in [1, 0] {
        assert_eq!(
            erase(&process, &Erase::positions([0]))
                .await
                .expect("erased")
                .records,
            records
        );
    }
    assert_eq!(process.bodies("s").await, ["", "next"]);
}

#[apply(simulated_test!)]
async fn sweeps_remove_the_index_of_a_deleted_stream_whose_tombstone_was_lost() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100; 140]).await;
    assert!(!process.service_list("index/").await.is_empty());
    let key = manifest_key(&process, "s").await;
    let deleted = process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await;
    deleted.expect("deleted");
    process.service.wait_until_idle().await;
    cluster.store.delete(&key).await.expect("deleted");

    // The next stream of the name has no chunks, and knows nothing of the first one.
    let process = cluster.process();
    append_later(&process, note(1, 0)).await;
    clean_up(&cluster).await;
    assert!(process.service_list("index/").await.is_empty());
}

#[apply(simulated_test!)]
async fn the_cleanup_removes_a_deleted_stream_whose_due_marker_was_lost() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    let erasures = process.service.erasures();
    erasures
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    process.service.wait_until_idle().await;
    for marker in process.service_list("due/0").await {
        if !marker.key.contains("/erasure-") {
            cluster.store.delete(&marker.key).await.expect("deleted");
        }
    }
    clean_up(&cluster).await;
    assert!(secrets(&process).await.is_empty());
    assert!(!has_pending_erasure(&process).await);
}

#[apply(simulated_test!)]
async fn an_erasure_does_not_miss_a_lost_feed_that_a_repair_renames_meanwhile() {
    let (cluster, process) = with_feed().await;
    let feed = manifest_key(&process, "$all").await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    append_later(&process, note(4, 0)).await;
    process.tail("$all").await.expect("collected");
    cluster.store.delete(&feed).await.expect("deleted");

    // A listing of the former feeds is made before the repair, and answered after it.
    let process = cluster.process();
    let entry = process.service_list("catalog/").await.remove(0).key;
    let catalog: String = entry.split_inclusive('/').take(2).collect();
    let late = Fault::AnswerLate(Duration::from_secs(2));
    process.faults.inject(
        Operation::List,
        &format!("{catalog}{FORMER_FEEDS_IN_KEYS}"),
        1,
        late,
    );
    let repair_without_erasures = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let store = cluster.process().faults;
        let repairer = Repairer::new(
            Arc::new(store.clone()),
            cluster.clock.clone(),
            cluster.options.clone(),
        );
        let plan = repairer.plan(None, None).await.expect("planned");
        store.inject(Operation::Get, "meta/erasures/", usize::MAX, Fault::Refused);
        repairer.apply(&plan).await;
    };
    let request = odd();
    let (erased, ()) = tokio::join!(erase(&process, &request), repair_without_erasures);
    assert!(
        !process
            .service_list(&format!("{catalog}{FORMER_FEEDS_IN_KEYS}"))
            .await
            .is_empty()
    );
    repair(&cluster).await;
    if erased.is_err() {
        erase(&process, &odd()).await.expect("erased");
    }
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2, 4]);
}

#[apply(simulated_test!)]
async fn sweeps_remove_the_chunks_of_a_deleted_stream_whose_tombstone_was_lost() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    let key = manifest_key(&process, "s").await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    process.service.wait_until_idle().await;
    cluster.store.delete(&key).await.expect("deleted");
    clean_up(&cluster).await;
    assert!(secrets(&process).await.is_empty());
}

#[apply(simulated_test!)]
async fn an_erasure_waits_for_the_repair_of_a_basin_whose_record_is_lost_meanwhile() {
    for (is_saved, is_name_taken) in [(false, false), (false, true), (true, false), (true, true)] {
        let (cluster, process) = with_feed().await;
        if is_saved {
            // The stream has then saved its position, and needs no collection.
            clean_up(&cluster).await;
        }
        let eraser = cluster.process();
        eraser.faults.hold(Operation::Put, "data/");
        let lose_record = async {
            eraser.faults.seen(1, Operation::Put, "data/").await;
            let record = key::basin(&basin());
            cluster.store.delete(&record).await.expect("deleted");
            if is_name_taken {
                keeping(&cluster).await;
            }
            eraser.faults.release();
        };
        let request = odd();
        let (erased, ()) = tokio::join!(erase(&eraser, &request), lose_record);
        let error = erased.expect_err("incomplete");
        assert!(error.is_indefinite(), "{error}");
        let advice = "was lost; run `leat repair` first";
        assert!(error.to_string().contains(advice), "{error}");

        repair(&cluster).await;
        clean_up(&cluster).await;
        assert_eq!(secrets(&process).await, [0, 2], "{is_name_taken}");
        assert!(!has_pending_erasure(&process).await);
        if !is_name_taken {
            let tail = cluster.process().tail("$all").await.expect("collected");
            assert_eq!(tail, 5, "the feed shows nothing a second time");
        }
    }
}

#[apply(simulated_test!)]
async fn a_basin_that_is_deleted_and_created_again_does_not_count_as_lost() {
    let (cluster, process, _) = with_interrupted_erasure().await;
    crate::helpers::backups::delete_basin(&process).await;
    keeping(&cluster).await;
    clean_up(&cluster).await;
    assert!(secrets(&process).await.is_empty());
    assert!(!has_pending_erasure(&process).await);
}

#[apply(simulated_test!)]
async fn an_erasure_in_a_basin_that_a_repair_has_renamed_reaches_the_feed_of_its_former_name() {
    let (cluster, process) = with_feed().await;
    let record = key::basin(&basin());
    cluster.store.delete(&record).await.expect("deleted");
    keeping(&cluster).await;
    repair(&cluster).await;
    let records = process.service_list("basins/lost-").await;
    let renamed = records[0].key.strip_prefix("basins/").expect("listed");
    let renamed = renamed.try_into().expect("a valid name");

    let eraser = cluster.process();
    let erasures = eraser.service.erasures();
    let erased = erasures
        .erase_records(&renamed, &name("s"), &odd())
        .boxed()
        .await;
    assert!(erased.expect("erased").is_complete);
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

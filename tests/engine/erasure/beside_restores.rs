//! What a restore erases again, and erasures while it runs.

use std::time::Duration;

use futures::FutureExt;
use leat::backup::Saved;
use leat::backup::{Expired, Mode, Selection};
use leat::store::{Operation, Store};
use leat::types::time::rfc3339_ms;
use leat::{Erase, Record};

use crate::helpers::backups::{DAY, delete_basin, keeping, restore, small, whole_basin};
use crate::helpers::cluster::{Process, basin, batch, name};
use crate::helpers::erasure::{
    clean_up, delete, delete_and_erase, erase, fill, note, odd, secret, secrets,
    with_interrupted_erasure,
};
use crate::helpers::fixtures::frozen_store;
use crate::helpers::objects::manifest_key;
use crate::helpers::repair::repair;
use crate::helpers::restored_feeds::enable;

fn one_stream() -> Selection {
    Selection::Stream((&basin()).into(), name("s"))
}

/// The secrets that the restore of a generation brings into a new store.
async fn secrets_of(process: &Process, generation: &Saved) -> Vec<usize> {
    secrets(&process.copy(Some(generation)).await.0).await
}

#[apply(simulated_test!)]
async fn a_restore_erases_the_records_that_the_stream_had_lost_before_the_request() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 20, 20]).await;
    let whole = process.save().await;
    cluster
        .store
        .delete(&manifest_key(&process, "s").await)
        .await
        .expect("deleted");
    repair(&cluster).await;
    let process = cluster.process();
    assert_eq!(erase(&process, &odd()).await.expect("erased").records, 0);
    process.save().await;
    assert_eq!(secrets_of(&process, &whole).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_restore_erases_a_stream_that_had_the_name_between_a_deletion_and_a_restore() {
    let process = keeping(&small()).await;
    fill(&process, &[20]).await;
    let first = process.save().await;
    delete(&process).await;
    fill(&process, &[20, 20, 20]).await;
    let interim = process.save().await;
    delete(&process).await;
    let at_ms = rfc3339_ms(&first.generation.started_at);
    let found = process
        .backup()
        .restore(&process.service, one_stream(), at_ms)
        .await
        .expect("found");
    found
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    erase(&process, &odd()).await.expect("erased");
    process.save().await;
    assert_eq!(secrets_of(&process, &interim).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_restore_keeps_what_was_appended_after_an_unfinished_erasure() {
    // The first arrives in the millisecond of the request, and the second in a later stream of the name.
    for is_later_stream in [false, true] {
        let (_, process, _) = with_interrupted_erasure().await;
        if is_later_stream {
            process.clock.advance_ms(10);
            delete(&process).await;
        }
        process
            .append_input("s", batch(vec![note(5, 0)]))
            .await
            .expect("appended");
        let saved = process.save().await;
        let (copy, _) = process.copy(Some(&saved)).await;
        assert_eq!(secrets(&copy).await, [0, 2, 5]);
        assert_eq!(copy.bodies("s").await.last(), Some(&secret(5)));
    }
}

#[apply(simulated_test!)]
async fn a_restore_applies_the_frozen_example_of_erasures() {
    let process = frozen_store("erasure-7.json", &small()).await.process();
    process.clock.advance_ms(1_000);
    let saved = process.save().await;
    assert_eq!(secrets_of(&process, &saved).await, [0]);
}

#[apply(simulated_test!)]
async fn damage_beside_a_stream_does_not_repeat_its_undone_erasure() {
    let process = keeping(&small()).await;
    fill(&process, &[20, 20]).await;
    process.save().await;
    delete_and_erase(&process).await.expect("erased");
    let found = process
        .backup()
        .restore(&process.service, one_stream(), None)
        .await
        .expect("found");
    found
        .undoing_erasures()
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    process
        .faults
        .create("meta/erasures/basin-test-basin/other", "damaged".into())
        .await
        .expect("written");
    let saved = process.save().await;
    assert_eq!(saved.generation.damage.count, 1);
    assert_eq!(secrets_of(&process, &saved).await, [0, 1]);
}

#[apply(simulated_test!)]
async fn every_generation_after_the_deletion_of_a_basin_tells_of_its_erasures() {
    let process = keeping(&small()).await;
    fill(&process, &[20, 20]).await;
    // So many unchanged rows that the next generation would use their pack again.
    for number in 0..30 {
        process
            .create(
                &format!("other-{number}"),
                &crate::helpers::durable_streams::new("a"),
            )
            .await
            .expect("created");
    }
    let before = process.save().await;
    erase(&process, &odd()).await.expect("erased");
    delete_basin(&process).await;
    process.save().await;
    let first_after = process
        .service_list("generations/")
        .await
        .pop()
        .expect("saved")
        .key;
    assert_eq!(secrets_of(&process, &before).await, [0]);
    process.save().await;
    process.faults.delete(&first_after).await.expect("deleted");
    assert_eq!(secrets_of(&process, &before).await, [0]);

    process
        .backup()
        .prune(u64::MAX, Mode::Apply)
        .await
        .expect("pruned");
    assert!(!secrets(&process).await.contains(&1));
}

/// A store in which `s` is deleted and saved, and a process whose restore stops at its first chunk.
async fn with_slow_restore() -> (Process, Process) {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    process.save().await;
    delete(&process).await;
    let slow = cluster.process();
    slow.faults.hold(Operation::Put, "data/");
    (process, slow)
}

#[apply(simulated_test!)]
async fn an_erasure_is_refused_until_a_restore_has_ended() {
    for selection in [whole_basin(), one_stream()] {
        let (process, slow) = with_slow_restore().await;
        let try_to_erase = async {
            slow.faults.seen(1, Operation::Put, "data/").await;
            for refused in [
                delete_and_erase(&process).await,
                erase(&process, &odd()).await,
            ] {
                let error = refused.expect_err("refused");
                assert!(
                    !error.is_indefinite() && error.to_string().contains("`leat restore`"),
                    "{error}"
                );
            }
            slow.faults.release();
        };
        let (restored, ()) = tokio::join!(
            restore(&slow, selection, Expired::Remove).boxed_local(),
            try_to_erase
        );
        assert_eq!(restored.expect("restored").problems.count, 0);
        assert_eq!(erase(&process, &odd()).await.expect("erased").records, 1);
    }
}

#[apply(simulated_test!)]
async fn a_restore_keeps_refusing_erasures_while_one_stream_takes_over_a_day() {
    for selection in [whole_basin(), one_stream()] {
        let (process, slow) = with_slow_restore().await;
        let mut running = restore(&slow, selection, Expired::Remove).boxed_local();
        for _ in 0..2 {
            tokio::time::timeout(Duration::from_millis(1_500), &mut running)
                .await
                .expect_err("still running");
            process.clock.advance_ms(DAY * 3 / 4);
        }
        let error = delete_and_erase(&process).await.expect_err("refused");
        assert!(error.to_string().contains("`leat restore`"), "{error}");
    }
}

#[apply(simulated_test!)]
async fn an_interrupted_restore_delays_erasures_for_a_day() {
    let (process, slow) = with_slow_restore().await;
    let stopped = restore(&slow, whole_basin(), Expired::Remove).boxed_local();
    tokio::time::timeout(Duration::from_secs(1), stopped)
        .await
        .expect_err("interrupted");
    delete_and_erase(&process).await.expect_err("refused");
    process.clock.advance_ms(DAY);
    assert!(
        delete_and_erase(&process)
            .await
            .expect("erased")
            .is_complete
    );
}

#[apply(simulated_test!)]
async fn a_restore_names_an_erasure_that_has_missed_its_marker() {
    let (process, slow) = with_slow_restore().await;
    let erase_unnoticed = async {
        slow.faults.seen(1, Operation::Put, "data/").await;
        process
            .faults
            .delete("meta/restore-basin-test-basin")
            .await
            .expect("deleted");
        delete_and_erase(&process).await.expect("erased");
        slow.faults.release();
    };
    let (restored, ()) = tokio::join!(
        restore(&slow, whole_basin(), Expired::Remove).boxed_local(),
        erase_unnoticed
    );
    let restored = restored.expect("restored");
    assert_eq!(restored.problems.count, 1);
    assert!(
        restored
            .to_string()
            .contains("\"s\": an erasure has begun during the restore"),
        "{restored}"
    );
}

#[apply(simulated_test!)]
async fn the_restore_of_a_basin_ends_the_interrupted_restore_of_one_stream() {
    let (process, slow) = with_slow_restore().await;
    let stopped = restore(&slow, one_stream(), Expired::Remove).boxed_local();
    tokio::time::timeout(Duration::from_secs(1), stopped)
        .await
        .expect_err("interrupted");
    delete_and_erase(&process).await.expect_err("refused");
    restore(&process, whole_basin(), Expired::Remove)
        .boxed_local()
        .await
        .expect("restored");
    assert!(
        delete_and_erase(&process)
            .await
            .expect("erased")
            .is_complete
    );
}

#[apply(simulated_test!)]
async fn a_restore_erases_the_headers_of_a_record_that_only_looks_like_a_placeholder() {
    let process = keeping(&small()).await;
    let record = Record::new("")
        .with_header("leat-lost", "true")
        .with_header("email", "secret");
    process
        .append_input("s", batch(vec![record]))
        .await
        .expect("appended");
    let before = process.save().await;
    erase(&process, &Erase::positions(vec![0]))
        .await
        .expect("erased");
    process.save().await;
    let restored = process
        .copy(Some(&before))
        .await
        .0
        .read_all("s", 0)
        .await
        .expect("readable");
    assert!(
        restored[0]
            .headers
            .iter()
            .all(|header| header.name != "email"),
        "{restored:?}"
    );
}

#[apply(simulated_test!)]
async fn a_restore_that_has_erased_a_copy_in_a_feed_can_be_repeated() {
    let process = keeping(&small()).await;
    enable(&process).await;
    fill(&process, &[20, 20]).await;
    process.tail("$all").await.expect("collected");
    process.save().await;
    erase(&process, &odd()).await.expect("erased");
    delete_basin(&process).await;
    for _ in 0..2 {
        let report = restore(&process, whole_basin(), Expired::Remove).await;
        let report = report.expect("restored");
        assert_eq!(report.problems.count, 0, "{report}");
    }
}

#[apply(simulated_test!)]
async fn an_erasure_that_a_whole_restore_overtakes_fails_and_its_retry_erases_the_restored_records()
{
    for size in [20, 1_100] {
        for request in ["in a deleted stream", "by query", "by position", "deletion"] {
            let cluster = small();
            let process = keeping(&cluster).await;
            fill(&process, &[size, size]).await;
            process.save().await;
            if request == "in a deleted stream" {
                delete(&process).await;
            }
            let slow = cluster.process();
            let send = async || match request {
                "deletion" => delete_and_erase(&slow).await,
                "by position" => erase(&slow, &Erase::positions([1])).await,
                _ => erase(&slow, &odd()).await,
            };
            slow.faults.hold(Operation::Create, "meta/erasures/");
            let overtake = async {
                slow.faults
                    .seen(1, Operation::Create, "meta/erasures/")
                    .await;
                if request.starts_with("by") {
                    delete(&process).await;
                }
                let restored = restore(&process, one_stream(), Expired::Remove).await;
                assert_eq!(restored.expect("restored").streams, 1);
                slow.faults.release();
            };
            let (outcome, ()) = tokio::join!(send().boxed_local(), overtake.boxed_local());
            assert!(outcome.expect_err(request).is_indefinite());
            assert!(send().boxed_local().await.expect("erased").is_complete);
            clean_up(&cluster).await;
            let left = process.read_all("s", 0).await.unwrap_or_default();
            assert!(left.get(1).is_none_or(|record| record.body.is_empty()));
        }
    }
}

#[apply(simulated_test!)]
async fn a_deletion_with_an_erasure_fails_beside_an_unfinished_restore_but_not_beside_a_creation() {
    for is_restored in [false, true] {
        let (process, restorer) = with_slow_restore().await;
        process.faults.hold(Operation::Create, "meta/erasures/");
        let overtake = async {
            process
                .faults
                .seen(1, Operation::Create, "meta/erasures/")
                .await;
            if is_restored {
                let stopped = restore(&restorer, one_stream(), Expired::Remove).boxed_local();
                let stopped = tokio::time::timeout(Duration::from_secs(1), stopped).await;
                stopped.expect_err("interrupted");
            } else {
                restorer.append("s", &["new"]).await.expect("created");
            }
            process.faults.release();
        };
        let (outcome, ()) = tokio::join!(delete_and_erase(&process), overtake);
        assert_eq!(outcome.is_err(), is_restored, "{outcome:?}");
        if !is_restored {
            assert_eq!(process.bodies("s").await, ["new"]);
        }
    }
}

//! Erasures beside interruptions, damage, encryption, backups and restores.

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::FutureExt;
use leat::backup::{Expired, Mode, Selection};
use leat::service::s2::StreamRef;
use leat::store::{Operation, Store};
use leat::types::{encryption::EncryptionKey, record::AppendInput, time::rfc3339_ms};
use leat::{BasinConfig, Cipher, Condition, Erase, Erased, NewEvent, Query};

use crate::helpers::backups::{DAY, keeping, small};
use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, basin, batch, from_seq, name, target};
use crate::helpers::erasure::{
    clean_up, erase, fill, note, odd, secret, secrets, secrets_in, with_feed,
    with_interrupted_erasure,
};
use crate::helpers::fake_store::Fault;
use crate::helpers::fixtures::frozen_store;
use crate::helpers::journals;
use crate::helpers::objects::manifest_key;
use crate::helpers::repair::repair;

#[apply(simulated_test!)]
async fn an_erasure_that_stops_at_any_request_has_no_effect_or_is_finished_by_sweeps() {
    for requests in 0.. {
        let (cluster, observer) = with_feed().await;
        let process = cluster.process();
        process.faults.die_after(requests, Fault::DropAfterApply);
        let outcome = tokio::time::timeout(Duration::from_secs(60), erase(&process, &odd())).await;
        clean_up(&cluster).await;
        let has_begun = !observer.service_list("meta/erasures/").await.is_empty();
        assert_eq!(
            secrets(&observer).await,
            if has_begun {
                vec![0, 2]
            } else {
                vec![0, 1, 2, 3]
            },
            "{requests}"
        );
        match outcome {
            Err(_has_stopped) => {}
            Ok(Ok(erased)) => {
                return assert!((erased.records, erased.copies) == (2, 2) && requests > 20);
            }
            Ok(Err(error)) => assert!(error.is_indefinite() || !has_begun, "{error}"),
        }
    }
}

#[apply(simulated_test!)]
async fn a_slow_erasure_continues_in_other_processes_and_rewrites_only_its_chunks() {
    let cluster = small();
    let first = keeping(&cluster).await;
    fill(&first, &[1_100; 140]).await;
    let mut erased = Erased::default();
    let mut requests = 0;
    let mut uploads = 0;
    while !erased.is_complete {
        let process = cluster.process();
        process.faults.inject(
            Operation::Put,
            "data/",
            usize::MAX,
            Fault::Delay(Duration::from_secs(3)),
        );
        erased = erase(&process, &Erase::positions((1..140).step_by(2)))
            .await
            .expect("advanced");
        (requests, uploads) = (
            requests + 1,
            uploads + process.faults.count(Operation::Put, "data/") as u64,
        );
        assert!(
            erased.records == uploads && requests < 10,
            "{erased:?} after {uploads} uploads"
        );
    }
    assert!(
        requests > 2 && uploads == 70,
        "{requests} requests, {uploads} uploads"
    );
    assert_eq!(
        secrets(&first).await,
        (0..140).step_by(2).collect::<Vec<_>>()
    );
}

#[apply(simulated_test!)]
async fn a_repeated_request_covers_newer_events_but_a_sweep_does_not() {
    for is_repeated in [false, true] {
        let (cluster, process) = with_feed().await;
        process
            .faults
            .inject(Operation::Put, "data/", 1, Fault::Refused);
        assert!(
            erase(&process, &odd())
                .await
                .expect_err("interrupted")
                .is_indefinite()
        );
        process
            .append_input("s", batch(vec![note(5, 20)]))
            .await
            .expect("appended");
        if is_repeated {
            assert!(erase(&process, &odd()).await.expect("erased").is_complete);
        }
        clean_up(&cluster).await;
        assert_eq!(
            secrets(&process).await,
            if is_repeated {
                vec![0, 2]
            } else {
                vec![0, 2, 5]
            }
        );
    }
}

#[apply(simulated_test!)]
async fn a_repeated_request_covers_the_copy_of_a_newer_event_that_another_erasure_has_left() {
    for requests in 0.. {
        let (cluster, process) = with_feed().await;
        process
            .faults
            .inject(Operation::Put, "data/", 1, Fault::Refused);
        assert!(
            erase(&process, &odd())
                .await
                .expect_err("interrupted")
                .is_indefinite()
        );
        process
            .append_input("s", batch(vec![note(5, 20)]))
            .await
            .expect("appended");
        process.clock.advance_ms(10);
        assert_eq!(process.tail("$all").await.expect("collected"), 6);
        let other = cluster.process();
        other.faults.die_after(requests, Fault::DropAfterApply);
        let outcome = tokio::time::timeout(
            Duration::from_secs(60),
            erase(&other, &Erase::positions([4])),
        )
        .await;
        assert!(erase(&process, &odd()).await.expect("erased").is_complete);
        let copies = process
            .service
            .read_once(&target("$all"), from_seq(5))
            .boxed()
            .await
            .expect("read");
        assert!(
            copies.records[0].body.is_empty(),
            "after {requests} requests"
        );
        if matches!(outcome, Ok(Ok(_))) {
            return;
        }
    }
}

#[apply(simulated_test!)]
async fn a_repeated_request_covers_the_copy_of_a_newer_event_whose_stream_is_deleted_meanwhile() {
    let (cluster, process, _) = with_interrupted_erasure().await;
    process
        .append_input("s", batch(vec![note(5, 20)]))
        .await
        .expect("appended");
    let slow = cluster.process();
    slow.faults.hold(Operation::Replace, "meta/erasures/");
    let delete = async {
        slow.faults
            .seen(1, Operation::Replace, "meta/erasures/")
            .await;
        process
            .service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .boxed()
            .await
            .expect("deleted");
        slow.faults.release();
    };
    let request = odd();
    assert!(
        tokio::join!(erase(&slow, &request), delete)
            .0
            .expect("erased")
            .is_complete
    );
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn an_interrupted_erasure_spares_the_copies_of_a_later_stream_that_is_deleted_too() {
    let (cluster, process) = with_feed().await;
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Refused);
    assert!(
        erase(&process, &odd())
            .await
            .expect_err("interrupted")
            .is_indefinite()
    );
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    process
        .append_input("s", batch(vec![note(5, 20)]))
        .await
        .expect("appended");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2, 5]);
}

/// Stores the notes 2 and 4. The chunk of the second also has a refused repeat of note 1.
async fn append_around_refused_repeat(process: &Process) {
    // The chunk of the next two batches is uploaded during this commit, before they are checked.
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::Delay(Duration::from_secs(1)),
    );
    let append = async |after_ms, record, at| {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        process
            .append_input(
                "s",
                AppendInput::new(vec![record], at, None).expect("valid"),
            )
            .boxed()
            .await
            .is_ok()
    };
    let stored = tokio::join!(
        append(0, note(2, 20), None),
        append(100, note(1, 1_100), Some(1)),
        append(200, note(4, 1_100), None)
    );
    assert_eq!(stored, (true, false, true));
}

#[apply(simulated_test!)]
async fn the_cleanup_removes_a_refused_repeat_from_a_later_stream_of_the_name() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    process
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    for number in [6, 7] {
        process
            .append_input("s", batch(vec![note(number, 1_100)]))
            .await
            .expect("appended");
    }
    append_around_refused_repeat(&process).await;
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [2, 4, 6, 7]);
}

#[apply(simulated_test!)]
async fn the_cleanup_and_a_restore_remove_a_refused_repeat_from_the_chunk_of_other_records() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100, 1_100]).await;
    append_around_refused_repeat(&process).await;
    erase(&process, &odd()).await.expect("erased");
    assert_eq!(secrets(&process).await, [0, 1, 2, 4]);
    // So many unchanged rows that the next generation would use their pack again.
    journals::append_to_all(&process, &journals::streams(30), "other").await;
    process.save().await;
    assert_eq!(secrets(&process.copy(None).await.0).await, [0, 2, 4]);
    clean_up(&cluster).await;
    process.save().await;
    process
        .backup()
        .prune(u64::MAX, Mode::Apply)
        .await
        .expect("pruned");
    assert_eq!(secrets(&process).await, [0, 2, 4]);
}

#[apply(simulated_test!)]
async fn a_repair_from_the_journal_does_not_bring_erased_records_back() {
    let mut cluster = small();
    cluster.options.journal = Some(journals::eager());
    let owner = keeping(&cluster).await;
    for number in 0..8 {
        cluster.clock.advance_ms(10);
        owner
            .append_input("s", batch(vec![note(number, 20)]))
            .await
            .expect("appended");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    owner.service.close_journal().await;
    cluster.options.journal = None;
    erase(&cluster.process(), &odd()).await.expect("erased");
    assert!(secrets_in(&*cluster.store).await[&7].starts_with("journal/"));
    for lost in owner
        .service_list("manifest/")
        .await
        .into_iter()
        .chain(owner.service_list("data/").await)
    {
        cluster
            .store
            .put(&lost.key, "damaged".into())
            .await
            .expect("written");
    }
    repair(&cluster).await;
    assert_eq!(
        cluster.process().bodies("s").await.last_chunk(),
        Some(&[format!("{:20}", secret(6)), String::new()])
    );
    clean_up(&cluster).await;
    assert!(secrets(&owner).await.iter().all(|number| number % 2 == 0));
}

#[apply(simulated_test!)]
async fn a_placeholder_is_erased_by_position_only_and_the_damaged_chunk_goes_with_it() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100; 8]).await;
    let key = &secrets_in(&*cluster.store).await[&3];
    cluster
        .store
        .put(key, secret(3).into())
        .await
        .expect("written");
    let error = erase(&cluster.process(), &odd())
        .await
        .expect_err("damaged");
    assert!(error.to_string().contains("`leat repair`"), "{error}");
    repair(&cluster).await;
    let process = cluster.process();
    assert!(
        process
            .service
            .events()
            .build_index(&target("s"))
            .await
            .expect("built")
            .is_complete
    );
    let append = async || {
        let events = vec![NewEvent::new("named", "")];
        let is_free = Condition::no_match(Query::tag("free"));
        process
            .service
            .events()
            .append_events(&target("s"), events, Some(is_free))
            .await
            .expect("answered")
            .is_ok()
    };
    assert_eq!(
        erase(&process, &odd()).await.expect("erased").records,
        0,
        "the repair has finished it"
    );
    assert!(!append().await);
    assert_eq!(
        erase(&process, &Erase::positions([3]))
            .await
            .expect("erased")
            .records,
        1
    );
    assert!(append().await);
    clean_up(&cluster).await;
    assert_eq!(
        (secrets(&process).await, repair(&cluster).await),
        (vec![0, 2, 4, 6], String::new())
    );
}

#[apply(simulated_test!)]
async fn encrypted_records_are_erased_by_position_and_a_backup_sees_no_loss() {
    let process = small().process();
    let config = BasinConfig {
        stream_cipher: Some(Cipher::Aegis256),
        ..BasinConfig::event_store()
    };
    process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .expect("created");
    let stream = StreamRef {
        key: EncryptionKey::new(&BASE64_STANDARD.encode([7; 32])).ok(),
        ..target("s")
    };
    process
        .service
        .records()
        .append(
            &stream,
            batch((0..4).map(|number| note(number, 0)).collect()),
        )
        .await
        .expect("appended");
    let before = process.save().await;
    assert!(
        erase(&process, &odd())
            .await
            .expect_err("refused")
            .to_string()
            .contains("erase by `positions`")
    );
    for erased in [2, 0] {
        assert_eq!(
            erase(&process, &Erase::positions([0, 2]))
                .await
                .expect("erased")
                .records,
            erased
        );
    }
    assert_eq!(process.save().await.generation.damage.count, 0);
    for process in [&process.copy(Some(&before)).await.0, &process] {
        let read = process
            .service
            .read_once(&stream, from_seq(0))
            .await
            .expect("decrypted");
        let bodies: Vec<_> = read.records.iter().map(|record| &*record.body).collect();
        assert_eq!(
            bodies,
            [&[0; 8], secret(1).as_bytes(), &[0; 8], secret(3).as_bytes()]
        );
    }
}

#[apply(simulated_test!)]
async fn an_older_generation_is_erased_again_unless_the_operator_undoes_that() {
    let (_, process) = with_feed().await;
    // So many unchanged rows that the next generation would use their pack again.
    journals::append_to_all(&process, &journals::streams(30), "other").await;
    let before = process.save().await;
    erase(&process, &odd()).await.expect("erased");
    assert_eq!(process.save().await.generation.damage.count, 0);

    let (copy, restored) = process.copy(Some(&before)).await;
    assert_eq!(
        (secrets(&copy).await, restored.erased.count),
        (vec![0, 2], 2),
        "{restored}"
    );
    assert_eq!(process.copy(None).await.1.erased.count, 0);
    // The restored store has a former feed, in which the stream has another incarnation.
    let erased = erase(&copy, &Erase::positions([2])).await.expect("erased");
    assert!(
        erased.copies > 0 && secrets(&copy).await == [0],
        "{erased:?}"
    );

    let undone = Cluster {
        clock: process.clock.clone(),
        ..small()
    }
    .process();
    let restore = process
        .backup()
        .restore(
            &undone.service,
            Selection::Store,
            rfc3339_ms(&before.generation.started_at),
        )
        .await;
    restore
        .expect("found")
        .undoing_erasures()
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    assert_eq!(secrets(&undone).await, [0, 1, 2, 3]);

    process
        .backup()
        .prune(u64::MAX, Mode::Apply)
        .await
        .expect("pruned");
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn the_kept_row_of_a_damaged_stream_keeps_records_that_are_newer_than_an_erasure() {
    let process = keeping(&small()).await;
    fill(&process, &[20]).await;
    process.save().await;
    process
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    let restore = process
        .backup()
        .restore(
            &process.service,
            Selection::Container((&basin()).into()),
            None,
        )
        .await;
    restore
        .expect("found")
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    process.clock.advance_ms(1_000);
    process.append("s", &["newer"]).await.expect("appended");
    process.save().await;
    process
        .faults
        .delete(&process.service_list("manifest/").await[0].key)
        .await
        .expect("deleted");
    assert_eq!(process.save().await.generation.damage.count, 1);
    assert_eq!(process.copy(None).await.0.bodies("s").await, ["", "newer"]);
}

#[apply(simulated_test!)]
async fn a_restored_store_erases_the_copies_of_a_stream_that_it_never_had() {
    let (_, process) = with_feed().await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    process.save().await;
    let (copy, _) = process.copy(None).await;
    let erased = copy
        .service
        .erasures()
        .erase_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("erased");
    // The restored feed and the former one each have the four records.
    assert_eq!((erased.copies, secrets(&copy).await), (8, Vec::new()));
}

#[apply(simulated_test!)]
async fn an_erasure_is_refused_while_a_lost_stream_of_its_name_waits_for_a_repair() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100; 2]).await;
    cluster
        .store
        .delete(&process.service_list("manifest/").await[0].key)
        .await
        .expect("deleted");
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    assert!(
        erase(&cluster.process(), &odd())
            .await
            .expect_err("refused")
            .to_string()
            .contains("`leat repair`")
    );
}

#[apply(simulated_test!)]
async fn an_erasure_waits_for_the_repair_of_a_feed_with_a_lost_or_damaged_manifest() {
    for is_lost in [true, false] {
        let (cluster, process) = with_feed().await;
        // The stream has then saved its position, and needs no collection.
        clean_up(&cluster).await;
        let key = manifest_key(&process, "$all").await;
        match is_lost {
            true => cluster.store.delete(&key).await.expect("deleted"),
            false => drop(
                cluster
                    .store
                    .put(&key, "damaged".into())
                    .await
                    .expect("written"),
            ),
        }
        let error = erase(&cluster.process(), &odd())
            .await
            .expect_err("incomplete");
        assert!(
            error.is_indefinite() && error.to_string().contains("`leat repair`"),
            "{error}"
        );
        assert_eq!(cluster.process().bodies("s").await[1], "");
        repair(&cluster).await;
        clean_up(&cluster).await;
        assert_eq!(secrets(&process).await, [0, 2]);
    }
}

#[apply(simulated_test!)]
async fn sweeps_finish_an_erasure_with_a_damaged_marker() {
    for content in [&b"meta/erasures/other"[..], b"meta/erasures/\0\xff", b""] {
        let (cluster, process, marker) = with_interrupted_erasure().await;
        cluster
            .store
            .put(&marker, content.into())
            .await
            .expect("written");
        clean_up(&cluster).await;
        assert_eq!(secrets(&process).await, [0, 2]);
        assert!(cluster.store.get(&marker).await.expect("read").is_none());
    }
}

#[apply(simulated_test!)]
async fn an_erasure_in_a_feed_follows_it_when_a_repair_takes_its_old_chunks() {
    let (cluster, process) = with_feed().await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .boxed()
        .await
        .expect("deleted");
    clean_up(&cluster).await;
    let mut old = Vec::new();
    for listed in process.service_list("data/").await {
        old.push((
            cluster
                .store
                .get(&listed.key)
                .await
                .expect("read")
                .expect("listed")
                .bytes,
            listed.key,
        ));
    }
    let erased = process
        .service
        .erasures()
        .erase_records(&(&basin()).into(), &name("$all"), &odd().copies_only())
        .boxed()
        .await;
    assert!(erased.expect("erased").is_complete);
    process.service.wait_until_idle().await;
    let new = process
        .service_list("data/")
        .await
        .into_iter()
        .map(|listed| listed.key);
    for key in new.chain([manifest_key(&process, "$all").await]) {
        cluster.store.delete(&key).await.expect("deleted");
    }
    for (bytes, key) in old {
        cluster.store.put(&key, bytes).await.expect("written");
    }
    repair(&cluster).await;
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_repair_continues_an_erasure_without_a_marker() {
    let (cluster, process, marker) = with_interrupted_erasure().await;
    assert_eq!(repair(&cluster).await, "");
    cluster.store.delete(&marker).await.expect("deleted");
    let plan = repair(&cluster).await;
    assert!(
        plan.contains("has no due marker") && !plan.contains("LOST"),
        "{plan}"
    );
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_repair_removes_a_destroyed_erasure_and_asks_for_its_request() {
    let (cluster, process, _) = with_interrupted_erasure().await;
    let record = process.service_list("meta/erasures/").await.remove(0);
    cluster
        .store
        .put(&record.key, "damaged".into())
        .await
        .expect("written");
    assert!(
        repair(&cluster)
            .await
            .contains("send the request for this erasure again")
    );
    assert!(erase(&process, &odd()).await.expect("erased").is_complete);
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2]);
}

#[apply(simulated_test!)]
async fn a_repair_says_that_an_erasure_does_not_follow_its_stream_to_a_new_name() {
    let (cluster, process, _) = with_interrupted_erasure().await;
    cluster
        .store
        .delete(&manifest_key(&process, "s").await)
        .await
        .expect("deleted");
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    let plan = repair(&cluster).await;
    assert!(
        plan.contains("to the stream lost-") && plan.contains("the effect of recent erasures"),
        "{plan}"
    );
}

#[apply(simulated_test!)]
async fn the_cleanup_starts_over_if_an_index_page_is_replaced_meanwhile() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100; 8]).await;
    erase(&process, &odd()).await.expect("erased");
    process.service.wait_until_idle().await;
    // A visit to the stream would merge its chunks.
    for marker in process
        .service_list("due/")
        .await
        .iter()
        .filter(|of| !of.key.contains("/erasure-"))
    {
        cluster.store.delete(&marker.key).await.expect("deleted");
    }
    cluster.clock.advance_ms(DAY + DAY / 8);
    // The cleanup lists the chunks after it has loaded the manifest, and before it reads the pages.
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::List, "data/");
    let replace_page = async {
        sweeper.faults.seen(1, Operation::List, "data/").await;
        erase(&cluster.process(), &Erase::positions([0]))
            .await
            .expect("erased");
        sweeper.faults.release();
    };
    let (report, ()) = tokio::join!(Box::pin(sweeper.sweep_as(Default::default())), replace_page);
    assert_eq!(
        (
            report.expect("swept").failures,
            sweeper.faults.count(Operation::List, "data/")
        ),
        (0, 2)
    );
    assert_eq!(secrets(&process).await, [2, 4, 6]);
}

/// Another fingerprint or layout would make sweeps and restores miss the records of stored erasures.
#[apply(simulated_test!)]
async fn the_frozen_example_of_interrupted_erasures_is_finished() {
    let (cluster, process) = with_feed().await;
    process
        .faults
        .inject(Operation::Put, "data/", usize::MAX, Fault::Refused);
    for request in [odd(), Erase::positions([2])] {
        erase(&process, &request).await.expect_err("interrupted");
    }
    let cluster = frozen_store("erasure-7.json", &cluster).await;
    assert_eq!(secrets(&cluster.process()).await, [0, 1, 2, 3]);
    clean_up(&cluster).await;
    assert_eq!(secrets(&cluster.process()).await, [0]);
}

//! Repairs that take the lost records from a backup.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use leat::backup::{Copies, Expired};
use leat::service::durable::Precondition;
use leat::service::durable::StreamSnapshot;
use leat::service::s2::StreamRef;
use leat::storage::key;
use leat::store::Operation;
use leat::types::config::RetentionPolicy;
use leat::types::encryption::{Cipher, EncryptionKey};

use crate::helpers::backups::{for_good, keeping, restore, whole_basin};
use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, basin, batch, from_seq, record, target};
use crate::helpers::durable_streams::{at, fork_of, is_gone, new, post, text};
use crate::helpers::erasure::{
    clean_up, delete, erase, fill, lose_manifest, note, odd, secrets, with_feed,
};
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::journals::{cluster_with_interval, function, streams, with_journal};
use crate::helpers::objects::{lose, manifest};
use crate::helpers::repair::{
    Harm, assert_loss, assert_stream, body, copy, edit, harm, heal, healer, history, is_write,
    keys, manifest_of, repair, repair_with, small, with_chunks,
};

async fn saved(count: u64) -> Cluster {
    let cluster = with_chunks(count).await;
    cluster.process().save().await;
    cluster
}

/// The secrets that the store has outside its backup, which this removes.
async fn secrets_in_store(cluster: &Cluster) -> Vec<usize> {
    lose(cluster, "objects/").await;
    secrets(&cluster.process()).await
}

#[apply(simulated_test!)]
async fn chunks_and_pages_return_in_the_same_history_after_a_crash_at_any_write() {
    for prefixes in [&["data/"][..], &["index/"], &["data/", "index/"]] {
        let damaged = saved(6).await;
        damaged
            .process()
            .append("s", &["6"])
            .await
            .expect("appended");
        let before = history(&damaged, 6).await;
        let former_keys = keys(&damaged, prefixes[0]).await;
        for prefix in prefixes {
            lose(&damaged, prefix).await;
        }
        let store = Faulty::over(copy(&damaged).await.store);
        let repairer = healer(&damaged, Arc::new(store.clone()));
        repairer.plan(None, None).await.expect("planned");
        assert!(!store.log().iter().any(is_write), "a plan changes nothing");
        let planned = store.log().len();
        assert_loss(&repair_with(&repairer).await, None);
        for (index, request) in store
            .log()
            .iter()
            .skip(planned)
            .enumerate()
            .filter(|(_, request)| is_write(request))
        {
            assert!(!former_keys.contains(&request.1), "{request:?}");
            let cluster = copy(&damaged).await;
            let store = Faulty::over(cluster.store.clone());
            store.die_after(index, Fault::DropAfterApply);
            let dying = healer(&cluster, Arc::new(store));
            tokio::time::timeout(Duration::from_secs(600), repair_with(&dying))
                .await
                .expect_err("it has died");
            assert_loss(&heal(&cluster).await, None);
            assert_eq!(history(&cluster, 6).await, before);
            assert_stream(&cluster.process(), "s", 7, 0..0).await;
        }
    }
}

#[apply(simulated_test!)]
async fn a_chunk_that_was_merged_after_the_backup_loses_only_its_newer_records() {
    for saved in [30, 33] {
        let cluster = Cluster::timed();
        let process = cluster.process_with_basin().await;
        for n in 0..33 {
            cluster.clock.advance_ms(10);
            process
                .append("s", &[&format!("{n:<33000}")])
                .await
                .expect("appended");
            if n + 1 == saved {
                process.save().await;
            }
        }
        cluster.clock.advance_ms(2 * 86_400_000);
        assert!(process.sweep().await.expect("swept").chunks_merged > 0);
        lose(&cluster, "data/").await;
        assert_loss(
            &heal(&cluster).await,
            (saved < 33).then_some("records 30 to 32:"),
        );
        assert_stream(&cluster.process(), "s", 33, saved..33).await;
    }
}

#[apply(simulated_test!)]
async fn a_lost_manifest_gets_the_saved_numbers_but_not_the_retention() {
    let cluster = with_chunks(0).await;
    let process = cluster.process();
    process.append("s", &["0", "1"]).await.expect("appended");
    process.save().await;
    process.append("s", &[&body(2)]).await.expect("appended");
    let before = history(&cluster, 2).await;
    lose_manifest(&cluster, "s").await;
    let shown = heal(&cluster).await;
    for part in [
        "numbers of record 2: they are a guess",
        "a retention of 7 days",
        "fencing token, producers",
        "trimmed records may return",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(
        manifest(&cluster).await.config.retention_policy,
        RetentionPolicy::Infinite
    );
    assert_ne!(history(&cluster, 2).await, before);
    assert_stream(&cluster.process(), "s", 3, 0..0).await;
}

#[apply(simulated_test!)]
async fn the_placeholders_of_an_earlier_repair_are_replaced_from_a_kept_generation() {
    let cluster = saved(2).await;
    lose(&cluster, "data/").await;
    assert!(repair(&cluster).await.contains("leat repair --from"));
    for _ in 0..6 {
        cluster.process().save().await;
    }
    assert_loss(&heal(&cluster).await, None);
    assert_stream(&cluster.process(), "s", 2, 0..0).await;
    assert_eq!(cluster.process().save().await.generation.damage.count, 0);
}

#[apply(simulated_test!)]
async fn a_deleted_stream_neither_returns_nor_lends_its_records_to_its_successor() {
    let cluster = saved(2).await;
    let process = cluster.process();
    delete(&process).await;
    assert_eq!(heal(&cluster).await, "");
    process.append("s", &[&body(0)]).await.expect("appended");
    lose(&cluster, "data/").await;
    assert!(heal(&cluster).await.contains("do without the backup"));
    assert_stream(&cluster.process(), "s", 1, 0..1).await;
}

#[apply(simulated_test!)]
async fn an_erasure_that_is_cleaned_up_stays_in_effect_in_a_stream_and_its_feed() {
    for loses_manifest in [false, true] {
        let (cluster, process) = with_feed().await;
        process.save().await;
        erase(&process, &odd()).await.expect("erased");
        clean_up(&cluster).await;
        let read =
            async |process: Process| [process.bodies("s").await, process.bodies("$all").await];
        let before = read(cluster.process()).await;
        lose(&cluster, "data/").await;
        if loses_manifest {
            lose_manifest(&cluster, "s").await;
        }
        let shown = heal(&cluster).await;
        assert_loss(&shown, loses_manifest.then_some("records from"));
        let after = read(cluster.process()).await;
        assert!(
            after[0] == before[0] && after[1].starts_with(&before[1]),
            "{shown}"
        );
        assert_eq!(secrets_in_store(&cluster).await, [0, 2]);
    }
}

#[apply(simulated_test!)]
async fn an_erasure_whose_record_is_lost_leaves_placeholders() {
    for how in [Harm::Overwritten, Harm::Removed] {
        let cluster = small();
        let process = keeping(&cluster).await;
        fill(&process, &[1_100, 1_100]).await;
        process.save().await;
        erase(&process, &odd()).await.expect("erased");
        clean_up(&cluster).await;
        harm(&cluster, &keys(&cluster, "meta/erasures/").await[0], how).await;
        lose(&cluster, "data/").await;
        let shown = heal(&cluster).await;
        assert_loss(&shown, Some("record 1:"));
        assert!(shown.contains("the record of an erasure"), "{shown}");
        assert_eq!(secrets_in_store(&cluster).await, [0]);
    }
}

#[apply(simulated_test!)]
async fn no_erasure_begins_while_saved_records_are_written() {
    let cluster = saved(2).await;
    lose(&cluster, "data/").await;
    let store = Faulty::over(cluster.store.clone());
    store.hold(Operation::Put, "data/");
    let repairer = healer(&cluster, Arc::new(store.clone()));
    let refused = async {
        store.seen(1, Operation::Put, "data/").await;
        let error = erase(&cluster.process(), &odd())
            .await
            .expect_err("refused");
        assert!(error.to_string().contains("leat repair --from"), "{error}");
        store.release();
    };
    tokio::join!(repair_with(&repairer), refused);
    erase(&cluster.process(), &odd()).await.expect("erased");
}

#[apply(simulated_test!)]
async fn an_outage_of_the_backup_gives_up_nothing() {
    let cluster = saved(2).await;
    lose(&cluster, "data/").await;
    let store = Faulty::over(cluster.store.clone());
    let repairer = healer(&cluster, Arc::new(store.clone()));
    let plan = repairer.plan(None, None).await.expect("planned");
    store.inject(
        Operation::GetRange,
        "objects/",
        usize::MAX,
        Fault::Unavailable,
    );
    assert_eq!(repairer.apply(&plan).await.len(), 1);
    store.heal();
    lose(&cluster, "objects/").await;
    assert_eq!(repairer.apply(&plan).await.len(), 1);
}

#[apply(simulated_test!)]
async fn an_encrypted_stream_that_was_once_restored_can_be_decrypted() {
    for loses_manifest in [false, true] {
        let cluster = small();
        let process = cluster.process();
        process
            .service
            .basins()
            .ensure_basin(&basin(), for_good(Some(Cipher::Aegis256)))
            .await
            .expect("created");
        let stream = StreamRef {
            key: EncryptionKey::new("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=").ok(),
            ..target("s")
        };
        let input = batch(vec![record(body(0).as_bytes()), record(b"erased")]);
        process
            .service
            .records()
            .append(&stream, input)
            .boxed()
            .await
            .expect("appended");
        process.save().await;
        delete(&process).await;
        restore(&process, whole_basin(), Expired::Remove)
            .await
            .expect("restored");
        process.save().await;
        erase(&process, &leat::Erase::positions([1]))
            .await
            .expect("erased");
        clean_up(&cluster).await;
        lose(&cluster, "data/").await;
        if loses_manifest {
            lose_manifest(&cluster, "s").await;
        }
        let shown = heal(&cluster).await;
        let read = cluster
            .process()
            .service
            .read_once(&stream, from_seq(0))
            .await
            .expect("readable")
            .records;
        assert!(
            read[0].body == body(0) && read[1].headers[0].value == "trim",
            "{shown}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_durable_stream_gets_its_messages_and_its_snapshot_back() {
    for loses_manifest in [false, true] {
        let cluster = small();
        let process = cluster.process();
        process.create("s", &new("a")).await.expect("created");
        process
            .post("s", post(body(1).as_bytes()))
            .await
            .expect("appended");
        let snapshot = StreamSnapshot {
            at: 1,
            content_type: text(),
            bytes: body(0).into(),
        };
        process
            .service
            .durable()
            .snapshots()
            .put_snapshot(&at("s"), &snapshot, Precondition::NONE)
            .await
            .expect("stored");
        process.save().await;
        lose(&cluster, "data/").await;
        if loses_manifest {
            lose_manifest(&cluster, "s").await;
        }
        let shown = heal(&cluster).await;
        assert_loss(&shown, loses_manifest.then_some("records from 2 on"));
        assert!(!shown.contains("the snapshot at"), "{shown}");
        let from = leat::service::durable::ReadFrom::At(1);
        assert_eq!(
            cluster
                .process()
                .text_from("s", from)
                .await
                .expect("readable"),
            body(1)
        );
    }
}

#[apply(simulated_test!)]
async fn the_saved_records_of_a_lost_express_store_or_journal_return() {
    let cluster = Cluster::timed().with_express();
    let process = cluster.process_with_basin().await;
    for body in ["0", "1", "2"] {
        process.append("s", &[body]).await.expect("appended");
    }
    process.save().await;
    lose(&cluster, "express/manifest/").await;
    assert_loss(&heal(&cluster).await, Some("records from 3 on"));
    assert_stream(&cluster.process(), "s", 3, 0..0).await;

    let cluster = cluster_with_interval(1);
    let owner = with_journal(&cluster, &streams(2)).await;
    owner.append("s0", &["3"]).await.expect("appended");
    function(&cluster).save().await;
    let damaged = copy(&cluster).await;
    lose(&damaged, "journal/").await;
    assert_loss(&heal(&damaged).await, Some("records from 4 on"));
    assert_stream(&damaged.process(), "s0", 4, 0..0).await;
}

#[apply(simulated_test!)]
async fn a_basin_gets_its_saved_settings_but_not_its_retention() {
    let cluster = saved(1).await;
    harm(&cluster, &key::basin(&basin()), Harm::Overwritten).await;
    assert_loss(&heal(&cluster).await, Some("the defaults that delete"));
    let config = cluster
        .process()
        .service
        .basins()
        .basin_config(&basin())
        .await
        .expect("found");
    assert!(config.create_stream_on_append);
    assert_eq!(
        config.default_stream_config.retention_policy,
        Some(RetentionPolicy::Infinite)
    );
}

#[apply(simulated_test!)]
async fn a_restore_reports_a_lost_object_of_an_existing_stream() {
    for prefix in ["data/", "index/"] {
        for how in [Harm::Removed, Harm::FlippedBit] {
            let cluster = saved(6).await;
            for key in keys(&cluster, prefix).await {
                harm(&cluster, &key, how).await;
            }
            let report = restore(&cluster.process(), whole_basin(), Expired::Remove)
                .await
                .expect("compared");
            assert!(
                report.problems.count == 1 && report.to_string().contains("leat repair --from"),
                "{report}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn a_damaged_backup_displaces_no_record_of_the_store() {
    let cluster = with_chunks(0).await;
    let process = cluster.process();
    let [first, second] = ["0", "1"].map(|n| n.to_owned() + &" ".repeat(70_000));
    process
        .append("s", &[&first, &second])
        .await
        .expect("appended");
    let chunk = keys(&cluster, "data/").await.remove(0);
    for n in 2..8 {
        cluster.clock.advance_ms(10);
        process.append("s", &[&body(n)]).await.expect("appended");
    }
    process.service.wait_until_idle().await;
    process.save().await;
    let bytes = async |key: &str| {
        cluster
            .store
            .get(key)
            .await
            .expect("read")
            .expect("there")
            .bytes
    };
    for key in keys(&cluster, "objects/").await {
        if bytes(&key).await == bytes(&chunk).await {
            harm(&cluster, &key, Harm::Removed).await;
        }
    }
    edit(&cluster, &chunk, |bytes| bytes[14..24].fill(0xff)).await;
    assert_loss(&repair(&cluster).await, Some("record 0:"));
    harm(&cluster, &chunk, Harm::Removed).await;
    lose_manifest(&cluster, "s").await;
    heal(&cluster).await;
    assert_stream(&cluster.process(), "s", 8, 0..1).await;
}

#[apply(simulated_test!)]
async fn a_wrong_note_does_not_overrule_a_later_backup() {
    let cluster = with_chunks(1).await;
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    let note = keys(&cluster, "index/").await.remove(0);
    assert!(note.ends_with("/history"), "{note}");
    harm(&cluster, &note, Harm::Overwritten).await;
    cluster.clock.advance_ms(3_600_000);
    cluster
        .process()
        .append("s", &["1"])
        .await
        .expect("appended");
    cluster.process().save().await;
    lose_manifest(&cluster, "s").await;
    heal(&cluster).await;
    assert_stream(&cluster.process(), "s", 2, 0..0).await;
}

#[apply(simulated_test!)]
async fn a_backup_of_an_earlier_history_moves_no_record() {
    let cluster = with_chunks(1).await;
    cluster
        .process()
        .append("s", &["old"])
        .await
        .expect("appended");
    cluster.process().save().await;
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    cluster.clock.advance_ms(10);
    cluster
        .process()
        .append("s", &[&body(1)])
        .await
        .expect("appended");
    lose_manifest(&cluster, "s").await;
    let shown = heal(&cluster).await;
    for part in [
        "the saved stream has another history",
        "take its configuration",
        "records 0 to 1: they are a guess",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_stream(&cluster.process(), "s", 2, 0..0).await;
}

#[apply(simulated_test!)]
async fn the_numbers_of_a_backup_count_only_if_it_was_made_after_the_last_repair_that_began_a_history()
 {
    for prefix in ["manifest/", "index/", "express/manifest/"] {
        for is_saved_again in [false, true] {
            let cluster = match prefix {
                "express/manifest/" => small().with_express(),
                _ => small(),
            };
            let process = cluster.process_with_basin().await;
            for n in 0..6 {
                cluster.clock.advance_ms(10);
                process.append("s", &[&body(n)]).await.expect("appended");
            }
            process.service.wait_until_idle().await;
            process.save().await;
            lose(&cluster, prefix).await;
            repair(&cluster).await;
            if is_saved_again {
                cluster.process().save().await;
            }
            lose_manifest(&cluster, "s").await;
            let shown = heal(&cluster).await;
            assert_eq!(
                shown.contains("use the backup of"),
                is_saved_again,
                "{prefix}: {shown}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn an_erased_copy_wins_over_the_backup_if_the_record_of_its_erasure_is_lost() {
    for cipher in [None, Some(Cipher::Aegis256)] {
        for is_cleaned_up in [false, true] {
            let cluster = small();
            let process = cluster.process();
            process
                .service
                .basins()
                .ensure_basin(&basin(), for_good(cipher))
                .await
                .expect("created");
            let key = EncryptionKey::new("AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=").ok();
            let stream = StreamRef {
                key: cipher.and(key),
                ..target("s")
            };
            let input = batch(vec![record(body(0).as_bytes()), record(b"secret")]);
            process
                .service
                .records()
                .append(&stream, input)
                .boxed()
                .await
                .expect("appended");
            process.save().await;
            erase(&process, &leat::Erase::positions([1]))
                .await
                .expect("erased");
            if is_cleaned_up {
                clean_up(&cluster).await;
            }
            lose(&cluster, "meta/erasures/").await;
            lose_manifest(&cluster, "s").await;
            let shown = heal(&cluster).await;
            let read = cluster
                .process()
                .service
                .read_once(&stream, from_seq(0))
                .await
                .expect("readable")
                .records;
            assert!(
                read.len() == 2 && read[0].body == body(0) && read[1].body != "secret",
                "{shown}"
            );
            assert_loss(&shown, Some("record 1: the saved content stays out"));
        }
    }
}

#[apply(simulated_test!)]
async fn an_erased_copy_spares_a_saved_record_with_the_same_times_but_another_tag() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let notes = [note(0, 1_100), note(1, 1_100)];
    for note in &notes {
        let input = batch(vec![note.clone()]);
        process.append_input("s", input).await.expect("appended");
    }
    process.save().await;
    erase(&process, &odd()).await.expect("erased");
    lose(&cluster, "meta/erasures/").await;
    lose_manifest(&cluster, "s").await;
    let shown = heal(&cluster).await;
    let read = cluster.process().read_all("s", 0).await.expect("readable");
    assert_eq!(read[0].timestamp, read[1].timestamp);
    let bodies: Vec<_> = read.iter().map(|record| &record.body[..]).collect();
    assert!(bodies == [&notes[0].body[..], &[]], "{shown}");
    assert_loss(&shown, Some("record 1: the saved content stays out"));
}

#[apply(simulated_test!)]
async fn the_deleted_source_of_a_fork_stays_deleted_and_leaves_nothing_behind() {
    for how in [None, Some(Harm::Overwritten), Some(Harm::Removed)] {
        let cluster = small();
        let process = cluster.process();
        process.create("s", &new("a")).await.expect("created");
        let source = key::manifest(&manifest_of(&cluster, "s").await.hash);
        process
            .create("fork", &fork_of("s", None))
            .await
            .expect("forked");
        process.save().await;
        process
            .service
            .durable()
            .deletion()
            .delete_durable(&at("s"), Precondition::NONE)
            .await
            .expect("deleted");
        let process = cluster.process();
        if let Some(how) = how {
            harm(&cluster, &source, how).await;
            assert_loss(&heal(&cluster).await, Some("the list of its forks"));
            assert!(is_gone(&process.text("s").await));
        }
        assert_eq!(process.text("fork").await.expect("readable"), "a");
        process
            .service
            .durable()
            .deletion()
            .delete_durable(&at("fork"), Precondition::NONE)
            .await
            .expect("deleted");
        clean_up(&cluster).await;
        assert_eq!(keys(&cluster, "index/").await, [""; 0]);
    }
}

#[apply(simulated_test!)]
async fn a_deleted_stream_that_waits_for_its_feed_stays_deleted() {
    for how in [Harm::Overwritten, Harm::Removed] {
        let (cluster, process) = with_feed().await;
        let key = key::manifest(&manifest_of(&cluster, "s").await.hash);
        process.save().await;
        delete(&process).await;
        harm(&cluster, &key, how).await;
        if how == Harm::Overwritten {
            let repairer = healer(&cluster, cluster.store.clone());
            let plan = repairer.plan(None, None).await.expect("planned");
            assert!(plan.to_string().contains("delete it once more"), "{plan}");
            repairer.apply(&plan).await;
            delete(&cluster.process()).await;
        }
        let shown = heal(&cluster).await;
        let tail = cluster.process().tail("s").await;
        assert!(
            matches!(
                tail,
                Err(leat::service::ServiceError::StreamNotFound { .. })
            ),
            "{tail:?}: {shown}"
        );
    }
}

#[apply(simulated_test!)]
async fn the_records_after_a_gap_behind_the_backup_keep_their_stored_numbers() {
    let cluster = saved(1).await;
    let process = cluster.process();
    let mut expired = Vec::new();
    for n in 1..24 {
        cluster.clock.advance_ms(10);
        process.append("s", &[&body(n)]).await.expect("appended");
        process.service.wait_until_idle().await;
        if n == 7 {
            expired = [
                keys(&cluster, "data/").await,
                keys(&cluster, "index/").await,
            ]
            .concat();
        }
    }
    for key in expired {
        harm(&cluster, &key, Harm::Removed).await;
    }
    lose_manifest(&cluster, "s").await;
    assert_loss(&heal(&cluster).await, Some("the gap of records 1 to"));
    assert_stream(&cluster.process(), "s", 24, 1..8).await;
}

#[apply(simulated_test!)]
async fn the_plan_says_why_placeholders_stay() {
    let cluster = saved(2).await;
    lose(&cluster, "data/").await;
    repair(&cluster).await;
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    let plan = healer(&cluster, cluster.store.clone())
        .plan(None, None)
        .await
        .expect("planned");
    let note = "they stay, because the saved stream has another history";
    assert!(plan.is_empty() && plan.to_string().contains(note), "{plan}");
}

#[apply(simulated_test!)]
async fn a_stream_that_was_saved_alive_after_its_deletion_note_is_left_to_the_operator() {
    for is_name_taken in [false, true] {
        let cluster = small();
        let process = cluster.process();
        process.create("s", &new("a")).await.expect("created");
        let appended = process.post("s", post(body(1).as_bytes())).await;
        appended.expect("appended");
        let stream = manifest_of(&cluster, "s").await;
        // This note remains if an earlier copy of the manifest undoes a deletion.
        let note = key::pages(&stream.hash, stream.header.incarnation) + "deleted";
        cluster.store.put(&note, "".into()).await.expect("written");
        process.save().await;
        harm(&cluster, &key::manifest(&stream.hash), Harm::Removed).await;
        if is_name_taken {
            cluster.clock.advance_ms(10);
            let created = cluster.process().create("s", &new("b")).await;
            created.expect("created");
        }
        let chunks = keys(&cluster, "data/").await;

        let repairer = healer(&cluster, cluster.store.clone());
        let plan = repairer.plan(None, None).await.expect("planned");
        let shown = plan.to_string();
        assert!(
            shown.contains("has it alive") && shown.contains(&note),
            "{shown}"
        );
        assert!(!shown.contains("repair: "), "{shown}");
        repairer.apply(&plan).await;
        assert_eq!(keys(&cluster, "data/").await, chunks);

        harm(&cluster, &note, Harm::Removed).await;
        let shown = heal(&cluster).await;
        assert!(shown.contains("manifest with records 0 to 1"), "{shown}");
    }
}

#[apply(simulated_test!)]
async fn an_old_generation_supplies_what_all_newer_ones_lack() {
    let cluster = saved(3).await;
    let intact = keys(&cluster, "objects/").await;
    let process = cluster.process();
    process.clock.advance_ms(1);
    let backup = process.backup();
    let full = backup.save(&process.service, None, Copies::Everything);
    full.await.expect("saved");
    for _ in 0..5 {
        process.save().await;
    }
    for key in keys(&cluster, "objects/").await {
        let object = cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("listed");
        let is_new_chunk = !intact.contains(&key) && !object.bytes.starts_with(b"LEATBAK");
        if is_new_chunk {
            lose(&cluster, &key).await;
        }
    }
    lose(&cluster, "data/").await;
    assert_loss(&heal(&cluster).await, None);
    assert_stream(&cluster.process(), "s", 3, 0..0).await;
}

//! A backup gives up only what a user has removed, and its dates survive interruptions and wrong clocks.

use std::time::Duration;

use leat::backup::{Copies, Expired, Mode, Saved, Selection};
use leat::storage::format::store_record::StoreRecord;
use leat::store::Operation;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};
use leat::types::record::Record;
use leat::types::time::{Clock, rfc3339, rfc3339_ms};

use crate::helpers::backups::{
    DAY, delete_basin, frozen_backup, keeping, restore, small, sweep_all, whole_basin,
};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name};
use crate::helpers::erasure::delete;
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::{self, append_to_all, streams, with_journal};
use crate::helpers::objects::{lose, problems};
use crate::helpers::repair::{Harm, copy, copy_keys, harm, keys, repair};

/// Saves and prunes twice, a month apart. Returns the last report.
async fn save_and_prune(cluster: &Cluster) -> Saved {
    let process = cluster.process();
    process.save().await;
    process
        .backup()
        .prune(u64::MAX, Mode::Apply)
        .await
        .expect("pruned");
    cluster.clock.advance_ms(31 * DAY);
    let saved = process.save().await;
    process
        .backup()
        .prune(u64::MAX, Mode::Apply)
        .await
        .expect("pruned");
    saved
}

/// The stream `s` in each generation that has it.
async fn saved_states(cluster: &Cluster) -> Vec<Vec<String>> {
    let process = cluster.process();
    let mut states = Vec::new();
    for generation in process.backup().list().await.expect("listed").generations {
        let copy = Cluster {
            clock: cluster.clock.clone(),
            ..small()
        }
        .process();
        let restore = process
            .backup()
            .restore(
                &copy.service,
                Selection::Store,
                rfc3339_ms(&generation.started_at),
            )
            .await;
        restore
            .expect("found")
            .run(Expired::Remove, Mode::Apply)
            .await
            .expect("restored");
        if copy.tail("s").await.is_ok() {
            states.push(copy.bodies("s").await);
        }
    }
    states
}

#[apply(simulated_test!)]
async fn lost_records_stay_in_the_backup_until_the_loss_is_accepted() {
    for (chunks, loss) in [
        (0, "swept"),
        (0, "created again"),
        (0, "created and deleted again"),
        (0, "removed by a repair"),
        (2, "created again"),
        (2, "rebuilt and longer"),
        (2, "placeholders"),
        (0, "old manifest"),
        (0, "basin created again"),
    ] {
        let cluster = small();
        let process = keeping(&cluster).await;
        // An earlier loss is under way, so that no generation is without damage.
        process.append("other", &["x"]).await.expect("appended");
        process.save().await;
        lose(&cluster, "manifest/").await;
        process.append("s", &["first"]).await.expect("appended");
        let key = process.service_list("manifest/").await.remove(0).key;
        let old = cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("there")
            .bytes;
        process.append_chunks("s", chunks).await;
        process.append("s", &["last"]).await.expect("appended");
        let records = process.bodies("s").await;
        process.save().await;

        let prefix = match loss {
            "placeholders" => "data/",
            "basin created again" => "basins/",
            _ => "manifest/",
        };
        lose(&cluster, prefix).await;
        match loss {
            "swept" => sweep_all(&cluster).await,
            "old manifest" => drop(cluster.store.put(&key, old).await.expect("written")),
            "removed by a repair" | "rebuilt and longer" | "placeholders" => {
                drop(repair(&cluster).await);
            }
            _ => {}
        }
        let is_used = !matches!(loss, "swept" | "removed by a repair");
        if is_used {
            keeping(&cluster)
                .await
                .append("s", &["new"; 9])
                .await
                .expect("appended");
        }
        if loss == "created and deleted again" {
            cluster
                .process()
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted");
        }
        let saved = save_and_prune(&cluster).await;
        assert!(
            saved
                .generation
                .damage
                .first
                .iter()
                .any(|it| it.contains("\"s\"")),
            "{loss}: {saved}"
        );
        let states = saved_states(&cluster).await;
        assert!(states.contains(&records), "{loss}");
        if is_used && loss != "created and deleted again" {
            assert_eq!(
                states.last(),
                Some(&cluster.process().bodies("s").await),
                "{loss}: new records are saved"
            );
        }

        repair(&cluster).await;
        let accepted = process
            .backup()
            .accepting_losses()
            .save(&process.service, None, Copies::Changes)
            .await;
        assert!(
            accepted
                .expect("saved")
                .given_up
                .first
                .iter()
                .any(|it| it.contains("\"s\"")),
            "{loss}"
        );
        assert_eq!(
            save_and_prune(&cluster).await.generation.damage.count,
            0,
            "{loss}"
        );
        assert!(!saved_states(&cluster).await.contains(&records), "{loss}");
    }
}

#[apply(simulated_test!)]
async fn a_restore_ends_the_alarm() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["old"]).await.expect("appended");
    let whole = process.save().await.generation.started_at;
    lose(&cluster, "manifest/").await;
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    let saved = save_and_prune(&cluster).await.to_string();
    assert!(
        saved.contains(&format!("an earlier state is kept in generation {whole}")),
        "{saved}"
    );
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert_eq!(process.save().await.generation.damage.count, 1);
    let found = process
        .backup()
        .restore(&process.service, whole_basin(), rfc3339_ms(&whole))
        .await;
    found
        .expect("found")
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
    assert_eq!(save_and_prune(&cluster).await.generation.damage.count, 0);
    assert_eq!(saved_states(&cluster).await, [["old"]]);
}

#[apply(simulated_test!)]
async fn a_deletion_that_makes_room_for_a_restore_gives_up_no_reported_loss() {
    for (lost, deletes_basin) in [("data/", false), ("data/", true), ("basins/", true)] {
        let cluster = small();
        let process = keeping(&cluster).await;
        process.append_chunks("s", 1).await;
        let records = process.bodies("s").await;
        let whole = process.save().await.generation.started_at;
        let restore_whole = async || {
            let process = cluster.process();
            let found = process
                .backup()
                .restore(&process.service, whole_basin(), rfc3339_ms(&whole))
                .await;
            found
                .expect("found")
                .run(Expired::Remove, Mode::Apply)
                .await
                .expect("restored")
        };
        lose(&cluster, lost).await;
        if lost == "data/" {
            repair(&cluster).await;
            assert!(
                restore_whole()
                    .await
                    .to_string()
                    .contains("it exists, but record 0 is lost or replaced")
            );
            process.save().await;
        }
        let operator = keeping(&cluster).await;
        match deletes_basin {
            true => delete_basin(&operator).await,
            false => operator
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted"),
        }
        assert_eq!(
            save_and_prune(&cluster).await.generation.damage.count,
            1,
            "{lost}, {deletes_basin}"
        );
        repair(&cluster).await;
        assert_eq!(restore_whole().await.streams, 1);
        assert_eq!(
            save_and_prune(&cluster).await.generation.damage.count,
            0,
            "{lost}, {deletes_basin}"
        );
        assert_eq!(saved_states(&cluster).await, [records]);
    }
}

#[apply(simulated_test!)]
async fn a_basin_that_is_replaced_during_a_backup_gives_up_no_loss() {
    for change in [
        "created after a loss",
        "lost and created",
        "deleted after a loss",
    ] {
        let cluster = small();
        let process = keeping(&cluster).await;
        process.append("s", &["saved"]).await.expect("appended");
        process.save().await;
        match change {
            "created after a loss" => lose(&cluster, "basins/").await,
            "deleted after a loss" => lose(&cluster, "manifest/").await,
            _ => {}
        }
        let operator = cluster.process();
        operator.faults.hold(Operation::List, "catalog/");
        let replace = async {
            operator.faults.seen(1, Operation::List, "catalog/").await;
            match change {
                "deleted after a loss" => delete_basin(&process).await,
                "lost and created" => lose(&cluster, "basins/").await,
                _ => {}
            }
            keeping(&cluster).await;
            operator.faults.release();
        };
        let (saved, ()) = tokio::join!(operator.save(), replace);
        assert!(
            saved.to_string().contains("replaced during the backup"),
            "{change}: {saved}"
        );
        save_and_prune(&cluster).await;
        assert!(
            saved_states(&cluster)
                .await
                .contains(&vec!["saved".to_owned()]),
            "{change}"
        );
    }
}

#[apply(simulated_test!)]
async fn an_earlier_generation_takes_the_place_of_a_kept_one_that_is_gone() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["old"]).await.expect("appended");
    process.save().await;
    process.save().await;
    lose(&cluster, "manifest/").await;
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    process.save().await;
    lose(&cluster, &process.service_list("generations/").await[1].key).await;
    assert_eq!(save_and_prune(&cluster).await.generation.damage.count, 1);
    assert_eq!(saved_states(&cluster).await, [["old"], ["new"]]);
}

#[apply(simulated_test!)]
async fn an_old_tombstone_is_no_deletion_of_a_later_stream() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["first"]).await.expect("appended");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    let key = process.service_list("manifest/").await.remove(0).key;
    let tombstone = cluster
        .store
        .get(&key)
        .await
        .expect("read")
        .expect("there")
        .bytes;
    process.append("s", &["second"]).await.expect("appended");
    process.save().await;
    cluster.store.put(&key, tombstone).await.expect("written");
    assert_eq!(save_and_prune(&cluster).await.generation.damage.count, 1);
}

#[apply(simulated_test!)]
async fn a_longer_retention_also_keeps_a_loss_for_longer() {
    for is_longer in [false, true] {
        let cluster = small();
        let process = cluster.process_with_basin().await;
        process.append_chunks("s", 1).await;
        process.save().await;
        lose(&cluster, "data/").await;
        repair(&cluster).await;
        if is_longer {
            let retention_policy = Some(RetentionPolicy::Infinite);
            let config = StreamConfigLayer {
                retention_policy,
                ..StreamConfigLayer::default()
            };
            process
                .service
                .streams()
                .ensure_config(&basin(), &name("s"), config)
                .await
                .expect("changed");
            process.sweep().await.expect("swept");
        }
        save_and_prune(&cluster).await;
        assert_eq!(
            process.save().await.generation.damage.count,
            u64::from(is_longer)
        );
    }
}

#[apply(simulated_test!)]
async fn an_accepted_loss_does_not_return_while_other_damage_keeps_its_generation() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["a"]).await.expect("appended");
    process.save().await;
    lose(&cluster, "manifest/").await;
    cluster.process().append_chunks("damaged", 1).await;
    lose(&cluster, "data/").await;
    process
        .backup()
        .accepting_losses()
        .save(&process.service, None, Copies::Changes)
        .await
        .expect("saved");
    let saved = save_and_prune(&cluster).await;
    assert_eq!(saved.generation.damage.count, 1, "{saved}");
}

#[apply(simulated_test!)]
async fn chunks_that_were_merged_are_not_read_from_the_backup_again() {
    let cluster = Cluster::timed();
    let writer = keeping(&cluster).await;
    let process = cluster.process();
    for _ in 0..33 {
        writer
            .append("s", &[&"x".repeat(33_000)])
            .await
            .expect("appended");
    }
    writer.save().await;
    cluster.clock.advance_ms(2 * DAY);
    assert_eq!(writer.sweep().await.expect("swept").chunks_merged, 33);
    assert_eq!(process.save().await.generation.damage.count, 0);
    assert_eq!(
        process.faults.count(Operation::GetRange, "objects/"),
        3,
        "the pack twice, and the merged chunk"
    );
}

#[apply(simulated_test!)]
async fn a_wrong_clock_prunes_no_scope_down_to_its_newest_generation() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let scope = (&basin()).into();
    for days in [1, 1, 400] {
        cluster.clock.advance_ms(days * DAY);
        for scope in [None, Some(&scope)] {
            process
                .backup()
                .save(&process.service, scope, Copies::Changes)
                .await
                .expect("saved");
            let pruned = process
                .backup()
                .prune_older_than(7 * DAY, cluster.clock.now_ms(), Mode::Apply)
                .await;
            assert_eq!(pruned.expect("pruned").generations, 0);
        }
    }
}

#[apply(simulated_test!)]
async fn what_users_remove_is_no_loss() {
    for removal in [
        "deleted",
        "created again",
        "trimmed",
        "basin",
        "deleted while damaged",
        "expired",
        "merged",
    ] {
        let cluster = small();
        let process = if removal == "expired" {
            cluster.process_with_basin().await
        } else {
            keeping(&cluster).await
        };
        process
            .append_chunks("s", if removal == "merged" { 40 } else { 2 })
            .await;
        process.append("s", &["last"]).await.expect("appended");
        process.save().await;
        match removal {
            "trimmed" => {
                let trim = Record::new(3u64.to_be_bytes().to_vec()).with_header("", "trim");
                process
                    .append_input("s", batch(vec![trim]))
                    .await
                    .expect("trimmed");
            }
            "basin" => delete_basin(&process).await,
            "expired" | "merged" => {}
            _ => {
                if removal == "deleted while damaged" {
                    let key = process.service_list("manifest/").await.remove(0).key;
                    cluster
                        .store
                        .put(&key, "damaged".into())
                        .await
                        .expect("written");
                }
                cluster
                    .process()
                    .service
                    .streams()
                    .delete_stream(&basin(), &name("s"))
                    .await
                    .expect("deleted");
            }
        }
        if removal != "deleted" {
            keeping(&cluster).await.append_chunks("s", 1).await;
        }
        sweep_all(&cluster).await;
        let saved = process.save().await;
        assert_eq!(saved.generation.damage.count, 0, "{removal}: {saved}");
        assert_eq!(
            process
                .backup()
                .prune(u64::MAX, Mode::Apply)
                .await
                .expect("pruned")
                .kept,
            1
        );
    }
}

#[apply(simulated_test!)]
async fn nothing_is_pruned_while_the_later_generation_lacks_an_object() {
    for object in 0..2 {
        let cluster = small();
        let process = keeping(&cluster).await;
        process.append_chunks("s", 1).await;
        let first = process.save().await;
        let objects = process.service_list("objects/").await;
        let full = async || {
            cluster.clock.advance_ms(1);
            process
                .backup()
                .save(&process.service, None, Copies::Everything)
                .await
                .expect("saved")
        };
        full().await;
        let mut new = process.service_list("objects/").await;
        new.retain(|listed| !objects.contains(listed));
        lose(&cluster, &new[object].key).await;
        let refused = process
            .backup()
            .prune(u64::MAX, Mode::Apply)
            .await
            .expect_err("refused")
            .to_string();
        assert!(
            refused.starts_with("nothing was pruned") && refused.contains(&new[object].key),
            "{refused}"
        );
        assert_eq!(
            process.copy(Some(&first)).await.0.bodies("s").await.len(),
            1
        );
        let saved = full().await;
        // Without its pack, the second generation cannot be compared with the store.
        for key in &saved.generation.unread.first {
            let pruned = process.backup().prune(u64::MAX, Mode::Apply).await;
            assert!(pruned.expect_err("waits").to_string().contains(key));
            lose(&cluster, key).await;
            assert!(process.save().await.generation.is_sound());
        }
        assert_eq!(
            process
                .backup()
                .prune(u64::MAX, Mode::Apply)
                .await
                .expect("pruned")
                .kept,
            1
        );
    }
}

#[apply(simulated_test!)]
async fn a_backup_that_keeps_a_lost_stream_is_read_by_every_later_version() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["old"]).await.expect("appended");
    process.save().await;
    lose(&cluster, "manifest/").await;
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    process.save().await;
    process.save().await;
    let frozen = frozen_backup("backup-2-kept.json", &process).await;
    assert_eq!(
        frozen
            .process()
            .backup()
            .prune(u64::MAX, Mode::Apply)
            .await
            .expect("pruned")
            .generations,
        1
    );
    assert_eq!(saved_states(&frozen).await, [["old"], ["new"]]);
}

#[apply(simulated_test!)]
async fn a_journal_without_any_object_is_not_taken_for_an_empty_one() {
    for is_swept in [false, true] {
        let cluster = journals::cluster();
        let streams = streams(2);
        let owner = with_journal(&cluster, &streams).await;
        append_to_all(&owner, &streams, "3").await;
        lose(&cluster, "journal/").await;
        if is_swept {
            cluster.clock.advance_ms(2 * DAY);
            cluster.process().sweep().await.expect("swept");
        }
        let process = cluster.process();
        for stream in &streams {
            process
                .tail(stream)
                .await
                .expect_err("records may be missing");
        }
        assert_eq!(
            (
                problems(&cluster).await.len(),
                process.save().await.generation.damage.count
            ),
            (2, 2)
        );
        assert!(repair(&cluster).await.contains("LOST:   records from "));
        cluster
            .process()
            .append("s0", &["again"])
            .await
            .expect("repaired");
    }
}

#[apply(simulated_test!)]
async fn a_journal_that_was_never_opened_is_no_damage() {
    let cluster = journals::cluster();
    let process = cluster.process_with_basin().await;
    process.faults.inject(
        Operation::Create,
        "journal/",
        usize::MAX,
        Fault::Unavailable,
    );
    for body in ["0", "1", "2"] {
        process.append("s", &[body]).await.expect("appended");
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(process.faults.count(Operation::Create, "journal/") > 0);
    sweep_all(&cluster).await;
    assert_eq!(problems(&cluster).await, [""; 0]);
}

/// Begins a generation, and stops before it is complete.
async fn interrupt(cluster: &Cluster, copies: Copies) {
    let process = cluster.process();
    cluster.clock.advance_ms(1);
    process.faults.hold(Operation::Put, "objects/");
    process.faults.hold(Operation::Get, "manifest/");
    let backup = process.backup();
    let time = Duration::from_secs(1);
    tokio::time::timeout(time, backup.save(&process.service, None, copies))
        .await
        .expect_err("it waits");
}

async fn streams_at(process: &Process, at_ms: u64) -> u64 {
    let target = small().process();
    let restore = process
        .backup()
        .restore(&target.service, Selection::Store, Some(at_ms))
        .await
        .expect("found");
    restore
        .run(Expired::Remove, Mode::DryRun)
        .await
        .expect("planned")
        .streams
}

#[apply(simulated_test!)]
async fn a_generation_that_was_completed_later_is_not_the_state_of_its_start() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["a"]).await.expect("appended");
    process.save().await;
    interrupt(&cluster, Copies::Changes).await;
    let before_ms = cluster.clock.now_ms() + DAY / 2;
    cluster.clock.advance_ms(DAY);
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    process.save().await;
    assert_eq!(
        (
            streams_at(&process, before_ms).await,
            streams_at(&process, before_ms + DAY).await
        ),
        (1, 0)
    );
}

#[apply(simulated_test!)]
async fn a_full_run_after_an_interruption_shares_nothing_and_has_no_deleted_stream() {
    for (interrupted, next) in [
        (Copies::Everything, Copies::Everything),
        (Copies::Everything, Copies::Changes),
    ] {
        let cluster = small();
        let process = keeping(&cluster).await;
        process.append_chunks("s", 1).await;
        process.save().await;
        interrupt(&cluster, interrupted).await;
        let before = process.service_list("objects/").await;
        process
            .backup()
            .save(&process.service, None, next)
            .await
            .expect("saved");
        let complete = process.backup().list().await.expect("listed").generations;
        let complete = complete
            .iter()
            .filter(|generation| generation.finished_at.is_some())
            .count();
        assert_eq!(
            complete,
            if next == Copies::Everything { 2 } else { 3 },
            "a full run builds on no other"
        );
        process
            .backup()
            .prune(u64::MAX, Mode::Apply)
            .await
            .expect("pruned");
        assert!(
            process
                .service_list("objects/")
                .await
                .iter()
                .all(|listed| !before.contains(listed))
        );
    }
}

#[apply(simulated_test!)]
async fn dates_and_generations_survive_a_run_with_a_wrong_clock() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let record = StoreRecord::new(
        leat::types::id::Incarnation::fresh(),
        cluster.clock.now_ms(),
        None,
    );
    cluster
        .store
        .put("meta/store", record.encode())
        .await
        .expect("written");
    let at = |ms| {
        Cluster {
            store: cluster.store.clone(),
            clock: Clock::manual(ms),
            ..small()
        }
        .process()
    };
    let start_ms = cluster.clock.now_ms();
    let kept = async |process: &Process| {
        let pruned = process
            .backup()
            .prune_older_than(7 * DAY, process.clock.now_ms(), Mode::Apply)
            .await;
        pruned.expect("pruned").kept
    };
    for day in 0..12 {
        process
            .append(&format!("s{day}"), &["a"])
            .await
            .expect("appended");
        if day == 3 {
            let early = at(start_ms - 3_000 * DAY);
            let late = at(start_ms + 3_000 * DAY);
            let refused = early
                .backup()
                .save(&early.service, None, Copies::Changes)
                .await
                .expect_err("refused");
            assert!(refused.to_string().contains("set the clock"), "{refused}");
            late.save().await;
            assert_eq!(kept(&late).await, 4);
        } else {
            assert_eq!(
                process.save().await.generation.started_at,
                rfc3339(cluster.clock.now_ms())
            );
            assert_eq!(
                streams_at(&process, cluster.clock.now_ms() + 1).await,
                day + 1
            );
        }
        cluster.clock.advance_ms(DAY);
    }
    assert_eq!(streams_at(&process, start_ms + 5 * DAY + DAY / 2).await, 6);
    assert_eq!(
        kept(&process).await,
        6,
        "the generation with the wrong date is pruned, too"
    );
}

#[apply(simulated_test!)]
async fn the_intact_records_of_a_damaged_backup_are_restored() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append_chunks("s", 1).await;
    process.save().await;
    let first = process
        .service_list("objects/")
        .await
        .into_iter()
        .max_by_key(|listed| listed.size);
    process.append_chunks("s", 2).await;
    process.save().await;
    lose(&cluster, &first.expect("a chunk").key).await;
    let (copy, restored) = process.copy(None).await;
    assert!(
        restored
            .to_string()
            .contains("restored with a placeholder for record 0, because"),
        "{restored}"
    );
    let records = copy.read_all("s", 0).await.expect("readable");
    assert_eq!(
        (&records[0].headers[0].name[..], restored.problems.count),
        (&b"leat-lost"[..], 1)
    );
    assert_eq!(
        records[1..],
        process.read_all("s", 1).await.expect("readable")
    );
    assert_eq!(
        restore(&process, whole_basin(), Expired::Remove)
            .await
            .expect("done")
            .existing,
        1
    );
}

/// Makes a backup while the objects with these keys are away, or hold something else.
async fn save_without(cluster: &Cluster, keys: &[String], how: Harm) -> Saved {
    let before = copy(cluster).await;
    for key in keys {
        harm(cluster, key, how).await;
    }
    let process = cluster.process();
    process.save().await;
    let saved = process.save().await;
    let pruned = process.backup().prune(u64::MAX, Mode::Apply).await;
    pruned.expect_err("pruning waits");
    copy_keys(&before, cluster, keys).await;
    saved
}

#[apply(simulated_test!)]
async fn a_generation_that_a_run_cannot_read_is_kept_until_it_has_been_compared() {
    for (prefix, how) in [
        ("objects/", Harm::Removed),
        ("generations/", Harm::Overwritten),
    ] {
        for is_reported in [false, true] {
            let cluster = small();
            let process = keeping(&cluster).await;
            process.append("s", &["old"]).await.expect("appended");
            process.save().await;
            let document = keys(&cluster, "generations/").await.remove(0);
            let unreadable = keys(&cluster, prefix).await;
            lose(&cluster, "manifest/").await;
            lose(&cluster, "catalog/").await;
            let process = cluster.process();
            if is_reported {
                process.append("s", &["new"]).await.expect("created");
                process.clock.advance_ms(1);
                let backup = process.backup();
                let full = backup.save(&process.service, None, Copies::Everything);
                assert_eq!(full.await.expect("saved").generation.damage.count, 1);
            }

            let blind = save_without(&cluster, &unreadable, how).await;
            assert_eq!(blind.generation.unread.first, [document], "{blind}");
            assert!(!blind.generation.is_sound());
            assert!(blind.to_string().contains("also gives up"), "{blind}");
            assert_eq!(blind.to_string().contains("\"s\""), is_reported, "{blind}");
            assert_eq!(process.copy(Some(&blind)).await.1.problems.count, 0);

            let saved = save_and_prune(&cluster).await.generation;
            assert_eq!((saved.damage.count, saved.unread.count), (1, 0));
            assert_eq!(saved_states(&cluster).await[0], ["old"]);
        }
    }
}

#[apply(simulated_test!)]
async fn a_reported_loss_outlasts_runs_that_cannot_check_it_and_the_deletion_of_its_stream() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append_chunks("s", 1).await;
    let records = process.bodies("s").await;
    process.save().await;
    let unreadable = keys(&cluster, "objects/").await;
    lose(&cluster, "data/").await;
    repair(&cluster).await;
    process.clock.advance_ms(1);
    let backup = process.backup();
    let full = backup.save(&process.service, None, Copies::Everything);
    assert_eq!(full.await.expect("saved").generation.damage.count, 1);
    delete(&cluster.process()).await;
    save_without(&cluster, &unreadable, Harm::Removed).await;

    let frozen = frozen_backup("backup-2-unread.json", &process).await;
    let listed = frozen.process().backup().list().await.expect("listed");
    assert_eq!(listed.generations[3].unread.count, 1);
    assert_eq!(save_and_prune(&cluster).await.generation.damage.count, 1);
    assert_eq!(saved_states(&cluster).await[0], records);
}

#[apply(simulated_test!)]
async fn a_generation_that_is_pruned_while_a_run_needs_it_is_no_damage() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["a"]).await.expect("appended");
    process.save().await;
    let removed = [
        keys(&cluster, "generations/").await,
        keys(&cluster, "objects/").await,
    ];
    process.faults.hold(Operation::GetRange, "objects/");
    let prune = async {
        process
            .faults
            .seen(1, Operation::GetRange, "objects/")
            .await;
        for key in removed.concat() {
            lose(&cluster, &key).await;
        }
        process.faults.release();
    };
    let (saved, ()) = tokio::join!(process.save(), prune);
    assert!(saved.generation.is_sound(), "{saved}");
}

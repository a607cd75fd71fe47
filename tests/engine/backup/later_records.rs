//! A restore takes the records after the backup from the feed, or says why it cannot.

use leat::backup::{Expired, FeedUse, Mode, Restored, Selection};
use leat::service::durable::Precondition;
use leat::storage::key;
use leat::store::Operation;
use leat::types::name::ContainerName;
use leat::{FeedConfig, Record, RetentionPolicy, SequencedRecord};
use serde_json::{Value, json};

use crate::helpers::backups::{DAY, keeping, small, sweep_all, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name};
use crate::helpers::durable_streams::{at, new, post};
use crate::helpers::erasure::{append_later, delete, erase, fill, lose_manifest, note, odd};
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_folds::fold;
use crate::helpers::feeds::{command, container, feed_without_history};
use crate::helpers::objects::problems;
use crate::helpers::repair::{copy, is_write, manifest_of};
use crate::helpers::requests::call_path;
use crate::helpers::restored_feeds::{enable, events};

fn one_stream() -> Selection {
    Selection::Stream(container(), name("s"))
}

async fn run(process: &Process, selection: Selection, feed_use: FeedUse, mode: Mode) -> Restored {
    let backup = process.backup();
    let restore = backup.restore(&process.service, selection, None).await;
    let restore = restore.expect("found").with_feed_use(feed_use);
    let report = Box::pin(restore.run(Expired::Remove, mode)).await;
    report.expect("no request fails")
}

/// Restores the stream, after a dry run that must predict whether that works.
async fn restore(process: &Process, feed_use: FeedUse) -> Restored {
    let plan = run(process, one_stream(), feed_use, Mode::DryRun).await;
    let done = run(process, one_stream(), feed_use, Mode::Apply).await;
    assert_eq!(plan.streams, done.streams, "{plan}{done}");
    process.clock.advance_ms(10);
    done
}

#[track_caller]
fn assert_restored(report: &Restored, line: &str) {
    assert_eq!((report.streams, report.problems.count), (1, 0), "{report}");
    assert!(report.to_string().contains(line), "{report}");
}

#[track_caller]
fn assert_refused(report: &Restored, why: &str) {
    assert_eq!((report.streams, report.problems.count), (0, 1), "{report}");
    assert!(report.to_string().contains(why), "{report}");
}

async fn pay(process: &Process, amounts: impl IntoIterator<Item = u64>) {
    for cents in amounts {
        let record = Record::new(cents.to_string()).with_header("type", "paid");
        append_later(process, record).await;
    }
}

async fn records(process: &Process) -> Vec<SequencedRecord> {
    process.read_all("s", 0).await.expect("readable")
}

async fn in_feed(process: &Process) -> Vec<u64> {
    let payments = fold(process).await.expect("folded");
    payments.into_iter().map(|(cents, _)| cents).collect()
}

/// A basin with a feed, whose stream has the payments 0 and 1 in the backup.
async fn saved(cluster: &Cluster, config: FeedConfig) -> Process {
    let process = keeping(cluster).await;
    let enabled = process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &config)
        .await;
    enabled.expect("enabled");
    pay(&process, 0..2).await;
    process.save().await;
    process
}

#[apply(simulated_test!)]
async fn each_life_of_a_stream_returns_with_its_positions_and_times_and_counts_once() {
    for has_index in [false, true] {
        let cluster = small();
        let process = saved(&cluster, FeedConfig::default()).await;
        if has_index {
            let (status, _) = call_path(&process, "PUT", "$all/index", &Value::Null).await;
            assert!(status < 300);
        }
        for payments in [2..40, 40..41, 41..41] {
            pay(&process, payments.clone()).await;
            let before = records(&process).await;
            delete(&process).await;
            let line = format!("records 2 to {} from the feed", payments.end - 1);
            assert_restored(&restore(&cluster.process(), FeedUse::Complete).await, &line);
            assert_eq!(records(&process).await, before);
        }
        pay(&process, [41]).await;
        assert_eq!(in_feed(&process).await, Vec::from_iter(0..42));
        sweep_all(&cluster).await;
        assert_eq!(problems(&cluster).await, [""; 0]);
        assert_eq!(process.save().await.generation.damage.count, 0);
    }
}

#[apply(simulated_test!)]
async fn a_fence_takes_effect_and_a_trim_does_not() {
    let cluster = small();
    let process = saved(&cluster, FeedConfig::default()).await;
    append_later(&process, command("fence", b"writer")).await;
    append_later(&process, command("trim", &3_u64.to_be_bytes())).await;
    let before = records(&process).await;
    delete(&process).await;
    let report = restore(&process, FeedUse::Complete).await;
    assert_restored(&report, "the trim at position 3");
    sweep_all(&cluster).await;
    assert_eq!(records(&process).await, before);
    let token = manifest_of(&cluster, "s").await.log.fencing_token;
    assert_eq!(token.as_str(), "writer");
}

#[apply(simulated_test!)]
async fn a_feed_with_references_stops_the_restore_until_the_difference_is_accepted() {
    let config = FeedConfig {
        bodies: false,
        ..FeedConfig::default()
    };
    let process = saved(&small(), config).await;
    pay(&process, 2..4).await;
    delete(&process).await;
    let why = "cannot supply records 2 to 3, because the first of them is only a reference";
    assert_refused(&restore(&process, FeedUse::Complete).await, why);
    assert_restored(&restore(&process, FeedUse::AcceptDifference).await, why);
    assert_eq!(process.bodies("s").await, ["0", "1"]);
}

#[apply(simulated_test!)]
async fn an_accepted_difference_begins_at_the_first_record_that_is_too_large_for_the_feed() {
    let process = saved(&small(), FeedConfig::default()).await;
    pay(&process, [2]).await;
    append_later(&process, Record::new(vec![b'x'; 1024 * 1024 - 8])).await;
    pay(&process, [4]).await;
    in_feed(&process).await;
    delete(&process).await;
    assert_refused(
        &restore(&process, FeedUse::Complete).await,
        "records 3 to 4",
    );
    let report = restore(&process, FeedUse::AcceptDifference).await;
    assert_restored(&report, "record 2 from the feed");
    assert_eq!(process.bodies("s").await, ["0", "1", "2"]);
}

#[apply(simulated_test!)]
async fn a_rollback_can_be_taken_back_until_the_stream_has_other_records() {
    let process = saved(&small(), FeedConfig::default()).await;
    pay(&process, 2..4).await;
    for _ in 0..2 {
        delete(&process).await;
        assert_restored(
            &restore(&process, FeedUse::Complete).await,
            "records 2 to 3",
        );
        delete(&process).await;
        assert_restored(&restore(&process, FeedUse::Ignore).await, "can differ");
        assert_eq!(process.bodies("s").await, ["0", "1"]);
    }
    pay(&process, [7]).await;
    delete(&process).await;
    // A dry run would not see the record, which the feed has yet to collect.
    let report = run(&process, one_stream(), FeedUse::Complete, Mode::Apply).await;
    assert_refused(&report, "other records at their positions");
}

#[apply(simulated_test!)]
async fn a_backup_after_a_rollback_does_not_get_the_abandoned_records() {
    let process = saved(&small(), FeedConfig::default()).await;
    pay(&process, 2..6).await;
    delete(&process).await;
    restore(&process, FeedUse::Ignore).await;
    process.save().await;
    pay(&process, [7]).await;
    delete(&process).await;
    assert_restored(&restore(&process, FeedUse::Complete).await, "record 2 from");
    assert_eq!(process.bodies("s").await, ["0", "1", "7"]);
}

#[apply(simulated_test!)]
async fn expired_events_stop_the_restore() {
    for is_deletion_kept in [true, false] {
        let cluster = small();
        let config = FeedConfig {
            retention_policy: Some(RetentionPolicy::Age(3 * DAY / 1_000)),
            ..FeedConfig::default()
        };
        let process = saved(&cluster, config).await;
        pay(&process, [2]).await;
        events(&process, 0).await;
        cluster.clock.advance_ms(2 * DAY);
        pay(&process, [3]).await;
        delete(&process).await;
        cluster.process().sweep().await.expect("swept");
        events(&process, 0).await;
        cluster
            .clock
            .advance_ms(if is_deletion_kept { 2 } else { 4 } * DAY);
        assert_refused(&restore(&process, FeedUse::Complete).await, "have expired");
        assert_restored(
            &restore(&process, FeedUse::AcceptDifference).await,
            "differs",
        );
        assert_eq!(process.bodies("s").await, ["0", "1"]);
    }
}

#[apply(simulated_test!)]
async fn a_stream_without_a_manifest_gets_what_its_feed_has_collected() {
    let cluster = small();
    let process = saved(&cluster, FeedConfig::default()).await;
    pay(&process, 2..4).await;
    events(&process, 0).await;
    lose_manifest(&cluster, "s").await;
    let process = cluster.process();
    assert_restored(
        &restore(&process, FeedUse::Complete).await,
        "records 2 to 3",
    );
    pay(&process, [4]).await;
    assert_eq!(in_feed(&process).await, [0, 1, 2, 3, 4]);
}

#[apply(simulated_test!)]
async fn a_stream_that_is_deleted_while_the_restore_begins_gets_its_last_records() {
    let cluster = small();
    let process = saved(&cluster, FeedConfig::default()).await;
    let operator = cluster.process();
    events(&operator, 0).await;
    let manifest = key::manifest(&manifest_of(&cluster, "s").await.hash);
    let earlier_reads = operator.faults.count(Operation::Get, &manifest);
    operator.faults.hold(Operation::Get, &manifest);
    let append_and_delete = async {
        let faults = &operator.faults;
        faults
            .seen(earlier_reads + 1, Operation::Get, &manifest)
            .await;
        pay(&process, 2..4).await;
        delete(&process).await;
        events(&process, 0).await;
        process.service.finish().await;
        faults.release();
    };
    let restore = run(&operator, one_stream(), FeedUse::Complete, Mode::Apply);
    let (report, ()) = tokio::join!(restore, append_and_delete);
    assert_restored(&report, "records 2 to 3");
}

#[apply(simulated_test!)]
async fn a_restore_that_another_one_overtakes_reports_no_difference() {
    for has_tombstone in [false, true] {
        let cluster = small();
        let process = saved(&cluster, FeedConfig::default()).await;
        delete(&process).await;
        if has_tombstone {
            events(&process, 0).await;
            process.service.finish().await;
        }
        let operator = cluster.process();
        let feed = key::manifest(&manifest_of(&cluster, "$all").await.hash);
        operator.faults.hold(Operation::Get, &feed);
        let overtake = async {
            operator.faults.seen(1, Operation::Get, &feed).await;
            assert_restored(&restore(&process, FeedUse::Complete).await, "1 stream");
            events(&process, 0).await;
            operator.faults.release();
        };
        let overtaken = run(&operator, one_stream(), FeedUse::Complete, Mode::Apply);
        let (report, ()) = tokio::join!(overtaken, overtake);
        assert_eq!((report.streams, report.problems.count), (0, 0), "{report}");
        assert_eq!(process.bodies("s").await, ["0", "1"]);
    }
}

#[apply(simulated_test!)]
async fn records_that_a_slow_collector_adds_during_the_restore_are_reported() {
    let cluster = small();
    let process = saved(&cluster, FeedConfig::default()).await;
    events(&process, 0).await;
    pay(&process, 2..4).await;
    let [collector, operator] = [(); 2].map(|()| cluster.process());
    collector.faults.hold(Operation::Replace, "manifest/");
    operator.faults.hold(Operation::Create, "catalog/");
    let collect = async {
        drop(collector.tail("$all").await);
        operator.faults.release();
    };
    let release = async {
        operator.faults.seen(1, Operation::Create, "catalog/").await;
        collector.faults.release();
    };
    let operate = async {
        collector
            .faults
            .seen(1, Operation::Replace, "manifest/")
            .await;
        lose_manifest(&cluster, "s").await;
        run(&operator, one_stream(), FeedUse::Complete, Mode::Apply).await
    };
    let (_, _, report) = tokio::join!(collect, release, operate);
    assert_eq!(report.problems.count, 1, "{report}");
    assert!(report.to_string().contains("records 2 to 3"), "{report}");
    delete(&process).await;
    assert_restored(
        &restore(&process, FeedUse::Complete).await,
        "records 2 to 3",
    );
}

#[apply(simulated_test!)]
async fn erased_later_records_stay_erased_and_an_unfinished_erasure_stops_the_restore() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    fill(&process, &[20, 20]).await;
    process.save().await;
    for number in 2..6 {
        append_later(&process, note(number, 1_100)).await;
    }
    events(&process, 0).await;
    delete(&process).await;
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Refused);
    erase(&process, &odd()).await.expect_err("interrupted");
    for feed_use in [FeedUse::Complete, FeedUse::AcceptDifference] {
        assert_refused(&restore(&process, feed_use).await, "not finished");
    }
    erase(&process, &odd()).await.expect("erased");
    assert_restored(
        &restore(&process, FeedUse::Complete).await,
        "record 3, and any later one whose copy in the feed is erased",
    );
    let is_erased: Vec<_> = records(&process)
        .await
        .iter()
        .map(|it| it.body.is_empty())
        .collect();
    assert_eq!(is_erased, [false, true].repeat(3));
}

#[apply(simulated_test!)]
async fn a_restore_that_dies_after_any_write_leaves_no_partial_stream() {
    let original = small();
    let process = saved(&original, FeedConfig::default()).await;
    pay(&process, 2..40).await;
    let before = records(&process).await;
    delete(&process).await;
    let operator = copy(&original).await.process();
    run(&operator, one_stream(), FeedUse::Complete, Mode::Apply).await;
    let log = operator.faults.log();
    for index in (0..log.len()).filter(|index| is_write(&log[*index])) {
        let cluster = copy(&original).await;
        let operator = cluster.process();
        operator.faults.die_after(index, Fault::DropAfterApply);
        let backup = operator.backup();
        let dying = Box::pin(async {
            let restore = backup.restore(&operator.service, one_stream(), None);
            restore.await?.run(Expired::Remove, Mode::Apply).await
        });
        drop(tokio::time::timeout(std::time::Duration::from_secs(600), dying).await);
        let process = cluster.process();
        let report = run(&process, one_stream(), FeedUse::Complete, Mode::Apply).await;
        assert_eq!(report.problems.count, 0, "{report}");
        assert_eq!(records(&process).await, before);
        assert_eq!(in_feed(&process).await, Vec::from_iter(0..40));
    }
}

#[apply(simulated_test!)]
async fn many_streams_share_one_scan_of_a_feed_without_an_index() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    let streams: Vec<_> = (0..100).map(|number| format!("s{number}")).collect();
    for body in ["saved", "later", "last"] {
        for stream in &streams {
            process.append(stream, &[body]).await.expect("appended");
        }
        if body == "saved" {
            process.save().await;
        }
    }
    for stream in &streams {
        let deleted = process
            .service
            .streams()
            .delete_stream(&basin(), &name(stream))
            .await;
        deleted.expect("deleted");
    }
    let report = run(
        &cluster.process(),
        whole_basin(),
        FeedUse::Complete,
        Mode::Apply,
    )
    .await;
    assert_eq!(
        (report.streams, report.problems.count),
        (100, 0),
        "{report}"
    );
    for stream in &streams {
        assert_eq!(process.bodies(stream).await, ["saved", "later", "last"]);
    }
}

#[apply(simulated_test!)]
async fn later_events_end_the_built_in_retention_as_they_did_before() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    let config = FeedConfig {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..FeedConfig::default()
    };
    let enabled = process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), &config)
        .await;
    enabled.expect("enabled");
    assert_eq!(call_path(&process, "PUT", "s", &json!({})).await.0, 201);
    process.save().await;
    let body = json!({"events": [{"type": "paid", "data": 1}]});
    assert_eq!(call_path(&process, "POST", "s/events", &body).await.0, 200);
    delete(&process).await;
    assert_restored(&restore(&process, FeedUse::Complete).await, "record 0 from");
    sweep_all(&cluster).await;
    assert_eq!(process.bodies("s").await, ["1"]);
}

#[apply(simulated_test!)]
async fn later_events_make_an_empty_saved_stream_a_stream_of_events() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    let forever = json!({"retention_policy": {"infinite": {}}});
    assert_eq!(call_path(&process, "PUT", "e", &forever).await.0, 201);
    process.save().await;
    let body = json!({"events": [{"type": "paid", "data": 1}]});
    assert_eq!(call_path(&process, "POST", "e/events", &body).await.0, 200);
    assert_eq!(
        call_path(&process, "DELETE", "e", &Value::Null).await.0,
        202
    );
    let stream = Selection::Stream(container(), name("e"));
    let report = run(&process, stream, FeedUse::Complete, Mode::Apply).await;
    assert_restored(&report, "record 0 from");
    let reset = json!({"retention_policy": null});
    let (_, config) = call_path(&process, "PATCH", "e", &reset).await;
    assert_eq!(config["retention_policy"], forever["retention_policy"]);
}

#[apply(simulated_test!)]
async fn a_restore_names_the_earlier_stream_of_a_name_and_takes_nothing_of_its_successor() {
    let process = saved(&small(), FeedConfig::default()).await;
    let first = process.save().await.generation.started_at;
    pay(&process, [2]).await;
    delete(&process).await;
    let successor = batch(vec![note(0, 20); 5]);
    process.clock.advance_ms(10);
    process
        .append_input("s", successor)
        .await
        .expect("appended");
    let report = restore(&process, FeedUse::Complete).await;
    assert_refused(&report, "A stream that was created again");
    process.save().await;
    for selection in [one_stream(), whole_basin()] {
        let report = run(&process, selection, FeedUse::Complete, Mode::Apply).await;
        let advice = format!("--at {first} selects the earlier stream");
        assert!(report.to_string().contains(&advice), "{report}");
    }

    delete(&process).await;
    let at_ms = leat::types::time::rfc3339_ms(&first);
    let backup = process.backup();
    let restore = backup.restore(&process.service, one_stream(), at_ms).await;
    let restore = restore.expect("found");
    let report = Box::pin(restore.run(Expired::Remove, Mode::Apply)).await;
    assert_restored(&report.expect("restored"), "5 records of a later stream");
    assert_eq!(process.bodies("s").await, ["0", "1", "2"]);
}

#[apply(simulated_test!)]
async fn a_durable_stream_is_skipped_if_the_feed_of_its_bucket_has_later_messages() {
    for (has_later, feed_use) in [
        (false, FeedUse::Complete),
        (true, FeedUse::AcceptDifference),
        (true, FeedUse::Ignore),
    ] {
        let process = small().process();
        process.create("s", &new("saved")).await.expect("created");
        let bucket = ContainerName::Bucket(at("s").bucket);
        let setup = process.service.feeds().setup();
        let enabled = setup.enable_feed(&bucket, &feed_without_history()).await;
        enabled.expect("enabled");
        process.save().await;
        if has_later {
            process.post("s", post(b"later")).await.expect("appended");
        }
        let stream = Selection::Stream(bucket, name("s"));
        // The second round finds the messages of the first restore in the feed, too.
        for _ in 0..2 {
            let deletion = process.service.durable().deletion();
            let deleted = deletion.delete_durable(&at("s"), Precondition::NONE).await;
            deleted.expect("deleted");
            for mode in [Mode::DryRun, Mode::Apply]
                .into_iter()
                .filter(|_| has_later)
            {
                let report = run(&process, stream.clone(), FeedUse::Complete, mode).await;
                assert_refused(&report, "takes no messages from the feed of a bucket");
            }
            let report = run(&process, stream.clone(), feed_use, Mode::Apply).await;
            assert_restored(&report, "1 stream");
            assert_eq!(process.text("s").await.expect("readable"), "saved");
        }
    }
}

#[apply(simulated_test!)]
async fn the_plan_and_the_report_say_what_a_restore_loses() {
    for has_feed in [false, true] {
        let process = keeping(&small()).await;
        if has_feed {
            enable(&process).await;
        }
        pay(&process, 0..2).await;
        let saved = process.save().await.generation.started_at;
        let loss = format!("appended after {saved} are lost in 1 stream");
        delete(&process).await;
        for mode in [Mode::DryRun, Mode::Apply] {
            let said = run(&process, one_stream(), FeedUse::Complete, mode)
                .await
                .to_string();
            assert_eq!(said.contains(&loss), !has_feed, "{said}");
            assert!(!said.contains("revocation"), "{said}");
        }
        let said = process.copy(None).await.1.to_string();
        assert!(
            said.contains(&loss) && said.contains("revocation"),
            "{said}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_feed_that_has_not_seen_the_deletion_does_not_hide_the_loss() {
    let process = keeping(&small()).await;
    pay(&process, 0..2).await;
    process.save().await;
    pay(&process, 2..4).await;
    delete(&process).await;
    enable(&process).await;
    for mode in [Mode::DryRun, Mode::Apply] {
        let report = run(&process, one_stream(), FeedUse::Complete, mode).await;
        assert_restored(&report, "are lost in 1 stream, because no feed");
    }
}

#[apply(simulated_test!)]
async fn a_plan_does_not_take_the_messages_of_an_earlier_incarnation_for_later_ones() {
    let process = small().process();
    process.create("s", &new("saved")).await.expect("created");
    let bucket = ContainerName::Bucket(at("s").bucket);
    let setup = process.service.feeds().setup();
    let enabled = setup.enable_feed(&bucket, &feed_without_history()).await;
    enabled.expect("enabled");
    process.save().await;
    process.post("s", post(b"later")).await.expect("appended");
    let stream = Selection::Stream(bucket, name("s"));
    for feed_use in [FeedUse::AcceptDifference, FeedUse::Complete] {
        let deletion = process.service.durable().deletion();
        let deleted = deletion.delete_durable(&at("s"), Precondition::NONE).await;
        deleted.expect("deleted");
        for mode in [Mode::DryRun, Mode::Apply] {
            let report = run(&process, stream.clone(), feed_use, mode).await;
            assert_restored(&report, "1 stream");
        }
        process.save().await;
    }
}

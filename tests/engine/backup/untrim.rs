//! `leat repair --untrim`: from the store, the backup and the feed, beside writers, sweepers and erasures.

use std::ops::Range;

use leat::backup::{Copies, Expired, Gaps, Mode, Untrim, Untrimmed};
use leat::store::Operation;
use leat::{Erase, FeedConfig, SequencedRecord};
use serde_json::{Value, json};

use crate::helpers::backups::{DAY, keeping, restore, small, sweep_all, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name};
use crate::helpers::erasure::{
    append_later, clean_up, delete, erase, fill, note, odd, secrets, secrets_in,
};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::{command, container};
use crate::helpers::journals::{self, with_journal};
use crate::helpers::objects::{assert_tidy, keys, lose, problems};
use crate::helpers::repair::{copy, copy_keys, heal, is_write, manifest_of, repair};
use crate::helpers::requests::call_path;
use crate::helpers::restored_feeds::{enable, events};

const MINUTE: u64 = 60_000;
/// The size of a record that gets a chunk of its own.
const LARGE: usize = 1_100;

fn request(position: u64) -> Untrim {
    Untrim {
        basin: basin(),
        stream: name("s"),
        position,
        backup: None,
        gaps: Gaps::Stop,
    }
}

fn from_backup(process: &Process, position: u64) -> Untrim {
    Untrim {
        backup: Some(process.backup()),
        ..request(position)
    }
}

async fn run(process: &Process, request: &Untrim, mode: Mode) -> Untrimmed {
    let report = Box::pin(request.run(&process.service, mode)).await;
    report.expect("no request fails")
}

/// Carries a request out, after a dry run that must change nothing and predict the result.
async fn untrim(process: &Process, request: &Untrim) -> Untrimmed {
    process.service.wait_until_idle().await;
    let before = process.faults.log().len();
    let plan = run(process, request, Mode::DryRun).await;
    assert!(!process.faults.log().split_off(before).iter().any(is_write));
    let done = run(process, request, Mode::Apply).await;
    assert_eq!(
        (plan.returned(), plan.is_complete()),
        (done.returned(), done.is_complete()),
        "{plan}{done}"
    );
    done
}

#[track_caller]
fn assert_complete(report: &Untrimmed, returned: Range<u64>) {
    assert!(report.is_complete(), "{report}");
    assert_eq!(report.returned(), returned, "{report}");
}

#[track_caller]
fn assert_stopped(report: &Untrimmed, returned: Range<u64>, why: &str) {
    assert!(!report.is_complete(), "{report}");
    assert_eq!(report.returned(), returned, "{report}");
    assert!(report.to_string().contains(why), "{report}");
}

async fn records(process: &Process) -> Vec<SequencedRecord> {
    process.read_all("s", 0).await.expect("readable")
}

/// Trims the stream, and returns the records that it has had, with the trim itself.
async fn trim(process: &Process, to: u64) -> Vec<SequencedRecord> {
    append_later(process, command("trim", &to.to_be_bytes())).await;
    let before = records(process).await;
    process.clock.advance_ms(2 * MINUTE);
    assert_eq!(records(process).await[0].seq_num, to);
    before
}

async fn set_retention(process: &Process, policy: Value) {
    let body = json!({"retention_policy": policy});
    assert_eq!(call_path(process, "PATCH", "s", &body).await.0, 200);
}

/// Checks that a new process reads these records, also after sweeps, and that the store is sound.
async fn assert_keeps(cluster: &Cluster, expected: &[SequencedRecord]) {
    assert_eq!(records(&cluster.process()).await, expected);
    assert_eq!(problems(cluster).await, [""; 0]);
    assert!(keys(cluster, "meta/restore").await.is_empty());
    sweep_all(cluster).await;
    assert_eq!(records(&cluster.process()).await, expected);
    assert_eq!(problems(cluster).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn held_records_return_in_place_and_outlast_sweeps() {
    for cluster in [small(), small().with_express()] {
        let process = keeping(&cluster).await;
        fill(&process, &[LARGE, 20, LARGE, LARGE, 20, 20]).await;
        let before = trim(&process, 5).await;
        let operator = cluster.process();
        assert_complete(&untrim(&operator, &request(2)).await, 2..5);
        assert_eq!(records(&process).await, before[2..]);
        assert_complete(&untrim(&operator, &request(0)).await, 0..2);
        assert_complete(&untrim(&operator, &request(0)).await, 0..0);
        assert_keeps(&cluster, &before).await;
        assert_tidy(&cluster).await;
    }
}

#[apply(simulated_test!)]
async fn the_owner_of_a_journal_does_not_trim_the_stream_again() {
    let cluster = journals::cluster();
    let streams = ["s", "t", "u"].map(str::to_owned);
    let owner = with_journal(&cluster, &streams).await;
    let trim = batch(vec![command("trim", &3_u64.to_be_bytes())]);
    owner.append_input("s", trim).await.expect("appended");
    assert!(manifest_of(&cluster, "s").await.journal.is_some());
    let report = run(&journals::function(&cluster), &request(0), Mode::Apply).await;
    assert_complete(&report, 0..3);
    for _ in 0..3 {
        owner.append("s", &["more"]).await.expect("appended");
    }
    owner.service.close_journal().await;
    let function = journals::function(&cluster);
    assert_complete(&run(&function, &request(0), Mode::DryRun).await, 0..0);
    assert_eq!(records(&function).await.len(), 7);
}

#[apply(simulated_test!)]
async fn a_sweeper_that_has_seen_the_trim_drops_nothing() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[LARGE; 3]).await;
    let before = trim(&process, 3).await;
    cluster.clock.advance_ms(2 * DAY);
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Put, "due/");
    let operate = async {
        sweeper.faults.seen(1, Operation::Put, "due/").await;
        assert_complete(&untrim(&process, &request(0)).await, 0..3);
        sweeper.faults.release();
    };
    let (swept, ()) = tokio::join!(sweeper.sweep(), operate);
    assert_eq!(swept.expect("swept").failures, 0);
    assert_keeps(&cluster, &before).await;
}

/// A stream with 100 records and a trim to 90, whose chunks a sweep has removed. The first 40 are in a generation, which
/// later ones lack.
async fn swept(cluster: &Cluster, process: &Process) -> Vec<SequencedRecord> {
    fill(process, &[LARGE, 20, 20, 20].repeat(10)).await;
    process.save().await;
    for number in 40..100 {
        append_later(
            process,
            note(number, if number % 2 == 0 { LARGE } else { 20 }),
        )
        .await;
    }
    let before = trim(process, 90).await;
    sweep_all(cluster).await;
    assert!(manifest_of(cluster, "s").await.first_held() > 80);
    for _ in 0..5 {
        process.append("other", &["x"]).await.expect("appended");
        process.save().await;
    }
    before
}

#[apply(simulated_test!)]
async fn removed_records_return_from_an_old_generation_and_from_the_feed() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    let before = swept(&cluster, &process).await;
    let in_feed = events(&process, 0).await;
    let report = untrim(&process, &from_backup(&process, 0)).await;
    assert_complete(&report, 0..90);
    let said = report.to_string();
    assert!(said.contains("40 records from the backup"), "{said}");
    assert_eq!(events(&process, 0).await, in_feed);
    assert_keeps(&cluster, &before).await;
    assert_eq!(process.save().await.generation.damage.count, 0);
    assert_eq!(records(&process.copy(None).await.0).await, before);
}

#[apply(simulated_test!)]
async fn the_feed_alone_supplies_records_with_their_commands() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    append_later(&process, command("fence", b"")).await;
    let before = swept(&cluster, &process).await;
    assert_complete(&untrim(&process, &request(0)).await, 0..90);
    assert_keeps(&cluster, &before).await;
}

#[apply(simulated_test!)]
async fn a_gap_stops_the_command_unless_it_may_write_placeholders() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let before = swept(&cluster, &process).await;
    let held = manifest_of(&cluster, "s").await.first_held();
    let report = untrim(&process, &request(0)).await;
    assert_stopped(&report, held..90, "add --from");
    // Without the backup, placeholders would lead to no older record, and keep the saved ones out.
    let forgetful = Untrim {
        gaps: Gaps::Fill,
        ..request(0)
    };
    let report = untrim(&process, &forgetful).await;
    assert_stopped(&report, held..held, "add --from");
    let report = untrim(&process, &from_backup(&process, 0)).await;
    assert_stopped(&report, held..held, &format!("records 40 to {}", held - 1));
    assert!(report.to_string().contains("--fill-gaps"), "{report}");

    let filling = Untrim {
        gaps: Gaps::Fill,
        ..from_backup(&process, 0)
    };
    let report = untrim(&process, &filling).await;
    assert_complete(&report, 0..held);
    assert!(
        report.to_string().contains("LOST: records 40 to"),
        "{report}"
    );
    let found = records(&process).await;
    for (found, expected) in found.iter().zip(&before) {
        match (40..held).contains(&found.seq_num) {
            true => assert_eq!(found.headers[0].name, "leat-lost"),
            false => assert_eq!(found, expected),
        }
    }
    assert_keeps(&cluster, &found).await;
}

#[apply(simulated_test!)]
async fn a_run_that_dies_after_any_write_leaves_a_sound_stream_and_can_be_repeated() {
    let original = small();
    let process = keeping(&original).await;
    enable(&process).await;
    let before = swept(&original, &process).await;
    let operator = copy(&original).await.process();
    run(&operator, &from_backup(&operator, 0), Mode::Apply).await;
    let log = operator.faults.log();
    for index in (0..log.len()).filter(|index| is_write(&log[*index])) {
        let cluster = copy(&original).await;
        let operator = cluster.process();
        operator.faults.die_after(index, Fault::DropAfterApply);
        let request = from_backup(&operator, 0);
        let dying = Box::pin(request.run(&operator.service, Mode::Apply));
        drop(tokio::time::timeout(std::time::Duration::from_secs(600), dying).await);
        let process = cluster.process();
        assert!(before.ends_with(&records(&process).await));
        let report = run(&process, &from_backup(&process, 0), Mode::Apply).await;
        assert!(report.is_complete(), "{report}");
        assert_eq!(records(&process).await, before);
        assert!(keys(&cluster, "meta/restore").await.is_empty());
    }
}

#[apply(simulated_test!)]
async fn a_busy_writer_goes_on_and_loses_nothing() {
    for seed in 0..8 {
        let cluster = small();
        let process = keeping(&cluster).await;
        enable(&process).await;
        let before = swept(&cluster, &process).await;
        let operator = cluster.process();
        operator.faults.interleave(seed);
        process.faults.interleave(seed + 100);
        let request = request(0);
        let (report, ()) = tokio::join!(
            run(&operator, &request, Mode::Apply),
            process.append_chunks("s", 40)
        );
        assert_complete(&report, 0..90);
        let found = records(&process).await;
        assert_eq!((&found[..101], found.len()), (&before[..], 141));
        assert_eq!(problems(&cluster).await, [""; 0]);
    }
}

#[apply(simulated_test!)]
async fn a_newer_trim_ends_the_command() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    swept(&cluster, &process).await;
    let operator = cluster.process();
    operator.faults.hold(Operation::Put, "data/");
    let trim_again = async {
        operator.faults.seen(1, Operation::Put, "data/").await;
        trim(&process, 95).await;
        operator.faults.release();
    };
    let request = request(0);
    let (report, _) = tokio::join!(run(&operator, &request, Mode::Apply), trim_again);
    assert_stopped(&report, 95..95, "trimmed again");
    assert_eq!(records(&process).await[0].seq_num, 95);
}

#[apply(simulated_test!)]
async fn expired_records_return_only_after_the_retention_is_corrected() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[LARGE; 6]).await;
    process.save().await;
    let before = records(&process).await;
    cluster.clock.advance_ms(2 * DAY);
    set_retention(&process, json!({"age": 3_600})).await;
    let report = untrim(&process, &from_backup(&process, 0)).await;
    assert_stopped(&report, 6..6, "Extend the retention");
    sweep_all(&cluster).await;
    let report = untrim(&process, &from_backup(&process, 0)).await;
    assert_stopped(&report, 6..6, "Extend the retention");
    set_retention(&process, json!({"infinite": {}})).await;
    assert_complete(&untrim(&process, &from_backup(&process, 0)).await, 0..6);
    assert_keeps(&cluster, &before).await;
}

#[apply(simulated_test!)]
async fn chunks_that_a_lifecycle_rule_has_deleted_are_written_again_and_the_others_are_copied() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["first"]).await.expect("appended");
    set_retention(&process, json!({"age": 3_600})).await;
    fill(&process, &[LARGE; 12]).await;
    process.save().await;
    let before = trim(&process, 12).await;
    set_retention(&process, json!({"infinite": {}})).await;
    let short = keys(&cluster, "data/").await;
    for key in short.iter().step_by(3) {
        cluster.store.delete(key).await.expect("deleted");
    }
    // The records above the newest missing chunk return, and the stream stays readable.
    let rescued = untrim(&process, &request(0)).await;
    assert!(!rescued.is_complete(), "{rescued}");
    let report = untrim(&process, &from_backup(&process, 0)).await;
    assert_complete(&report, 0..rescued.returned().start);
    assert_keeps(&cluster, &before).await;
    assert!(keys(&cluster, "data/").await.is_disjoint(&short));
}

#[apply(simulated_test!)]
async fn records_that_were_erased_while_they_were_gone_stay_erased() {
    for request_of in [from_backup, |_: &Process, position| request(position)] {
        let cluster = small();
        let process = keeping(&cluster).await;
        enable(&process).await;
        swept(&cluster, &process).await;
        erase(&process, &odd()).await.expect("erased");
        erase(&process, &Erase::positions([2, 50]))
            .await
            .expect("erased");
        assert_complete(&untrim(&process, &request_of(&process, 0)).await, 0..90);
        for record in &records(&process).await[..100] {
            let is_erased = record.seq_num % 2 == 1 || [2, 50].contains(&record.seq_num);
            assert_eq!(record.body.is_empty(), is_erased, "{record:?}");
        }
    }
}

#[apply(simulated_test!)]
async fn an_unfinished_erasure_keeps_the_copies_of_the_feed_out() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    swept(&cluster, &process).await;
    let held = manifest_of(&cluster, "s").await.first_held();
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Refused);
    erase(&process, &odd()).await.expect_err("interrupted");
    assert_stopped(
        &untrim(&process, &request(0)).await,
        held..90,
        "not finished",
    );
    erase(&process, &odd()).await.expect("erased");
    assert_complete(&untrim(&process, &request(0)).await, 0..held);
}

#[apply(simulated_test!)]
async fn an_erasure_that_has_passed_the_marker_is_reported_or_reaches_the_returned_records() {
    for is_stored_during_untrim in [true, false] {
        let cluster = small();
        let process = keeping(&cluster).await;
        enable(&process).await;
        swept(&cluster, &process).await;
        let [eraser, operator] = [(); 2].map(|()| cluster.process());
        eraser.faults.hold(Operation::Put, "due/");
        if is_stored_during_untrim {
            operator.faults.hold(Operation::Put, "data/");
        }
        let erasure = async {
            erase(&eraser, &odd()).await.expect("erased");
            operator.faults.release();
        };
        let release = async {
            if is_stored_during_untrim {
                operator.faults.seen(1, Operation::Put, "data/").await;
                eraser.faults.release();
            }
        };
        let operate = async {
            eraser.faults.seen(1, Operation::Put, "due/").await;
            let report = run(&operator, &request(0), Mode::Apply).await;
            eraser.faults.release();
            report
        };
        let (_, _, report) = tokio::join!(erasure, release, operate);
        assert_eq!(report.has_missed_erasure(), is_stored_during_untrim);
        let has_odd = |record: &SequencedRecord| {
            record.seq_num < 100 && record.seq_num % 2 == 1 && !record.body.is_empty()
        };
        assert!(!records(&process).await.iter().any(has_odd), "{report}");
    }
}

#[apply(simulated_test!)]
async fn an_erasure_after_the_untrim_removes_the_bytes_of_returned_records() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    fill(&process, &[LARGE; 6]).await;
    trim(&process, 6).await;
    sweep_all(&cluster).await;
    assert_complete(&untrim(&process, &request(0)).await, 0..6);
    erase(&process, &odd()).await.expect("erased");
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [0, 2, 4]);
    assert_eq!(secrets_in(&*cluster.store).await.len(), 3);
}

#[apply(simulated_test!)]
async fn queries_conditions_and_ids_see_the_returned_events_in_the_same_history() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let paid = |id: u64| json!({"type": "paid", "id": id.to_string(), "tags": [format!("n:{id}")], "data": "x".repeat(LARGE)});
    for id in 0..30 {
        let body = json!({"events": [paid(id)]});
        assert_eq!(call_path(&process, "POST", "s/events", &body).await.0, 200);
    }
    process.save().await;
    let read = async || call_path(&process, "GET", "s/events?after=-1&tag=n:3", &Value::Null).await;
    let (_, before) = read().await;
    trim(&process, 25).await;
    sweep_all(&cluster).await;
    assert_eq!(read().await.1["code"], "events_gone");
    // These complete a segment of the index, which lacks the trimmed events.
    let newer = json!({"events": vec![json!({"type": "noted"}); 230]});
    assert_eq!(call_path(&process, "POST", "s/events", &newer).await.0, 200);
    sweep_all(&cluster).await;

    let operator = cluster.process();
    assert_complete(&untrim(&operator, &from_backup(&operator, 0)).await, 0..25);
    let (_, after) = read().await;
    assert_eq!(after["events"], before["events"]);
    assert_eq!(after["history"], before["history"]);
    let retry = json!({"events": [paid(3)]});
    call_path(&process, "POST", "s/events", &retry).await;
    assert_eq!(process.tail("s").await.expect("found"), 261);
    assert_eq!(problems(&cluster).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn a_later_repair_does_not_take_returned_records_for_trimmed() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[LARGE; 20]).await;
    let before = trim(&process, 18).await;
    process.save().await;
    assert_complete(&untrim(&process, &request(0)).await, 0..18);
    let manifest = manifest_of(&cluster, "s").await;
    let oldest = manifest
        .levels
        .iter()
        .rev()
        .flatten()
        .next()
        .expect("a page");
    let page = oldest.key(&manifest.hash, manifest.header.incarnation);
    assert!(page.starts_with("index/"));
    cluster.store.delete(&page).await.expect("deleted");
    let shown = heal(&cluster).await;
    assert_eq!(records(&cluster.process()).await, before, "{shown}");
}

#[apply(simulated_test!)]
async fn what_cannot_be_untrimmed_is_refused_with_the_remedy() {
    let process = keeping(&small()).await;
    enable(&process).await;
    fill(&process, &[20]).await;
    for (stream, position, why) in [
        ("$all", 0, "holds copies"),
        ("missing", 0, "leat restore"),
        ("s", 2, "has no position 2"),
    ] {
        let request = Untrim {
            stream: name(stream),
            ..request(position)
        };
        let refusal = Box::pin(request.run(&process.service, Mode::Apply)).await;
        let refusal = refusal.expect_err("refused").to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[apply(simulated_test!)]
async fn older_generations_supply_what_the_newest_one_has_lost() {
    for is_placeholder in [false, true] {
        let cluster = small();
        let process = keeping(&cluster).await;
        fill(&process, &[LARGE; 6]).await;
        let before = records(&process).await;
        process.save().await;
        if is_placeholder {
            let chunks = keys(&cluster, "data/").await;
            lose(&cluster, chunks.first().expect("a chunk")).await;
            repair(&cluster).await;
        }
        let shared = keys(&cluster, "objects/").await;
        let operator = cluster.process();
        let backup = operator.backup();
        let full = backup.save(&operator.service, None, Copies::Everything);
        full.await.expect("saved");
        for _ in 0..3 {
            operator.save().await;
        }
        for key in keys(&cluster, "objects/").await.difference(&shared) {
            let object = cluster.store.get(key).await.expect("read").expect("listed");
            if !is_placeholder && !object.bytes.starts_with(b"LEATBAK") {
                lose(&cluster, key).await;
            }
        }
        trim(&operator, 6).await;
        sweep_all(&cluster).await;
        assert_complete(&untrim(&operator, &from_backup(&operator, 0)).await, 0..6);
        assert_eq!(records(&operator).await[..6], before);
    }
}

#[apply(simulated_test!)]
async fn a_search_through_all_generations_lists_them_no_more_often_than_one_of_a_few() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[LARGE; 3]).await;
    trim(&process, 3).await;
    sweep_all(&cluster).await;
    let mut listings = Vec::new();
    for generations in [2, 20] {
        for _ in 0..generations {
            process.save().await;
        }
        let operator = cluster.process();
        let report = run(&operator, &from_backup(&operator, 0), Mode::Apply).await;
        assert_stopped(&report, 3..3, "neither the store, the backup nor a feed");
        listings.push(operator.faults.count(Operation::List, "generations/"));
    }
    assert_eq!(listings[0], listings[1]);
}

#[apply(simulated_test!)]
async fn records_of_an_incarnation_from_before_a_restore_are_not_denied() {
    for has_feed in [false, true] {
        let process = keeping(&small()).await;
        if has_feed {
            enable(&process).await;
        }
        fill(&process, &[LARGE; 3]).await;
        process.save().await;
        trim(&process, 3).await;
        process.clock.advance_ms(DAY);
        process.save().await;
        delete(&process).await;
        let restored = restore(&process, whole_basin(), Expired::Remove).await;
        assert_eq!(restored.expect("restored").streams, 1);
        let request = match has_feed {
            true => request(0),
            false => from_backup(&process, 0),
        };
        let report = untrim(&process, &request).await;
        assert_stopped(
            &report,
            3..3,
            "An earlier incarnation of the stream may have records 0 to 2",
        );
        assert!(report.to_string().contains("Replace a stream"), "{report}");
    }
}

#[apply(simulated_test!)]
async fn a_missing_chunk_or_page_above_the_trim_point_is_reported() {
    for (prefix, trim_point) in [("data/", 0), ("data/", 1), ("index/", 0)] {
        let cluster = small();
        let process = keeping(&cluster).await;
        fill(&process, &[LARGE; 2]).await;
        trim(&process, trim_point).await;
        let older = keys(&cluster, prefix).await;
        fill(&process, &[LARGE; 20]).await;
        process.save().await;
        for key in keys(&cluster, prefix).await.difference(&older) {
            lose(&cluster, key).await;
        }
        let report = untrim(&cluster.process(), &request(0)).await;
        assert_stopped(&report, 0..trim_point, "Run `leat repair --from BACKUP`");
        assert!(!report.to_string().contains("readable"), "{report}");
        heal(&cluster).await;
        assert_complete(&untrim(&cluster.process(), &request(0)).await, 0..0);
    }
}

#[apply(simulated_test!)]
async fn records_that_a_feed_with_history_has_left_out_are_reported_until_it_is_rebuilt() {
    for history in [false, true] {
        let process = keeping(&small()).await;
        fill(&process, &[20; 3]).await;
        trim(&process, 2).await;
        let config = FeedConfig {
            history: Some(history),
            ..FeedConfig::default()
        };
        let basin = container();
        let setup = || process.service.feeds().setup();
        setup().enable_feed(&basin, &config).await.expect("enabled");
        if history {
            for returned in [0..2, 0..0] {
                let report = untrim(&process, &request(0)).await;
                assert_stopped(&report, returned, "The feed lacks records 0 to 1");
            }
            setup().remove_feed(&basin).await.expect("removed");
            setup().enable_feed(&basin, &config).await.expect("enabled");
        }
        assert!(untrim(&process, &request(0)).await.is_complete());
    }
}

#[apply(simulated_test!)]
async fn a_feed_with_history_that_has_the_records_from_before_a_restore_is_not_blamed() {
    let process = keeping(&small()).await;
    let config = FeedConfig {
        history: Some(true),
        ..FeedConfig::default()
    };
    let setup = process.service.feeds().setup();
    setup
        .enable_feed(&container(), &config)
        .await
        .expect("enabled");
    fill(&process, &[20; 3]).await;
    // The backup leaves trimmed records out after a while.
    append_later(&process, command("trim", &2_u64.to_be_bytes())).await;
    process.save().await;
    delete(&process).await;
    let restored = restore(&process, whole_basin(), Expired::Remove).await;
    assert_eq!(restored.expect("restored").streams, 1);
    assert_complete(&untrim(&process, &request(0)).await, 0..2);
}

#[apply(simulated_test!)]
async fn a_failure_after_the_commits_does_not_drop_the_report() {
    for (operation, prefix) in [(Operation::Delete, "meta/restore"), (Operation::List, "")] {
        let cluster = small();
        let process = keeping(&cluster).await;
        enable(&process).await;
        fill(&process, &[LARGE; 3]).await;
        trim(&process, 3).await;
        sweep_all(&cluster).await;
        let operator = cluster.process();
        operator.faults.hold(Operation::Replace, "manifest/");
        let fail = async {
            operator
                .faults
                .seen(1, Operation::Replace, "manifest/")
                .await;
            operator.faults.release();
            operator
                .faults
                .inject(operation, prefix, usize::MAX, Fault::Unavailable);
        };
        let request = request(0);
        let (report, ()) = tokio::join!(run(&operator, &request, Mode::Apply), fail);
        assert_stopped(&report, 0..3, "The command could not");
        assert_complete(&untrim(&process, &request).await, 0..0);
        assert!(keys(&cluster, "meta/restore").await.is_empty());
    }
}

#[apply(simulated_test!)]
async fn a_generation_that_cannot_be_read_is_named_and_gets_no_placeholders() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[LARGE; 3]).await;
    process.save().await;
    let older = keys(&cluster, "objects/").await;
    process.append_chunks("s", 3).await;
    process.save().await;
    let document = keys(&cluster, "generations/")
        .await
        .pop_last()
        .expect("saved");
    let all = keys(&cluster, "objects/").await;
    let newer: Vec<_> = all.difference(&older).cloned().collect();
    trim(&process, 6).await;
    sweep_all(&cluster).await;
    let intact = copy(&cluster).await;
    for key in &newer {
        lose(&cluster, key).await;
    }
    let filling = |process: &Process| Untrim {
        gaps: Gaps::Fill,
        ..from_backup(process, 0)
    };
    for request in [from_backup(&process, 0), filling(&process)] {
        let report = untrim(&process, &request).await;
        assert_stopped(&report, 6..6, &document);
        assert!(!report.to_string().contains("--fill-gaps"), "{report}");
    }

    let given_up = copy(&cluster).await;
    lose(&given_up, &document).await;
    let operator = given_up.process();
    assert_eq!(
        untrim(&operator, &filling(&operator)).await.returned(),
        0..6
    );

    copy_keys(&intact, &cluster, &newer).await;
    assert_complete(&untrim(&process, &from_backup(&process, 0)).await, 0..6);
}

//! Streams of class `express`: their manifests are in the express store while they are written.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::store::{Operation, WithExpress, list_all, memory};
use leat::types::config::{
    Patch, RetentionPolicy, StorageClass, StreamConfigLayer, StreamConfigPatch,
};

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, impatient, name, record};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::assert_tidy;

const HOUR_MS: u64 = 3_600_000;
const IN_EXPRESS: &str = "express/manifest/";

fn express() -> StreamConfigLayer {
    StreamConfigLayer {
        storage_class: Some(StorageClass::Express),
        retention_policy: Some(RetentionPolicy::Age(300 * 86_400)),
        ..StreamConfigLayer::default()
    }
}

fn to(class: StorageClass) -> StreamConfigPatch {
    StreamConfigPatch {
        storage_class: Patch::Set(class),
        ..StreamConfigPatch::default()
    }
}

async fn set_class(process: &Process, class: StorageClass) -> Result<(), Error> {
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), to(class))
        .await
        .map(|_| ())
}

/// A process with an express stream `s`, and a stream `standard`.
async fn with_stream(cluster: &Cluster) -> Process {
    let process = cluster.process_with_basin().await;
    let standard = StreamConfigLayer {
        storage_class: Some(StorageClass::Standard),
        ..express()
    };
    process
        .service
        .streams()
        .create_stream(&basin(), &name("standard"), standard, None)
        .await
        .expect("created");
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), express(), None)
        .await
        .expect("created");
    process
}

/// Requests since the log had this length.
fn since(process: &Process, start: usize) -> Vec<(Operation, String)> {
    process.faults.log().split_off(start)
}

#[apply(simulated_test!)]
async fn a_small_append_is_one_put_in_the_express_store() {
    let process = with_stream(&Cluster::timed().with_express()).await;
    for body in ["first", "second", "third"] {
        let before = process.faults.log().len();
        process.append("s", &[body]).await.expect("appended");
        let sent = since(&process, before);
        let is_one =
            matches!(&sent[..], [(Operation::Replace, key)] if key.starts_with(IN_EXPRESS));
        assert!(is_one, "{sent:?}");
    }
    // A standard stream is not affected.
    process.append("standard", &["a"]).await.expect("appended");
    let before = process.faults.log().len();
    process.append("standard", &["b"]).await.expect("appended");
    let sent = since(&process, before);
    assert!(
        matches!(&sent[..], [(Operation::Replace, key)] if key.starts_with("manifest/")),
        "{sent:?}"
    );
}

#[apply(simulated_test!)]
async fn an_append_that_loses_a_race_needs_only_the_express_store() {
    let cluster = Cluster::timed().with_express();
    let process = with_stream(&cluster).await;
    process.append("s", &["first"]).await.expect("appended");
    let other = cluster.process();
    other.append("s", &["other"]).await.expect("appended");
    let before = process.faults.log().len();
    process.append("s", &["second"]).await.expect("appended");
    let (operations, keys): (Vec<_>, Vec<_>) = since(&process, before).into_iter().unzip();
    let expected = [Operation::Replace, Operation::Get, Operation::Replace];
    assert_eq!(operations, expected);
    let is_in_express = |key: &String| key.starts_with(IN_EXPRESS);
    assert!(keys.iter().all(is_in_express), "{keys:?}");
}

#[apply(simulated_test!)]
async fn the_first_append_of_a_process_takes_one_request_more_than_to_a_standard_stream() {
    let cluster = Cluster::timed().with_express();
    with_stream(&cluster)
        .await
        .append("standard", &["a"])
        .await
        .expect("appended");
    let mut requests = [0; 2];
    for (stream, requests) in ["standard", "s"].iter().zip(&mut requests) {
        let cold = cluster.process();
        cold.append(stream, &["b"]).await.expect("appended");
        *requests = cold.faults.log().len();
    }
    assert_eq!(requests[0] + 1, requests[1]);
}

#[apply(simulated_test!)]
async fn a_stream_moves_when_its_class_changes() {
    let cluster = Cluster {
        options: leat::engine::Options {
            manifest_limits: SMALL,
            ..impatient()
        },
        ..Cluster::timed()
    };
    let cluster = cluster.with_express();
    let a = with_stream(&cluster).await;
    let b = cluster.process();
    let mut expected = Vec::new();
    for round in 0..6 {
        let class = if round % 2 == 0 {
            StorageClass::Standard
        } else {
            StorageClass::Express
        };
        set_class(&a, class).await.expect("changed");
        for process in [&b, &a, &b] {
            let body = format!("{}{round}", "x".repeat(100));
            process.append("s", &[&body]).await.expect("appended");
            expected.push(body);
        }
        let before = b.faults.log().len();
        b.append("s", &["last"]).await.expect("appended");
        expected.push("last".to_owned());
        let in_express = since(&b, before)
            .iter()
            .any(|(_, key)| key.starts_with(IN_EXPRESS));
        assert_eq!(in_express, class == StorageClass::Express);
        for process in [&a, &b, &cluster.process()] {
            assert_eq!(process.bodies("s").await, expected);
        }
    }
}

/// Appends while another process changes the class all the time.
#[apply(simulated_test!)]
async fn appends_go_on_while_a_stream_moves() {
    let cluster = Cluster::timed().with_express();
    let a = with_stream(&cluster).await;
    let b = cluster.process();
    let mover = cluster.process();
    a.faults.interleave(1);
    b.faults.interleave(2);
    mover.faults.interleave(3);
    let appends = |process: &'static str, by: &Process, first: usize| {
        let by = by.service.clone();
        async move {
            let mut starts = Vec::new();
            for number in first..first + 50 {
                let body = format!("{process}{number}");
                let ack = by
                    .records()
                    .append(
                        &crate::helpers::cluster::target("s"),
                        batch(vec![record(body.as_bytes())]),
                    )
                    .await;
                starts.push((ack.expect("appended").start.seq_num, body));
            }
            starts
        }
    };
    let moves = async || {
        for round in 0..30 {
            let class = if round % 2 == 0 {
                StorageClass::Standard
            } else {
                StorageClass::Express
            };
            set_class(&mover, class).await.expect("changed");
        }
    };
    // This store takes no time, so all appends can fall into one backoff of the mover. Each half has fewer than the
    // 128 commits after which the outcome of a move would rightly be unknown.
    let mut all = Vec::new();
    for first in [0, 50] {
        let (of_a, of_b, ()) =
            tokio::join!(appends("a", &a, first), appends("b", &b, first), moves());
        all.extend(of_a);
        all.extend(of_b);
    }
    all.sort();
    let expected: Vec<_> = all.into_iter().map(|(_, body)| body).collect();
    assert_eq!(cluster.process().bodies("s").await, expected);
}

/// A process that has read a stream before the last step of its move must find it after that.
#[apply(simulated_test!)]
async fn a_process_that_has_seen_an_unfinished_move_can_append() {
    let cluster = Cluster::timed().with_express();
    let mover = with_stream(&cluster).await;
    let other = cluster.process();
    mover.append("s", &["a"]).await.expect("appended");
    mover.faults.hold(Operation::Replace, "manifest/");
    let reads = async {
        mover.faults.seen(1, Operation::Replace, "manifest/").await;
        assert_eq!(other.bodies("s").await, ["a"]);
        mover.faults.release();
    };
    let (changed, ()) = tokio::join!(set_class(&mover, StorageClass::Standard), reads);
    changed.expect("changed");
    let append = tokio::time::timeout(Duration::from_secs(2), other.append("s", &["b"]));
    append.await.expect("it does not hang").expect("appended");
    assert_eq!(cluster.process().bodies("s").await, ["a", "b"]);
}

/// `leat inspect` reads a stream as it is.
#[apply(simulated_test!)]
async fn an_unfinished_move_can_be_read_without_writing() {
    let main = memory();
    let express = memory();
    let both = || WithExpress::new(main.clone(), express.clone(), "express/");
    let cluster = Cluster {
        store: Arc::new(both()),
        ..Cluster::timed().with_express()
    };
    let mover = with_stream(&cluster).await;
    mover.append("s", &["a"]).await.expect("appended");
    mover.faults.hold(Operation::Replace, "manifest/");
    let read = async {
        mover.faults.seen(1, Operation::Replace, "manifest/").await;
        let reader = Cluster {
            store: Arc::new(both().read_only()),
            ..cluster
        }
        .process();
        assert_eq!(reader.bodies("s").await, ["a"]);
    };
    tokio::select! {
        _ = set_class(&mover, StorageClass::Standard) => panic!("it cannot end"),
        () = read => {}
    }
}

/// What a process does when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Append,
    Leave,
    Return,
    Delete,
    Sweep,
}

#[apply(simulated_test!)]
async fn a_stream_is_whole_wherever_a_process_stops() {
    let mut stopped = 0;
    for step in [
        Step::Create,
        Step::Append,
        Step::Leave,
        Step::Return,
        Step::Delete,
        Step::Sweep,
    ] {
        for fault in [Fault::Hang, Fault::DropAfterApply, Fault::SentTwice] {
            for skip in 0..16 {
                let case = format!("{step:?}, {fault:?} after {skip}");
                if !stops(step, fault, skip, &case).await {
                    break;
                }
                stopped += 1;
            }
        }
    }
    assert!(stopped > 60, "{stopped}");
}

/// Stops a process after `skip` requests of a step, and checks the stream. Returns whether the process was stopped.
async fn stops(step: Step, fault: Fault, skip: usize, case: &str) -> bool {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::timed()
    }
    .with_express();
    let other = cluster.process_with_basin().await;
    let create = |process: &Process| {
        let service = process.service.clone();
        async move {
            service
                .streams()
                .create_stream(&basin(), &name("s"), express(), None)
                .await
                .map(|_| ())
        }
    };
    let mut expected = Vec::new();
    if step != Step::Create {
        create(&other).await.expect(case);
        other.append("s", &["first"]).await.expect(case);
        expected.push("first".to_owned());
    }
    if step == Step::Return {
        set_class(&other, StorageClass::Standard).await.expect(case);
        set_class(&other, StorageClass::Express).await.expect(case);
    }
    if step == Step::Sweep {
        cluster.clock.advance_ms(26 * HOUR_MS);
    }
    let dying = cluster.process();
    dying.faults.die_after(skip, fault);
    let call = async {
        match step {
            Step::Create => create(&dying).await.is_ok(),
            Step::Append | Step::Return => dying.append("s", &["second"]).await.is_ok(),
            Step::Leave => set_class(&dying, StorageClass::Standard).await.is_ok(),
            Step::Delete => dying
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .is_ok(),
            Step::Sweep => dying.sweep().await.is_ok_and(|report| report.failures == 0),
        }
    };
    let ended = tokio::time::timeout(Duration::from_millis(40), call).await;
    let is_done = ended == Ok(true);
    match step {
        Step::Append | Step::Return => {
            let bodies = other.bodies("s").await;
            assert!(bodies.len() == 2 || !is_done, "{case}: {bodies:?}");
            if bodies.len() == 2 {
                expected.push("second".to_owned());
            }
        }
        Step::Create | Step::Delete => {
            if create(&other).await.is_ok() {
                assert!(step == Step::Delete || !is_done, "{case}");
                expected.clear();
            } else {
                assert!(step == Step::Create || !is_done, "{case}");
            }
        }
        Step::Leave | Step::Sweep => {}
    }
    other.append("s", &["after"]).await.expect(case);
    expected.push("after".to_owned());
    for process in [&other, &cluster.process()] {
        assert_eq!(process.bodies("s").await, expected, "{case}");
    }
    for _ in 0..4 {
        cluster.clock.advance_ms(184 * 24 * HOUR_MS);
        let report = other.sweep().await.expect(case);
        assert_eq!(
            (report.failures, report.more_is_due),
            (0, false),
            "{case}: {report}"
        );
    }
    assert_tidy(&cluster).await;
    !is_done
}

#[apply(simulated_test!)]
async fn a_stream_without_appends_moves_to_the_main_store_after_a_day() {
    let cluster = Cluster::timed().with_express();
    let process = with_stream(&cluster).await;
    process.append("s", &["a"]).await.expect("appended");
    cluster.clock.advance_ms(25 * HOUR_MS);
    process.sweep().await.expect("swept");
    let cold = cluster.process();
    assert_eq!(cold.bodies("s").await, ["a"]);
    assert!(
        !cold
            .faults
            .log()
            .iter()
            .any(|(_, key)| key.starts_with("express/")),
        "{:?}",
        cold.faults.log()
    );
    // A day later, nothing is left in the express store.
    cluster.clock.advance_ms(26 * HOUR_MS);
    process.sweep().await.expect("swept");
    let left = list_all(&*cluster.store, "express/".to_owned())
        .await
        .expect("listed");
    assert!(left.is_empty(), "{left:?}");
    // The next append takes it back.
    process.append("s", &["b"]).await.expect("appended");
    let before = process.faults.log().len();
    process.append("s", &["c"]).await.expect("appended");
    assert_matches!(
        &since(&process, before)[..],
        [(Operation::Replace, key)] if key.starts_with(IN_EXPRESS)
    );
    assert_eq!(cluster.process().bodies("s").await, ["a", "b", "c"]);
}

#[apply(simulated_test!)]
async fn streams_that_the_express_store_has_lost_continue_from_a_copy() {
    let cluster = Cluster {
        options: leat::engine::Options {
            manifest_limits: SMALL,
            ..impatient()
        },
        ..Cluster::timed()
    };
    let main = cluster.store.clone();
    let cluster = cluster.with_express();
    let process = with_stream(&cluster).await;
    for number in 0..30 {
        process
            .append("s", &[&format!("{number:0100}")])
            .await
            .expect("appended");
    }
    process.append("standard", &["a"]).await.expect("appended");
    process.service.wait_until_idle().await;
    // A new, empty express store.
    let lost = Cluster {
        store: main,
        clock: cluster.clock.clone(),
        options: cluster.options.clone(),
    }
    .with_express();
    let error = lost
        .process()
        .read_all("s", 0)
        .await
        .expect_err("the records are gone");
    assert!(error.to_string().contains("leat recover"), "{error}");
    let config = |dry_run| leat::cli::recover::RecoverConfig { dry_run, yes: true };
    let busy = lost.process().faults;
    busy.inject(Operation::Replace, "manifest/", 1, Fault::Conflict);
    leat::cli::recover::run(Arc::new(busy), config(false), &mut Vec::new())
        .await
        .expect_err("it is still lost");
    for (dry_run, says) in [
        (true, "  s\n"),
        (false, "Restored streams: 1"),
        (false, "has all streams"),
    ] {
        let mut out = Vec::new();
        leat::cli::recover::run(lost.store.clone(), config(dry_run), &mut out)
            .await
            .expect("recovered");
        let out = String::from_utf8(out).expect("text");
        assert!(out.contains(says), "{out}");
    }
    let restored = lost.process().bodies("s").await;
    assert!((8..31).contains(&restored.len()), "{}", restored.len());
    lost.process()
        .append("s", &["after"])
        .await
        .expect("appended");
    assert_eq!(lost.process().bodies("s").await.len(), restored.len() + 1);
    assert_eq!(lost.process().bodies("standard").await, ["a"]);
    lost.clock.advance_ms(400 * 24 * HOUR_MS);
    assert_eq!(lost.process().sweep().await.expect("swept").failures, 0);
}

#[apply(simulated_test!)]
async fn a_busy_server_has_a_journal_in_the_express_store() {
    let options = leat::engine::Options {
        journal: Some(crate::helpers::journals::eager()),
        ..impatient()
    };
    let cluster = Cluster {
        options,
        ..Cluster::timed()
    }
    .with_express();
    let server = with_stream(&cluster).await;
    let other = cluster.process();
    let mut expected = Vec::new();
    for number in 0..20 {
        let by = if number == 15 { &other } else { &server };
        by.append("s", &[&format!("{number}")])
            .await
            .expect("appended");
        expected.push(format!("{number}"));
        // The journal is opened in the background.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let entries = server.faults.count(Operation::Create, "express/journal/");
    assert!(entries > 8, "{entries}: {:#?}", server.faults.log());
    assert_eq!(server.faults.count(Operation::Create, "journal/"), 0);
    assert_eq!(cluster.process().bodies("s").await, expected);
    set_class(&other, StorageClass::Standard)
        .await
        .expect("changed");
    server.append("s", &["last"]).await.expect("appended");
    expected.push("last".to_owned());
    assert_eq!(cluster.process().bodies("s").await, expected);
    server.service.close_journal().await;
    for _ in 0..4 {
        cluster.clock.advance_ms(184 * 24 * HOUR_MS);
        assert_eq!(server.sweep().await.expect("swept").failures, 0);
    }
    assert_tidy(&cluster).await;
    let left = cluster.process().service_list("express/journal/").await;
    // Two indexes, two ends, two releases, and the last entry of the server without its records.
    assert!(
        left.len() == 7 && left.iter().all(|object| object.size < 100),
        "{left:#?}"
    );
}

/// The sweeper moves a stream to the main store together with its records in the journal.
#[apply(simulated_test!)]
async fn a_lost_journal_takes_nothing_with_it_that_was_moved_to_the_main_store() {
    let options = leat::engine::Options {
        journal: Some(crate::helpers::journals::eager()),
        ..impatient()
    };
    let cluster = Cluster {
        options,
        ..Cluster::timed()
    };
    let main = cluster.store.clone();
    let cluster = cluster.with_express();
    let server = with_stream(&cluster).await;
    let mut expected = Vec::new();
    for number in 0..12 {
        if number == 8 {
            cluster.clock.advance_ms(26 * HOUR_MS);
        }
        server
            .append("s", &[&format!("{number}")])
            .await
            .expect("appended");
        expected.push(format!("{number}"));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!(
        server.faults.count(Operation::Create, "express/journal/") > 4,
        "{:#?}",
        server.faults.log()
    );
    assert_eq!(server.sweep().await.expect("swept").failures, 0);
    let lost = Cluster {
        store: main,
        clock: cluster.clock.clone(),
        options: cluster.options.clone(),
    }
    .with_express();
    assert_eq!(lost.process().bodies("s").await, expected);
}

#[apply(simulated_test!)]
async fn a_server_without_the_express_store_says_that_it_needs_it() {
    let cluster = Cluster::timed().with_express();
    with_stream(&cluster)
        .await
        .append("s", &["a"])
        .await
        .expect("appended");
    let old = Cluster {
        options: leat::engine::Options::default(),
        ..cluster
    }
    .process();
    for error in [
        old.read_all("s", 0).await.map(|_| ()).expect_err("unknown"),
        old.append("s", &["b"])
            .await
            .map(|_| ())
            .expect_err("unknown"),
    ] {
        let says = error.to_string();
        assert!(
            error.is_outage() && says.contains("restart this server with `--express-store`"),
            "{says}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_server_that_runs_during_the_recovery_continues_with_the_restored_stream() {
    let options = leat::engine::Options {
        manifest_limits: SMALL,
        ..impatient()
    };
    let cluster = Cluster {
        options,
        ..Cluster::timed()
    }
    .with_express();
    let server = with_stream(&cluster).await;
    for number in 0..30 {
        server
            .append("s", &[&format!("{number:0100}")])
            .await
            .expect("appended");
    }
    server.service.wait_until_idle().await;
    for listed in list_all(&*cluster.store, "express/".to_owned())
        .await
        .expect("listed")
    {
        cluster.store.delete(&listed.key).await.expect("deleted");
    }
    let config = leat::cli::recover::RecoverConfig {
        dry_run: false,
        yes: true,
    };
    leat::cli::recover::run(cluster.store.clone(), config, &mut Vec::new())
        .await
        .expect("recovered");
    let restored = cluster.process().bodies("s").await.len();
    assert!(restored < 30, "{restored}");
    server.append("s", &["after"]).await.expect("appended");
    assert_eq!(server.bodies("s").await.len(), restored + 1);
}

#[apply(simulated_test!)]
async fn a_stream_that_has_left_the_express_store_works_while_that_is_down() {
    for fault in [Fault::Unavailable, Fault::Hang] {
        for cluster in
            [Cluster::timed(), crate::helpers::journals::cluster()].map(Cluster::with_express)
        {
            let owner = crate::helpers::journals::with_journal(&cluster, &["s".to_owned()]).await;
            let reader = cluster.process();
            let writer = cluster.process();
            for process in [&reader, &writer] {
                process.tail("s").await.expect("known");
                for operation in [
                    Operation::Get,
                    Operation::Put,
                    Operation::Create,
                    Operation::Replace,
                ] {
                    process
                        .faults
                        .inject(operation, "express/", usize::MAX, fault);
                }
            }
            set_class(&owner, StorageClass::Standard)
                .await
                .expect("changed");
            writer.append("s", &["a"]).await.expect("appended");
            assert_eq!(reader.bodies("s").await, ["0", "1", "2", "a"]);
        }
    }
}

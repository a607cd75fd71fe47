//! Restores into a store in use: live streams, the sweeper, retention and interruptions.

use std::assert_matches;
use std::time::Duration;

use leat::api::{self, ApiOptions};
use leat::backup::{Expired, Mode, Selection};
use leat::service::DurableError as Error;
use leat::service::durable::Creation;
use leat::service::durable::Precondition;
use leat::store::Operation;
use leat::types::{durable::Lifetime, name::ContainerName, time::rfc3339_ms};

use crate::helpers::backups::{DAY, delete_basin, keeping, restore, small, sweep_all, whole_basin};
use crate::helpers::cluster::{basin, name};
use crate::helpers::durable_streams::{at, fork_of, is_gone, new};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::assert_tidy;
use crate::helpers::requests::send;

#[apply(simulated_test!)]
async fn a_restore_can_crash_at_any_store_call_and_the_sweeper_removes_only_remains() {
    for calls in 0.. {
        let cluster = small();
        let process = keeping(&cluster).await;
        let dying = cluster.process();
        process.append_chunks("long", 4).await;
        process.append("short", &["a"]).await.expect("appended");
        let records = process.read_all("long", 0).await.expect("readable");
        let whole = process.save().await.generation.started_at;
        delete_basin(&process).await;
        dying.faults.die_after(calls / 2, Fault::DropAfterApply);
        let work = tokio::time::timeout(
            Duration::from_secs(60),
            restore(&dying, whole_basin(), Expired::Remove),
        );
        let is_done = matches!(work.await, Ok(Ok(_)));
        if process.tail("long").await.is_ok() {
            assert_eq!(
                process.read_all("long", 0).await.expect("whole or absent"),
                records
            );
        }
        if calls % 2 == 0 {
            sweep_all(&cluster).await;
        }
        // This generation may have half of the basin.
        process.save().await;
        let again = match restore(&process, whole_basin(), Expired::Remove).await {
            // After the weeks of the sweeps, the marker chooses no generation by itself.
            Err(error)
                if calls % 2 == 0
                    && error
                        .to_string()
                        .contains(&format!("add --at {whole} to complete")) =>
            {
                let restore = process
                    .backup()
                    .restore(&process.service, whole_basin(), rfc3339_ms(&whole))
                    .await;
                restore
                    .expect("found")
                    .run(Expired::Remove, Mode::Apply)
                    .await
                    .expect("restored")
            }
            again => again.expect("restored"),
        };
        assert_eq!(again.streams + again.existing, 2, "{calls}: {again}");
        sweep_all(&cluster).await;
        assert_tidy(&cluster).await;
        assert_eq!(
            cluster
                .process()
                .read_all("long", 0)
                .await
                .expect("readable"),
            records
        );
        if is_done {
            return assert!(calls > 50);
        }
    }
}

#[apply(simulated_test!)]
async fn a_commit_that_arrives_after_the_sweeper_has_removed_its_chunks_fails() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let slow = cluster.process();
    process.append_chunks("s", 3).await;
    process.save().await;
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    slow.faults.hold(Operation::Replace, "manifest/");
    let sweep = async {
        slow.faults.seen(1, Operation::Replace, "manifest/").await;
        sweep_all(&cluster).await;
        assert_eq!(process.service_list("data/").await, []);
        slow.faults.release();
    };
    assert_eq!(
        tokio::join!(restore(&slow, whole_basin(), Expired::Remove), sweep)
            .0
            .expect("restored")
            .streams,
        1
    );
    assert_eq!(cluster.process().bodies("s").await.len(), 3);
}

#[apply(simulated_test!)]
async fn live_streams_stay_as_they_are_even_if_they_are_created_during_the_restore() {
    let cluster = small();
    let client = keeping(&cluster).await;
    let process = cluster.process();
    for stream in ["kept", "raced", "replaced"] {
        client.append_chunks(stream, 1).await;
    }
    client.save().await;
    for stream in ["raced", "replaced"] {
        client
            .service
            .streams()
            .delete_stream(&basin(), &name(stream))
            .await
            .expect("deleted");
    }
    process.faults.hold(Operation::Put, "data/");
    client.append("replaced", &["new"]).await.expect("appended");
    client.append("kept", &["new"]).await.expect("appended");
    let race = async {
        process.faults.seen(1, Operation::Put, "data/").await;
        client.append("raced", &["new"]).await.expect("appended");
        process.faults.release();
    };
    let restored = tokio::join!(restore(&process, whole_basin(), Expired::Remove), race)
        .0
        .expect("done");
    assert_eq!(
        (restored.streams, restored.existing, restored.problems.count),
        (0, 1, 2),
        "{restored}"
    );
    assert!(
        restored
            .to_string()
            .contains("\"raced\": not restored, because another stream has its name")
    );
    sweep_all(&cluster).await;
    assert_tidy(&cluster).await;
    for (stream, records) in [("kept", 2), ("raced", 1), ("replaced", 1)] {
        assert_eq!(client.bodies(stream).await[records - 1..], ["new"]);
    }
}

#[apply(simulated_test!)]
async fn a_basin_comes_from_the_last_generation_that_has_all_of_it() {
    let cluster = small();
    let client = keeping(&cluster).await;
    let process = cluster.process();
    for stream in ["a", "ab"] {
        client.append(stream, &["x"]).await.expect("appended");
    }
    let whole = client.save().await;
    process.faults.hold(Operation::Get, "manifest/");
    let delete = async {
        process.faults.seen(1, Operation::Get, "manifest/").await;
        delete_basin(&client).await;
        process.faults.release();
    };
    tokio::join!(process.save(), delete);
    process.save().await;
    let one = Selection::Stream(ContainerName::Basin(basin()), name("a"));
    assert_eq!(
        restore(&process, one, Expired::Remove)
            .await
            .expect("restored")
            .streams,
        1
    );
    let restored = restore(&process, whole_basin(), Expired::Remove)
        .await
        .expect("restored");
    assert_eq!(
        (restored.generation, restored.streams, restored.existing),
        (whole.generation.started_at, 1, 1)
    );
}

#[apply(simulated_test!)]
async fn an_interrupted_restore_chooses_no_generation_after_its_basin_was_deleted() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append("s", &["old"]).await.expect("appended");
    process.save().await;
    let interrupted = cluster.process();
    interrupted.faults.inject(
        Operation::Delete,
        "meta/restore",
        usize::MAX,
        Fault::Unavailable,
    );
    restore(&interrupted, whole_basin(), Expired::Remove)
        .await
        .expect_err("the store fails");
    process.append("s", &["new"]).await.expect("appended");
    let newest = process.save().await.generation.started_at;
    delete_basin(&process).await;
    let check = async || {
        let error = restore(&process, whole_basin(), Expired::Remove)
            .await
            .expect_err("ambiguous");
        assert!(
            error
                .to_string()
                .contains(&format!("--at {newest} for the newest generation")),
            "{error}"
        );
    };
    check().await;
    // This brings the basin back with its former time of creation.
    let one_stream = Selection::Stream((&basin()).into(), name("s"));
    restore(&process, one_stream, Expired::Remove)
        .await
        .expect("restored");
    check().await;
}

#[apply(simulated_test!)]
async fn what_has_expired_is_named_beforehand_and_can_be_kept() {
    for (expired, first) in [(Expired::Remove, 2), (Expired::Keep, 0)] {
        let cluster = small();
        let process = cluster.process_with_basin().await;
        process.append_chunks("s", 2).await;
        cluster.clock.advance_ms(5 * DAY);
        process.append("s", &["new"]).await.expect("appended");
        let brief = Creation {
            lifetime: Some(Lifetime::IdleSecs(60)),
            ..new("a")
        };
        process.create("brief", &brief).await.expect("created");
        process.save().await;
        delete_basin(&process).await;
        cluster.clock.advance_ms(3 * DAY);

        let before = process.service_list("").await;
        let planned = process
            .backup()
            .restore(&process.service, whole_basin(), None)
            .await
            .expect("found");
        let planned = planned
            .run(expired, Mode::DryRun)
            .await
            .expect("planned")
            .expired
            .first;
        assert_eq!(
            planned,
            ["basin `test-basin`, stream \"s\": records 0 to 1, which are older than 7 days"]
        );
        assert_eq!(process.service_list("").await, before);
        for selection in [
            whole_basin(),
            Selection::Container(ContainerName::Bucket(at("brief").bucket)),
        ] {
            assert_eq!(
                restore(&process, selection, expired)
                    .await
                    .expect("restored")
                    .expired
                    .count,
                1
            );
        }
        assert_eq!(
            process.read_all("s", 0).await.expect("readable")[0].seq_num,
            first
        );
        sweep_all(&cluster).await;
        assert_eq!(
            cluster.process().bodies("s").await.len(),
            if first == 0 { 3 } else { 0 }
        );
        assert_eq!(
            is_gone(&process.text("brief").await),
            expired == Expired::Remove
        );
    }
}

#[apply(simulated_test!)]
async fn a_whole_store_continues_after_an_interruption_but_needs_an_empty_one() {
    let source = keeping(&small()).await;
    source.append("s", &["a"]).await.expect("appended");
    source.save().await;
    let target = small().process();
    let restore = async || {
        source
            .backup()
            .restore(&target.service, Selection::Store, None)
            .await?
            .run(Expired::Remove, Mode::Apply)
            .await
    };
    target.faults.inject(
        Operation::Create,
        "catalog/",
        usize::MAX,
        Fault::Unavailable,
    );
    restore().await.expect_err("the store fails");
    target.faults.heal();
    source.append("later", &["b"]).await.expect("appended");
    source.save().await;
    assert_eq!(
        restore()
            .await
            .expect("continued with the same generation")
            .streams,
        1
    );
    assert!(
        restore()
            .await
            .expect_err("in use")
            .to_string()
            .contains("the store is not empty")
    );
}

#[apply(simulated_test!)]
async fn a_deleted_source_that_was_swept_during_a_restore_returns_to_its_forks() {
    let cluster = small();
    let process = cluster.process();
    let slow = cluster.process();
    process.create("source", &new("a")).await.expect("created");
    process
        .create("fork", &fork_of("source", None))
        .await
        .expect("forked");
    process
        .post(
            "fork",
            crate::helpers::durable_streams::post(&[b'x'; 1_100]),
        )
        .await
        .expect("appended");
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("source"), Precondition::NONE)
        .await
        .expect("deleted");
    process.save().await;
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("deleted");

    let bucket = || Selection::Container(ContainerName::Bucket(at("fork").bucket));
    slow.faults.hold(Operation::Put, "data/");
    let sweep = async {
        slow.faults.seen(1, Operation::Put, "data/").await;
        sweep_all(&cluster).await;
        slow.faults.release();
    };
    let stalled = tokio::join!(restore(&slow, bucket(), Expired::Remove), sweep).0;
    assert!(
        stalled
            .expect_err("incomplete")
            .to_string()
            .contains("before its forks were back")
    );
    let again = restore(&process, bucket(), Expired::Remove)
        .await
        .expect("restored");
    assert_eq!((again.streams, again.existing), (1, 1));
    sweep_all(&cluster).await;
    assert_matches!(
        process.text("source").await,
        Err(Error::DeletedWithForks(_))
    );
    process
        .service
        .durable()
        .deletion()
        .delete_durable(&at("fork"), Precondition::NONE)
        .await
        .expect("deleted");
    assert_matches!(process.text("source").await, Err(Error::StreamNotFound(_)));
}

#[apply(simulated_test!)]
async fn restored_basins_and_buckets_are_still_protected() {
    let source = keeping(&small()).await;
    source.append("s", &["a"]).await.expect("appended");
    source.create("s", &new("a")).await.expect("created");
    let router = api::router(source.service.clone(), ApiOptions::default());
    for container in [
        format!("basins/{}", basin()),
        format!("buckets/{}", at("s").bucket),
    ] {
        let request = http::Request::put(format!("/v1/{container}/protection"));
        assert_eq!(send(&router, request, r#"{"protected":true}"#).await.0, 200);
    }
    source.save().await;
    let copy = source.copy(None).await.0.service;
    assert!(
        copy.streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .is_err_and(|error| error.is_protected())
    );
    assert_matches!(
        copy.durable().deletion().delete_durable(&at("s"), Precondition::NONE).await,
        Err(Error::Other(error)) if error.is_protected()
    );
}

#[apply(simulated_test!)]
async fn an_unfinished_restore_refuses_another_generation_while_its_own_exists() {
    for (first, second) in [
        (Selection::Store, Selection::Store),
        (Selection::Store, whole_basin()),
        (whole_basin(), whole_basin()),
    ] {
        let cluster = small();
        let source = keeping(&cluster).await;
        let mut names = Vec::new();
        for body in ["good", "faulty"] {
            source.append("s", &[body]).await.expect("appended");
            names.push(source.save().await.generation.started_at);
        }
        let mut new = small();
        new.clock = cluster.clock.clone();
        let target = new.process();
        let backup = source.backup();
        let find = async |selection: &Selection, name: &str| {
            backup
                .restore(&target.service, selection.clone(), rfc3339_ms(name))
                .await
        };
        target.faults.inject(
            Operation::Delete,
            "meta/restore",
            usize::MAX,
            Fault::Unavailable,
        );
        let begun = find(&first, &names[1]).await.expect("found");
        let error = begun
            .run(Expired::Remove, Mode::Apply)
            .await
            .expect_err("the marker stays");
        assert!(
            error.to_string().contains("Restored from generation"),
            "{error}"
        );

        let refusal = find(&second, &names[0])
            .await
            .expect_err("refused")
            .to_string();
        assert!(refusal.contains(&format!("--at {}", names[1])), "{refusal}");
        let marker = target.service_list("meta/restore").await.remove(0).key;
        assert!(refusal.contains(&format!("`{marker}`")), "{refusal}");
        find(&second, &names[1]).await.expect("the same generation");
        let one_stream = Selection::Stream((&basin()).into(), name("s"));
        find(&one_stream, &names[0]).await.expect("a replacement");
        let unfinished = source.service_list("generations/").await.remove(1).key;
        cluster.store.delete(&unfinished).await.expect("deleted");
        find(&second, &names[0])
            .await
            .expect("nothing can continue");
    }
}

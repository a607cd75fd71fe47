//! Streams in a journal whose manifest is loaded again while the server appends to them.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leat::engine::{self, Engine, Updated};
use leat::service::ServiceError as Error;
use leat::storage::format::manifest::Manifest;
use leat::store::Operation;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};

use crate::helpers::cluster::{Cluster, basin, batch, name, record};
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::journals::{cluster, eager, function, streams, with_journal};
use crate::helpers::simulated_loads::duration_ms;

const RETENTION: StreamConfigLayer = StreamConfigLayer {
    storage_class: None,
    retention_policy: Some(RetentionPolicy::Age(300 * 86_400)),
    timestamping_mode: None,
    timestamping_uncapped: None,
    delete_on_empty_min_age_secs: None,
};

/// Two servers sweep at the same time, and the one that appends to the stream loads it again. That load begins before the
/// append, and ends after the append or during it.
#[apply(simulated_test!)]
async fn an_append_during_a_load_keeps_its_sequence_number() {
    for ends_during_the_append in [false, true] {
        let options = engine::Options {
            journal: Some(eager()),
            ..engine::Options::default()
        };
        let cluster = Cluster {
            options,
            ..Cluster::timed()
        };
        let owner = cluster.process_with_basin().await;
        owner
            .service
            .streams()
            .create_stream(&basin(), &name("s"), RETENTION, None)
            .await
            .expect("created");
        for body in ["0", "1", "2", "3"] {
            owner.append("s", &[body]).await.expect("appended");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        cluster.clock.advance_ms(26 * 3_600_000);
        owner.append("s", &["4"]).await.expect("appended");
        let other = cluster.process();
        let gets = owner.faults.count(Operation::Get, "manifest/");
        owner.faults.hold(Operation::Get, "manifest/");
        let (swept, ()) = tokio::join!(owner.sweep(), async {
            owner
                .faults
                .seen(gets + 1, Operation::Get, "manifest/")
                .await;
            other.sweep().await.expect("swept");
            if ends_during_the_append {
                owner.faults.inject(
                    Operation::Create,
                    "journal/",
                    1,
                    Fault::Delay(Duration::from_millis(200)),
                );
                let (appended, ()) = tokio::join!(owner.append("s", &["5"]), async {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    owner.faults.release();
                });
                appended.expect("appended");
            } else {
                owner.append("s", &["5"]).await.expect("appended");
                owner.faults.release();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            let next = owner.append("s", &["6"]).await.expect("appended");
            assert_eq!(
                next.start.seq_num, 6,
                "ends during the append: {ends_during_the_append}"
            );
        });
        assert_eq!(swept.expect("swept").failures, 0);
        assert_eq!(
            cluster.process().bodies("s").await,
            ["0", "1", "2", "3", "4", "5", "6"]
        );
    }
}

#[apply(simulated_test!)]
async fn a_manifest_is_not_joined_with_later_records_of_a_journal_that_has_ended() {
    let large = "x".repeat(5_000);
    for recreates in [false, true] {
        let cluster = cluster();
        let owner = with_journal(&cluster, &streams(1)).await;
        let reader = function(&cluster);
        reader.faults.hold(Operation::Get, "journal/");
        let (read, ()) = tokio::join!(reader.bodies("s0"), async {
            reader.faults.seen(1, Operation::Get, "journal/").await;
            if recreates {
                owner
                    .service
                    .streams()
                    .delete_stream(&basin(), &name("s0"))
                    .await
                    .expect("deleted");
            } else {
                owner.append("s0", &[&large]).await.expect("appended");
            }
            for body in ["a", "b", "c", "d"] {
                owner.append("s0", &[body]).await.expect("appended");
            }
            owner.service.close_journal().await;
            reader.faults.release();
        });
        assert_eq!(read, function(&cluster).bodies("s0").await);
    }
}

#[apply(simulated_test!)]
async fn a_commit_is_reported_even_if_the_stream_cannot_be_loaded_after_it() {
    let cluster = cluster();
    let owner = with_journal(&cluster, &streams(1)).await;
    let stored = cluster
        .store
        .get(&owner.service_list("manifest/").await[0].key)
        .await
        .unwrap()
        .unwrap();
    let identity = Manifest::decode_any(&stored.bytes)
        .unwrap()
        .identity
        .unwrap();
    let faults = Faulty::over(cluster.store);
    let stream = Engine::new(
        Arc::new(faults.clone()),
        cluster.clock,
        engine::Options::default(),
    )
    .stream(&identity);
    stream.refresh().await.expect("loaded");
    faults.inject(Operation::Get, "journal/", usize::MAX, Fault::Unavailable);
    let updated = stream.update_stored(|stored| Some(stored.next())).await;
    assert_matches!(updated, Ok(Updated::Changed(_)));
    // Without an answer, it ends at its deadline.
    faults.inject(Operation::Get, "manifest/", usize::MAX, Fault::Hang);
    let updated = stream.update_stored(|stored| Some(stored.next())).await;
    assert_matches!(updated, Err(engine::Error::Storage(_)));
}

#[apply(simulated_test!)]
async fn damage_that_is_found_after_a_conflict_is_not_reported_as_a_timeout() {
    let cluster = cluster();
    cluster.process_with_basin().await;
    let other = function(&cluster);
    other.append("s0", &["first"]).await.expect("appended");
    let owner = with_journal(&cluster, &streams(1)).await;
    let entry = owner.service_list("journal/").await.remove(0);
    cluster
        .store
        .put(&entry.key, "damaged".into())
        .await
        .unwrap();
    let outcome = other.append("s0", &["a"]).await;
    assert_matches!(outcome, Err(Error::Storage { .. }));
}

#[apply(simulated_test!)]
async fn a_server_loads_the_change_of_a_sweeper_while_it_appends_faster_than_it_reads() {
    let cluster = cluster();
    let creator = with_journal(&cluster, &streams(1)).await;
    let stored = cluster
        .store
        .get(&creator.service_list("manifest/").await[0].key)
        .await
        .unwrap()
        .unwrap();
    let identity = Manifest::decode_any(&stored.bytes)
        .unwrap()
        .identity
        .unwrap();
    let faults = Faulty::over(cluster.store.clone());
    let owned = Engine::new(
        Arc::new(faults.clone()),
        cluster.clock.clone(),
        cluster.options,
    )
    .stream(&identity);
    let swept =
        Engine::new(cluster.store, cluster.clock, engine::Options::default()).stream(&identity);
    let appends = async {
        for seq_num in 3..100 {
            let ack = owned
                .append(Arc::new(batch(vec![record(b"a")])), None)
                .await
                .expect("appended");
            assert_eq!(ack.start.seq_num, seq_num);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::join!(appends, async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let before = swept
            .refresh_live()
            .await
            .expect("loaded")
            .doc
            .header
            .version;
        swept
            .update_stored(|stored| Some(stored.next()))
            .await
            .expect("changed");
        faults.inject(
            Operation::Get,
            "manifest/",
            usize::MAX,
            Fault::Delay(Duration::from_millis(30)),
        );
        assert_eq!(
            owned
                .reload()
                .await
                .expect("loaded")
                .unwrap()
                .doc
                .header
                .version,
            before + 1
        );
    });
    assert_eq!(
        swept.refresh_live().await.expect("loaded").doc.tail,
        owned.known().unwrap().doc.tail
    );
}

#[apply(simulated_test!)]
async fn a_read_that_meets_an_entry_of_its_server_takes_one_round_trip() {
    const GET: Duration = Duration::from_millis(20);
    let owner = with_journal(&cluster(), &streams(2)).await;
    owner.faults.inject(
        Operation::Create,
        "journal/",
        1,
        Fault::AnswerLate(GET * 10),
    );
    owner
        .faults
        .inject(Operation::Get, "journal/", usize::MAX, Fault::Delay(GET));
    let (appended, read_ms) = tokio::join!(owner.append("s0", &["3"]), async {
        tokio::time::sleep(GET).await;
        duration_ms(owner.tail("s1")).await
    });
    appended.expect("appended");
    assert!((20..40).contains(&read_ms), "{read_ms}");
}

#[apply(simulated_test!)]
async fn such_a_read_finds_a_release_directly_after_that_entry() {
    let cluster = cluster();
    let owner = with_journal(&cluster, &streams(2)).await;
    owner.faults.inject(
        Operation::Create,
        "journal/",
        1,
        Fault::AnswerLate(Duration::from_millis(200)),
    );
    let (appended, bodies) = tokio::join!(owner.append("s0", &["3"]), async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        cluster
            .process()
            .append("s1", &["taken"])
            .await
            .expect("appended");
        owner.bodies("s1").await
    });
    appended.expect("appended");
    assert_eq!(bodies, ["0", "1", "2", "taken"]);
}

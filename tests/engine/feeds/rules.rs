//! Races and faults that each need one rule of feeds, and that few seeds of the simulation reach.

use std::assert_matches;

use leat::service::ServiceError as Error;
use leat::service::s2::StreamRef;
use leat::store::Operation;
use leat::types::config::RetentionPolicy;
use leat::types::feed::FeedConfig;
use leat::types::name::{BasinName, ContainerName};
use leat::types::time::Clock;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, name, record};
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_races::{
    MARKERS, MOMENT, QUIET, SECOND, append, collect, delete, during, servers, ticking, writer,
};
use crate::helpers::feeds::{
    DAY_MS, command, container, events, feed_without_history, sweep_after, weekly_feed, with_feed,
};
use crate::helpers::journals::{eager, with_journal};
use crate::helpers::objects::manifest_key;

const ALWAYS: usize = usize::MAX;

/// A server with `a` in its journal. The feed has its four changes, and `a` has no marker.
async fn owner(cluster: &Cluster) -> Process {
    with_feed(cluster, &weekly_feed()).await;
    let process = with_journal(&servers(cluster), &["a".to_owned()]).await;
    sleep(QUIET).await;
    sweep_after(cluster, 0).await;
    process
}

fn for_a_day() -> FeedConfig {
    FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(86_400)),
        ..feed_without_history()
    }
}

#[apply(simulated_test!)]
async fn nothing_is_committed_without_its_marker() {
    for is_server in [false, true] {
        let cluster = if is_server {
            servers(&ticking())
        } else {
            ticking()
        };
        let process = with_journal(&cluster, &["a".to_owned()]).await;
        process
            .service
            .feeds()
            .setup()
            .enable_feed(&container(), &weekly_feed())
            .await
            .unwrap();
        append(&process, "a").await;
        sleep(QUIET).await;
        sweep_after(&cluster, 0).await;
        process
            .faults
            .inject(Operation::Put, MARKERS, ALWAYS, Fault::Unavailable);
        let outcome = process.append("a", &["x"]).await;
        assert_matches!(outcome, Err(Error::Unavailable { .. }));
        assert_eq!(process.tail("a").await.unwrap(), 4);
    }
}

#[apply(simulated_test!)]
async fn a_submitted_batch_does_not_get_the_time_of_an_earlier_one() {
    let mut cluster = ticking();
    let process = writer(&cluster).await;
    cluster.options.conflicts_before_inbox = 0;
    let early = cluster.process();
    let late = cluster.process();
    tokio::try_join!(early.tail("a"), late.tail("a")).unwrap();
    early
        .faults
        .inject(Operation::List, "inbox/", ALWAYS, Fault::Delay(SECOND));
    late.faults
        .inject(Operation::List, "inbox/", ALWAYS, Fault::Delay(2 * SECOND));
    during(&early, append(&early, "a"), async {
        sleep(SECOND / 2).await;
        process.append("b", &["first"]).await.unwrap();
        late.append("a", &["second"]).await.unwrap();
    })
    .await;
    let mut bodies = process.bodies("$all").await;
    bodies.retain(|body| body.len() > 1);
    assert_eq!(bodies, ["first", "second"]);
}

#[apply(simulated_test!)]
async fn a_clock_that_is_ahead_neither_hides_nor_reorders_the_changes_of_a_stream() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let ahead = Cluster {
        clock: Clock::manual(cluster.clock.now_ms() + 60_000),
        ..cluster
    };
    append(&ahead.process(), "a").await;
    delete(&process, "a").await;
    assert_eq!(collect(&process).await, 4);
    assert_eq!(events(&process).await[2..], ["record a 1", "deleted a 2"]);
}

#[apply(simulated_test!)]
async fn a_change_does_not_overtake_one_whose_marker_was_not_listed() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    slow.faults
        .inject(Operation::List, MARKERS, 1, Fault::AnswerLate(SECOND));
    during(&slow, collect(&slow), async {
        append(&process, "b").await;
        append(&process, "a").await;
    })
    .await;
    assert_eq!(
        events(&process).await[2..],
        ["created b 0", "record b 0", "record a 1"]
    );
}

#[apply(simulated_test!)]
async fn the_owner_of_a_stream_finds_the_position_that_another_process_has_saved() {
    let process = owner(&ticking()).await;
    append(&process, "a").await;
    assert_eq!(events(&process).await[4..], ["record a 3"]);
}

#[apply(simulated_test!)]
async fn an_owner_saves_a_position_without_loading_its_own_records() {
    let cluster = ticking();
    with_feed(&cluster, &weekly_feed()).await;
    let process = with_journal(&servers(&cluster), &["a".to_owned()]).await;
    sleep(QUIET).await;
    let before = process.faults.log().len();
    collect(&process).await;
    sleep(MOMENT).await;
    let key = manifest_key(&cluster.process(), "a").await;
    let mut log = process.faults.log();
    let last = log.drain(before..).rfind(|(_, of)| *of == key);
    assert_eq!(last, Some((Operation::Replace, key)));
    append(&process, "a").await;
    for reader in [&process, &cluster.process()] {
        assert_eq!(reader.bodies("a").await, ["0", "1", "2", "x"]);
    }
}

#[apply(simulated_test!)]
async fn each_collection_reads_an_open_journal_to_its_end() {
    let cluster = ticking();
    let process = owner(&cluster).await;
    let reader = cluster.process();
    for events in 5..8 {
        append(&process, "a").await;
        assert_eq!(collect(&reader).await, events);
        sleep(MOMENT).await;
    }
}

#[apply(simulated_test!)]
async fn the_marker_of_a_journal_stays_while_another_basin_has_the_place_of_a_lost_record() {
    let cluster = ticking();
    let process = owner(&cluster).await;
    append(&process, "a").await;
    assert_eq!(process.service_list(MARKERS).await.len(), 1);
    let key = leat::storage::key::basin(&basin());
    let record = cluster.store.get(&key).await.unwrap().unwrap();
    cluster.store.delete(&key).await.unwrap();
    let other = cluster.process_with_basin().await;
    let report = other.sweep().await.unwrap();

    cluster.store.put(&key, record.bytes).await.unwrap();
    assert_eq!(collect(&cluster.process()).await, 5);
    assert_eq!(report.failures, 1);
}

#[apply(simulated_test!)]
async fn two_feeds_share_a_journal_and_no_event() {
    let cluster = ticking();
    let process = owner(&cluster).await;
    let other = BasinName::try_from("other-basin").unwrap();
    let config = process
        .service
        .basins()
        .basin_config(&basin())
        .await
        .unwrap();
    process
        .service
        .basins()
        .ensure_basin(&other, config)
        .await
        .unwrap();
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&ContainerName::Basin(other.clone()), &weekly_feed())
        .await
        .unwrap();
    let reader = cluster.process();
    let in_other = |stream| StreamRef::new(other.clone(), name(stream));
    for events in 2..6 {
        process
            .service
            .records()
            .append(&in_other("b"), batch(vec![record(b"x")]))
            .await
            .unwrap();
        assert_eq!(collect(&reader).await, 4);
        sleep(QUIET).await;
        assert_eq!(
            reader
                .service
                .records()
                .check_tail(&in_other("$all"))
                .await
                .unwrap()
                .seq_num,
            events
        );
        sleep(MOMENT).await;
    }
}

#[apply(simulated_test!)]
async fn events_whose_append_was_not_confirmed_are_collected_again() {
    let process = writer(&ticking()).await;
    let key = manifest_key(&process, "$all").await;
    process
        .faults
        .inject(Operation::Replace, &key, ALWAYS, Fault::Unavailable);
    during(&process, process.tail("$all"), sleep(10 * SECOND))
        .await
        .unwrap_err();
    assert_eq!(events(&process).await, ["created a 0", "record a 0"]);
}

#[apply(simulated_test!)]
async fn cleaning_up_keeps_a_change_after_the_cutoff() {
    for last in ["record a 1", "deleted a 1"] {
        let cluster = ticking();
        let process = writer(&cluster).await;
        let slow = cluster.process();
        slow.faults
            .inject(Operation::List, MARKERS, ALWAYS, Fault::Delay(QUIET));
        during(&slow, collect(&slow), async {
            if last == "record a 1" {
                append(&process, "a").await;
            } else {
                delete(&process, "a").await;
            }
            sleep(QUIET).await;
        })
        .await;
        assert_eq!(events(&process).await[2..], [last]);
    }
}

#[apply(simulated_test!)]
async fn a_journal_that_has_ended_keeps_a_change_after_the_cutoff() {
    let cluster = ticking();
    let process = owner(&cluster).await;
    let slow = cluster.process();
    slow.faults
        .inject(Operation::List, MARKERS, ALWAYS, Fault::Delay(SECOND));
    during(&slow, collect(&slow), async {
        append(&process, "a").await;
        process.service.close_journal().await;
        sleep(SECOND).await;
    })
    .await;
    assert_eq!(events(&slow).await[4..], ["record a 3"]);
}

#[apply(simulated_test!)]
async fn changes_are_collected_after_the_sweeper_has_removed_their_journal() {
    for is_warm in [false, true] {
        let mut cluster = Cluster::timed();
        let reader = with_feed(&cluster, &weekly_feed()).await;
        cluster.options.journal = Some(eager());
        let dead = with_journal(&cluster, &["a".to_owned()]).await;
        cluster.options.journal = None;
        cluster.clock.advance_ms(3_000);
        assert_eq!(collect(&reader).await, 4);
        sleep(MOMENT).await;
        for _ in 0..2 {
            append(&dead, "a").await;
        }
        drop(dead);
        let sweeper = cluster.process();
        let key = manifest_key(&cluster.process(), "$all").await;
        sweeper
            .faults
            .inject(Operation::Get, &key, ALWAYS, Fault::Unavailable);
        for _ in 0..2 {
            cluster.clock.advance_ms(2 * DAY_MS);
            assert!(sweeper.sweep().await.unwrap().failures > 0);
        }
        assert!(sweeper.faults.count(Operation::Delete, "journal/") > 0);
        let reader = if is_warm { reader } else { cluster.process() };
        assert_eq!(events(&reader).await[4..], ["record a 3", "record a 4"]);
    }
}

#[apply(simulated_test!)]
async fn a_position_that_is_not_saved_in_time_stays_with_its_incarnation() {
    for later in [
        &[][..],
        &["deleted a 1"],
        &["deleted a 1", "created a 0", "record a 0"],
    ] {
        let cluster = ticking();
        let process = writer(&cluster).await;
        let slow = cluster.process();
        sleep(QUIET).await;
        let fault = if later.is_empty() {
            Fault::Unavailable
        } else {
            Fault::Held
        };
        slow.faults.inject(
            Operation::Replace,
            &manifest_key(&process, "a").await,
            ALWAYS,
            fault,
        );
        during(&slow, collect(&slow), async {
            if later.is_empty() {
                sleep(10 * SECOND).await;
            } else {
                delete(&process, "a").await;
            }
            if later.len() > 1 {
                append(&process, "a").await;
            }
        })
        .await;
        sleep(SECOND).await;
        assert_eq!(events(&slow).await[2..], *later);
    }
}

#[apply(simulated_test!)]
async fn a_late_commit_is_collected_or_prevented() {
    for (stream, late_secs, expected) in
        [("a", 30, 3), ("a", 100, 2), ("new", 30, 4), ("new", 100, 2)]
    {
        let cluster = Cluster::timed();
        let process = writer(&cluster).await;
        let reader = cluster.process();
        sweep_after(&cluster, 1).await;
        process.tail("a").await.unwrap();
        for operation in [Operation::Create, Operation::Replace] {
            process.faults.inject(
                operation,
                "manifest/",
                ALWAYS,
                Fault::ApplyLate(late_secs * SECOND),
            );
        }
        process.append(stream, &["late"]).await.unwrap_err();
        for _ in 0..6 {
            collect(&reader).await;
            sleep(20 * SECOND).await;
            cluster.clock.advance_ms(20_000);
        }
        assert_eq!(
            collect(&reader).await,
            expected,
            "{stream} after {late_secs} s"
        );
        assert!(reader.service_list(MARKERS).await.is_empty());
        assert_eq!(
            reader.bodies(stream).await.contains(&"late".to_owned()),
            expected > 2
        );
    }
}

#[apply(simulated_test!)]
async fn a_slow_sweep_does_not_restore_an_old_checkpoint() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &for_a_day()).await;
    let slow = cluster.process();
    append(&process, "a").await;
    slow.faults.hold(Operation::Get, "feeds/");
    let meanwhile = async {
        append(&process, "a").await;
        collect(&process).await;
        sweep_after(&cluster, 40).await;
    };
    during(&slow, slow.sweep(), meanwhile).await.unwrap();
    assert_eq!(collect(&cluster.process()).await, 3);
}

#[apply(simulated_test!)]
async fn the_checkpoint_has_the_unsaved_positions_of_expired_events() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &for_a_day()).await;
    let sweeper = cluster.process();
    append(&process, "a").await;
    collect(&process).await;
    sleep(MOMENT).await;
    cluster.clock.advance_ms(40 * DAY_MS);
    sweeper.faults.inject(
        Operation::Replace,
        &manifest_key(&process, "a").await,
        ALWAYS,
        Fault::Unavailable,
    );
    assert_eq!(sweeper.sweep().await.unwrap().streams_visited, 1);
    assert_eq!(collect(&cluster.process()).await, 2);
}

#[apply(simulated_test!)]
async fn records_that_were_trimmed_before_any_collection_are_events() {
    let process = writer(&ticking()).await;
    process
        .append_input("a", batch(vec![command("trim", &2u64.to_be_bytes())]))
        .await
        .unwrap();
    sleep(60 * SECOND).await;
    assert!(process.bodies("a").await.is_empty());
    assert_eq!(
        events(&process).await,
        ["created a 0", "record a 0", "trim a 1"]
    );
}

#[apply(simulated_test!)]
async fn a_history_of_more_streams_than_one_step_takes_is_in_the_order_of_arrival() {
    let mut cluster = ticking();
    cluster.options.manifest_limits = SMALL;
    let process = cluster.process_with_basin().await;
    let streams = ["e", "a", "d", "g", "b", "f", "c"];
    for stream in streams {
        append(&process, stream).await;
        sleep(MOMENT).await;
    }
    with_feed(
        &cluster,
        &FeedConfig {
            history: Some(true),
            ..weekly_feed()
        },
    )
    .await;
    let expected =
        streams.map(|stream| [format!("created {stream} 0"), format!("record {stream} 0")]);
    assert_eq!(events(&process).await, expected.concat());
}

#[apply(simulated_test!)]
async fn a_sweep_that_cannot_collect_keeps_expired_and_deleted_records() {
    let cluster = Cluster::timed();
    let process = writer(&cluster).await;
    let sweeper = cluster.process();
    process.append("b", &[&"x".repeat(100_000)]).await.unwrap();
    delete(&process, "b").await;
    cluster.clock.advance_ms(12 * DAY_MS);
    sweeper.faults.inject(
        Operation::Get,
        &manifest_key(&process, "$all").await,
        ALWAYS,
        Fault::Unavailable,
    );
    assert_eq!(sweeper.sweep().await.unwrap().streams_visited, 1);
    let mut events = events(&cluster.process()).await;
    events.sort();
    assert_eq!(
        events,
        [
            "created a 0",
            "created b 0",
            "deleted b 1",
            "record a 0",
            "record b 0"
        ]
    );
}

#[apply(simulated_test!)]
async fn expired_events_stay_until_a_checkpoint_has_their_positions() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &for_a_day()).await;
    let sweeper = cluster.process();
    process.append("a", &[&"x".repeat(100_000)]).await.unwrap();
    collect(&process).await;
    cluster.clock.advance_ms(400 * DAY_MS);
    sweeper
        .faults
        .inject(Operation::Create, "feeds/", ALWAYS, Fault::Unavailable);
    assert_eq!(sweeper.sweep().await.unwrap().streams_visited, 2);
    assert_eq!(collect(&cluster.process()).await, 2);
}

#[apply(simulated_test!)]
async fn a_reader_does_not_rely_on_a_collection_that_began_before_it() {
    let process = writer(&ticking()).await;
    process
        .faults
        .inject(Operation::List, MARKERS, 1, Fault::AnswerLate(SECOND));
    during(&process, collect(&process), async {
        append(&process, "b").await;
        assert_eq!(collect(&process).await, 4);
    })
    .await;
}

#[apply(simulated_test!)]
async fn a_reader_gets_the_events_whose_marker_another_process_has_just_removed() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    sleep(QUIET).await;
    slow.faults.hold(Operation::List, MARKERS);
    assert_eq!(during(&slow, collect(&slow), collect(&process)).await, 2);
}

#[apply(simulated_test!)]
async fn enabling_reaches_a_stream_in_a_journal_and_a_creation_that_is_under_way() {
    let cluster = ticking();
    let server = with_journal(&servers(&cluster), &["a".to_owned()]).await;
    let slow = cluster.process();
    slow.faults.hold(Operation::Create, "manifest/");
    during(
        &slow,
        append(&slow, "b"),
        with_feed(&cluster, &weekly_feed()),
    )
    .await;
    append(&server, "a").await;
    assert_eq!(
        events(&slow).await,
        ["created b 0", "record b 0", "record a 3"]
    );
}

#[apply(simulated_test!)]
async fn while_a_feed_is_being_enabled_new_streams_join_and_nothing_is_collected() {
    let cluster = ticking();
    let process = cluster.process_with_basin().await;
    let slow = cluster.process();
    append(&process, "a").await;
    slow.faults.hold(Operation::Replace, "manifest/");
    let meanwhile = async {
        append(&process, "b").await;
        process.tail("$all").await.unwrap_err();
    };
    let config = FeedConfig {
        history: Some(true),
        ..weekly_feed()
    };
    during(
        &slow,
        slow.service
            .feeds()
            .setup()
            .enable_feed(&container(), &config),
        meanwhile,
    )
    .await
    .unwrap();
    assert_eq!(
        events(&process).await,
        ["created a 0", "record a 0", "created b 0", "record b 0"]
    );
}

#[apply(simulated_test!)]
async fn a_slow_enabling_does_not_take_a_stream_from_a_later_feed() {
    let cluster = ticking();
    let config = weekly_feed();
    let process = cluster.process_with_basin().await;
    let slow = cluster.process();
    append(&process, "a").await;
    slow.faults.hold(Operation::Replace, "manifest/");
    let meanwhile = async {
        assert!(
            process
                .service
                .feeds()
                .setup()
                .remove_feed(&container())
                .await
                .unwrap()
        );
        with_feed(&cluster, &config).await;
    };
    during(
        &slow,
        slow.service
            .feeds()
            .setup()
            .enable_feed(&container(), &config),
        meanwhile,
    )
    .await
    .unwrap();
    append(&process, "a").await;
    assert_eq!(events(&process).await, ["record a 1"]);
}

#[apply(simulated_test!)]
async fn a_feed_that_is_being_removed_ends_before_it_misses_a_change() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let slow = cluster.process();
    collect(&process).await;
    slow.faults.hold(Operation::Replace, "manifest/");
    let meanwhile = async {
        append(&cluster.process(), "b").await;
        let found = process
            .service
            .details()
            .describe_stream(&basin(), &name("$all"))
            .await;
        assert_matches!(found, Err(Error::StreamNotFound(_)));
    };
    during(
        &slow,
        slow.service.feeds().setup().remove_feed(&container()),
        meanwhile,
    )
    .await
    .unwrap();
}

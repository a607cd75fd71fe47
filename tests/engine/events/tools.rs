//! Verification, repair, backup and restore of streams with an event index.

use std::assert_matches;

use leat::cli::repair::Repairer;
use leat::service::ServiceError as Error;
use leat::store::{Store, list_all};
use leat::types::config::RetentionPolicy;
use leat::{Condition, Declined, NewEvent, Query};

use crate::helpers::backups::{keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin, name, target};
use crate::helpers::objects::manifest;
use crate::helpers::repair::repair;

/// A body that needs a chunk of its own.
fn body(tag: &str) -> String {
    format!("<{tag}>{:1100}", "")
}

async fn append(
    process: &Process,
    tag: &str,
    condition: Option<Condition>,
) -> Result<u64, Declined> {
    process.clock.advance_ms(10);
    let events = vec![NewEvent::new("noted", body(tag)).with_tag(tag)];
    let appended = process
        .service
        .events()
        .append_events(&target("s"), events, condition)
        .await;
    appended.expect("answered").map(|appended| appended.first)
}

async fn build_index(process: &Process) {
    process.service.wait_until_idle().await;
    assert!(
        process
            .service
            .events()
            .build_index(&target("s"))
            .await
            .expect("built")
            .is_complete
    );
    process.service.wait_until_idle().await;
}

/// A store whose stream `s` has events with the tags `t0`, `t1` and so on, and their segments.
async fn with_events(count: u64) -> (Cluster, Process) {
    let cluster = small();
    let process = keeping(&cluster).await;
    for n in 0..count {
        assert_eq!(append(&process, &format!("t{n}"), None).await, Ok(n));
    }
    build_index(&process).await;
    (cluster, process)
}

async fn find(process: &Process, tag: &str) -> Vec<u64> {
    let mut reader = process
        .service
        .events()
        .open_reader(&target("s"), Query::tag(tag).into())
        .await
        .expect("open");
    let mut positions = Vec::new();
    loop {
        let page = reader.read_page(100).await.expect("read");
        positions.extend(page.events.iter().map(|event| event.position));
        if !page.has_more {
            return positions;
        }
    }
}

fn is_free(tag: &str) -> Option<Condition> {
    Some(Condition::no_match(Query::tag(tag)))
}

async fn keys(cluster: &Cluster, prefix: &str) -> Vec<String> {
    list_all(&*cluster.store, prefix.to_owned())
        .await
        .expect("listed")
        .into_iter()
        .map(|of| of.key)
        .collect()
}

async fn segments(cluster: &Cluster) -> Vec<String> {
    let segments: Vec<_> = keys(cluster, "index/")
        .await
        .into_iter()
        .filter(|key| key.contains("/events/"))
        .collect();
    assert!(!segments.is_empty());
    segments
}

async fn copy_keys(from: &Cluster, to: &Cluster, keys: Vec<String>) {
    for key in keys {
        let object = from.store.get(&key).await.expect("read").expect("there");
        to.store.put(&key, object.bytes).await.expect("written");
    }
}

#[apply(simulated_test!)]
async fn a_valid_segment_with_other_terms_is_found_and_repaired_without_loss() {
    // A copy of the store has the same index, and gets another event at position 1.
    let (cluster, process) = with_events(1).await;
    let other = small();
    copy_keys(&cluster, &other, keys(&cluster, "").await).await;
    other.clock.advance_ms(1_000);
    for (process, tag) in [(&process, "own"), (&other.process(), "other")] {
        assert_eq!(append(process, tag, None).await, Ok(1));
        build_index(process).await;
    }
    assert_eq!(repair(&cluster).await, "");
    copy_keys(&other, &cluster, segments(&other).await).await;

    let shown = repair(&cluster).await;
    assert!(
        shown.contains("does not agree with the records") && shown.contains("new event index"),
        "{shown}"
    );
    assert!(!shown.contains("LOST"), "{shown}");
    let process = cluster.process();
    build_index(&process).await;
    assert_eq!(find(&process, "own").await, [1]);
    assert_eq!(
        append(&process, "x", is_free("own")).await,
        Err(Declined::ConditionFailed { position: 1 })
    );
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn a_repair_finds_the_segments_of_events_that_an_earlier_copy_has_replaced() {
    let (cluster, process) = with_events(7).await;
    let earlier = small();
    copy_keys(&cluster, &earlier, keys(&cluster, "").await).await;
    assert_eq!(append(&process, "lost", None).await, Ok(7));
    build_index(&process).await;
    let mut reader = process
        .service
        .events()
        .open_reader(&target("s"), Query::all().into())
        .await
        .expect("open");
    let history = reader.read_page(1).await.expect("read").history;
    copy_keys(&earlier, &cluster, keys(&earlier, "").await).await;

    let shown = repair(&cluster).await;
    assert!(
        shown.contains("an earlier copy") && shown.contains("LOST:   records from 7 on"),
        "{shown}"
    );
    let process = cluster.process();
    assert_eq!(append(&process, "new", None).await, Ok(7));
    build_index(&process).await;
    assert_eq!(find(&cluster.process(), "new").await, [7]);
    let outdated = is_free("x").map(|condition| condition.after(7).in_history(history));
    assert_eq!(
        append(&process, "x", outdated).await,
        Err(Declined::OtherHistory)
    );
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn a_short_stream_that_has_lost_its_manifest_fails_until_its_repair() {
    let cluster = small();
    let saver = keeping(&cluster).await;
    let append = async |process: &Process| {
        process
            .service
            .events()
            .append_events(&target("s"), vec![NewEvent::new("noted", "")], None)
            .await
    };
    append(&saver).await.expect("answered").expect("stored");
    saver.save().await;
    let (copy, _) = saver.copy(None).await;
    for process in [&saver, &copy] {
        for manifest in process.service_list("manifest/").await {
            process.faults.delete(&manifest.key).await.expect("deleted");
        }
        let read = process
            .service
            .events()
            .open_reader(&target("s"), Query::all().into())
            .await;
        for failure in [read.map(drop), append(process).await.map(drop)] {
            assert_matches!(failure, Err(Error::Storage { .. }));
        }
    }
    assert!(repair(&cluster).await.contains("LOST:   its records"));
    assert_eq!(
        append(&cluster.process())
            .await
            .expect("answered")
            .expect("stored")
            .first,
        0
    );
}

#[apply(simulated_test!)]
async fn a_restored_stream_still_knows_that_nobody_has_chosen_its_retention() {
    let process = small().process_with_basin().await;
    process.append("s", &["plain"]).await.expect("appended");
    process.save().await;
    let (copy, _) = process.copy(None).await;
    assert_eq!(append(&copy, "first", None).await, Ok(1));
    let config = copy
        .service
        .streams()
        .stream_config(&basin(), &name("s"))
        .await
        .expect("found");
    assert_eq!(config.retention_policy, RetentionPolicy::Infinite);
}

#[apply(simulated_test!)]
async fn a_search_without_segments_skips_no_part_of_a_long_scan() {
    let cluster = Cluster::new();
    let process = keeping(&cluster).await;
    for first in (0..16_384).step_by(512) {
        let events = (first..first + 512)
            .map(|n| NewEvent::new("noted", "").with_tag(format!("t{}", n % 2_000)));
        let appended = process
            .service
            .events()
            .append_events(&target("s"), events.collect(), None)
            .await;
        appended.expect("answered").expect("stored");
    }
    build_index(&process).await;
    for key in segments(&cluster).await {
        cluster.store.delete(&key).await.expect("deleted");
    }
    let expected: Vec<_> = (1_500..16_384).step_by(2_000).collect();
    assert_eq!(find(&cluster.process(), "t1500").await, expected);
}

#[apply(simulated_test!)]
async fn damaged_segments_need_no_repair() {
    let (cluster, _) = with_events(10).await;
    for key in segments(&cluster).await {
        cluster
            .store
            .put(&key, "something else".into())
            .await
            .expect("written");
    }
    let repairer = Repairer::new(
        cluster.store.clone(),
        cluster.clock.clone(),
        cluster.options.clone(),
    );
    assert!(repairer.plan(None, None).await.expect("planned").is_empty());
    assert_eq!(find(&cluster.process(), "t3").await, [3]);
}

#[apply(simulated_test!)]
async fn the_placeholder_of_a_lost_chunk_matches_every_query_despite_earlier_segments() {
    let (cluster, earlier) = with_events(10).await;
    assert_eq!(find(&earlier, "t7").await, [7]);
    for key in keys(&cluster, "data/").await {
        let bytes = cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("there")
            .bytes;
        if String::from_utf8_lossy(&bytes).contains(&body("t3")) {
            cluster.store.delete(&key).await.expect("deleted");
        }
    }
    let shown = repair(&cluster).await;
    assert!(
        shown.contains("LOST:   record 3:") && !shown.contains("segment"),
        "{shown}"
    );
    for process in [earlier, cluster.process()] {
        assert_eq!(find(&process, "t7").await, [3, 7]);
        build_index(&process).await;
        assert_eq!(find(&process, "unused").await, [3]);
        let refused = append(&process, "x", is_free("unused")).await;
        assert_eq!(refused, Err(Declined::ConditionFailed { position: 3 }));
    }
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn a_lost_index_page_is_rebuilt_beside_segments() {
    let mut exact_repairs = 0;
    for number in 0.. {
        let (cluster, _) = with_events(10).await;
        let stream = manifest(&cluster).await;
        let Some(page) = stream.levels.iter().skip(1).flatten().nth(number) else {
            break;
        };
        let page = page.key(&stream.hash, stream.header.incarnation);
        cluster.store.delete(&page).await.expect("deleted");
        let shown = repair(&cluster).await;
        assert!(shown.contains("keep 10 of 10 records"), "{shown}");
        assert_eq!(find(&cluster.process(), "t1").await, [1]);
        exact_repairs += usize::from(!shown.contains("LOST"));
    }
    // Positions count as a guess unless an unused page has them, too.
    assert!(exact_repairs > 0);
}

#[apply(simulated_test!)]
async fn a_backup_has_no_segments_and_its_restore_has_queries_and_conditions() {
    let (cluster, _) = with_events(10).await;
    let before = segments(&cluster).await;
    let saver = cluster.process();
    saver.save().await;
    assert!(
        !saver
            .faults
            .log()
            .iter()
            .any(|(_, key)| before.contains(key)),
        "no segment is read or copied"
    );

    let (copy, _) = saver.copy(None).await;
    assert_eq!(find(&copy, "t3").await, [3]);
    assert_eq!(
        append(&copy, "t3", is_free("t3")).await,
        Err(Declined::ConditionFailed { position: 3 })
    );
    assert_eq!(
        append(
            &copy,
            "t3",
            is_free("t3").map(|condition| condition.after(9))
        )
        .await,
        Ok(10)
    );
    build_index(&copy).await;
    assert_eq!(find(&copy, "t3").await, [3, 10]);
    assert!(
        copy.service_list("index/")
            .await
            .iter()
            .all(|listed| !before.contains(&listed.key))
    );
}

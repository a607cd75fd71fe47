//! Usage for metrics: several processes, kills, interrupted sweeps, and what it costs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use leat::engine;
use leat::service::durable::{Append, Creation, DurableRef, MissingBucket};
use leat::service::usage::{History, Scope};
use leat::storage::cas::document::load;
use leat::storage::format::manifest::Manifest;
use leat::storage::format::usage::UsageStream;
use leat::storage::key;
use leat::store::{Counts, Operation};
use leat::sweeper;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};
use leat::types::durable::ContentType;
use leat::types::name::BucketName;
use leat::types::usage::{Counter, Interval};

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals;
use crate::helpers::objects::manifests;

const HOUR_MS: u64 = 60 * 60 * 1_000;

/// The last days until now.
fn lately(process: &Process) -> Range<u64> {
    let now_secs = process.clock.now_ms() / 1_000;
    now_secs - 10 * 24 * 3_600..now_secs + 1
}

async fn history(process: &Process, interval: Interval) -> History {
    let scope = Scope::Container(basin().to_string());
    process
        .service
        .metering()
        .query()
        .usage(scope, lately(process), interval)
        .await
        .expect("readable")
}

/// Amount of a counter, by the start of the interval.
fn amounts(history: &History, counter: Counter) -> Vec<(u64, i64)> {
    let amounts = history.amounts().iter();
    amounts
        .filter_map(|(start, of)| Some((*start, *of.get(&counter)?)))
        .collect()
}

fn sum(history: &History, counter: Counter) -> i64 {
    amounts(history, counter)
        .iter()
        .map(|(_, amount)| amount)
        .sum()
}

async fn appends(process: &Process) -> i64 {
    sum(
        &history(process, Interval::Minute).await,
        Counter::StandardAppends,
    )
}

async fn append(process: &Process, times: usize) {
    for _ in 0..times {
        process.append("s", &["x"]).await.expect("appended");
    }
}

fn small() -> Cluster {
    Cluster {
        options: engine::Options {
            manifest_limits: SMALL,
            ..engine::Options::default()
        },
        ..Cluster::timed()
    }
}

#[tokio::test(start_paused = true)]
async fn appends_to_a_journal_count_like_others() {
    let mut counted = Vec::new();
    for cluster in [Cluster::timed(), journals::cluster()] {
        let process = journals::with_journal(&cluster, &["s".to_owned()]).await;
        append(&process, 20).await;
        let history = history(&process, Interval::Minute).await;
        counted.push(
            [Counter::StoredBytes, Counter::StandardBytes].map(|counter| sum(&history, counter)),
        );
    }
    assert_eq!(counted, [[23 * 9; 2]; 2]);
}

#[tokio::test]
async fn a_killed_process_loses_only_what_it_has_not_written() {
    let cluster = Cluster::timed();
    let one = cluster.process_with_basin().await;
    let other = cluster.process();
    append(&one, 3).await;
    append(&other, 5).await;
    assert_eq!(
        (appends(&one).await, appends(&other).await),
        (3, 5),
        "a process knows its own usage at once"
    );
    one.service.metering().writer().write_usage().await;
    assert_eq!(appends(&other).await, 8);
    append(&one, 7).await;
    drop(one);
    other.service.metering().writer().write_usage().await;
    assert_eq!(appends(&cluster.process()).await, 8);
}

/// A process that has written the usage of one append, and has that of two more in memory.
async fn with_pending_usage(cluster: &Cluster) -> Process {
    let process = cluster.process_with_basin().await;
    append(&process, 1).await;
    process.service.metering().writer().write_usage().await;
    append(&process, 2).await;
    process
}

#[apply(simulated_test!)]
async fn a_query_beside_a_write_counts_everything_once() {
    let time = Duration::from_millis(100);
    for operation in [Operation::Get, Operation::Replace] {
        for fault in [Fault::Delay(time), Fault::AnswerLate(time)] {
            for query_after in [Duration::ZERO, time / 2] {
                let process = with_pending_usage(&Cluster::timed()).await;
                process.faults.inject(operation, "manifest/", 1, fault);
                let query = async {
                    tokio::time::sleep(query_after).await;
                    appends(&process).await
                };
                let write = async {
                    tokio::time::sleep(time / 4).await;
                    process.service.metering().writer().write_usage().await;
                };
                assert_eq!(tokio::join!(query, write).0, 3, "{operation:?} {fault:?}");
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_query_does_not_wait_for_the_end_of_a_slow_write() {
    let process = with_pending_usage(&Cluster::timed()).await;
    process.faults.hold(Operation::Replace, "manifest/");
    tokio::select! {
        biased;
        () = process.service.metering().writer().write_usage() => panic!("the write has ended first"),
        counted = appends(&process) => assert_eq!(counted, 1),
    }
}

#[apply(simulated_test!)]
async fn a_write_does_not_wait_for_a_slow_query() {
    let cluster = Cluster::timed();
    let process = with_pending_usage(&cluster).await;
    process.faults.hold(Operation::Get, "manifest/");
    tokio::select! {
        biased;
        _ = history(&process, Interval::Hour) => panic!("the query has ended first"),
        () = process.service.metering().writer().write_usage() => {}
        () = tokio::time::sleep(Duration::from_secs(1)) => panic!("the write waits"),
    }
    assert_eq!(appends(&cluster.process()).await, 3);
}

/// Usage by hour that several processes have written, and that nobody has summed up.
async fn busy_hours(cluster: &Cluster) -> Vec<(u64, i64)> {
    let one = cluster.process_with_basin().await;
    let other = cluster.process();
    let mut expected = Vec::new();
    for hour in 1..=3 {
        append(&one, hour).await;
        append(&other, 1).await;
        one.service.metering().writer().write_usage().await;
        other.service.metering().writer().write_usage().await;
        expected.push((
            Interval::Hour.start_of(cluster.clock.now_ms() / 1_000),
            hour as i64 + 1,
        ));
        cluster.clock.advance_ms(HOUR_MS);
    }
    append(&one, 9).await;
    one.service.metering().writer().write_usage().await;
    expected.push((Interval::Hour.start_of(cluster.clock.now_ms() / 1_000), 9));
    expected
}

#[apply(simulated_test!)]
async fn nothing_is_counted_twice_or_lost_wherever_a_sweep_is_interrupted() {
    for fault in [Fault::Hang, Fault::DropAfterApply] {
        let mut requests = 0;
        loop {
            let cluster = Cluster::timed();
            let expected = busy_hours(&cluster).await;
            let sweeper = cluster.process();
            sweeper.faults.die_after(requests, fault);
            let swept = tokio::time::timeout(Duration::from_millis(100), sweeper.sweep()).await;
            let is_complete =
                swept.is_ok_and(|report| report.is_ok_and(|report| report.failures == 0));
            for sweep in 0..3 {
                let reader = cluster.process();
                let by_hour = amounts(
                    &history(&reader, Interval::Hour).await,
                    Counter::StandardAppends,
                );
                assert_eq!(
                    by_hour, expected,
                    "after {requests} requests, {fault:?}, sweep {sweep}"
                );
                assert_eq!(
                    appends(&reader).await,
                    expected.iter().map(|(_, amount)| amount).sum::<i64>()
                );
                let (in_manifests, in_metrics) = sizes(&cluster).await;
                assert_eq!(in_metrics, Some(in_manifests));
                let report = cluster.process().sweep().await.expect("swept");
                assert_eq!(report.failures, 0);
            }
            let hours = load::<Manifest>(&*cluster.store, &UsageStream::Hours.identity()).await;
            let hours = hours.expect("readable").expect("written").doc;
            assert_eq!(
                hours.log.next_seq_num, 3,
                "one record for each hour that is over"
            );
            if is_complete {
                break;
            }
            requests += 1;
        }
        assert!(
            requests >= 8,
            "each of the three hours takes at least a request: {requests}"
        );
    }
}

#[tokio::test]
async fn several_sweepers_sum_up_each_hour_once() {
    let cluster = Cluster::timed();
    let expected = busy_hours(&cluster).await;
    let sweepers: Vec<_> = (0..4).map(|_| cluster.process()).collect();
    let sums = sweepers
        .iter()
        .map(|sweeper| sweeper.service.metering().sum_up());
    for outcome in futures::future::join_all(sums).await {
        outcome.expect("summed up, or left to another sweeper");
    }
    let by_hour = amounts(
        &history(&cluster.process(), Interval::Hour).await,
        Counter::StandardAppends,
    );
    assert_eq!(by_hour, expected);
}

#[tokio::test]
async fn hours_whose_sums_are_damaged_are_summed_up_again() {
    let cluster = small();
    let expected = busy_hours(&cluster).await;
    let process = cluster.process();
    process
        .service
        .metering()
        .sum_up()
        .await
        .expect("summed up");
    // With so many buckets, the last record is too large for the manifest.
    for bucket in 0..30 {
        let bucket = BucketName::try_from(format!("bucket-{bucket}").as_str()).expect("valid");
        process
            .service
            .durable()
            .buckets()
            .create_bucket(&bucket)
            .await
            .expect("created");
    }
    process.service.metering().writer().write_usage().await;
    cluster.clock.advance_ms(HOUR_MS);
    process
        .service
        .metering()
        .sum_up()
        .await
        .expect("summed up");
    let hours = load::<Manifest>(&*cluster.store, &UsageStream::Hours.identity())
        .await
        .expect("readable");
    let hours = hours.expect("written").doc;
    let newest = hours.levels.iter().flatten().last().expect("a chunk");
    assert_eq!(
        newest.end_seq(),
        hours.log.next_seq_num,
        "the last record is in a chunk"
    );
    let key = newest.key(&hours.hash, hours.header.incarnation);
    cluster
        .store
        .put(&key, "damaged".into())
        .await
        .expect("written");
    cluster
        .process()
        .service
        .metering()
        .sum_up()
        .await
        .expect("summed up");
    let by_hour = amounts(
        &history(&cluster.process(), Interval::Hour).await,
        Counter::StandardAppends,
    );
    assert_eq!(by_hour, expected);
}

#[tokio::test]
async fn the_requests_of_a_query_do_not_depend_on_the_number_of_streams() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for streams in [1, 300] {
        for stream in 0..streams {
            process
                .append(&format!("s{stream}"), &["x"])
                .await
                .expect("appended");
        }
        process.service.metering().writer().write_usage().await;
        cluster.clock.advance_ms(HOUR_MS);
        process
            .service
            .metering()
            .sum_up()
            .await
            .expect("summed up");
        let reader = cluster.process();
        let (in_manifests, in_metrics) = sizes(&cluster).await;
        assert_eq!(in_metrics, Some(in_manifests));
        history(&reader, Interval::Hour).await;
        assert_eq!(
            reader.meter.counts(),
            Counts {
                get: 2,
                ..Counts::default()
            },
            "{streams} streams"
        );
    }
}

/// Stored bytes by the manifests, and by the usage of a basin.
async fn sizes(cluster: &Cluster) -> (u64, Option<u64>) {
    let in_manifests = manifests(cluster)
        .await
        .iter()
        .map(Manifest::metered_bytes)
        .sum();
    let history = history(&cluster.process(), Interval::Hour).await;
    (in_manifests, history.sizes().last().map(|(_, bytes)| bytes))
}

#[tokio::test]
async fn the_size_of_a_basin_follows_appends_removals_and_deletions() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    for round in 0..6 {
        for stream in ["a", "b", &format!("c{round}")] {
            for _ in 0..40 {
                process
                    .append(stream, &["a record of some length", "x"])
                    .await
                    .expect("appended");
            }
        }
        if round > 0 {
            let gone = name(&format!("c{}", round - 1));
            process
                .service
                .streams()
                .delete_stream(&basin(), &gone)
                .await
                .expect("deleted");
        }
        // Records expire after 7 days.
        cluster.clock.advance_ms(50 * HOUR_MS);
        process.sweep().await.expect("swept");
        process.service.metering().writer().write_usage().await;
        let (in_manifests, in_metrics) = sizes(&cluster).await;
        assert!(in_manifests > 0);
        assert_eq!(in_metrics, Some(in_manifests), "in round {round}");
    }
}

#[tokio::test]
async fn a_basin_of_unknown_size_is_counted_by_the_sweeper() {
    let cluster = small();
    // It was created by a process that did not write its usage, like those of earlier versions.
    let old = cluster.process_with_basin().await;
    for stream in 0..30 {
        old.append(&format!("s{stream}"), &["a record of some length"])
            .await
            .expect("appended");
    }
    drop(old);
    cluster.clock.advance_ms(HOUR_MS);
    let process = cluster.process();
    process.append("s1", &["more"]).await.expect("appended");
    process.service.metering().writer().write_usage().await;
    assert_eq!(
        sizes(&cluster).await.1,
        None,
        "a part of the size would be wrong"
    );
    cluster.clock.advance_ms(HOUR_MS);
    process.sweep().await.expect("swept");
    let (in_manifests, in_metrics) = sizes(&cluster).await;
    assert_eq!(in_metrics, Some(in_manifests));
    process.append("s2", &["and more"]).await.expect("appended");
    process.service.metering().writer().write_usage().await;
    let (in_manifests, in_metrics) = sizes(&cluster).await;
    assert_eq!(in_metrics, Some(in_manifests));
}

#[tokio::test]
async fn the_size_of_a_basin_is_corrected_after_a_month() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    let kept = StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..StreamConfigLayer::default()
    };
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), kept, None)
        .await
        .expect("created");
    process.service.metering().writer().write_usage().await;
    // A process is killed before it writes its usage.
    append(&cluster.process(), 50).await;
    let hour = async || {
        append(&process, 1).await;
        process.service.metering().writer().write_usage().await;
        cluster.clock.advance_ms(HOUR_MS);
        process
            .service
            .metering()
            .sum_up()
            .await
            .expect("summed up");
        sizes(&cluster).await
    };
    let (in_manifests, in_metrics) = hour().await;
    assert!(in_metrics < Some(in_manifests));
    cluster.clock.advance_ms(30 * 24 * HOUR_MS);
    let (in_manifests, in_metrics) = hour().await;
    assert_eq!(in_metrics, Some(in_manifests));
}

#[tokio::test]
async fn buckets_of_durable_streams_count_like_basins() {
    let cluster = Cluster::timed();
    let process = cluster.process();
    let bucket = BucketName::try_from("chats").expect("valid");
    let stream = DurableRef {
        bucket,
        name: name("room"),
        missing_bucket: MissingBucket::Create,
    };
    let content_type = Some(ContentType::new("text/plain").expect("valid"));
    let creation = Creation {
        content_type: content_type.clone(),
        ..Creation::default()
    };
    process
        .service
        .durable()
        .creator()
        .create_durable(&stream, &creation)
        .await
        .expect("created");
    for _ in 0..3 {
        let append = Append {
            content_type: content_type.clone(),
            body: "hello".into(),
            ..Append::default()
        };
        process
            .service
            .durable()
            .append(&stream, append)
            .await
            .expect("appended");
    }
    process.service.metering().writer().write_usage().await;
    let reader = cluster.process();
    let scope = Scope::Container("chats".to_owned());
    let history = reader
        .service
        .metering()
        .query()
        .usage(scope, lately(&reader), Interval::Hour)
        .await
        .expect("readable");
    assert_eq!(sum(&history, Counter::StandardAppends), 3);
    assert_eq!(sum(&history, Counter::StandardBytes), 3 * (8 + 5));
    assert_eq!(history.sizes().last().map(|(_, bytes)| bytes), Some(39));
    assert_eq!(history.active().into_iter().collect::<Vec<_>>(), ["chats"]);
}

#[tokio::test]
async fn usage_takes_one_request_a_minute_and_none_without_clients() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    append(&process, 1).await;
    process.service.metering().writer().write_usage().await;
    let before = process.meter.counts();
    append(&process, 5).await;
    process.service.metering().writer().write_usage().await;
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            replace: 6,
            ..Counts::default()
        }
    );
    cluster
        .store
        .put(key::STORE, "a store".into())
        .await
        .expect("written");
    let before = process.meter.counts();
    process
        .service
        .readiness()
        .check_store()
        .await
        .expect("reachable");
    process.service.metering().writer().write_usage().await;
    let since = process.meter.counts() - before;
    assert_eq!(
        (since.replace, since.create),
        (0, 0),
        "a health check is no usage"
    );
}

/// What `infra/COSTS.md` says about a server with clients all day.
#[tokio::test]
async fn the_metrics_of_a_busy_server_cost_less_than_a_quarter_of_a_dollar_a_month() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    append(&process, 1).await;
    let before = process.meter.counts();
    for minute in 0..24 * 60 {
        append(&process, 1).await;
        process.service.metering().writer().write_usage().await;
        process.service.wait_until_idle().await;
        if minute % 10 == 0 {
            process
                .sweep_as(sweeper::Options::default())
                .await
                .expect("swept");
        }
        cluster.clock.advance_ms(60_000);
    }
    let day = process.meter.counts() - before;
    // Without metrics, there would be an append a minute, and sweeps that find nothing to do.
    let appends = 24 * 60;
    let sweeps = 24 * 6;
    let writes = day.writes() - day.delete + day.list - appends - 2 * sweeps;
    let reads = day.get + day.get_range - sweeps;
    let dollars_a_month = (writes as f64 * 5.0 + reads as f64 * 0.4) / 1e6 * 365.0 / 12.0;
    println!("{day:?}, ${dollars_a_month:.3} a month");
    assert!(
        (0.21..0.25).contains(&dollars_a_month),
        "{day:?}, ${dollars_a_month:.3} a month"
    );
}

/// Requests of the store, as metrics show them, are those that were sent.
#[tokio::test]
async fn every_request_of_a_basin_is_in_its_costs() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    append(&process, 1).await;
    // The requests of a query are part of its result.
    let counted = async || {
        let history = process
            .service
            .metering()
            .query()
            .usage(Scope::Store, lately(&process), Interval::Hour)
            .await;
        let history = history.expect("readable");
        (
            sum(&history, Counter::StoreWrites),
            sum(&history, Counter::StoreReads),
            process.meter.counts(),
        )
    };
    let (writes, reads, sent) = counted().await;
    append(&process, 100).await;
    process.read_all("s", 0).await.expect("readable");
    process.sweep().await.expect("swept");
    process.service.wait_until_idle().await;
    let now = counted().await;
    let since = now.2 - sent;
    assert_eq!(
        now.0 - writes,
        (since.writes() - since.delete + since.list) as i64
    );
    assert_eq!(now.1 - reads, (since.get + since.get_range) as i64);
    let of_basin = history(&process, Interval::Hour).await;
    assert!(sum(&of_basin, Counter::StoreWrites) > 100);
}

/// Ninety days of a busy store.
#[tokio::test]
async fn a_query_of_many_days_takes_few_requests() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    let mut expected = BTreeMap::new();
    for hour in 0..9 * 24 {
        append(&process, 1 + hour % 3).await;
        process.service.metering().writer().write_usage().await;
        let day = Interval::Day.start_of(cluster.clock.now_ms() / 1_000);
        *expected.entry(day).or_insert(0) += 1 + hour as i64 % 3;
        cluster.clock.advance_ms(HOUR_MS);
        process
            .service
            .metering()
            .sum_up()
            .await
            .expect("summed up");
    }
    let reader = cluster.process();
    let by_day = amounts(
        &history(&reader, Interval::Day).await,
        Counter::StandardAppends,
    );
    assert_eq!(by_day, expected.into_iter().collect::<Vec<_>>());
    assert!(
        reader.meter.counts().total() < 10,
        "{:?}",
        reader.meter.counts()
    );
}

#[tokio::test]
async fn the_size_of_a_basin_is_known_if_usage_was_written_before_its_first_use() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    process.service.metering().writer().write_usage().await;
    append(&process, 2).await;
    let history = history(&process, Interval::Hour).await;
    let sizes: Vec<_> = history.sizes().map(|(_, bytes)| bytes).collect();
    assert_eq!(sizes, [2 * 9]);
}

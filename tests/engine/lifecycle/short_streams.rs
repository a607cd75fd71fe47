//! The whole life of a short stream: the round trips of its creation, its end, and its price.

use std::assert_matches;
use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::service::durable::Creation;
use leat::store::Operation;
use leat::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer};
use leat::types::durable::Lifetime;
use leat::types::record::AppendInput;
use leat::types::time::monotonic;

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, basin, from_seq, name, record, target};
use crate::helpers::durable_streams::{at, is_gone, new, post};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::objects::assert_tidy;

const MINUTE_MS: u64 = 60_000;
const HOUR: RetentionPolicy = RetentionPolicy::Age(3_600);

/// A process, after it has configured the basin to create streams, and to delete those that are empty for five minutes.
async fn process(cluster: &Cluster, retention: RetentionPolicy) -> Process {
    let config = BasinConfig {
        create_stream_on_append: true,
        create_stream_on_read: true,
        default_stream_config: StreamConfigLayer {
            retention_policy: Some(retention),
            delete_on_empty_min_age_secs: Some(300),
            ..StreamConfigLayer::default()
        },
        ..BasinConfig::default()
    };
    let process = cluster.process();
    process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .expect("configured");
    process
}

/// How a stream begins.
#[derive(Clone, Copy, Debug)]
enum Kind {
    ByAppend,
    Empty,
    Durable,
}

/// Creates a stream with one record.
async fn create(process: &Process, kind: Kind, stream: &str) {
    let body = "x".repeat(60);
    if matches!(kind, Kind::Durable) {
        let creation = Creation {
            lifetime: Some(Lifetime::IdleSecs(3_600)),
            ..new(&body)
        };
        process.create(stream, &creation).await.expect("created");
        return;
    }
    if matches!(kind, Kind::Empty) {
        let config = StreamConfigLayer::default();
        process
            .service
            .streams()
            .create_stream(&basin(), &name(stream), config, None)
            .await
            .expect("created");
    }
    process.append(stream, &[&body]).await.expect("appended");
}

#[apply(simulated_test!)]
async fn a_creation_takes_five_round_trips() {
    for (kind, round_trips) in [
        (Kind::ByAppend, 5),
        (Kind::Durable, 5),
        (Kind::Empty, 5 + 1),
    ] {
        let process = process(&Cluster::timed(), HOUR).await;
        for stream in ["first", "second"] {
            create(&process, kind, stream).await;
        }
        let latency = Duration::from_millis(10);
        for operation in [
            Operation::Get,
            Operation::Put,
            Operation::Create,
            Operation::Replace,
        ] {
            process
                .faults
                .inject(operation, "", 9, Fault::Delay(latency));
        }
        let sent = monotonic();
        create(&process, kind, "s").await;
        assert_eq!(monotonic() - sent, round_trips * latency, "{kind:?}");
    }
}

#[apply(simulated_test!)]
async fn a_creating_append_follows_the_current_configuration_of_its_basin() {
    let cluster = Cluster::timed();
    let stale = process(&cluster, HOUR).await;
    create(&stale, Kind::ByAppend, "first").await;
    let other = process(&cluster, RetentionPolicy::Infinite).await;
    create(&stale, Kind::ByAppend, "s").await;
    let config = other
        .service
        .streams()
        .stream_config(&basin(), &name("s"))
        .await;
    assert_eq!(
        config.expect("found").retention_policy,
        RetentionPolicy::Infinite
    );

    other
        .service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("configured");
    let refused = stale.append("missing", &["a"]).await;
    assert_matches!(refused, Err(Error::StreamNotFound(_)));
    assert_eq!(stale.faults.count(Operation::Create, "catalog/"), 2);
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn only_a_stream_that_was_created_empty_is_visited_after_its_minimum_age() {
    let days = |days: u64| RetentionPolicy::Age(days * 86_400);
    for retention in [HOUR, days(7), days(30), RetentionPolicy::Infinite] {
        let cluster = Cluster::timed();
        let process = process(&cluster, retention).await;
        let large = "x".repeat(100_000);
        process.tail("only read").await.expect("created");
        let input = AppendInput::new(vec![record(large.as_bytes())], Some(7), None);
        process
            .append_input("rejected", input.expect("valid"))
            .await
            .expect_err("another position");
        create(&process, Kind::Empty, "written later").await;
        create(&process, Kind::ByAppend, "small").await;
        process.append("large", &[&large]).await.expect("created");

        cluster.clock.advance_ms(15 * MINUTE_MS);
        let report = process.sweep().await.expect("swept");
        assert_eq!(
            (report.streams_deleted, report.streams_visited),
            (2, 1),
            "{retention:?}"
        );
    }
}

#[apply(simulated_test!)]
async fn an_unused_durable_stream_lives_at_most_a_quarter_longer_than_its_ttl() {
    for (ttl_secs, lives_ms) in [(59, 59_000), (60, 75_000)] {
        let process = Cluster::timed().process();
        let creation = Creation {
            lifetime: Some(Lifetime::IdleSecs(ttl_secs)),
            ..new("a")
        };
        process.create("s", &creation).await.expect("created");
        process.clock.advance_ms(lives_ms - 1);
        assert!(
            process
                .service
                .durable()
                .durable_properties(&at("s"))
                .await
                .is_ok()
        );
        process.clock.advance_ms(1);
        assert!(is_gone(&process.text("s").await));
    }
}

/// Dollars for some streams that get their appends 1.1 s apart, are read once, and are removed by sweeps.
async fn dollars(kind: Kind, streams: usize, appends: usize) -> f64 {
    let cluster = Cluster::timed();
    let process = process(&cluster, HOUR).await;
    let streams: Vec<_> = (0..streams).map(|number| format!("s{number}")).collect();
    let body = "x".repeat(60);
    for step in 0..=appends {
        for stream in &streams {
            match kind {
                _ if step == 0 => create(&process, kind, stream).await,
                Kind::Durable if step == appends => {
                    process.text(stream).await.expect("read");
                }
                Kind::Durable => {
                    process
                        .post(stream, post(body.as_bytes()))
                        .await
                        .expect("appended");
                }
                _ if step == appends => {
                    process
                        .service
                        .read_once(&target(stream), from_seq(0))
                        .await
                        .expect("read");
                }
                _ => {
                    process.append(stream, &[&body]).await.expect("appended");
                }
            }
        }
        cluster.clock.advance_ms(1_100);
        tokio::time::sleep(Duration::from_millis(1_100)).await;
    }
    let mut dollars = STANDARD.dollars(process.meter.counts());
    for minutes in [10; 12].into_iter().chain([26 * 60; 2]) {
        cluster.clock.advance_ms(minutes * MINUTE_MS);
        let sweeper = cluster.process();
        sweeper.sweep_as(Default::default()).await.expect("swept");
        dollars += STANDARD.dollars(sweeper.meter.counts());
    }
    for prefix in ["due/", "catalog/", "data/"] {
        assert!(process.service_list(prefix).await.is_empty(), "{prefix}");
    }
    let tombstones = process.service_list("manifest/").await;
    assert_eq!(tombstones.len(), streams.len());
    assert!(
        tombstones.iter().all(|tombstone| tombstone.size < 1_750),
        "{tombstones:?}"
    );
    dollars
}

/// `infra/costs.py` has these prices.
#[apply(simulated_test!)]
async fn the_whole_life_of_a_stream_has_its_published_price() {
    let mut prices = Vec::new();
    for kind in [Kind::ByAppend, Kind::Empty, Kind::Durable] {
        for appends in [5, 200] {
            // The difference leaves out the fixed requests of processes and sweeps.
            let of_one = dollars(kind, 3, appends).await - dollars(kind, 2, appends).await;
            prices.push(format!("{:.1}", of_one * 1e6));
        }
    }
    assert_eq!(
        prices,
        ["53.2", "1028.2", "69.0", "1044.0", "53.2", "1028.2"]
    );
}

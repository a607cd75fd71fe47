//! Measurements of the sweeper and of forks on an S3 server: `just measure-store`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, stream};
use leat::service::durable::Precondition;
use leat::service::durable::{Append, Creation, DurableRef, ForkOf, MissingBucket, ReadFrom};
use leat::service::{Options, Service, s2::StreamRef};
use leat::storage::key;
use leat::store::{ListQuery, Metered, S3Options, Store, open};
use leat::sweeper::{self, Report, Sweeper};
use leat::types::config::{
    BasinConfig, Patch, RetentionPolicy, StorageClass, StreamConfigLayer, StreamConfigPatch,
};
use leat::types::name::{BasinName, BucketName, StreamName};
use leat::types::record::{AppendInput, BeyondTail, ReadLimits, ReadRequest, ReadStart, Record};
use leat::types::{durable::ContentType, time::Clock};

use crate::support::s3::S3;

const MIB: usize = 1024 * 1024;

struct Place {
    store: Arc<Metered>,
    service: Service,
    clock: Clock,
    basin: BasinName,
    _server: S3,
}

async fn place(prefix: &str) -> Place {
    let server = tokio::task::spawn_blocking(S3::start).await.unwrap();
    let options = S3Options::at(
        &format!("http://{}", server.address),
        "test",
        crate::support::s3::SECRET_KEY,
    );
    let url = server.store(prefix);
    let store = Arc::new(Metered::new(open(&url.parse().unwrap(), &options).unwrap()));
    let clock = Clock::system();
    let basin = BasinName::try_from("sweep-basin").unwrap();
    let service = Service::new(store.clone(), clock.clone(), Options::default());
    service
        .basins()
        .create_basin(&basin, BasinConfig::default(), None)
        .await
        .unwrap();
    Place {
        store,
        service,
        clock,
        basin,
        _server: server,
    }
}

impl Place {
    fn target(&self, stream: &str) -> StreamRef {
        let name = StreamName::try_from(stream).unwrap();
        StreamRef::new(self.basin.clone(), name)
    }

    async fn sweep(&self) -> Report {
        let options = sweeper::Options::default();
        let sweeper = Sweeper::new(self.service.clone(), options);
        let report = sweeper.sweep(None).await.unwrap();
        assert_eq!(report.failures, 0, "{report}");
        report
    }

    async fn count(&self, prefix: &str) -> usize {
        let query = ListQuery {
            prefix: prefix.to_owned(),
            start_after: None,
            limit: 100_000,
        };
        self.store.list(query).await.unwrap().len()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_a_sweep_of_many_streams_of_which_few_are_due() {
    const STREAMS: usize = 10_000;
    const DUE: usize = 100;
    let place = place("sweep-many").await;
    let create = |n: usize| {
        let service = place.service.clone();
        let basin = place.basin.clone();
        async move {
            let name = StreamName::try_from(format!("s{n}").as_str()).unwrap();
            let config = StreamConfigLayer {
                storage_class: Some(StorageClass::Standard),
                ..Default::default()
            };
            service
                .streams()
                .create_stream(&basin, &name, config, None)
                .await
                .unwrap();
            let input = AppendInput::new(
                vec![Record {
                    body: Bytes::from_static(b"a record"),
                    ..Record::default()
                }],
                None,
                None,
            );
            let target = StreamRef::new(basin, name);
            service
                .records()
                .append(&target, input.unwrap())
                .await
                .unwrap();
        }
    };
    stream::iter(0..STREAMS)
        .map(create)
        .buffer_unordered(32)
        .collect::<Vec<()>>()
        .await;
    // Changing the retention and deleting a stream make it due now.
    for n in 0..DUE {
        let name = StreamName::try_from(format!("s{n}").as_str()).unwrap();
        if n % 2 == 0 {
            let patch = StreamConfigPatch {
                retention_policy: Patch::Set(RetentionPolicy::Age(86_400)),
                ..StreamConfigPatch::default()
            };
            place
                .service
                .streams()
                .reconfigure_stream(&place.basin, &name, patch)
                .await
                .unwrap();
        } else {
            place
                .service
                .streams()
                .delete_stream(&place.basin, &name)
                .await
                .unwrap();
        }
    }
    let before = place.store.counts();
    let started = Instant::now();
    let report = place.sweep().await;
    let took = started.elapsed();
    let after = place.store.counts();
    assert_eq!(
        report.streams_visited + report.streams_purged,
        DUE as u64,
        "{report}"
    );
    let requests = after.total() - before.total();
    println!(
        "{STREAMS} streams, {DUE} due: {requests} requests ({:.1} a visit), {took:?}; {after:?} after {before:?}",
        requests as f64 / DUE as f64
    );
    let before = place.store.counts().total();
    assert_eq!(place.sweep().await.markers, 0);
    println!(
        "nothing due: {} requests",
        place.store.counts().total() - before
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_the_compaction_of_a_stream_of_small_chunks() {
    let place = place("sweep-compact").await;
    let name = StreamName::try_from("small").unwrap();
    let target = place.target("small");
    let config = StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Age(30 * 86_400)),
        ..StreamConfigLayer::default()
    };
    place
        .service
        .streams()
        .create_stream(&place.basin, &name, config, None)
        .await
        .unwrap();
    let body: Bytes = (0..63 * 1024u32)
        .map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    let total = 1024 * MIB;
    for _ in 0..total / body.len() {
        let record = Record {
            body: body.clone(),
            ..Record::default()
        };
        place
            .service
            .records()
            .append(&target, AppendInput::new(vec![record], None, None).unwrap())
            .await
            .unwrap();
    }
    let read = async |label: &str| {
        // A service without caches.
        let service = Service::new(place.store.clone(), place.clock.clone(), Options::default());
        let before = place.store.counts().total();
        let started = Instant::now();
        let request = ReadRequest {
            start: ReadStart::SeqNum(0),
            beyond_tail: BeyondTail::Refuse,
            limits: ReadLimits {
                bytes: Some(total as u64),
                ..ReadLimits::default()
            },
            wait_secs: None,
        };
        let mut session = service
            .records()
            .read_session(&target, request)
            .await
            .unwrap();
        let mut bytes = 0;
        while let Some(event) = session.next_event().await {
            if let leat::service::s2::ReadEvent::Batch(batch) = event.unwrap() {
                bytes += batch.records.iter().map(|r| r.body.len()).sum::<usize>();
            }
            if bytes >= total / body.len() * body.len() {
                break;
            }
        }
        let took = started.elapsed();
        let requests = place.store.counts().total() - before;
        println!(
            "{label}: {} objects, catch-up {:.0} MiB/s, {requests} requests for {} MiB",
            place.count("data/").await + place.count("index/").await,
            bytes as f64 / MIB as f64 / took.as_secs_f64(),
            bytes / MIB,
        );
    };
    read("before").await;
    // Changing the retention makes the stream due now.
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(29 * 86_400)),
        ..StreamConfigPatch::default()
    };
    place
        .service
        .streams()
        .reconfigure_stream(&place.basin, &name, patch)
        .await
        .unwrap();
    let before = place.store.counts();
    let started = Instant::now();
    let mut passes = 0;
    loop {
        let report = place.sweep().await;
        if report.markers == 0 {
            break;
        }
        passes += 1;
        println!(
            "pass {passes}: {} chunks merged, {} objects removed",
            report.chunks_merged, report.objects_removed
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    println!(
        "compaction: {passes} passes, {:?}, {:?} after {before:?}",
        started.elapsed(),
        place.store.counts()
    );
    read("after").await;
    assert!(place.count(&key::class(key::DataClass::Days32)).await < 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_a_fork_of_a_long_stream() {
    const APPENDS: usize = 128;
    let place = place("fork").await;
    let at = |name: &str| DurableRef {
        bucket: BucketName::try_from("bucket").unwrap(),
        name: StreamName::try_from(name).unwrap(),
        missing_bucket: MissingBucket::Create,
    };
    place
        .service
        .durable()
        .creator()
        .create_durable(&at("source"), &Creation::default())
        .await
        .unwrap();
    let body: Bytes = (0..4 * 1024 * 1024u32)
        .map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    for _ in 0..APPENDS {
        let content_type = Some(ContentType::octet_stream());
        place
            .service
            .durable()
            .append(
                &at("source"),
                Append {
                    content_type,
                    body: body.clone(),
                    ..Append::default()
                },
            )
            .await
            .unwrap();
    }
    // A service without caches.
    let service = Service::new(place.store.clone(), place.clock.clone(), Options::default());
    let before = place.store.counts();
    let started = Instant::now();
    let fork = ForkOf {
        source: at("source"),
        at: None,
        beyond: 0,
    };
    service
        .durable()
        .creator()
        .create_durable(
            &at("fork"),
            &Creation {
                fork: Some(fork),
                ..Creation::default()
            },
        )
        .await
        .unwrap();
    let took = started.elapsed();
    let asked = place.store.counts() - before;
    println!(
        "fork of {} MiB in {APPENDS} chunks: {took:?}, {} requests, {asked:?}",
        4 * APPENDS,
        asked.total()
    );
    let before = place.store.counts();
    let started = Instant::now();
    let mut reader = service
        .durable()
        .read(&at("fork"), ReadFrom::Start, Precondition::NONE)
        .await
        .unwrap();
    let mut bytes = 0;
    while !reader.is_at_tail() {
        bytes += reader
            .read_messages(u64::MAX)
            .await
            .unwrap()
            .iter()
            .map(|message| message.body.len())
            .sum::<usize>();
    }
    assert_eq!(bytes, APPENDS * body.len());
    let requests = (place.store.counts() - before).total();
    println!(
        "reading it through the process, without writing: {:?}, {requests} requests",
        started.elapsed()
    );
}

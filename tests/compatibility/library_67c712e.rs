//! A program written against the public items that release 67c712e has added. If it needs a change, so do the programs of users.
//!
//! It names all fields that a user can name on purpose, and uses no helper of the other tests.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use leat::api::{self, ApiOptions};
use leat::backup::{self, Backup, Copies, Expired, Mode, Restore, Selection};
use leat::backup::{Findings, Generations, Pruned, Restored, Saved, Summary, Verified};
use leat::inspect::Problem;
use leat::repair::{Plan, Repairer};
use leat::service::subscriptions::{Remaining, Webhooks};
use leat::service::{Options, Service, s2::StreamRef};
use leat::storage::startup::{self, OpenMode};
use leat::store::{self, Store, list_all};
use leat::types::name::{BasinName, ContainerName};
use leat::types::record::AppendInput;
use leat::types::secret::SigningKey;
use leat::types::time::{Clock, Deadline};
use leat::{AppendAck, Header, Incarnation, Record, SequencedRecord, StreamName, StreamPosition};
use leat::{Basin, Builder, Error, Leat, OpenError, Records, Stream};
use leat::{
    BasinConfig, Cipher, RetentionPolicy, StorageClass, StreamConfigLayer, TimestampingMode,
};
use leat::{
    Event, EventKind, Events, Feed, FeedConfig, FeedError, FeedEvent, FeedFilter, FeedInfo,
    FeedState,
};
use parking_lot::Mutex;
use tower::ServiceExt as _;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

async fn status(
    router: &axum::Router,
    method: &str,
    path: &str,
    json: &'static str,
) -> Result<u16> {
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("host", "localhost");
    let request = request
        .header("content-type", "application/json")
        .body(Body::from(json))?;
    Ok(router.clone().oneshot(request).await?.status().as_u16())
}

#[tokio::test]
async fn a_program_appends_reads_follows_and_serves() -> Result {
    let builder: Builder = Leat::builder("memory:")
        .express_store("memory:")
        .memory_mib(64)
        .without_sweeps();
    let leat: Leat = builder.open().await?;
    let _: OpenError = Leat::open("no store").await.unwrap_err();
    let basin: Basin = leat.basin("orders-eu")?;
    basin
        .ensure(BasinConfig {
            stream_cipher: Some(Cipher::Aegis256),
            ..BasinConfig::event_store()
        })
        .await?;
    let order: Stream = basin.stream("order-1")?.with_key(KEY)?;
    let config = StreamConfigLayer {
        storage_class: Some(StorageClass::Express),
        retention_policy: Some(RetentionPolicy::Infinite),
        timestamping_mode: Some(TimestampingMode::Arrival),
        ..StreamConfigLayer::default()
    };
    order.ensure(config).await?;

    let ack: AppendAck = order
        .append([Record::new("placed").with_header("type", "order")])
        .await?;
    let mut follower: Records = order.follow(ack.end.seq_num).await?;
    order
        .append_at(1, vec![Record::new(Bytes::from("paid"))])
        .await?;
    assert_eq!(follower.next().await?.ok_or("it follows")?.body, "paid");
    let again: leat::Result<AppendAck> = order.append_at(1, [Record::new("paid")]).await;
    assert!(matches!(&again, Err(Error::SeqNumMismatch { next: 2 })));
    assert!(again.is_err_and(|error| !error.is_protected() && !error.is_read_only()));
    assert!(
        order
            .clone()
            .with_fencing_token("other")?
            .append([Record::new("")])
            .await
            .is_err()
    );
    let records: Vec<SequencedRecord> = order.read(0).await?.collect().await?;
    assert_eq!(
        records[0].headers,
        [Header {
            name: "type".into(),
            value: "order".into()
        }]
    );
    let StreamPosition { seq_num, timestamp } = order.tail().await?;
    assert_eq!((seq_num, timestamp), (2, records[1].timestamp));

    assert_eq!(
        status(
            &leat.router("the-root-token-of-this-program")?,
            "GET",
            "/v1/basins",
            ""
        )
        .await?,
        401
    );
    assert_eq!(
        status(&leat.local_router(), "GET", "/v1/basins", "").await?,
        200
    );
    drop(follower);
    order.delete().await?;
    leat.wait_until_idle().await;
    tokio::spawn(async move { leat.close().await }).await?;
    Ok(())
}

#[tokio::test]
async fn a_program_reads_a_feed() -> Result {
    let basin = Leat::open("memory:").await?.basin("orders-eu")?;
    basin.ensure(BasinConfig::event_store()).await?;
    basin
        .stream("order-1")?
        .append([Record::new("placed")])
        .await?;
    let name = StreamName::try_from("changes")?;
    let wanted = FeedConfig {
        name,
        bodies: true,
        history: true,
        retention_policy: Some(RetentionPolicy::Infinite),
    };
    let feed: Feed = basin.enable_feed(&wanted).await?;
    let FeedInfo {
        config,
        state,
        incarnation,
        ..
    } = feed.info().clone();
    let _: Incarnation = incarnation;
    match state {
        FeedState::Active => assert_eq!(config, wanted),
        FeedState::Enabling | FeedState::Removing => panic!("it is enabled"),
    }

    let filter = FeedFilter {
        prefix: "order-".to_owned(),
        kinds: vec![EventKind::Record, "lost".parse()?],
    };
    let mut events: Events = feed.clone().with_filter(filter.clone()).read(0).await?;
    let Event {
        change,
        headers,
        body,
        ..
    } = match events.next().await {
        Ok(event) => event.ok_or("it has the history")?,
        Err(FeedError::Gap { resume_at }) => panic!("a gap before {resume_at}"),
        Err(FeedError::Read(error)) => return Err(error.into()),
        Err(other) => return Err(other.into()),
    };
    assert!(filter.matches(&change) && headers.is_empty() && body == "placed");
    let FeedEvent {
        kind,
        stream,
        incarnation: _,
        seq_num,
        next_seq_num,
        timestamp: _,
        ..
    } = &change;
    assert_eq!(
        (kind.as_str(), stream.as_str(), *seq_num, *next_seq_num),
        ("record", "order-1", 0, 1)
    );
    let stored = basin.stream("changes")?.read(1).await?.collect().await?;
    assert_eq!(FeedEvent::parse(&stored[0]), Some(change));
    assert_eq!(events.position(), feed.end().await?);

    let mut follower = basin
        .feed()
        .await?
        .ok_or("it has one")?
        .follow(events.position())
        .await?;
    basin.stream("order-1")?.delete().await?;
    assert_eq!(
        follower.next().await?.ok_or("it follows")?.change.kind,
        EventKind::Deleted
    );
    let _ = [
        EventKind::Created,
        EventKind::Reference,
        EventKind::Fence,
        EventKind::Trim,
        EventKind::Closed,
    ];
    assert!(basin.remove_feed().await?);
    Ok(())
}

/// A new store.
async fn open() -> Result<(Arc<dyn Store>, Service)> {
    let store: Arc<dyn Store> = store::memory();
    let store = startup::open(&*store, "own", OpenMode::Probe, &Clock::system())
        .await?
        .with_workarounds(store);
    Ok((
        store.clone(),
        Service::new(store, Clock::system(), Options::default()),
    ))
}

/// Creates a basin with a stream whose record needs a chunk.
async fn fill(service: &Service) -> Result<(ContainerName, StreamRef)> {
    let stream = StreamRef::new(
        BasinName::try_from("orders-eu")?,
        StreamName::try_from("order-1")?,
    );
    service
        .create_basin(&stream.basin, BasinConfig::event_store(), None)
        .await?;
    service
        .append(
            &stream,
            AppendInput::new(vec![Record::new(vec![7; 50_000])], None, None)?,
        )
        .await?;
    Ok(((&stream.basin).into(), stream))
}

/// A way of the user to reach receivers.
#[derive(Debug, Default)]
struct OwnWebhooks(Mutex<Vec<String>>);

#[async_trait::async_trait]
impl Webhooks for OwnWebhooks {
    async fn root_keys(&self) -> Vec<SigningKey> {
        vec![SigningKey::of_token(b"secret")]
    }

    async fn check(&self, _url: &str) -> std::result::Result<(), String> {
        Ok(())
    }

    async fn post(
        &self,
        url: &str,
        _signature: &str,
        _body: Bytes,
    ) -> std::result::Result<Bytes, String> {
        self.0.lock().push(url.to_owned());
        Ok(Bytes::new())
    }
}

#[tokio::test]
async fn a_program_delivers_subscriptions_in_its_own_way() -> Result {
    let service = open().await?.1;
    let webhooks = Arc::new(OwnWebhooks::default());
    service.set_webhooks(webhooks.clone());
    let (basin, _) = fill(&service).await?;
    let info: FeedInfo = service
        .enable_feed(
            &basin,
            &FeedConfig {
                history: true,
                ..FeedConfig::default()
            },
        )
        .await?;
    assert_eq!(
        service
            .with_feed_filter(FeedFilter::default())
            .feed(&basin)
            .await?,
        Some(info)
    );
    let router = api::router(service.clone(), ApiOptions::default());
    let settings = r#"{"url":"queue:orders","position":0}"#;
    assert_eq!(
        status(
            &router,
            "PUT",
            "/v1/basins/orders-eu/subscriptions/own",
            settings
        )
        .await?,
        201
    );

    let Remaining { due, needs_poll } = service
        .deliver(&basin, Deadline::after(Duration::from_secs(60)))
        .await?;
    let _: Option<Duration> = Remaining { due, needs_poll }.pause(Duration::from_secs(1));
    assert_eq!(*webhooks.0.lock(), ["queue:orders"]);
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let deliveries = tokio::spawn(service.clone().run_deliveries(stopped));
    stop.send(true)?;
    deliveries.await?;
    assert!(service.remove_feed(&basin).await?);
    Ok(())
}

#[tokio::test]
async fn a_program_backs_up_verifies_and_prunes() -> Result {
    let service = open().await?.1;
    let backup = Backup::new(store::memory()).with_pack_bytes(1 << 20);
    let (basin, _) = fill(&service).await?;
    backup.save(&service, Some(&basin), Copies::Changes).await?;
    let Saved {
        generation,
        written_bytes,
        ..
    } = backup.save(&service, None, Copies::Everything).await?;
    let Summary {
        started_at,
        finished_at,
        scope,
        streams,
        bytes,
        damage,
        ..
    } = generation;
    let Findings { count, first, .. } = damage;
    // As text, `.12Z` would come after `.125Z`.
    let parse =
        |at: &str| time::OffsetDateTime::parse(at, &time::format_description::well_known::Rfc3339);
    assert!(finished_at.as_deref().map(parse).transpose()? >= Some(parse(&started_at)?));
    assert!(!scope.is_empty() && written_bytes > 50_000);
    assert_eq!(
        (streams, bytes, count, first),
        (1, 50_008, 0, Vec::<String>::new())
    );

    let Generations {
        generations,
        problems,
        ..
    } = backup.list().await?;
    assert_eq!((generations.len(), problems.count), (2, 0));
    let Verified {
        generations,
        objects,
        bytes,
        problems,
        ..
    } = backup.verify().await?;
    assert!(generations == 2 && objects > 0 && bytes > 0 && problems.count == 0);
    let Pruned {
        generations,
        kept,
        objects,
        bytes,
        dry_run,
        ..
    } = backup.prune(0, Mode::DryRun).await?;
    assert_eq!(
        (generations, kept, objects, bytes, dry_run),
        (0, 2, 0, 0, true)
    );
    let refused: backup::Result<Restore> = backup
        .restore(&service, Selection::Container(basin), Some(0))
        .await;
    match refused {
        Err(backup::Error::Refused(why)) => assert!(!why.is_empty()),
        Err(backup::Error::Storage(error)) => return Err(error.into()),
        Err(backup::Error::Creation(error)) => return Err(error),
        _ => panic!("no generation is that old"),
    }
    Ok(())
}

#[tokio::test]
async fn a_program_repairs_a_stream_and_restores_it_elsewhere() -> Result {
    let (store, service) = open().await?;
    let backup = Backup::new(store::memory());
    let (basin, stream) = fill(&service).await?;
    backup.save(&service, None, Copies::Changes).await?;
    for chunk in list_all(&*store, "data/".to_owned()).await? {
        store.delete(&chunk.key).await?;
    }
    let repairer = Repairer::new(store, Clock::system(), leat::engine::Options::default());
    let plan: Plan = repairer.plan(Some(&basin), Some(&stream.name)).await?;
    assert!(plan.has_losses() && !plan.to_string().is_empty());
    assert_eq!(repairer.apply(&plan).await, Vec::<Problem>::new());
    assert!(repairer.plan(None, None).await?.is_empty());

    let target = open().await?.1;
    let whole: Restore = backup.restore(&target, Selection::Store, None).await?;
    assert!(!whole.run(Expired::Remove, Mode::DryRun).await?.is_empty());
    let one = backup
        .restore(&target, Selection::Stream(basin, stream.name.clone()), None)
        .await?;
    let report: Restored = one.run(Expired::Keep, Mode::Apply).await?;
    let Restored {
        generation,
        is_continued,
        containers,
        streams,
        bytes,
        tokens,
        feeds,
        ..
    } = &report;
    let Restored {
        subscriptions,
        changed_feeds,
        existing,
        expired,
        keeps_expired,
        problems,
        dry_run,
        ..
    } = &report;
    assert!(!generation.is_empty() && !is_continued && *keeps_expired && !dry_run);
    assert_eq!(
        [
            containers,
            streams,
            bytes,
            tokens,
            feeds,
            subscriptions,
            existing
        ],
        [&1, &1, &50_008, &0, &0, &0, &0]
    );
    assert_eq!([changed_feeds.count, expired.count, problems.count], [0; 3]);
    assert_eq!(target.check_tail(&stream).await?.seq_num, 1);
    Ok(())
}

/// Private fields decide these traits, so that they can get lost unnoticed.
const _: () = {
    const fn is_shared<T: Clone + Send + Sync + Unpin + std::fmt::Debug>() {}
    const fn is_sent<T: Send + Unpin>() {}
    is_shared::<(Leat, Builder, Basin, Stream, Feed, Event, FeedError, Backup)>();
    is_sent::<(
        Records,
        Events,
        OpenError,
        Restore,
        Repairer,
        Plan,
        backup::Error,
    )>();
};

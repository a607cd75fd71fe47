//! A program written against the public items of release 87075dc. If it needs a change, so do the programs of users.
//!
//! It names all fields of the options on purpose, and uses no helper of the other tests.

use std::{ops::Range, sync::Arc, time::Duration};

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use leat::api::{self, ApiOptions, Auth, BrowserAccess, Forwarder};
use leat::engine::{self, Engine, JournalOptions, ManifestVersion, Stream};
use leat::inspect::Inspector;
use leat::service::durable::{Append, Creation, DurableRef, MissingBucket, ReadFrom};
use leat::service::{self, Service, s2::StreamRef, usage::Prices};
use leat::storage::cas::document::load;
use leat::storage::format::{
    basin::BasinRecord, identity::Identity, manifest_limits::ManifestLimits,
};
use leat::storage::key::StreamKind;
use leat::storage::startup::{self, OpenMode, OpenedStore};
use leat::store::{self, ETag, Fetched, ListQuery, Listed, Object, S3Options, Store, StoreUrl};
use leat::sweeper::{self, Sweeper};
use leat::types::config::{BasinConfig, StorageClass, StreamConfigLayer};
use leat::types::durable::ContentType;
use leat::types::name::{BasinName, BucketName, StreamName};
use leat::types::record::{AppendInput, BeyondTail, ReadLimits, ReadRequest, ReadStart, Record};
use leat::types::{stream::Provision, time::Clock};
use tower::ServiceExt as _;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A backend of the user.
#[derive(Debug)]
struct OwnStore(Arc<dyn Store>);

#[async_trait::async_trait]
impl Store for OwnStore {
    async fn get(&self, key: &str) -> store::Result<Option<Object>> {
        let Some(Object {
            bytes,
            etag,
            last_modified_ms,
            response_date_ms,
        }) = self.0.get(key).await?
        else {
            return Ok(None);
        };
        Ok(Some(Object {
            bytes,
            etag,
            last_modified_ms,
            response_date_ms,
        }))
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> store::Result<Fetched> {
        Ok(match self.get(key).await? {
            None => Fetched::Absent,
            Some(object) if object.etag == *etag => Fetched::Unchanged,
            Some(object) => Fetched::Changed(object),
        })
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> store::Result<Option<Bytes>> {
        self.0.get_range(key, range).await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> store::Result<ETag> {
        self.0.put(key, bytes).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> store::Result<ETag> {
        self.0.create(key, bytes).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> store::Result<ETag> {
        self.0.replace(key, bytes, etag).await
    }

    async fn copy(&self, from: &str, to: &str) -> store::Result<bool> {
        self.0.copy(from, to).await
    }

    async fn delete(&self, key: &str) -> store::Result<()> {
        self.0.delete(key).await
    }

    async fn list(&self, query: ListQuery) -> store::Result<Vec<Listed>> {
        let ListQuery {
            prefix,
            start_after,
            limit,
        } = query;
        self.0
            .list(ListQuery {
                prefix,
                start_after,
                limit,
            })
            .await
    }
}

fn options() -> service::Options {
    let engine = engine::Options {
        flush_standard: Duration::from_millis(10),
        flush_express: Duration::from_millis(1),
        poll_standard: Duration::from_millis(100),
        poll_express: Duration::from_millis(20),
        poll_idle: Duration::from_secs(1),
        write_timeout: Duration::from_secs(60),
        memory: leat::memory::Budget::new(64 << 20),
        streams_bytes_max: 8 << 20,
        cache_bytes_max: 8 << 20,
        conflicts_before_inbox: 2,
        manifest_limits: ManifestLimits::default(),
        has_express_store: false,
        journal: None::<JournalOptions>,
    };
    service::Options {
        default_storage_class: StorageClass::Standard,
        accepts_express: false,
        usage_interval: Duration::from_secs(60),
        prices: Prices::S3_STANDARD,
        engine,
    }
}

async fn use_s2(service: &Service, basin: &BasinName, name: &StreamName) -> Result {
    let config = BasinConfig {
        default_stream_config: StreamConfigLayer::default(),
        stream_cipher: None,
        create_stream_on_append: false,
        create_stream_on_read: false,
    };
    match service.create_basin(basin, config, None).await?.1 {
        Provision::Created => {}
        Provision::Updated | Provision::Noop => panic!("the basin is new"),
    }
    let stream = StreamRef::new(basin.clone(), name.clone());
    assert!(matches!(
        service.check_tail(&stream).await,
        Err(service::Error::StreamNotFound(_))
    ));
    service
        .create_stream(basin, name, StreamConfigLayer::default(), None)
        .await?;
    let record = Record {
        timestamp: None,
        headers: Vec::new(),
        body: "paid".into(),
    };
    assert_eq!(
        service
            .append(&stream, AppendInput::new(vec![record], Some(0), None)?)
            .await?
            .end
            .seq_num,
        1
    );
    let request = ReadRequest {
        start: ReadStart::SeqNum(0),
        beyond_tail: BeyondTail::Refuse,
        limits: ReadLimits {
            count: Some(1),
            bytes: None,
            until: None,
        },
        wait_secs: None,
    };
    assert_eq!(
        service.read(&stream, request).await?.records[0].body,
        "paid"
    );
    Ok(())
}

async fn use_durable_streams(service: &Service, name: StreamName) -> Result {
    let stream = DurableRef {
        bucket: BucketName::try_from("chats")?,
        name,
        missing_bucket: MissingBucket::Create,
    };
    let content_type = Some(ContentType::new("text/plain")?);
    service
        .create_durable(
            &stream,
            &Creation {
                content_type: content_type.clone(),
                ..Creation::default()
            },
        )
        .await?;
    service
        .append_durable(
            &stream,
            Append {
                content_type,
                body: "hello".into(),
                ..Append::default()
            },
        )
        .await?;
    let mut reader = service.read_durable(&stream, ReadFrom::Start).await?;
    assert_eq!(reader.messages(1_024).await?[0].body, "hello");
    Ok(())
}

async fn use_router(service: Service) -> Result {
    leat::serve::install_crypto();
    let timeout = Duration::from_secs(60);
    let forwarder: reqwest::Result<_> =
        Forwarder::new("http://localhost".into(), "id".into(), &Auth::Open, timeout);
    let options = ApiOptions {
        metrics: None,
        draining: tokio::sync::watch::channel(false).1,
        clock: Clock::system(),
        body_idle_timeout: timeout,
        body_total_timeout: timeout,
        location: "here".to_owned(),
        auth: Auth::Open,
        token_age_max: timeout,
        browsers: BrowserAccess::default(),
        scheme: "http",
        long_poll: timeout,
        forwarder: Some(forwarder?),
    };
    let router: axum::Router = api::router(service, options);
    let response = router
        .oneshot(http::Request::get("/ds/chats/42").body(Body::empty())?)
        .await?;
    assert_eq!(to_bytes(response.into_body(), 1_024).await?, "hello");
    Ok(())
}

#[tokio::test]
async fn a_program_embeds_leat_with_a_store_of_its_own() -> Result {
    let url: StoreUrl = "memory:".parse()?;
    let clock = Clock::system();
    let store: Arc<dyn Store> = Arc::new(OwnStore(store::open(&url, &S3Options::default())?));
    let OpenedStore {
        record,
        was_probed,
        was_recorded,
    } = startup::open(&*store, "own", OpenMode::Probe, &clock).await?;
    assert!(was_probed && was_recorded);

    let service = Service::new(store.clone(), clock.clone(), options());
    let basin = BasinName::try_from("orders-eu")?;
    let name = StreamName::try_from("42")?;
    use_s2(&service, &basin, &name).await?;
    use_durable_streams(&service, name.clone()).await?;
    use_router(service.clone()).await?;

    let container = load::<BasinRecord>(&*store, &basin)
        .await?
        .ok_or("no basin")?
        .doc
        .header
        .incarnation;
    let engine = Engine::new(store.clone(), clock, options().engine);
    let stream: Arc<Stream> = engine.stream(&Identity {
        kind: StreamKind::S2,
        container,
        name,
    });
    let version: Arc<ManifestVersion> = stream.refresh_live().await?;
    assert_eq!(
        (stream.identity.container, version.doc.log.next_seq_num),
        (container, 1)
    );

    let sweeper = Sweeper::new(
        service,
        sweeper::Options {
            dry_run: false,
            visits_max: 10,
            collect_every_ms: 0,
        },
    );
    assert!(
        tokio::spawn(async move { sweeper.sweep(None).await })
            .await??
            .is_successful()
    );
    let verification = Inspector::new(store, record).verify(None, None).await?;
    assert_eq!(
        (
            verification.streams,
            verification.records,
            verification.problems
        ),
        (2, 2, Vec::new())
    );
    Ok(())
}

/// Private fields decide these traits, so that they can get lost unnoticed.
const _: () = {
    const fn has_auto_traits<
        T: Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe,
    >() {
    }
    has_auto_traits::<(
        leat::config::Config,
        leat::memory::Held,
        leat::lambda::EmbeddedMetrics,
    )>();
    has_auto_traits::<(service::Options, engine::Meter, store::LocalStore)>();
};

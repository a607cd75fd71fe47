//! Opens the main store and the express store of a process, combines them into one [`Store`], and builds the service on it.
//!
//! Each store is checked as its [`OpenMode`] demands, and gets the workarounds for its quirks. The two must belong
//! together, because a wrong or empty express store would make streams look lost. An outage of the known express store
//! does not prevent the start, since the other streams still work. See `docs/design/stores.md`.

use std::sync::Arc;

use futures::FutureExt;

use crate::process::BoxError;
use crate::service::{Options, Service, usage::Prices};
use crate::storage::startup::{self, NamedStore, OpenMode, OpenedStore, StartupError};
use crate::storage::{format::store_record::StoreRecord, identified::Identified, key};
use crate::store::{
    self, Metered, ProbeError, Purpose, Quirks, Retrying, S3Options, Store, StoreUrl, WithExpress,
};
use crate::types::{error, time::Clock};

/// Largest cache of chunks in a folder. The operating system caches its files anyway, and a cache that keeps growing costs a page
/// fault for every 4 KiB that a follower reads.
const FOLDER_CACHE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Where the data is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stores {
    pub(crate) main: StoreUrl,
    pub(crate) express: ExpressStore,
}

impl Stores {
    /// The express store, if there is one.
    #[must_use]
    pub(crate) fn separate_express(&self) -> Option<&StoreUrl> {
        match &self.express {
            ExpressStore::Separate(url) => Some(url),
            ExpressStore::Main | ExpressStore::Refused => None,
        }
    }
}

/// Where appends to streams of class `express` are stored first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExpressStore {
    /// In the main store, like those of class `standard`.
    Main,
    /// In a store of their own.
    Separate(StoreUrl),
    /// Nowhere: such streams are refused.
    Refused,
}

/// The stores of a process after they have passed their checks.
pub(crate) struct CheckedStores {
    pub(crate) urls: Stores,
    /// Routes each key to the main store or the express store.
    pub(crate) combined: Arc<dyn Store>,
    /// Follows the time of the main store.
    pub(crate) clock: Clock,
}

impl CheckedStores {
    /// Builds the service. It gets the URLs for its safety checks, and the prices and caches that suit the stores.
    pub(crate) fn service(self, mut options: Options) -> Service {
        let urls = &self.urls;
        options.store_url = Some(urls.main.clone());
        options.express_url = urls.separate_express().cloned();
        options.engine.has_express_store = options.express_url.is_some();
        options.accepts_express = urls.express != ExpressStore::Refused;
        if urls.main.is_directory_bucket() {
            options.prices = Prices::S3_EXPRESS;
        }
        if urls.main.is_folder() {
            options.engine.cache_bytes_max =
                options.engine.cache_bytes_max.min(FOLDER_CACHE_BYTES_MAX);
        }
        Service::new(self.combined, self.clock, options)
    }
}

/// Opens the main store and the express store as one, and checks that they belong together. Sets the clock to the time of the
/// main store.
pub(crate) async fn open(
    stores: &Stores,
    mode: OpenMode,
    clock: &Clock,
) -> Result<(CheckedStores, OpenedStore), BoxError> {
    let express_mode = if mode == OpenMode::ReadOnly {
        mode
    } else {
        OpenMode::Existing
    };
    let StorePair {
        store,
        main,
        opened,
        express,
    } = open_both(stores, [mode, express_mode], clock)
        .boxed()
        .await?;
    let url = stores.separate_express().map(ToString::to_string);
    match (express, &main.record.express) {
        // Other streams must work during an outage of the express store.
        (Some(Err(error)), Some(known)) if url.as_ref() == Some(&known.url) => {
            let error = error::describe(&*error);
            tracing::error!(
                error,
                "the express store cannot be used, so requests for its streams fail"
            );
        }
        (express, _) => startup::check_express(&main, express.transpose()?.as_ref(), mode).await?,
    }
    let checked = CheckedStores {
        urls: stores.clone(),
        combined: store,
        clock: clock.clone(),
    };
    Ok((checked, opened))
}

/// Fails if opening the stores would change a folder, to finish a write after a crash.
pub(crate) fn check_need_no_recovery(stores: &Stores) -> store::Result<()> {
    std::iter::once(&stores.main)
        .chain(stores.separate_express())
        .filter_map(StoreUrl::folder)
        .try_for_each(store::check_needs_no_recovery)
}

/// Whether the main store was created.
pub(crate) async fn exists(stores: &Stores) -> Result<bool, BoxError> {
    let store = Retrying::new(connect(&stores.main, &Clock::system()).await?.store);
    Ok(store.get(key::STORE).await?.is_some())
}

/// Whether the store with this id is at a URL.
pub(crate) async fn is_at(url: &StoreUrl, id: &str) -> Result<bool, BoxError> {
    let store = Retrying::new(connect(url, &Clock::system()).await?.store);
    let record = store
        .get(key::STORE)
        .await?
        .and_then(|found| StoreRecord::decode(&found.bytes).ok());
    Ok(record.is_some_and(|record| record.id.to_string() == id))
}

pub(crate) struct StorePair {
    /// The combined store, which routes each key to the main store or the express store.
    pub(crate) store: Arc<dyn Store>,
    pub(crate) main: NamedStore,
    pub(crate) opened: OpenedStore,
    pub(crate) express: Option<Result<NamedStore, BoxError>>,
}

/// Opens the main store and the express store, each with its mode. A missing express store is created even with
/// [`OpenMode::Existing`], unless the main store already names its URL: then it may be a disk that is not mounted.
pub(crate) async fn open_both(
    stores: &Stores,
    [mode, express_mode]: [OpenMode; 2],
    clock: &Clock,
) -> Result<StorePair, BoxError> {
    let connected = connect(&stores.main, clock).await?;
    let Some(url) = stores.separate_express() else {
        let opened = connected.open(mode).await?;
        let main = connected.named(&opened);
        return Ok(StorePair {
            store: main.store.clone(),
            main,
            opened,
            express: None,
        });
    };
    let express = connect(url, &Clock::system()).await?;
    let (opened, mut opened_express) = tokio::join!(
        connected.open(mode).boxed(),
        express.open(express_mode).boxed()
    );
    let opened = opened?;
    let main = connected.named(&opened);
    let is_named = main
        .record
        .express
        .as_ref()
        .is_some_and(|known| known.url == url.to_string());
    if opened_express.is_err() && express_mode == OpenMode::Existing && !is_named {
        opened_express = express.open(OpenMode::ReuseProbe).boxed().await;
    }
    let named_express = opened_express.map(|opened| express.named(&opened));
    let express_store = match &named_express {
        Ok(named) => named.store.clone(),
        Err(_) if express.endpoint == connected.endpoint => opened.with_workarounds(express.store),
        // The express store is used when its outage ends, and its quirks are unknown. Assume the one that could lose data.
        Err(_) => Quirks {
            replaces_missing: true,
            ..Quirks::default()
        }
        .work_around(express.store),
    };
    // Checking the id of the express store multiplies the requests for missing objects. So a server checks it only when in doubt,
    // while the commands that look for damage always do.
    let is_in_doubt =
        named_express.is_err() || matches!(mode, OpenMode::Existing | OpenMode::ReadOnly);
    let express_store = match &main.record.express {
        Some(known) if is_in_doubt => Arc::new(Identified::new(express_store, known.id.clone())),
        _ => express_store,
    };
    let both = WithExpress::new(main.store.clone(), express_store, key::EXPRESS);
    Ok(StorePair {
        main,
        opened,
        express: Some(named_express),
        store: Arc::new(if mode == OpenMode::ReadOnly {
            both.read_only()
        } else {
            both
        }),
    })
}

/// A store that is not checked yet.
struct UncheckedStore<'a> {
    url: &'a StoreUrl,
    endpoint: String,
    options: S3Options,
    store: Arc<dyn Store>,
    clock: Clock,
}

async fn connect<'a>(url: &'a StoreUrl, clock: &Clock) -> Result<UncheckedStore<'a>, BoxError> {
    let options = s3_options(url, None, clock).await?;
    let store = Arc::new(Metered::new(store::open(url, &options)?));
    Ok(UncheckedStore {
        url,
        endpoint: url.endpoint(&options),
        options: url.options(&options),
        store,
        clock: clock.clone(),
    })
}

/// The credentials, region and endpoint for a URL, from an AWS profile or else the environment. Responses set the clock.
pub(crate) async fn s3_options(
    url: &StoreUrl,
    profile: Option<&str>,
    clock: &Clock,
) -> Result<S3Options, BoxError> {
    let mut options = S3Options::default();
    if url.bucket().is_some() {
        store::check_profile(profile).await?;
        options = S3Options::new(&store::profile_config(profile).await);
    }
    options.clock = Some(clock.clone());
    Ok(options)
}

impl UncheckedStore<'_> {
    fn named(&self, opened: &OpenedStore) -> NamedStore {
        let store = opened.with_workarounds(self.store.clone());
        NamedStore {
            store,
            record: opened.record.clone(),
            url: self.url.to_string(),
        }
    }

    /// Opens the store and sets the clock to its time.
    async fn open(&self, mode: OpenMode) -> Result<OpenedStore, BoxError> {
        let Self {
            url,
            endpoint,
            options,
            store,
            clock,
        } = self;
        let bucket = url.bucket().map(|(name, _prefix)| (name, options));
        // Retry failed requests. The first read must not take longer than a Lambda function has to start.
        let patient = Retrying::new(store.clone());
        let open = |mode| startup::open_in(bucket, &patient, endpoint, mode, clock).boxed();
        let mut opened = open(mode).await;
        if let Err(StartupError::Probe(ProbeError::Refused { error })) = &opened
            && error.is_out_of_space()
        {
            tracing::warn!(store = %url, "the disk is full: appends fail until you delete streams or other files");
            let mode = if mode == OpenMode::Probe {
                OpenMode::ReuseProbe
            } else {
                mode
            };
            opened = Purpose::Reclaim.scope(open(mode)).await;
        }
        let opened = match opened {
            Err(StartupError::NotFound) => {
                return Err(format!(
                    "there is no Leat store at `{url}`: check --store (LEAT_STORE)"
                )
                .into());
            }
            opened => opened?,
        };
        if opened.was_probed {
            tracing::info!(store = %url, id = %opened.record.id, "store passed the consistency probe");
        } else {
            tracing::debug!(store = %url, id = %opened.record.id, "opened the store");
        }
        Ok(opened)
    }
}

/// Fails if the express store that `leat recover` is to replace still exists. Recovering would then discard records
/// that are not lost.
pub(crate) async fn check_is_lost(main: &NamedStore, express: &NamedStore) -> Result<(), BoxError> {
    let Some(known) = &main.record.express else {
        return Ok(());
    };
    let Ok(url) = known.url.parse() else {
        return Ok(());
    };
    if known.id == express.record.id.to_string() {
        return Ok(());
    }
    let clock = Clock::system();
    let Ok(connected) = connect(&url, &clock).await else {
        return Ok(());
    };
    match connected.open(OpenMode::ReadOnly).await {
        // Compare the ids, because a new store may have the URL of the lost one.
        Ok(opened)
            if opened.record.id.to_string() == known.id
                && main.claim(&connected.named(&opened), &opened.record).is_ok() =>
        {
            Err(format!(
                "`{url}` still has the newest records of express streams: use it with --express-store"
            )
            .into())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_folder_has_a_small_cache_of_chunks_whatever_the_memory() {
        let cache_mib = |url: &str, memory_mib: usize| {
            let engine = crate::engine::Options::default().with_memory(memory_mib << 20);
            let stores = CheckedStores {
                urls: Stores {
                    main: url.parse().unwrap(),
                    express: ExpressStore::Main,
                },
                combined: store::memory(),
                clock: Clock::system(),
            };
            let service = stores.service(Options {
                engine,
                ..Options::default()
            });
            service.engine().options().cache_bytes_max >> 20
        };
        assert_eq!(
            [
                cache_mib("file:///data", 4_096),
                cache_mib("file:///data", 64)
            ],
            [64, 16]
        );
        assert_eq!(cache_mib("s3://bucket", 4_096), 1_024);
    }
}

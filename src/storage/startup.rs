//! Opens a store: runs the consistency probe, measures the clock, reads or creates the store record.
//!
//! A store that ignores conditional writes would lose acknowledged records silently, so it must pass the probe in
//! `store/probe.rs` first. The probe takes dozens of requests, which is too slow for each cold start of a function. Its
//! result is therefore kept in the *store record*, and [`OpenMode`] says whether a process may rely on it. A bucket
//! also fails if its responses to the probe show versioning, or a lifecycle rule that deletes Leat's objects.
//!
//! The records of a main store and its express store also name each other. That keeps a process from starting with the
//! wrong express store, and the copy of a bucket from changing the express streams of the original.
//!
//! Many processes may start at once. They write the records conditionally, and read them again after a conflict or a
//! lost response. The next start completes what a crash has interrupted. See `docs/design/stores.md`.

use std::sync::Arc;
use std::time::Duration;

use crate::storage::cas::document::Versioned;
use crate::storage::format::store_record::{ExpressRecord, ProbeRecord, StoreRecord};
use crate::storage::frame::WRITER_MAX;
use crate::storage::{Error, key};
use crate::store::{
    self, Hazards, PROBE_PREFIX, PROBE_VERSION, ProbeError, Quirks, S3Options, Store, probe,
};
use crate::types::error::describe;
use crate::types::id::{Incarnation, random_hex};
use crate::types::time::{Clock, Deadline};

/// Time for the consistency probe, which sends dozens of requests.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts to write the store record.
const RECORD_ATTEMPTS_MAX: usize = 5;

/// How to open a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Run the consistency probe, and create the store if it does not exist.
    Probe,
    /// Like [`Probe`](Self::Probe), but skip the probe if the store record shows that this endpoint has passed it. Then
    /// opening takes one GET instead of dozens of requests.
    ReuseProbe,
    /// Like [`ReuseProbe`](Self::ReuseProbe), but fail if the store does not exist.
    Existing,
    /// Read the store record and write nothing. Fail if the store does not exist.
    ReadOnly,
}

/// Result of opening a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedStore {
    /// Store record.
    pub record: StoreRecord,
    /// Whether the consistency probe ran.
    pub was_probed: bool,
    /// Whether the store record was created or updated.
    pub was_recorded: bool,
}

impl OpenedStore {
    /// Whether there was no store before.
    #[must_use]
    pub(crate) fn is_new(&self) -> bool {
        let passed_at_ms = self.record.probe.as_ref().map(|probe| probe.passed_at_ms);
        self.was_recorded && passed_at_ms == Some(self.record.created_at_ms)
    }

    /// Wraps the store that was opened, if the probe has found that its conditional writes need a workaround.
    #[must_use]
    pub fn with_workarounds(&self, store: Arc<dyn Store>) -> Arc<dyn Store> {
        quirks(&self.record).work_around(store)
    }
}

/// Quirks that the last probe of a store has found.
fn quirks(record: &StoreRecord) -> Quirks {
    record
        .probe
        .as_ref()
        .map(|probe| Quirks::marked_in(&probe.endpoint))
        .unwrap_or_default()
}

/// Error while opening a store.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// There is no store record.
    #[error("there is no Leat store")]
    NotFound,
    /// The store did not pass the consistency probe.
    #[error(transparent)]
    Probe(#[from] ProbeError),
    /// The store record cannot be read or written.
    #[error(transparent)]
    Record(#[from] Error),
    /// The store has another express store than the given one.
    #[error(
        "the newest records of express streams are in `{0}`: set --express-store to it. If it is lost, run `leat recover`"
    )]
    OtherExpressStore(String),
    /// The express store belongs to another store.
    #[error(
        "the express store `{express}` belongs to the store `{main}`: use this URL for --store, or, if this store is a copy, \
         copy the express store as well and use that copy"
    )]
    ExpressStoreOfOther {
        /// URL of the express store.
        express: String,
        /// URL of the store that it belongs to.
        main: String,
    },
}

/// A store that was opened, with its URL.
#[derive(Clone, Debug)]
pub struct NamedStore {
    /// The store itself.
    pub store: Arc<dyn Store>,
    /// The store record, as it was when the store was opened.
    pub record: StoreRecord,
    /// URL of the store.
    pub url: String,
}

/// Opens a store and sets `clock` to its time.
///
/// `endpoint` comes from [`store::StoreUrl::endpoint`].
pub async fn open(
    store: &dyn Store,
    endpoint: &str,
    mode: OpenMode,
    clock: &Clock,
) -> Result<OpenedStore, StartupError> {
    open_in(None, store, endpoint, mode, clock).await
}

/// Like [`open`]. If the store is in a bucket, this takes the bucket's name and connection settings, and the probe also
/// checks that bucket for [`Hazards`].
pub(crate) async fn open_in(
    bucket: Option<(&str, &S3Options)>,
    store: &dyn Store,
    endpoint: &str,
    mode: OpenMode,
    clock: &Clock,
) -> Result<OpenedStore, StartupError> {
    let sent = clock.read();
    if mode != OpenMode::Probe {
        match store.get(key::STORE).await.map_err(Error::Store)? {
            None if matches!(mode, OpenMode::Existing | OpenMode::ReadOnly) => {
                return Err(StartupError::NotFound);
            }
            None => {}
            Some(object) => {
                let record = decode(&object)?;
                if let Some(store_ms) = object.response_date_ms {
                    clock.observe_since(sent, store_ms);
                }
                let marked = format!("{endpoint}{}", quirks(&record));
                let has_passed = record
                    .probe
                    .as_ref()
                    .is_some_and(|probe| probe.is_of(PROBE_VERSION, &marked));
                // If the response has no date, only the probe can measure the clock.
                if mode == OpenMode::ReadOnly || (has_passed && object.response_date_ms.is_some()) {
                    return Ok(OpenedStore {
                        record,
                        was_probed: false,
                        was_recorded: false,
                    });
                }
            }
        }
    }
    let id = random_hex();
    let probe = probe(store, &id, Deadline::after(PROBE_TIMEOUT));
    let (probed, hazards) = Hazards::observe(Box::pin(probe)).await;
    let (store_ms, quirks) = probed?;
    clock.observe_since(sent, store_ms);
    // Check before the result is recorded, because the next function would rely on it.
    if let Some((name, options)) = bucket
        && let Err(setting) = hazards.check(name, options).await
    {
        let error = store::Error::refused(store::Operation::Create, PROBE_PREFIX, setting);
        return Err(ProbeError::Refused { error }.into());
    }
    let passed = ProbeRecord {
        version: PROBE_VERSION,
        endpoint: format!("{endpoint}{quirks}"),
        passed_at_ms: clock.now_ms(),
    };
    let (record, was_recorded) = record_probe(store, passed.clone()).await?;
    // This process must respect the quirks (deviations of the store from S3) that the probe found, even if they could
    // not be saved.
    let record = if self::quirks(&record) == quirks {
        record
    } else {
        StoreRecord {
            probe: Some(passed),
            ..record
        }
    };
    Ok(OpenedStore {
        record,
        was_probed: true,
        was_recorded,
    })
}

/// Checks that the main store is paired with this express store, or with none. Both stores record the pairing, unless
/// they are opened read-only.
pub async fn check_express(
    main: &NamedStore,
    express: Option<&NamedStore>,
    mode: OpenMode,
) -> Result<(), StartupError> {
    if let Some(known) = &main.record.express
        && express.is_none_or(|express| express.record.id.to_string() != known.id)
    {
        return Err(StartupError::OtherExpressStore(known.url.clone()));
    }
    match express {
        Some(express) if mode == OpenMode::ReadOnly => {
            main.claim(express, &express.record).map(|_| ())
        }
        Some(express) => join_express(main, express).await,
        None => Ok(()),
    }
}

/// Records in both stores that they are a pair, replacing any former express store. Sends no request if both records
/// say so already.
pub(crate) async fn join_express(
    main: &NamedStore,
    express: &NamedStore,
) -> Result<(), StartupError> {
    if main.claim(express, &express.record)?.is_some() {
        update_record(&*express.store, |record| main.claim(express, record)).await?;
    }
    let name = ExpressRecord {
        id: express.record.id.to_string(),
        url: express.url.clone(),
    };
    let is_named = |record: &StoreRecord| {
        let known = record.express.as_ref();
        known == Some(&name)
    };
    if is_named(&main.record) {
        return Ok(());
    }
    update_record(&*main.store, |record| match &record.express {
        _ if is_named(record) => Ok(None),
        // Another process has joined a different express store meanwhile.
        Some(other) if record.express != main.record.express && other.id != name.id => {
            Err(StartupError::OtherExpressStore(other.url.clone()))
        }
        _ => Ok(Some(StoreRecord {
            express: Some(name.clone()),
            ..record.clone()
        })),
    })
    .await
}

impl NamedStore {
    /// The next record of an express store that is to belong to this store, unless it does already.
    ///
    /// The copy of a bucket names the express store of the original, and must not change it. If both were copied, the express
    /// store has another URL, too.
    pub(crate) fn claim(
        &self,
        express: &Self,
        record: &StoreRecord,
    ) -> Result<Option<StoreRecord>, StartupError> {
        let are_both_copied = self
            .record
            .express
            .as_ref()
            .is_some_and(|known| known.id == record.id.to_string() && known.url != express.url);
        match &record.main_url {
            Some(main) if *main == self.url => Ok(None),
            Some(main) if !are_both_copied => Err(StartupError::ExpressStoreOfOther {
                express: express.url.clone(),
                main: main.clone(),
            }),
            _ => Ok(Some(StoreRecord {
                main_url: Some(self.url.clone()),
                ..record.clone()
            })),
        }
    }
}

/// Replaces a store record by what `change` makes of it, if anything.
async fn update_record(
    store: &dyn Store,
    change: impl Fn(&StoreRecord) -> Result<Option<StoreRecord>, StartupError>,
) -> Result<(), StartupError> {
    let mut last = None;
    for _ in 0..RECORD_ATTEMPTS_MAX {
        let Some(Versioned { doc, etag }) = load(store).await? else {
            break;
        };
        let Some(next) = change(&doc)? else {
            return Ok(());
        };
        if doc.min_writer > WRITER_MAX {
            let min_writer = doc.min_writer;
            return Err(Error::NewerFormat {
                key: key::STORE.to_owned(),
                min_writer,
            }
            .into());
        }
        match store.replace(key::STORE, next.encode(), &etag).await {
            Ok(_) => return Ok(()),
            // Read the record again.
            Err(error) => last = Some(error),
        }
    }
    let removed = || store::Error::unanswered(store::Operation::Replace, key::STORE);
    Err(Error::Store(last.unwrap_or_else(removed)).into())
}

/// Saves the result of the probe in the store record, and creates the record if there is none. Returns the record, and
/// whether it was written.
async fn record_probe(
    store: &dyn Store,
    passed: ProbeRecord,
) -> Result<(StoreRecord, bool), Error> {
    let mut last = None;
    for _ in 0..RECORD_ATTEMPTS_MAX {
        let base = load(store).await?;
        let written = match &base {
            None => {
                let next = StoreRecord::new(
                    Incarnation::fresh(),
                    passed.passed_at_ms,
                    Some(passed.clone()),
                );
                store.create(key::STORE, next.encode()).await.map(|_| next)
            }
            Some(base)
                if base
                    .doc
                    .probe
                    .as_ref()
                    .is_some_and(|probe| probe.is_of(passed.version, &passed.endpoint)) =>
            {
                return Ok((base.doc.clone(), false));
            }
            // A newer version of Leat wrote it. Writing it here could drop new fields.
            Some(base) if base.doc.min_writer > WRITER_MAX => return Ok((base.doc.clone(), false)),
            Some(base) => {
                let next = StoreRecord {
                    probe: Some(passed.clone()),
                    ..base.doc.clone()
                };
                quirks(&next)
                    .replace(store, key::STORE, next.encode(), &base.etag)
                    .await
                    .map(|_| next)
            }
        };
        match (written, base) {
            (Ok(next), _) => return Ok((next, true)),
            // Another process wrote the record, or the answer to this write was lost. Read the record again.
            (Err(error @ (store::Error::Conflict { .. } | store::Error::Indefinite { .. })), _) => {
                last = Some(error);
            }
            // The store can be used. The next process will probe it again.
            (Err(error), Some(base)) if !store::is_read_only_copy(&error) => {
                tracing::warn!(
                    error = describe(&error),
                    "could not save the result of the consistency probe"
                );
                return Ok((base.doc, false));
            }
            (Err(error), _) => return Err(Error::Store(error)),
        }
    }
    Err(Error::Store(
        last.expect("an attempt that does not return leaves an error"),
    ))
}

async fn load(store: &dyn Store) -> Result<Option<Versioned<StoreRecord>>, Error> {
    let Some(object) = store.get(key::STORE).await.map_err(Error::Store)? else {
        return Ok(None);
    };
    Ok(Some(Versioned {
        doc: decode(&object)?,
        etag: object.etag,
    }))
}

fn decode(object: &store::Object) -> Result<StoreRecord, Error> {
    StoreRecord::decode(&object.bytes).map_err(|error| Error::damaged(key::STORE, error))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::store::{Counts, Metered, memory};

    const HERE: &str = "http://here";

    async fn open_counted(
        store: &Metered,
        endpoint: &str,
        mode: OpenMode,
    ) -> (OpenedStore, Counts) {
        let before = store.counts();
        let opened = open(store, endpoint, mode, &Clock::system()).await.unwrap();
        (opened, store.counts() - before)
    }

    #[tokio::test]
    async fn a_recorded_probe_replaces_later_probes_by_one_get() {
        let store = Metered::new(memory());
        let (first, counts) = open_counted(&store, HERE, OpenMode::ReuseProbe).await;
        assert!(first.was_probed && first.is_new());
        assert!(counts.total() > 20, "{counts:?}");
        for mode in [OpenMode::ReuseProbe, OpenMode::Existing, OpenMode::ReadOnly] {
            let (again, counts) = open_counted(&store, HERE, mode).await;
            assert_eq!(
                (again.was_probed, again.was_recorded, &again.record),
                (false, false, &first.record)
            );
            assert_eq!(
                counts,
                Counts {
                    get: 1,
                    ..Counts::default()
                }
            );
        }
        let (probed, counts) = open_counted(&store, HERE, OpenMode::Probe).await;
        assert_eq!(
            (probed.was_probed, probed.was_recorded, &probed.record),
            (true, false, &first.record)
        );
        assert!(counts.total() > 20, "{counts:?}");
    }

    #[tokio::test]
    async fn a_missing_store_is_an_error_and_is_not_created() {
        let store = Metered::new(memory());
        for mode in [OpenMode::Existing, OpenMode::ReadOnly] {
            let error = open(&store, HERE, mode, &Clock::system())
                .await
                .unwrap_err();
            assert!(matches!(error, StartupError::NotFound), "{error}");
        }
        assert_eq!(
            store.counts(),
            Counts {
                get: 2,
                ..Counts::default()
            }
        );
    }

    #[tokio::test]
    async fn a_store_without_a_probe_can_be_read_but_not_changed_without_one() {
        let store = Metered::new(memory());
        let record = StoreRecord::new(Incarnation::fresh(), 5, None);
        store.create(key::STORE, record.encode()).await.unwrap();
        let (read, counts) = open_counted(&store, HERE, OpenMode::ReadOnly).await;
        assert_eq!((read.was_probed, counts.writes()), (false, 0));
        let (opened, _) = open_counted(&store, HERE, OpenMode::Existing).await;
        assert!(opened.was_probed);
        assert_eq!(
            (opened.record.id, opened.record.created_at_ms),
            (record.id, 5),
            "the id stays"
        );
    }

    #[tokio::test]
    async fn a_new_endpoint_or_probe_version_needs_a_new_probe() {
        let store = Metered::new(memory());
        let (first, _) = open_counted(&store, HERE, OpenMode::ReuseProbe).await;
        let (moved, _) = open_counted(&store, "http://there", OpenMode::ReuseProbe).await;
        assert!(moved.was_probed && moved.was_recorded);
        assert_eq!(moved.record.id, first.record.id);
        let older = ProbeRecord {
            version: 0,
            endpoint: HERE.to_owned(),
            passed_at_ms: 1,
        };
        let older = StoreRecord {
            probe: Some(older),
            ..first.record.clone()
        };
        store.put(key::STORE, older.encode()).await.unwrap();
        let (renewed, _) = open_counted(&store, HERE, OpenMode::ReuseProbe).await;
        assert!(renewed.was_probed && renewed.was_recorded);
        assert_eq!(renewed.record.id, first.record.id);
    }

    #[tokio::test]
    async fn processes_that_open_a_new_store_at_the_same_time_agree_on_its_id() {
        let store: Arc<dyn Store> = memory();
        let clock = Clock::system();
        let all = (0..8).map(|_| open(&*store, HERE, OpenMode::Probe, &clock));
        let all = futures::future::join_all(all).await;
        let ids: Vec<_> = all
            .into_iter()
            .map(|opened| opened.unwrap().record.id)
            .collect();
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }

    #[tokio::test]
    async fn the_response_with_the_store_record_sets_the_clock() {
        let store = Metered::new(memory());
        open_counted(&store, HERE, OpenMode::ReuseProbe).await;
        for mode in [OpenMode::ReuseProbe, OpenMode::ReadOnly] {
            let slow = Clock::manual(1_000_000);
            open(&store, HERE, mode, &slow).await.unwrap();
            assert!(
                slow.now_ms().abs_diff(Clock::system().local_ms()) < 5_000,
                "{}",
                slow.now_ms()
            );
        }
    }

    #[tokio::test]
    async fn the_copy_of_a_store_may_not_use_the_express_store_of_the_original() {
        let named = async |store: &Arc<dyn Store>, url: &str| {
            let record = open(&**store, HERE, OpenMode::ReuseProbe, &Clock::system())
                .await
                .unwrap()
                .record;
            NamedStore {
                store: store.clone(),
                record,
                url: url.to_owned(),
            }
        };
        let copy = async |store: &Arc<dyn Store>| {
            let copied: Arc<dyn Store> = memory();
            copied
                .put(
                    key::STORE,
                    store.get(key::STORE).await.unwrap().unwrap().bytes,
                )
                .await
                .unwrap();
            copied
        };
        let check = async |main: &NamedStore, express: &NamedStore| {
            let read = check_express(main, Some(express), OpenMode::ReadOnly).await;
            let joined = check_express(main, Some(express), OpenMode::Existing).await;
            assert_eq!(read.is_ok(), joined.is_ok(), "{read:?} {joined:?}");
            joined
        };
        let main: Arc<dyn Store> = memory();
        let express: Arc<dyn Store> = memory();
        check(
            &named(&main, "s3://main").await,
            &named(&express, "s3://fast").await,
        )
        .await
        .unwrap();
        // From now on, that takes no request.
        let [first, second] = [&main, &express].map(|store| Arc::new(Metered::new(store.clone())));
        let mut both = [
            named(&main, "s3://main").await,
            named(&express, "s3://fast").await,
        ];
        both[0].store = first.clone();
        both[1].store = second.clone();
        check(&both[0], &both[1]).await.unwrap();
        assert_eq!(first.counts().total() + second.counts().total(), 0);
        let copied = copy(&main).await;
        let refused = check(
            &named(&copied, "s3://copy").await,
            &named(&express, "s3://fast").await,
        )
        .await;
        let refused = refused.unwrap_err().to_string();
        assert!(
            refused.contains("`s3://fast` belongs to the store `s3://main`"),
            "{refused}"
        );
        // Copies of both belong together.
        let copied_express = copy(&express).await;
        for _ in 0..2 {
            let main = named(&copied, "s3://copy").await;
            let express = named(&copied_express, "s3://fast-copy").await;
            check(&main, &express).await.unwrap();
            assert_eq!(
                named(&copied, "").await.record.express.unwrap().url,
                "s3://fast-copy"
            );
        }
        check(
            &named(&main, "s3://main").await,
            &named(&express, "s3://fast").await,
        )
        .await
        .unwrap();
        // Another store cannot use it, either.
        let other: Arc<dyn Store> = memory();
        let refused = check(
            &named(&other, "s3://other").await,
            &named(&express, "s3://fast").await,
        )
        .await;
        assert_matches!(refused, Err(StartupError::ExpressStoreOfOther { .. }));
        // It can after `leat recover` with a new one.
        let new: Arc<dyn Store> = memory();
        let copied = named(&copied, "s3://copy").await;
        let new = named(&new, "s3://new").await;
        assert_matches!(
            check(&copied, &new).await,
            Err(StartupError::OtherExpressStore(_))
        );
        join_express(&copied, &new).await.unwrap();
        check(&named(&copied.store, "s3://copy").await, &new)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_damaged_store_record_is_an_error() {
        let store = memory();
        store.put(key::STORE, "no record".into()).await.unwrap();
        for mode in [OpenMode::Probe, OpenMode::ReuseProbe, OpenMode::ReadOnly] {
            let error = open(&*store, HERE, mode, &Clock::system())
                .await
                .unwrap_err();
            assert!(
                error.to_string().contains("`meta/store` cannot be read"),
                "{error}"
            );
        }
    }
}

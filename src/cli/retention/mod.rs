//! `leat retention`: changes the retention of a whole basin, that is of its default, its feed and all its streams.
//!
//! A shorter retention deletes records, so a [`Plan`] first counts the affected streams for the operator, and a
//! protected basin refuses it. The change is not atomic. If it is interrupted or some streams fail, running the command
//! again completes it.

pub(crate) mod command;

use std::{error::Error, fmt};

use futures::TryStreamExt;

use crate::process::BoxError;
use crate::runtime::progress::Progress;
use crate::service::walk::{self, CatalogItem, Container, FoundStream, Names, STREAMS_AT_ONCE};
use crate::service::{Denial, DurableResult, Service, ServiceError, ServiceResult};
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::subscription::Subscription;
use crate::types::config::{BasinConfigPatch, Patch, RetentionPolicy, StreamConfigPatch};
use crate::types::display::{count, duration};
use crate::types::{
    error::describe,
    feed::{FeedConfig, FeedState},
    name::BasinName,
};

/// What a new retention changes. Its numbers of streams include the feed.
pub(crate) struct Plan<'a> {
    service: &'a Service,
    name: &'a BasinName,
    basin: Container,
    wanted: RetentionPolicy,
    /// The retention of new streams until now.
    default: RetentionPolicy,
    longer: u64,
    shorter: u64,
    unreadable: u64,
    /// A warning for each subscription whose events could expire before they are due.
    warnings: Vec<String>,
}

impl<'a> Plan<'a> {
    /// Looks at every stream, and changes nothing.
    pub(crate) async fn new(
        service: &'a Service,
        name: &'a BasinName,
        wanted: RetentionPolicy,
    ) -> Result<Self, BoxError> {
        let record: BasinRecord = service.containers().open_container(name).await?;
        let default = record
            .config
            .default_stream_config
            .resolve(service.default_storage_class())
            .retention_policy;
        let basin = Container::Basin(record);
        let progress = Progress::show("Checking", "streams");
        let mut plan = Self {
            service,
            name,
            basin: basin.clone(),
            wanted,
            default,
            longer: 0,
            shorter: 0,
            unreadable: 0,
            warnings: Vec::new(),
        };
        if let Some(secs) = wanted.age_secs() {
            for subscription in basin.subscriptions(&**service.engine().store()).await? {
                plan.warnings.extend(expiry_warning(&subscription, secs));
            }
        }
        let mut streams = walk::streams(service.engine(), &basin, Names::All);
        while let Some(found) = streams.try_next().await? {
            progress.add(1);
            let CatalogItem::Stream(FoundStream {
                version: Ok(version),
                ..
            }) = found
            else {
                plan.unreadable += 1;
                continue;
            };
            if let Some(live) = version.filter(|version| version.doc.header.is_live()) {
                plan.shorter += u64::from(wanted.is_shorter_than(live.doc.config.retention_policy));
                plan.longer += u64::from(live.doc.config.retention_policy.is_shorter_than(wanted));
            }
        }
        Ok(plan)
    }

    /// Whether any record may be deleted sooner.
    pub(crate) fn shortens(&self) -> bool {
        self.shorter > 0
            || self.wanted.is_shorter_than(self.default)
            || self.unreadable > 0 && self.wanted != RetentionPolicy::Infinite
    }

    pub(crate) fn lengthens(&self) -> bool {
        self.longer > 0
    }

    /// Fails early if the plan shortens a retention in a protected basin. Each change checks the protection again.
    pub(crate) fn check_protection(&self) -> ServiceResult<()> {
        if self.basin.header().is_protected() && self.shortens() {
            let denial = Denial::Protected {
                container: self.name.into(),
                refusal: "a retention cannot be shortened".to_owned(),
            };
            return Err(denial.into());
        }
        Ok(())
    }

    /// Changes all streams, and returns how many had another retention. A failing stream does not stop the others.
    pub(crate) async fn apply(&self) -> Result<u64, BoxError> {
        // The default comes first, so that streams which are created during the walk get the new retention.
        let patch = BasinConfigPatch {
            default_stream_config: self.patch(),
            ..BasinConfigPatch::default()
        };
        self.service
            .basins()
            .reconfigure_basin(self.name, patch)
            .await?;
        let streams = walk::streams(self.service.engine(), &self.basin, Names::All);
        let changes = streams.map_ok(async |found| Ok(self.change(found).await));
        let mut outcomes = changes.try_buffer_unordered(STREAMS_AT_ONCE);
        let mut changed = 0;
        let mut failed = 0;
        let progress = Progress::show("Changing", "streams");
        while let Some(outcome) = outcomes.try_next().await? {
            progress.add(1);
            match outcome {
                Ok(streams) => changed += streams,
                Err(why) => {
                    failed += 1;
                    progress.say(&why);
                }
            }
        }
        if failed > 0 {
            let [changed, failed] = [changed, failed].map(|number| count(number, "stream"));
            return Err(format!(
                "changed {changed}, but {failed} may still have another retention: repeat the command, after `leat repair` if data is damaged"
            ).into());
        }
        Ok(changed)
    }

    /// Sets the retention of one stream. Returns 1 if it had another retention, and otherwise 0.
    async fn change(&self, found: CatalogItem) -> Result<u64, String> {
        let FoundStream {
            identity, version, ..
        } = match found {
            CatalogItem::Stream(stream) => stream,
            CatalogItem::DamagedEntry(key) => {
                return Err(format!("catalog entry {key:?} is damaged"));
            }
        };
        let failed = |error: &(dyn Error + 'static)| {
            format!("stream {:?}: {}", identity.name.as_str(), describe(error))
        };
        let live = version
            .map_err(|error| failed(&error))?
            .filter(|version| version.doc.header.is_live());
        let Some(live) = live else { return Ok(0) };
        let differs = live.doc.config.retention_policy != self.wanted;
        // Even an equal retention must be committed if it is only the built-in default, which the first event would
        // make infinite.
        if !differs && !live.doc.header.has_default_retention() {
            return Ok(0);
        }
        if live.doc.is_feed() {
            return self.change_feed().await.map_err(|error| failed(&error));
        }
        match self
            .service
            .streams()
            .reconfigure_stream(self.name, &identity.name, self.patch())
            .await
        {
            Ok(_) => Ok(u64::from(differs)),
            Err(ServiceError::StreamNotFound(_)) => Ok(0),
            Err(error) => Err(failed(&error)),
        }
    }

    async fn change_feed(&self) -> DurableResult<u64> {
        let basin = self.basin.name();
        // A feed that is being removed must not be enabled again.
        let feed = self
            .service
            .feeds()
            .setup()
            .feed(&basin)
            .await?
            .filter(|feed| feed.state != FeedState::Removing);
        let Some(feed) = feed else { return Ok(0) };
        let config = FeedConfig {
            retention_policy: Some(self.wanted),
            ..feed.config
        };
        self.service
            .feeds()
            .setup()
            .enable_feed(&basin, &config)
            .await
            .map(|_| 1)
    }

    fn patch(&self) -> StreamConfigPatch {
        StreamConfigPatch {
            retention_policy: Patch::Set(self.wanted),
            ..StreamConfigPatch::default()
        }
    }
}

impl fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [wanted, default] = [self.wanted, self.default].map(|policy| {
            policy
                .age_secs()
                .map_or_else(|| "infinite".to_owned(), duration)
        });
        let [longer, shorter] = [self.longer, self.shorter].map(|number| count(number, "stream"));
        let feed = if self.basin.header().feed_link().is_some() {
            ", counting the feed"
        } else {
            ""
        };
        writeln!(
            f,
            "Default retention of basin `{}`: now {default}, afterwards {wanted}.",
            self.name
        )?;
        writeln!(
            f,
            "The new retention is longer for {longer} and shorter for {shorter}{feed}."
        )?;
        if self.unreadable > 0 {
            writeln!(f, "{} cannot be read.", count(self.unreadable, "stream"))?;
        }
        for warning in &self.warnings {
            writeln!(f, "Warning: {warning}.")?;
        }
        Ok(())
    }
}

/// What a subscription loses by a retention, even if its receiver keeps up.
fn expiry_warning(subscription: &Subscription, retention_secs: u64) -> Option<String> {
    let Subscription { name, settings, .. } = subscription;
    let retention = duration(retention_secs);
    if settings.has_timers {
        return Some(format!(
            "subscription `{name}` will lose each timer that still waits {retention} after its append"
        ));
    }
    let delay_secs = settings.delay_ms? / 1_000;
    (delay_secs >= retention_secs).then(|| {
        let delay = duration(delay_secs);
        format!("subscription `{name}` will lose all its events, because they wait for {delay}")
    })
}

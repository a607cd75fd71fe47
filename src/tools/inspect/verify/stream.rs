//! Verifies one stream: its manifest, catalog entries, journal, objects and due marker.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;

use crate::engine::{Error, ManifestVersion, Result};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key::{self, CatalogEntry};
use crate::storage::{self, cas::document::load, lost_stream::LostStream, placement::is_lost};
use crate::tools::inspect::verify::finding::{Damage, Verification};
use crate::tools::inspect::verify::{Shared, feed::FeedCheck, objects::ObjectCheck, unlisted::is_unlisted};
use crate::tools::walk::{self, FoundStream};
use crate::types::{error::describe, name::ContainerName};

/// Versions that are tried while a sweeper replaces objects.
const VERSIONS_MAX: usize = 16;
/// Pauses in which a creation or a deletion that is under way comes to its end.
const PAUSES_MS: [u64; 6] = [0, 100, 400, 1_500, 4_000, 6_000];
/// Age of a catalog entry from which on its creation is not under way any more.
const CREATION_MS_MAX: u64 = 60_000;

pub(super) struct StreamCheck<'a> {
    shared: &'a Shared,
    /// `None` for a stream of Leat itself.
    container: Option<ContainerName>,
    feed: Option<FeedCheck>,
    identity: &'a Identity,
    done: Verification,
}

impl StreamCheck<'_> {
    pub(super) fn run(
        shared: Arc<Shared>,
        container: Option<ContainerName>,
        feed: Option<FeedCheck>,
        FoundStream { identity, entries, version }: FoundStream,
    ) -> BoxFuture<'static, Verification> {
        Box::pin(async move {
            let done = Verification { streams: 1, ..Verification::default() };
            let mut check = StreamCheck { shared: &shared, container, feed, identity: &identity, done };
            if let Err(error) = async { check.check(version?, &entries).await }.await {
                match check.cause(&error).await {
                    Some(damage) => check.report(damage, [describe(&error)]),
                    None => {
                        check
                            .report(Damage::Unchecked, [format!("it was not checked: {}", describe(&error))]);
                    }
                }
            }
            check.done
        })
    }

    fn report(&mut self, damage: Damage, messages: impl IntoIterator<Item = String>) {
        self.done.report((self.container.as_ref(), Some(&self.identity.name)), damage, messages);
    }

    /// The damage that keeps the stream from being loaded.
    async fn cause(&self, error: &Error) -> Option<Damage> {
        let Error::Storage(error) = error else { return None };
        let identity = self.identity.clone();
        match &**error {
            storage::Error::Store(error) if is_lost(error) => Some(Damage::Manifest(identity)),
            storage::Error::Damaged { key, .. } if key.starts_with(key::MANIFESTS) => {
                Some(Damage::Manifest(identity))
            }
            storage::Error::Damaged { .. } => {
                let stored = load::<Manifest>(self.shared.store(), &identity).await.ok()??;
                Some(Damage::Attached(identity, stored.doc.journal?))
            }
            _ => None,
        }
    }

    async fn check(&mut self, version: Option<Arc<ManifestVersion>>, entries: &[CatalogEntry]) -> Result<()> {
        let (store, identity) = (self.shared.store(), self.identity);
        let live = version.filter(|version| version.doc.header.is_live());
        let incarnation = live.as_ref().map(|live| live.doc.header.incarnation);
        for entry in entries {
            if Some(entry.incarnation) != incarnation
                && let Some(lost) = LostStream::find(store, identity, entry.incarnation).await?
            {
                self.report(Damage::LostManifest(identity.clone(), entry.clone()), [lost.to_string()]);
            }
        }
        let Some(live) = live else {
            if let (Some(entry), true) = (entries.last(), self.done.problems.is_empty())
                && self.stays_without_stream(entry).await?
            {
                let message = "the stream is listed but does not exist; unless a restore completes it, a later sweep removes it from the list";
                self.report(Damage::LostManifest(identity.clone(), entry.clone()), [message.to_owned()]);
            }
            return Ok(());
        };
        let has_entry =
            self.container.is_none() || entries.iter().any(|of| Some(of.incarnation) == incarnation);
        if !has_entry && is_unlisted(store, identity, live.doc.header.incarnation).await? {
            self.report(Damage::UnlistedStream(identity.clone()), ["the stream is not listed".to_owned()]);
        }
        if let Some(at) = live.doc.journal
            && let Some(loss) = self.shared.journals.loss(store, at).await?
        {
            self.report(Damage::Attached(identity.clone(), at), [loss]);
            return Ok(());
        }
        self.check_objects(live.clone()).await?;
        if let Some(feed) = &self.feed
            && let Some((damage, message)) = feed.check_stream(store, identity, &live.doc).await?
        {
            self.report(damage, [message]);
        }
        if live.doc.has_marker() { self.check_marker(&live.doc.due).await } else { Ok(()) }
    }

    /// Whether a catalog entry without a stream remains when creations and deletions have had their time.
    async fn stays_without_stream(&self, entry: &CatalogEntry) -> Result<bool> {
        let key = key::catalog_entry(self.identity.container, entry);
        for pause_ms in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let header = load::<Manifest>(self.shared.store(), self.identity).await?.map(|of| of.doc.header);
            if header.as_ref().is_some_and(|of| of.is_live())
                || self.shared.store().get(&key).await?.is_none()
            {
                return Ok(false);
            }
            let age_ms = self.shared.engine.clock().now_ms().saturating_sub(entry.created_at_ms);
            if age_ms > CREATION_MS_MAX && header.is_none_or(|of| of.incarnation != entry.incarnation) {
                break;
            }
        }
        Ok(true)
    }

    async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        let version = Box::pin(walk::load_stream(&self.shared.engine, self.identity)).await?;
        Ok(version.filter(|version| version.doc.header.is_live()))
    }

    /// Reads the objects of one version after the other, until those that fail had failed before their version was loaded.
    async fn check_objects(&mut self, mut version: Arc<ManifestVersion>) -> Result<()> {
        let mut objects = ObjectCheck::new(self.shared);
        for _ in 0..VERSIONS_MAX {
            if let Some(read) = objects.read(&version.doc).await? {
                (self.done.objects, self.done.records) = (read.objects, read.records);
                let (ids, messages): (_, Vec<_>) = read.damaged.into_iter().unzip();
                self.report(Damage::Objects(self.identity.clone(), ids), messages);
                self.report(Damage::Inconsistent, read.inconsistent);
                return Ok(());
            }
            let Some(current) = self.reload().await? else { return Ok(()) };
            version = current;
        }
        Err(Error::Overloaded("the stream is being rewritten faster than it can be read"))
    }

    async fn check_marker(&mut self, due: &str) -> Result<()> {
        let exists = self.shared.markers.contains(due) || self.shared.store().get(due).await?.is_some();
        if !exists && self.reload().await?.is_some_and(|current| current.doc.due == due) {
            let message = format!("object `{due}` is missing, so the stream is never swept");
            self.report(Damage::Marker(self.identity.clone()), [message]);
        }
        Ok(())
    }
}

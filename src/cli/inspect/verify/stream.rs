//! Verifies one stream: its manifest, catalog entries, journal, objects and markers.
//!
//! The stream may be in use. A creation, a deletion or a sweep that is under way can look like damage, so a suspicion
//! is confirmed against a reloaded manifest, if necessary after a pause. A stream that cannot be checked, because a
//! request fails or it changes too fast, is reported as unchecked.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};

use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::cli::inspect::verify::objects::{ObjectCheck, READ_BYTES_MAX};
use crate::cli::inspect::verify::{CheckContext, feed::FeedCheck, unlisted::is_unlisted};
use crate::engine::{Error, ManifestVersion, Result, SegmentFault, StreamIndex};
use crate::service::walk::{self, FoundStream};
use crate::storage;
use crate::storage::cas::document::load;
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key::{self, CatalogEntry};
use crate::storage::placement::is_lost;
use crate::types::{error::describe, name::ContainerName};

/// Versions that are tried while a sweeper replaces objects.
const VERSIONS_MAX: usize = 16;
/// Pauses in which a creation or a deletion that is under way comes to its end.
const PAUSES_MS: [u64; 6] = [0, 100, 400, 1_500, 4_000, 6_000];
/// Age of a catalog entry after which the creation of its stream can no longer be running.
const CREATION_MS_MAX: u64 = 60_000;
/// Share of the memory for the check of one event index.
const INDEX_BYTES: u32 = READ_BYTES_MAX / 4;

pub(super) struct StreamCheck<'a> {
    shared: &'a CheckContext,
    /// The stream's basin or bucket, or `None` for an internal stream, such as those with usage figures.
    container: Option<ContainerName>,
    feed: Option<FeedCheck>,
    identity: &'a Identity,
    done: Verification,
}

impl StreamCheck<'_> {
    pub(super) fn run(
        shared: Arc<CheckContext>,
        container: Option<ContainerName>,
        feed: Option<FeedCheck>,
        FoundStream {
            identity,
            entries,
            version,
        }: FoundStream,
    ) -> BoxFuture<'static, Verification> {
        async move {
            let done = Verification {
                streams: 1,
                ..Verification::default()
            };
            let mut check = StreamCheck {
                shared: &shared,
                container,
                feed,
                identity: &identity,
                done,
            };
            if let Err(error) = async { check.check(version?, &entries).await }.await {
                match check.cause(&error).await {
                    Some(damage) => check.report(damage, [describe(&error)]),
                    None => {
                        check.report(
                            Damage::Unchecked,
                            [format!("it was not checked: {}", describe(&error))],
                        );
                    }
                }
            }
            check.done
        }
        .boxed()
    }

    fn report(&mut self, damage: Damage, messages: impl IntoIterator<Item = String>) {
        self.done.report(
            (self.container.as_ref(), Some(&self.identity.name)),
            damage,
            messages,
        );
    }

    /// The damage that keeps the stream from being loaded.
    async fn cause(&self, error: &Error) -> Option<Damage> {
        let Error::Storage(error) = error else {
            return None;
        };
        let identity = self.identity.clone();
        match &**error {
            storage::Error::Store(error) if is_lost(error) => Some(Damage::Manifest(identity)),
            storage::Error::Damaged { key, .. } if key.starts_with(key::MANIFESTS) => {
                Some(Damage::Manifest(identity))
            }
            storage::Error::Damaged { .. } => {
                let stored = load::<Manifest>(self.shared.store(), &identity)
                    .await
                    .ok()??;
                Some(Damage::Attached(identity, stored.doc.journal?))
            }
            _ => None,
        }
    }

    async fn check(
        &mut self,
        version: Option<Arc<ManifestVersion>>,
        entries: &[CatalogEntry],
    ) -> Result<()> {
        let store = self.shared.store();
        let identity = self.identity;
        let live = version.filter(|version| version.doc.header.is_live());
        let incarnation = live.as_ref().map(|live| live.doc.header.incarnation);
        for entry in entries {
            if Some(entry.incarnation) != incarnation
                && let Some(lost) = LostStream::find(store, identity, entry.incarnation).await?
            {
                self.report(
                    Damage::LostManifest(identity.clone(), entry.clone()),
                    [lost.to_string()],
                );
            }
        }
        let Some(live) = live else {
            if let Some(entry) = entries.last()
                && self.done.problems.is_empty()
                && self.stays_without_stream(entry).await?
            {
                let message = "the stream is listed but does not exist; unless a restore completes it, a later sweep removes it from the list";
                self.report(
                    Damage::LostManifest(identity.clone(), entry.clone()),
                    [message.to_owned()],
                );
            }
            return Ok(());
        };
        let has_entry = self.container.is_none()
            || entries
                .iter()
                .any(|entry| Some(entry.incarnation) == incarnation);
        if !has_entry && is_unlisted(store, identity, live.doc.header.incarnation).await? {
            self.report(
                Damage::UnlistedStream(identity.clone()),
                ["the stream is not listed".to_owned()],
            );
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
        // Skip this check if the stream has other problems, whose repair may begin a new history anyway.
        if self.done.problems.is_empty()
            && let Some(feed) = &self.feed
            && let Some((damage, message)) = feed.find_loss(identity, &live.doc)
        {
            self.report(damage, [message]);
        }
        if live.doc.has_marker() {
            self.check_marker(&live.doc.due_marker).await
        } else {
            Ok(())
        }
    }

    /// Whether a catalog entry without a stream remains when creations and deletions have had their time.
    async fn stays_without_stream(&self, entry: &CatalogEntry) -> Result<bool> {
        let key = key::catalog_entry(self.identity.container, entry);
        for pause_ms in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let header = load::<Manifest>(self.shared.store(), self.identity)
                .await?
                .map(|version| version.doc.header);
            if header.as_ref().is_some_and(|header| header.is_live())
                || self.shared.store().get(&key).await?.is_none()
            {
                return Ok(false);
            }
            let age_ms = self
                .shared
                .engine
                .clock()
                .now_ms()
                .saturating_sub(entry.created_at_ms);
            if age_ms > CREATION_MS_MAX
                && header.is_none_or(|header| header.incarnation != entry.incarnation)
            {
                break;
            }
        }
        Ok(true)
    }

    async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        let version = walk::load_stream(&self.shared.engine, self.identity).await?;
        Ok(version.filter(|version| version.doc.header.is_live()))
    }

    /// Checks the stream's objects. After each new failure it reloads the manifest and checks again, because the
    /// sweeper may have replaced the object.
    async fn check_objects(&mut self, mut version: Arc<ManifestVersion>) -> Result<()> {
        let mut objects = ObjectCheck::new(self.shared);
        for _ in 0..VERSIONS_MAX {
            if let Some(read) = objects.read(&version.doc).await? {
                self.done.objects = read.objects;
                self.done.records = read.records;
                let is_intact = read.damaged.is_empty() && read.inconsistent.is_empty();
                let (ids, messages): (_, Vec<_>) = read.damaged.into_iter().unzip();
                self.report(Damage::Objects(self.identity.clone(), ids), messages);
                self.report(Damage::Inconsistent, read.inconsistent);
                if read.expired > 0 && version.doc.header.event_index().is_some() {
                    let note = "its event index was not checked, because expired chunks are gone: run `leat sweep` first";
                    let stream = (self.container.as_ref(), Some(&self.identity.name));
                    self.done.note(stream, note.to_owned());
                    return Ok(());
                }
                // Segments cannot be compared with damaged records, whose repair renews the event index anyway.
                if !is_intact || self.check_event_index(&version.doc).await?.is_some() {
                    let has_placeholder =
                        objects.has_inline_placeholder || !objects.with_placeholders.is_empty();
                    if has_placeholder && self.done.problems.is_empty() {
                        self.done.note_placeholders(
                            self.container.as_ref(),
                            self.identity,
                            objects.with_placeholders,
                        );
                    }
                    return Ok(());
                }
            }
            let Some(current) = self.reload().await? else {
                return Ok(());
            };
            version = current;
        }
        Err(Error::contended(
            "the stream is being rewritten faster than it can be read",
        ))
    }

    /// Compares the segments with the records of a version. `None` if that needs a newer version.
    async fn check_event_index(&mut self, manifest: &Manifest) -> Result<Option<()>> {
        let Some(index) = manifest.header.event_index() else {
            return Ok(Some(()));
        };
        let shared = self.shared;
        let identity = self.identity;
        let _memory = shared.memory.acquire_many(INDEX_BYTES).await;
        let faults = match StreamIndex(&shared.engine.stream(identity))
            .verify(manifest)
            .await
        {
            Err(Error::Missing(_)) => return Ok(None),
            faults => faults?,
        };
        // A segment that was built after a later trim lacks records of this version.
        let basis = |manifest: &Manifest| {
            (
                manifest.header.event_index().map(|index| index.id),
                manifest.first_held(),
            )
        };
        if faults
            .iter()
            .any(|fault| matches!(fault, SegmentFault::Wrong { .. }))
            && self
                .reload()
                .await?
                .is_none_or(|current| basis(&current.doc) != basis(manifest))
        {
            return Ok(None);
        }
        let mut wrong = Vec::new();
        for fault in faults {
            match fault {
                SegmentFault::Damaged { key } => self.done.note(
                    (self.container.as_ref(), Some(&identity.name)),
                    format!("segment `{key}` is damaged; the next query that needs it builds it again"),
                ),
                SegmentFault::Wrong { key } => wrong.push(format!(
                    "segment `{key}` does not agree with the records, so queries and conditions may miss events"
                )),
                SegmentFault::ErasureList { why } => wrong.push(format!(
                    "the list of erased positions is wrong, so states and views may keep erased content: {why}"
                )),
                SegmentFault::BeyondTail { key, end } => {
                    // A segment is written after its records were committed (I-33), and this version is newer than the listing.
                    let Some(current) = self.reload().await? else { continue };
                    let has_index = current.doc.header.event_index().is_some_and(|now| now.id == index.id);
                    let tail = current.doc.log.next_seq_num;
                    if has_index && tail < end {
                        let message = format!(
                            "object `{key}` has the positions before {end}, but the stream has only {tail}: \
                             an earlier copy has replaced its manifest"
                        );
                        let history = current.doc.header.history();
                        let damage = Damage::LostEvents { identity: identity.clone(), history, from: tail };
                        self.report(damage, [message]);
                        // The repair of this damage renews the index, too.
                        return Ok(Some(()));
                    }
                }
            }
        }
        self.report(Damage::EventIndex(identity.clone(), index.id), wrong);
        Ok(Some(()))
    }

    async fn check_marker(&mut self, due: &str) -> Result<()> {
        let exists =
            self.shared.markers.contains(due) || self.shared.store().get(due).await?.is_some();
        if !exists
            && self
                .reload()
                .await?
                .is_some_and(|current| current.doc.due_marker == due)
        {
            let message = format!("object `{due}` is missing, so the stream is never swept");
            self.report(Damage::Marker(self.identity.clone()), [message]);
        }
        Ok(())
    }
}

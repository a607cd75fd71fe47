//! Verifies that a feed can continue and finds all changes.
//!
//! A feed silently misses changes if a stream is not its member, has lost its feed marker, or was rolled back behind
//! the feed's position. It cannot continue without its checkpoint or its events. Collectors and users may change the
//! feed during the check, so missing objects are reported only if the same feed is still active afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::Semaphore;

use crate::cli::inspect::verify::finding::Damage;
use crate::engine::{self, Engine};
use crate::service::walk::{self, Container};
use crate::storage::cas::{document::load, header::Document};
use crate::storage::format::feed::checkpoint::{Checkpoint, CollectionProgress};
use crate::storage::format::feed::marker::MarkerSubject;
use crate::storage::format::feed::position::{end, position_after};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::header_fields::feed_role::FeedLink;
use crate::storage::header_fields::feed_role::is_parked;
use crate::storage::placement::{is_damaged_pointer, is_lost};
use crate::storage::{Error, key};
use crate::store::{Store, list_all};
use crate::types::feed::{FeedEvent, FeedState};
use crate::types::limits::BATCH_METERED_BYTES_MAX;
use crate::types::{error::describe, id::Incarnation, name::StreamName, record::ReadLimits};

type CheckResult = Result<Option<(Damage, String)>, Error>;

/// A feed that was active before any of its streams was loaded.
#[derive(Clone)]
pub(super) struct FeedCheck {
    link: Box<FeedLink>,
    /// The stream with the events.
    pub(super) events: Identity,
    /// The positions that a collector would continue from (I-25), each with the incarnation that the feed has shown.
    positions: Arc<BTreeMap<StreamName, (Incarnation, u64)>>,
}

impl FeedCheck {
    pub(super) fn of(container: &Container) -> Option<Self> {
        let link = container
            .header()
            .feed_link()
            .filter(|link| link.state == FeedState::Active && container.is_open())?;
        Some(Self {
            link: Box::new(link.clone()),
            events: container.identity(&link.config.name),
            positions: Arc::default(),
        })
    }

    /// Reads the checkpoint and the events after it, before any stream is loaded. The check of the feed's own stream reports
    /// damage, so only a failed request is an error.
    pub(super) async fn load_positions(
        &mut self,
        engine: &Engine,
        memory: &Semaphore,
    ) -> engine::Result<()> {
        let collected = match load::<Checkpoint>(&**engine.store(), &self.link.feed.id).await {
            Ok(Some(found)) => found.doc.collected,
            Err(error @ Error::Store(_)) => return Err(error.into()),
            Ok(None) | Err(_) => CollectionProgress::default(),
        };
        let version = match walk::load_stream(engine, &self.events).await {
            Ok(Some(version)) => version,
            Err(error) if is_failed_request(&error) => return Err(error),
            Ok(None) | Err(_) => return Ok(()),
        };
        let mut from = collected.end;
        let mut positions: BTreeMap<_, _> = collected
            .positions
            .into_iter()
            .map(|(name, position)| (name, (position.shown_as, position.next)))
            .collect();
        let events = engine.stream(&self.events);
        let batch_bytes =
            u32::try_from(BATCH_METERED_BYTES_MAX).expect("a batch is far below 4 GiB");
        while version.doc.is_feed() && from < version.doc.log.next_seq_num {
            let _memory = memory.acquire_many(batch_bytes).await;
            let read = events.read_batch(
                &version,
                from,
                ReadLimits::default(),
                BATCH_METERED_BYTES_MAX,
            );
            let batch = match read.boxed().await {
                Ok(batch) if batch.next_seq_num > from => batch,
                Err(error) if is_failed_request(&error) => return Err(error),
                _ => break,
            };
            for event in batch.records.iter().filter_map(FeedEvent::parse) {
                let position = (event.incarnation, position_after(&event));
                positions.insert(event.stream, position);
            }
            from = batch.next_seq_num;
        }
        self.positions = Arc::new(positions);
        Ok(())
    }

    /// Detects a stream that ends before the position that the feed has collected. The feed would skip new records that
    /// reuse those positions.
    pub(super) fn find_loss(
        &self,
        identity: &Identity,
        live: &Manifest,
    ) -> Option<(Damage, String)> {
        let member = live.header.membership()?;
        let &(shown_as, next) = self.positions.get(&identity.name)?;
        if member.feed != self.link.feed || member.shown_as != shown_as || next <= end(live) {
            return None;
        }
        let tail = live.log.next_seq_num;
        let damage = Damage::LostEvents {
            identity: identity.clone(),
            history: live.header.history(),
            from: tail,
        };
        let message = format!(
            "the stream ends at {tail}, but the feed has later changes of it: an earlier copy has replaced its manifest"
        );
        Some((damage, message))
    }

    /// Checks that the stream with the events exists. As long as it is listed, it is checked like any other.
    pub(super) async fn check_exists(&self, store: &dyn Store) -> CheckResult {
        let entries = key::catalog_name(self.events.container, &self.events.name);
        if !list_all(store, entries)
            .await
            .map_err(Error::Store)?
            .is_empty()
        {
            return Ok(None);
        }
        match load::<Manifest>(store, &self.events).await {
            Ok(Some(found)) if found.doc.header.is_live() => Ok(None),
            Ok(_) => {
                let message = "the feed has lost its events".to_owned();
                self.if_still_active(store, Damage::Feed(self.link.clone()), message)
                    .await
            }
            Err(error) if error.is_damaged() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Checks that a live stream is a member of the feed, and that its feed marker exists. For the feed's own stream,
    /// it checks the checkpoint instead.
    pub(super) async fn check_stream(
        &self,
        store: &dyn Store,
        identity: &Identity,
        live: &Manifest,
    ) -> CheckResult {
        let feed = &self.link.feed;
        if live.is_feed() {
            return self.check_checkpoint(store, live).await;
        }
        if is_parked(&feed.container, &identity.name) {
            return Ok(None);
        }
        let damage = Damage::Member(identity.clone(), feed.clone());
        let Some(member) = live
            .header
            .membership()
            .filter(|member| member.feed == *feed)
        else {
            return self
                .if_still_active(store, damage, "the stream is not in the feed".to_owned())
                .await;
        };
        let Some(marker) = member.marker else {
            return Ok(None);
        };
        let key = MarkerSubject::Stream(live.hash, marker).key(feed.id);
        if store.get(&key).await.map_err(Error::Store)?.is_some()
            || load::<Manifest>(store, identity)
                .await?
                .and_then(|now| now.doc.header.membership()?.marker)
                != Some(marker)
        {
            return Ok(None);
        }
        self.if_still_active(
            store,
            damage,
            format!("object `{key}` is missing, so the feed lacks changes"),
        )
        .await
    }

    /// Checks that the feed still holds all events after its checkpoint. The checkpoint is loaded after the events and
    /// only moves forward, so a concurrent trim causes no false alarm.
    async fn check_checkpoint(&self, store: &dyn Store, events: &Manifest) -> CheckResult {
        let id = &self.link.feed.id;
        let checkpointed = load::<Checkpoint>(store, id)
            .await
            .map(|found| found.map_or(0, |found| found.doc.collected.end));
        let message = match checkpointed {
            Ok(next) if next.max(self.link.first_seq_num) >= events.first_held() => {
                return Ok(None);
            }
            Ok(_) => {
                format!(
                    "object `{}` is missing or outdated, so the feed cannot go on",
                    Checkpoint::key(id)
                )
            }
            Err(error) if error.is_damaged() => describe(&error),
            Err(error) => return Err(error),
        };
        self.if_still_active(
            store,
            Damage::Checkpoint(self.events.clone(), self.link.clone()),
            message,
        )
        .await
    }

    /// Returns the finding only if the feed is still active, because a concurrent removal of the feed looks like
    /// damage.
    async fn if_still_active(
        &self,
        store: &dyn Store,
        damage: Damage,
        message: String,
    ) -> CheckResult {
        let now = Container::load(store, &self.link.feed.container).await?;
        Ok(now
            .as_ref()
            .and_then(Self::of)
            .filter(|now| now.link.feed == self.link.feed)
            .map(|_| (damage, message)))
    }
}

/// Whether a read has failed for another reason than damage.
fn is_failed_request(error: &engine::Error) -> bool {
    match error {
        engine::Error::Storage(error) => match &**error {
            Error::Store(error) => !is_lost(error) && !is_damaged_pointer(error),
            other => !other.is_damaged(),
        },
        engine::Error::Overloaded(_) | engine::Error::Indefinite { .. } => true,
        _ => false,
    }
}

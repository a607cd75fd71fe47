//! Repairs feeds: their events, their checkpoints, and the membership and markers of their streams.
//!
//! In doubt, a repaired feed shows a change twice rather than leaving it out. A feed that has lost its own events is
//! rebuilt from the streams, with new positions. It may then lack what those streams no longer hold, so models and
//! views refuse it until the operator accepts it. See `docs/design/feeds.md`.

use std::sync::Arc;

use futures::TryStreamExt;

use crate::cli::inspect;
use crate::cli::repair::work::{Error, Result, Work, new_service};
use crate::engine::{Engine, ManifestVersion};
use crate::service::DurableError;
use crate::service::feed::Predecessor;
use crate::service::walk::{self, CatalogItem, Container, Names};
use crate::storage::cas::header::{Document, State};
use crate::storage::damage::damaged::salvage;
use crate::storage::format::feed::checkpoint::{Checkpoint, CollectionProgress};
use crate::storage::format::feed::marker::{FeedMarker, MarkerSubject};
use crate::storage::format::feed::position::show_again;
use crate::storage::format::feed::position::{is_complete, with_completeness};
use crate::storage::format::identity::Identity;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::salvage::SalvageOutcome;
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::{Completeness, FeedLink, FeedRef, FeedRole};
use crate::storage::subscriptions;
use crate::types::feed::{EventKind, FeedConfig, FeedEvent, FeedState};
use crate::types::name::ContainerName;
use crate::types::{error::describe, limits::BATCH_METERED_BYTES_MAX, record::ReadLimits};

/// Builds a feed again whose events are gone.
pub(super) async fn rebuild(work: &mut Work<'_>, lost: &FeedLink) -> Result<()> {
    let container = &lost.feed.container;
    let mut documents = Vec::new();
    work.does("build the feed again from the streams");
    work.loses("the positions of its readers, which must start over, changes of its retention, the times of its events, and those that its streams lack; models and views refuse it until `--accept-feed`");
    let entries = subscriptions::entries(work.store(), container).await?;
    for entry in entries.into_iter().filter(|entry| entry.stream.is_none()) {
        let name = entry.name.to_string();
        match subscriptions::load_listed(work.store(), &entry, Some(lost.feed.id)).await {
            Ok(Some(found)) => {
                work.does(format!(
                    "pause the subscription {name:?} at its start; if this step fails, create it again"
                ));
                documents.push(found);
            }
            Ok(None) => {}
            Err(error) if error.is_damaged() => {
                work.loses(format!("the damaged subscription {name:?}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if !work.may_commit()? {
        return Ok(());
    }
    let service = new_service(work.placement, work.engine.clock(), work.engine.options());
    let failed = |error: DurableError| Error::Impossible(describe(&error));
    let rebuilt = service
        .feeds()
        .rebuild(container, &lost.config, Predecessor::Lost(lost.feed.id))
        .await
        .map_err(failed)?;
    for mut document in documents {
        if let Some(timers) = &mut document.progress.timers {
            timers.translate(|_| rebuilt.first_seq_num);
        }
        service
            .subscriptions()
            .manage()
            .restore_subscription(container, &document.encode(), Some(rebuilt.first_seq_num))
            .await
            .map_err(|error| failed(error.into()))?;
    }
    // Always start an event index: it is unknown whether the lost feed had one, and views need it.
    let started = service.feeds().start_index(container).await;
    started.map_err(|error| failed(error.into()))
}

/// Lets models and views use a feed that may lack events. Returns whether there was such a feed.
pub(super) async fn accept(engine: &Engine, container: &ContainerName) -> inspect::Result<bool> {
    let Some(record) = Container::load(&**engine.store(), container).await? else {
        return Ok(false);
    };
    let link = record.header().feed_link();
    let Some(link) = link.filter(|link| link.state == FeedState::Active) else {
        return Ok(false);
    };
    let stream = engine.stream(&record.identity(&link.config.name));
    if is_complete(&stream.refresh_live().await?.doc, link.first_seq_num) {
        return Ok(false);
    }
    let change = |now: &Manifest| with_completeness(now, Completeness::Complete);
    stream.update(change).await?;
    Ok(true)
}

/// Writes a checkpoint before the oldest event. Collectors then find the positions in the events.
pub(super) async fn replace_checkpoint(
    work: &mut Work<'_>,
    events: &Identity,
    link: &FeedLink,
) -> Result<()> {
    let id = link.feed.id;
    let key = Checkpoint::key(&link.feed.id);
    let end = work
        .engine
        .stream(events)
        .refresh_live()
        .await?
        .doc
        .first_held();
    let base = match salvage::<Checkpoint>(work.store(), &id).await? {
        Some((SalvageOutcome::Corrected(_, original), object)) => {
            return work.correct(&key, original, &object).await;
        }
        Some((SalvageOutcome::Intact(found), _)) if found.collected.end >= end => {
            return Err(Error::Changed);
        }
        found => found.map(|(_, object)| object),
    };
    work.does("write a new checkpoint");
    if end > link.first_seq_num {
        work.loses("what its expired events were: the feed may repeat some of them");
    }
    let header = DocumentHeader::first(id, State::Live).restored();
    let checkpoint = Checkpoint {
        header,
        collected: CollectionProgress {
            end,
            ..CollectionProgress::default()
        },
    };
    work.overwrite(&key, checkpoint.encode(), base.as_ref())
        .await
}

/// Writes the marker of a stream again, or adds the stream to its feed.
pub(super) async fn add_member(
    work: &mut Work<'_>,
    identity: &Identity,
    feed: &FeedRef,
) -> Result<()> {
    let stream = work.engine.stream(identity);
    let base = &stream.refresh_live().await?.doc;
    match base.header.membership() {
        Some(member) if member.feed == *feed => {
            work.does("write the feed marker again");
            let key =
                MarkerSubject::Stream(base.hash, member.marker.ok_or(Error::Changed)?).key(feed.id);
            return work
                .put(&key, FeedMarker::encode(feed, Some(identity)))
                .await;
        }
        Some(member) if member.feed.since_version > feed.since_version => {
            return Err(Error::Changed);
        }
        _ => work.does("let the feed show the stream from its start, under a new incarnation"),
    }
    let now_ms = work.now_ms();
    let join = |now: &Manifest| {
        if now.header.feed_role() != base.header.feed_role() {
            return None;
        }
        let mut next = now.next();
        show_again(&mut next, feed.clone(), now_ms);
        Some(next)
    };
    work.update(&stream, join).await
}

/// The feed whose events belong under this name.
pub(super) async fn feed_at(work: &Work<'_>, identity: &Identity) -> Result<Option<FeedRef>> {
    let container = work.container_of(identity).await?;
    let link = container
        .as_ref()
        .and_then(|record| record.header().feed_link());
    Ok(link
        .filter(|link| link.config.name == identity.name)
        .map(|link| link.feed.clone()))
}

/// The header for the new record of a basin or bucket, with the feed that is among its streams. `saved` is the
/// feed that the backup has for it.
pub(super) async fn header_with_feed(
    work: &mut Work<'_>,
    record: &Container,
    saved: Option<FeedLink>,
) -> Result<DocumentHeader> {
    let mut header = record.header().clone();
    let mut streams = walk::streams(work.engine, record, Names::All);
    while let Some(found) = streams.try_next().await? {
        let CatalogItem::Stream(found) = found else {
            continue;
        };
        let version = match found.version {
            Ok(Some(version)) => version,
            Ok(None) => continue,
            Err(error) if error.is_damage() => continue,
            Err(error) => return Err(error.into()),
        };
        let Some(FeedRole::Events {
            feed,
            first_seq_num,
            ..
        }) = version.doc.header.feed_role()
        else {
            continue;
        };
        if feed.container != record.name() {
            work.loses(
                "its feed, which needs the former name: `leat export` still reads the events",
            );
            break;
        }
        let saved = saved.filter(|saved| saved.feed == *feed);
        let has_saved_events = saved
            .as_ref()
            .map_or(*first_seq_num > 0, |saved| saved.has_saved_events);
        let mut config = match saved {
            Some(saved) => saved.config,
            None => infer_config(work, &found.identity, &version).await?,
        };
        config.retention_policy = Some(version.doc.config.retention_policy);
        let link = FeedLink {
            feed: feed.clone(),
            config,
            state: FeedState::Active,
            done_to: None,
            first_seq_num: *first_seq_num,
            has_saved_events,
        };
        header.version = header.version.max(feed.since_version);
        header.set_feed_role(Some(FeedRole::Container(link)));
        break;
    }
    Ok(header)
}

/// Infers the lost settings of a feed from its newest events.
async fn infer_config(
    work: &mut Work<'_>,
    events: &Identity,
    version: &Arc<ManifestVersion>,
) -> Result<FeedConfig> {
    let stream = work.engine.stream(events);
    let from = version.doc.log.next_seq_num.saturating_sub(1_000);
    let read = stream.read_batch(
        version,
        from,
        ReadLimits::default(),
        BATCH_METERED_BYTES_MAX,
    );
    let newest = match read.await {
        Err(crate::engine::Error::Unreadable { .. }) => Vec::new(),
        batch => batch?.records,
    };
    // In doubt `bodies` is off, because unwanted copies cannot be taken back.
    let bodies = newest
        .iter()
        .filter_map(FeedEvent::parse)
        .any(|event| event.kind == EventKind::Record);
    work.loses(format!(
        "the settings of its feed, which goes on with `bodies` {bodies} and `history` false"
    ));
    Ok(FeedConfig {
        name: events.name.clone(),
        bodies,
        history: Some(false),
        retention_policy: None,
    })
}

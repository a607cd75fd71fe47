//! Creates and configures a feed's own stream, which holds its events.

use crate::service::error::{Result, durable, stream_error};
use crate::service::feed::{Feeds, LinkedFeed, has_events_of};
use crate::service::lifecycle::{create::NewStream, live_version, protection::Removal};
use crate::storage::format::{
    basin::BasinRecord, bucket::BucketRecord, durable_state::DurableState, manifest::Manifest,
};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::{Completeness, FeedRole};
use crate::storage::key::StreamKind;
use crate::types::config::{
    RetentionPolicy, StorageClass, StreamConfig, StreamConfigLayer, TimestampingMode,
};
use crate::types::durable::{ContentType, Lifetime};
use crate::types::{id::Incarnation, name::ContainerName};

/// Tries once to create the stream with the events.
pub(super) async fn create_events(
    feeds: &Feeds,
    LinkedFeed { link, identity }: &LinkedFeed,
) -> durable::Result<()> {
    let stream = feeds.context.engine.stream(identity);
    let known = stream.known().filter(|known| !known.doc.header.is_live());
    let new = NewStream {
        stream: &stream,
        tombstone: known.as_deref(),
        incarnation: Incarnation::fresh(),
        cipher: None,
    };
    let fill = |first: &mut Manifest| {
        let retention_policy = link.config.retention_policy;
        // A rebuilt feed must accept the original timestamps of its events.
        let timestamping_mode = if link.is_rebuilt() {
            Some(TimestampingMode::ClientPrefer)
        } else {
            Some(TimestampingMode::Arrival)
        };
        first.config = StreamConfigLayer {
            retention_policy,
            timestamping_mode,
            ..Default::default()
        }
        .resolve(StorageClass::Standard);
        first.config.timestamping.uncapped = link.is_rebuilt();
        first.header.set_feed_role(Some(FeedRole::Events {
            feed: link.feed.clone(),
            kept_from: 0,
            first_seq_num: link.first_seq_num,
            completeness: Completeness::Unstated,
        }));
        first.log.trim_point = link.first_seq_num;
        first.log.next_seq_num = link.first_seq_num;
        if identity.kind == StreamKind::Durable {
            let json = ContentType::new("application/json").expect("the content type is valid");
            let durable = DurableState::new(json, Lifetime::Unlimited, feeds.context.now_ms());
            first.log.durable = Some(Box::new(durable));
        }
    };
    match &link.feed.container {
        ContainerName::Basin(name) => feeds.try_create::<BasinRecord>(name, new, fill).await?,
        ContainerName::Bucket(name) => feeds.try_create::<BucketRecord>(name, new, fill).await?,
    };
    Ok(())
}

pub(super) async fn set_feed_retention(
    feeds: &Feeds,
    container: &DocumentHeader,
    linked: &LinkedFeed,
    retention_policy: RetentionPolicy,
) -> Result<()> {
    let stream = feeds.context.engine.stream(&linked.identity);
    let feed = &linked.link.feed;
    let found = live_version(&stream)
        .await?
        .filter(|found| has_events_of(&found.doc, feed));
    let Some(found) = found.filter(|found| found.doc.config.retention_policy != retention_policy)
    else {
        return Ok(());
    };
    let due = stream
        .schedule_visit(found.doc.header.incarnation, feeds.context.now_ms())
        .await?;
    let mut allowed = Ok(());
    let change = |now: &Manifest| {
        allowed = match Removal::of_retention(now.config.retention_policy, retention_policy) {
            Some(removal) => removal.check_header(container, &feed.container),
            None => Ok(()),
        };
        if allowed.is_err() || !has_events_of(now, feed) {
            return None;
        }
        let config = StreamConfig {
            retention_policy,
            ..now.config
        };
        Some(now.reconfigured(config, Some(due.clone()), feeds.context.now_ms()))
    };
    stream
        .update(change)
        .await
        .map_err(|error| stream_error(&stream.identity.name, error))?;
    allowed
}

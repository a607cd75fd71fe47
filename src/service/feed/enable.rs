//! Enables, shows and removes feeds.
//!
//! Every stream of the basin or bucket must join or leave with a commit of its own, which can take longer than a
//! request. So both operations are resumable. The record of the basin or bucket changes first, then the stream with the
//! events, and then every other stream, one page of the catalog at a time. The record stores the progress, so any
//! process can continue, and a marker leads the sweeper there after a crash.
//!
//! That *record* is the stored document of the basin or bucket, and the feed's entry in it is the *link*
//! ([`FeedLink`]).
//!
//! No reader sees a feed with gaps: nothing is collected until all streams have joined, and a removal ends the events
//! before any stream leaves. See "Enabling and removing" in `docs/design/feeds.md`.

use futures::FutureExt;

use crate::service::context::Context;
use crate::service::error::durable::Result;
use crate::service::error::{Error as ServiceError, Result as ServiceResult};
use crate::service::feed::catalog_pages::{join_page, leave_page};
use crate::service::feed::continuation::Continuation;
use crate::service::feed::own_stream::{create_events, set_feed_retention};
use crate::service::feed::{Feeds, LinkedFeed, being_restored, has_events_of, unfinished};
use crate::service::lifecycle::catalog::list_catalog;
use crate::service::lifecycle::container::Containers;
use crate::service::lifecycle::{live_version, protection::Removal};
use crate::storage::cas::header::State;
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord, identity::Identity};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::{FeedLink, FeedRef, FeedRole};
use crate::store::Purpose;
use crate::types::config::RetentionPolicy;
use crate::types::feed::{FeedConfig, FeedInfo, FeedState};
use crate::types::id::Incarnation;
use crate::types::name::ContainerName;
use crate::types::stream::ListRequest;
use crate::types::time::Deadline;

/// The operations that change whether a basin or bucket has a feed.
#[derive(Clone, Copy)]
pub struct FeedSetup<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) feeds: &'a Feeds,
}

/// Outcome of an attempt to begin a new feed.
pub(super) struct EnableOutcome {
    /// Key of the marker that leads the sweeper to the feed.
    marker_key: String,
    /// The new feed, or `None` if another change of the basin or bucket came first.
    pub(super) begun: Option<LinkedFeed>,
}

/// How a new feed begins: see the fields of [`FeedLink`].
#[derive(Clone, Copy, Default)]
pub(super) struct Beginning {
    pub(super) first_seq_num: u64,
    pub(super) has_saved_events: bool,
}

impl FeedSetup<'_> {
    /// Returns the feed of a basin or bucket, if it has one.
    pub async fn feed(self, container: &ContainerName) -> Result<Option<FeedInfo>> {
        let (header, _) = self.open_header(container).await?;
        let Some(LinkedFeed { link, identity }) = LinkedFeed::of(&header) else {
            return Ok(None);
        };
        let mut config = link.config;
        let events = live_version(&self.context.engine.stream(&identity)).await?;
        if let Some(events) = events.filter(|events| has_events_of(&events.doc, &link.feed)) {
            config.retention_policy = Some(events.doc.config.retention_policy);
        }
        Ok(Some(FeedInfo::new(config, link.state, link.feed.id)))
    }

    /// Enables the feed of a basin or bucket, or changes its retention. If that takes longer than an append may, it fails as
    /// unavailable, and the next call or sweep continues. If `config` omits `history`, a container that has streams gets no new feed.
    pub async fn enable_feed(
        self,
        container: &ContainerName,
        config: &FeedConfig,
    ) -> Result<FeedInfo> {
        let mut deadline = self.context.deadline();
        let mut may_start_over = true;
        let mut marker = None;
        let mut has_begun = false;
        while !deadline.has_passed() {
            let (header, default_retention) = self.open_header(container).await?;
            let Some(linked) = LinkedFeed::of(&header) else {
                // If this call has seen its feed already, that feed was removed since, by a request
                // or because a client took the name. Another feed would undo that request.
                if has_begun {
                    self.check_feed_name(container, &header, config).await?;
                    return Err(ServiceError::TransactionConflict(config.name.to_string()).into());
                }
                let retention = config.retention_policy.or(default_retention);
                let config = FeedConfig {
                    retention_policy: Some(retention.ok_or_else(needs_retention)?),
                    ..config.clone()
                };
                if config.history.is_none() && self.has_streams(&header).boxed().await? {
                    // The listed stream can be that of a feed which another request has just begun.
                    if self.open_header(container).await?.0 != header {
                        continue;
                    }
                    self.check_feed_name(container, &header, &config).await?;
                    return Err(needs_history(container).into());
                }
                let enabling = self
                    .begin_enabling(container, header, config, Beginning::default())
                    .boxed()
                    .await?;
                marker = Some(enabling.marker_key);
                has_begun = enabling.begun.is_some();
                continue;
            };
            let FeedLink {
                config: existing,
                state,
                ..
            } = &linked.link;
            let is_same = *config
                == FeedConfig {
                    history: config.history.and(existing.history),
                    retention_policy: config.retention_policy,
                    ..existing.clone()
                };
            if !is_same && *state != FeedState::Removing {
                let kind = "with another `name`, `bodies` or `history`, the feed";
                return Err(ServiceError::AlreadyExists {
                    kind,
                    name: existing.name.to_string(),
                }
                .into());
            }
            has_begun |= *state != FeedState::Removing;
            if *state != FeedState::Active {
                self.advance_feed(&linked).boxed().await?;
                let events = self.context.engine.stream(&linked.identity);
                if may_start_over && *state == FeedState::Enabling && events.known_live().is_err() {
                    // The creation of the feed's stream has failed, and a silent PUT of its catalog entry outlasts the deadline.
                    may_start_over = false;
                    deadline = self.context.deadline();
                }
                continue;
            }
            if let Some(marker) = marker.take() {
                self.context.remove_unused(&marker).await;
            }
            if let Some(retention) = config.retention_policy {
                set_feed_retention(self.feeds, &header, &linked, retention)
                    .boxed()
                    .await?;
            }
            if let Some(info) = self.feed(container).await?
                && info.incarnation == linked.link.feed.id
            {
                return Ok(info);
            }
        }
        Err(unfinished(container, "being enabled").into())
    }

    /// Removes the feed of a basin or bucket with all its events. Returns whether there was one. It may take several calls, like
    /// enabling.
    pub async fn remove_feed(self, container: &ContainerName) -> Result<bool> {
        Purpose::Reclaim
            .scope(self.end_feed(container).boxed())
            .await
    }

    async fn end_feed(self, container: &ContainerName) -> Result<bool> {
        let deadline = self.context.deadline();
        let (header, _) = self.open_header(container).await?;
        let Some(FeedLink { feed, .. }) = header.feed_link() else {
            return Ok(false);
        };
        Removal::Feed.check_header(&header, container)?;
        self.feeds.markers().mark_feed(feed).await?;
        let removing = |header: &DocumentHeader| {
            Removal::Feed.check_header(header, container)?;
            Ok(header.feed_link().map(|link| {
                if link.feed == *feed && link.state != FeedState::Removing {
                    in_state(link, FeedState::Removing)
                } else {
                    link.clone()
                }
            }))
        };
        self.change_link(container, removing).await?;
        self.continue_feed(feed, deadline).await?;
        Ok(true)
    }

    /// Finishes enabling or removing a feed.
    pub(super) async fn continue_feed(self, feed: &FeedRef, deadline: Deadline) -> Result<()> {
        while let Some(linked) = self.feeds.load_link(&feed.container).await?
            && linked.link.feed == *feed
        {
            if linked.link.state == FeedState::Active || linked.link.is_being_restored() {
                return Ok(());
            }
            if deadline.has_passed() {
                return Err(unfinished(&feed.container, "being changed").into());
            }
            self.advance_feed(&linked).boxed().await?;
        }
        let members = self.feeds.members();
        Ok(members.clear_ended_feed(feed, deadline).boxed().await?)
    }

    /// The header of an open basin or bucket, and the default retention of a new feed in it. A basin may name none.
    pub(super) async fn open_header(
        self,
        container: &ContainerName,
    ) -> Result<(DocumentHeader, Option<RetentionPolicy>)> {
        match container {
            ContainerName::Basin(name) => {
                let basin = self.containers.open_container::<BasinRecord>(name).await?;
                let retention = basin.config.default_stream_config.retention_policy;
                Ok((basin.header, retention))
            }
            ContainerName::Bucket(name) => {
                let bucket = self.containers.open_container::<BucketRecord>(name).await?;
                Ok((bucket.header, Some(RetentionPolicy::Infinite)))
            }
        }
    }

    /// Commits the [`FeedLink`] that `change` derives from the header of a basin or bucket. Returns the resulting
    /// header.
    async fn change_link(
        self,
        container: &ContainerName,
        change: impl Fn(&DocumentHeader) -> ServiceResult<Option<FeedLink>> + Send + Sync,
    ) -> Result<DocumentHeader> {
        let next = |header: &DocumentHeader| {
            let mut next = header.next(header.incarnation, State::Live);
            next.set_feed_role(change(header)?.map(FeedRole::Container));
            Ok((next.feed_role() != header.feed_role()).then_some(next))
        };
        self.containers.change_header(container, next).await
    }

    async fn has_streams(self, container: &DocumentHeader) -> ServiceResult<bool> {
        let first = ListRequest {
            limit: 1,
            ..ListRequest::after(None)
        };
        let page = list_catalog(self.context, container.incarnation, &first).await?;
        Ok(!page.items.is_empty())
    }

    /// Fails if an ordinary stream has the name of a new feed.
    async fn check_feed_name(
        self,
        container: &ContainerName,
        header: &DocumentHeader,
        config: &FeedConfig,
    ) -> Result<()> {
        let identity = Identity {
            kind: container.into(),
            container: header.incarnation,
            name: config.name.clone(),
        };
        let found = live_version(&self.context.engine.stream(&identity)).await?;
        if found.is_some_and(|found| !found.doc.is_feed()) {
            return Err(ServiceError::AlreadyExists {
                kind: "stream",
                name: config.name.to_string(),
            }
            .into());
        }
        Ok(())
    }

    /// Tries to commit a new feed, in the state `Enabling`, to a basin or bucket whose header is still `header`.
    pub(super) async fn begin_enabling(
        self,
        container: &ContainerName,
        header: DocumentHeader,
        config: FeedConfig,
        beginning: Beginning,
    ) -> Result<EnableOutcome> {
        self.check_feed_name(container, &header, &config).await?;
        let feed = FeedRef {
            id: Incarnation::fresh(),
            container: container.clone(),
            since_version: header.version + 1,
        };
        let marker = self.feeds.markers().mark_feed(&feed).await?;
        let link = FeedLink {
            feed,
            // The link must equal its stored form, which always has `history`.
            config: FeedConfig {
                history: Some(config.has_history()),
                ..config
            },
            state: FeedState::Enabling,
            done_to: None,
            first_seq_num: beginning.first_seq_num,
            has_saved_events: beginning.has_saved_events,
        };
        let change = |now: &DocumentHeader| {
            if *now == header {
                Ok(Some(link.clone()))
            } else {
                Ok(now.feed_link().cloned())
            }
        };
        let stored = self.change_link(container, change).await?;
        Ok(EnableOutcome {
            marker_key: marker,
            begun: LinkedFeed::of(&stored).filter(|named| named.link.feed == link.feed),
        })
    }

    /// Makes one step of enabling or removing, and stores the progress.
    pub(super) async fn advance_feed(self, linked: &LinkedFeed) -> Result<()> {
        let link = &linked.link;
        if link.is_being_restored() {
            return Err(being_restored(&link.feed.container).into());
        }
        let next = if link.state == FeedState::Removing {
            self.feeds.members().end_events(linked).await?;
            leave_page(self.feeds, linked).await?
        } else {
            match live_version(&self.context.engine.stream(&linked.identity)).await? {
                None => return create_events(self.feeds, linked).await,
                Some(found) if has_events_of(&found.doc, &link.feed) => {
                    let next = join_page(self.feeds, linked, None).await?;
                    next.or_else(|| Some(in_state(link, FeedState::Active)))
                }
                // A client has just created an ordinary stream with the feed's name, so the feed is given up.
                Some(_) => Some(in_state(link, FeedState::Removing)),
            }
        };
        self.replace_link(link, next).await
    }

    /// Changes the feed of a basin or bucket, unless another change came first.
    async fn replace_link(self, link: &FeedLink, next: Option<FeedLink>) -> Result<()> {
        let change = |now: &DocumentHeader| {
            if now.feed_link() == Some(link) {
                Ok(next.clone())
            } else {
                Ok(now.feed_link().cloned())
            }
        };
        self.change_link(&link.feed.container, change)
            .await
            .map(drop)
    }

    /// Ends the restore of a feed, and lets clients read it.
    pub(super) async fn activate(self, LinkedFeed { link, .. }: &LinkedFeed) -> Result<()> {
        self.replace_link(link, Some(in_state(link, FeedState::Active)))
            .await
    }

    /// Begins to remove a feed that no client has read yet.
    pub(super) async fn give_up(self, LinkedFeed { link, .. }: &LinkedFeed) -> Result<()> {
        self.replace_link(link, Some(in_state(link, FeedState::Removing)))
            .await
    }

    /// Fails if another process has changed a feed that this one restores.
    pub(super) async fn check_unchanged(
        self,
        LinkedFeed { link, .. }: &LinkedFeed,
    ) -> ServiceResult<()> {
        let container = &link.feed.container;
        match self.feeds.load_link(container).await? {
            Some(now) if now.link == *link => Ok(()),
            _ => Err(ServiceError::Unfinished(format!(
                "another process has changed the feed of {container} during its restore: run the restore again"
            ))),
        }
    }

    /// Creates the stream with the events of a feed that is being restored.
    pub(super) async fn ensure_events(self, linked: &LinkedFeed) -> Result<()> {
        let stream = self.context.engine.stream(&linked.identity);
        let deadline = self.context.deadline();
        while live_version(&stream).await?.is_none() && !deadline.has_passed() {
            self.check_unchanged(linked).await?;
            create_events(self.feeds, linked).await?;
        }
        Ok(())
    }

    /// Lets all streams join a feed that is being restored.
    pub(super) async fn join_all(
        self,
        linked: &LinkedFeed,
        saved: &Continuation<'_>,
    ) -> ServiceResult<()> {
        let mut progress = linked.clone();
        while let Some(next) = join_page(self.feeds, &progress, Some(saved)).await? {
            self.check_unchanged(linked).await?;
            progress.link = next;
        }
        Ok(())
    }
}

fn in_state(link: &FeedLink, state: FeedState) -> FeedLink {
    FeedLink {
        state,
        done_to: None,
        ..link.clone()
    }
}

/// The built-in seven days are no default for a feed, which would silently forget events that their streams keep.
fn needs_retention() -> ServiceError {
    ServiceError::Invalid(
        r#"a new feed needs a `retention_policy`, because its basin has none: `{"infinite":{}}` keeps all changes, and `{"age":604800}` those of a week"#
            .to_owned(),
    )
}

/// Neither default is safe: without history, totals silently lack the existing records, and with it, the feed copies them all.
fn needs_history(container: &ContainerName) -> ServiceError {
    ServiceError::Invalid(format!(
        "a new feed needs `history`, because {container} has streams: with `true`, the feed begins with their records, \
         which totals and views need, and with `false`, it has only later changes"
    ))
}

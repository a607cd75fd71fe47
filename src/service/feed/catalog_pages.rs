//! Lets all streams of a basin or bucket join or leave its feed, one page of the catalog at a time.
//!
//! A slow process may add streams after a removal has passed them. So it checks the feed's link after each page, and
//! undoes that page if the feed was removed meanwhile.

use std::sync::OnceLock;

use futures::StreamExt;

use crate::engine;
use crate::service::error::{Error, Result, stream_error};
use crate::service::feed::continuation::Continuation;
use crate::service::feed::{Feeds, LinkedFeed, STREAMS_AT_ONCE};
use crate::service::lifecycle::EntryState;
use crate::storage::format::identity::Identity;
use crate::storage::header_fields::feed_role::FeedLink;
use crate::storage::key::{self, CatalogEntry};
use crate::store::ListQuery;
use crate::types::feed::FeedState;

/// Catalog entries after which the progress is stored.
const PAGE_KEYS: usize = 1_000;

/// Adds the streams of the next catalog page to the feed. Returns the link with that progress, or `None` after the
/// last page.
pub(super) async fn join_page(
    feeds: &Feeds,
    linked: &LinkedFeed,
    saved: Option<&Continuation<'_>>,
) -> Result<Option<FeedLink>> {
    let (entries, next) = next_catalog_page(feeds, linked).await?;
    let passed = pass_entries(feeds, linked, entries.clone(), saved).await;
    let undone = undo_page_if_removed(feeds, linked, entries).await;
    passed?;
    undone?;
    Ok(next)
}

/// Takes the streams of the next catalog page out of a feed that is being removed. Returns the link with that progress,
/// or `None` after the last page.
pub(super) async fn leave_page(feeds: &Feeds, linked: &LinkedFeed) -> Result<Option<FeedLink>> {
    let (entries, next) = next_catalog_page(feeds, linked).await?;
    pass_entries(feeds, linked, entries, None).await?;
    Ok(next)
}

/// Takes the streams of a page out of the feed again, if the feed was removed meanwhile. Otherwise a stream that
/// joins late would write markers for a feed that is gone.
async fn undo_page_if_removed(
    feeds: &Feeds,
    passed: &LinkedFeed,
    entries: Vec<CatalogEntry>,
) -> Result<()> {
    let current = feeds.load_link(&passed.link.feed.container).await?;
    if current.is_none_or(|now| {
        now.link.feed != passed.link.feed || now.link.state == FeedState::Removing
    }) {
        let mut removed = passed.clone();
        removed.link.state = FeedState::Removing;
        feeds.members().end_events(&removed).await?;
        pass_entries(feeds, &removed, entries, None).await?;
    }
    Ok(())
}

/// Lists the next page of the catalog. Also returns the link with the progress after that page, or `None` for the
/// last page.
async fn next_catalog_page(
    feeds: &Feeds,
    linked: &LinkedFeed,
) -> Result<(Vec<CatalogEntry>, Option<FeedLink>)> {
    let container = linked.identity.container;
    let query = ListQuery {
        prefix: key::catalog(container),
        start_after: linked.link.done_to.clone(),
        limit: PAGE_KEYS,
    };
    let page = feeds.context.engine.store_of(container).list(query).await?;
    let entries: Vec<_> = page
        .iter()
        .filter_map(|listed| key::parse_catalog_entry(container, &listed.key))
        .collect();
    let last_of_full_page = page.get(PAGE_KEYS - 1);
    let progress = last_of_full_page.map(|last| FeedLink {
        done_to: Some(last.key.clone()),
        ..linked.link.clone()
    });
    Ok((entries, progress))
}

/// Lets streams join or leave. After an error, it waits for the commits under way, so that they can be undone.
async fn pass_entries(
    feeds: &Feeds,
    linked: &LinkedFeed,
    entries: Vec<CatalogEntry>,
    saved: Option<&Continuation<'_>>,
) -> Result<()> {
    let failure = &OnceLock::new();
    let pass = |entry| async move {
        if failure.get().is_none()
            && let Err(error) = pass_entry(feeds, linked, entry, saved).await
        {
            failure.get_or_init(|| error);
        }
    };
    futures::stream::iter(entries)
        .for_each_concurrent(STREAMS_AT_ONCE, pass)
        .await;
    failure.get().cloned().map_or(Ok(()), Err)
}

/// Lets the stream of one catalog entry join or leave the feed. A creation that is under way may
/// have read the container before the feed changed, so it is ended here, and starts over.
async fn pass_entry(
    feeds: &Feeds,
    linked: &LinkedFeed,
    entry: CatalogEntry,
    saved: Option<&Continuation<'_>>,
) -> Result<()> {
    let LinkedFeed { link, identity } = linked;
    let stream = feeds.context.engine.stream(&Identity {
        name: entry.name.clone(),
        ..*identity
    });
    let is_removing = link.state == FeedState::Removing;
    let found = match feeds.lifecycle.resolve_entry(&stream, &entry, 0).await {
        Ok(EntryState::Live(found)) => found,
        Ok(_) => return Ok(()),
        // A damaged stream must not block the removal. After its repair, its next feed marker lets the sweeper take
        // it out.
        Err(Error::Storage { .. }) if is_removing => return Ok(()),
        Err(Error::Storage { message, source }) => {
            let message = format!(
                "stream `{}` cannot join the feed until it is repaired or deleted: {message}",
                entry.name
            );
            return Err(Error::Storage { message, source });
        }
        Err(error) => return Err(error),
    };

    let members = feeds.members();
    if !is_removing {
        return match members.join(&stream, link, saved).await {
            Err(engine::Error::NoStream) => Ok(()),
            joined => joined.map_err(|error| stream_error(&entry.name, error)),
        };
    }
    if found.doc.is_feed() {
        members.end_events(linked).await
    } else {
        members.leave(&stream, &link.feed).await
    }
}

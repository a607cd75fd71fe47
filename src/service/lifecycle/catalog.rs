//! Lists stream names in byte order, with no request per stream.
//!
//! Manifests lie under hashes, so a listing of them would have no names. The *catalog* has an empty object for each
//! stream, with the name in its key. That entry is written before the stream exists and removed after it has ended, so
//! a page can include a stream whose creation or deletion is unfinished.

use crate::service::context::Context;
use crate::service::error::Result;
use crate::storage::key::{self, CatalogEntry};
use crate::store::{ListQuery, Pages};
use crate::types::id::Incarnation;
use crate::types::limits::LIST_PAGE_NAMES_MAX;
use crate::types::name::StreamNamePart;
use crate::types::stream::{ListRequest, Page};

/// One page of catalog entries. Of several entries of a name the newest counts: a creation that lost
/// against another one, or was interrupted, may have left others.
pub(crate) async fn list_catalog(
    context: &Context,
    container: Incarnation,
    request: &ListRequest<StreamNamePart>,
) -> Result<Page<CatalogEntry>> {
    let ListRequest {
        prefix,
        start_after,
        limit,
    } = request;
    let store = context.engine.hedged_store_of(container);
    let start_after = (!start_after.as_str().is_empty())
        .then(|| key::catalog_after(container, start_after.as_str()));
    let mut items: Vec<CatalogEntry> = Vec::new();
    // One more than requested shows whether more follow. Later pages are larger, because many keys may have another
    // prefix.
    let mut pages = Pages::new(ListQuery {
        prefix: key::catalog_prefix(container, prefix),
        start_after,
        limit: (limit + 1).min(LIST_PAGE_NAMES_MAX),
    });
    while let Some(listed) = pages.next(&*store).await? {
        for object in &listed {
            let Some(entry) = key::parse_catalog_entry(container, &object.key) else {
                continue;
            };
            if !entry.name.as_str().starts_with(prefix.as_str()) {
                continue;
            }
            let is_full = items.len() == *limit;
            match items.last_mut().filter(|last| last.name == entry.name) {
                Some(last) if last.created_at_ms <= entry.created_at_ms => *last = entry,
                Some(_) => {}
                None if is_full => {
                    return Ok(Page {
                        items,
                        has_more: true,
                    });
                }
                None => items.push(entry),
            }
        }
        pages.set_limit(LIST_PAGE_NAMES_MAX);
    }
    Ok(Page {
        items,
        has_more: false,
    })
}

/// Passes the catalog entries of all streams of a container to `each`.
pub(crate) async fn scan_catalog(
    context: &Context,
    container: Incarnation,
    mut each: impl FnMut(CatalogEntry),
) -> Result<()> {
    let mut after = None;
    loop {
        let Page { items, has_more } =
            list_catalog(context, container, &ListRequest::after(after.as_ref())).await?;
        after = items.last().map(|entry| entry.name.clone());
        items.into_iter().for_each(&mut each);
        if !has_more {
            return Ok(());
        }
    }
}

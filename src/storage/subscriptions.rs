//! Lists and loads the subscriptions of a basin or bucket.

use crate::storage::Error;
use crate::storage::cas::document::load;
use crate::storage::format::subscription::{Entry, Subscription};
use crate::store::{Store, list_all};
use crate::types::{id::Incarnation, name::ContainerName};

/// Lists entries, by name. Their subscriptions may have ended, or not exist yet.
pub(crate) async fn entries(
    store: &dyn Store,
    container: &ContainerName,
) -> Result<Vec<Entry>, Error> {
    let listed = list_all(store, Entry::prefix(container))
        .await
        .map_err(Error::Store)?;
    let mut entries: Vec<_> = listed
        .iter()
        .filter_map(|listed| Entry::parse(&listed.key))
        .collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(entries)
}

/// Loads the subscription of an entry, if it exists and follows a single stream or this feed.
pub(crate) async fn load_listed(
    store: &dyn Store,
    entry: &Entry,
    feed: Option<Incarnation>,
) -> Result<Option<Subscription>, Error> {
    let found = load::<Subscription>(store, &entry.document()).await?;
    Ok(found
        .map(|found| found.doc)
        .filter(|doc| doc.is_live_as(entry) && (doc.stream.is_some() || Some(doc.feed) == feed)))
}

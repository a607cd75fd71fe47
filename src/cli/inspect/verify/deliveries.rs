//! Finds the losses that stop deliveries without any error.
//!
//! Senders and sweeps find subscriptions by their entries, and sweeps look for feeds and subscriptions only if
//! [`ANY_FEED`] exists. Both objects are empty and rarely written, so a wrong lifecycle rule removes them first.

use std::collections::HashSet;

use futures::{TryStreamExt, future::try_join};

use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::runtime::concurrent::each;
use crate::storage::format::subscription::{DOCUMENTS, ENTRIES, Entry, Subscription};
use crate::storage::{Error, cas::header::Document, key::ANY_FEED, subscriptions::is_unlisted};
use crate::store::{Store, is_key, list_all};

/// Checks a store in which this number of feeds was found. It needs one request for each deleted subscription.
pub(super) async fn check_all(store: &dyn Store, feeds: u64) -> Result<Verification, Error> {
    let list = |prefix: &str| list_all(store, prefix.to_owned());
    let listings = try_join(list(DOCUMENTS), list(ENTRIES));
    let (mut documents, entries) = listings.await.map_err(Error::Store)?;
    let listed: HashSet<_> = entries
        .iter()
        .filter_map(|listed| Entry::parse(&listed.key))
        .map(|entry| Subscription::key(&entry.document()))
        .collect();
    // Another program may have written an object whose key no request can name.
    documents.retain(|document| is_key(&document.key) && !listed.contains(&document.key));

    let mut done = Verification::default();
    let mut checks = each(&documents, |document| lost_entry(store, &document.key));
    while let Some(lost) = checks.try_next().await? {
        let Some(entry) = lost else { continue };
        let message = format!(
            "subscription `{}` is not listed, so it delivers nothing",
            entry.name
        );
        let damage = Damage::UnlistedSubscription(entry.clone());
        done.report((Some(&entry.container), None), damage, [message]);
    }
    let needs_sweeps = feeds > 0 || !listed.is_empty();
    if needs_sweeps && store.get(ANY_FEED).await.map_err(Error::Store)?.is_none() {
        let message =
            format!("object `{ANY_FEED}` is missing, so sweeps skip all feeds and subscriptions");
        done.report((None, None), Damage::AnyFeed, [message]);
    }
    Ok(done)
}

/// The entry of the document under this key, if the subscription is live and has lost it.
async fn lost_entry(store: &dyn Store, key: &str) -> Result<Option<Entry>, Error> {
    let object = store.get(key).await.map_err(Error::Store)?;
    let doc = object.and_then(|object| Subscription::decode_any(&object.bytes).ok());
    let Some(live) = doc.filter(|doc| doc.header.is_live()) else {
        return Ok(None);
    };
    let entry = live.entry();
    Ok(is_unlisted(store, &entry).await?.then_some(entry))
}

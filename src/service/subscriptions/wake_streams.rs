//! Remembers which streams get wake events, so that the patterns of subscriptions skip them.
//!
//! Two subscriptions whose patterns matched each other's wake streams would wake each other forever. So a marker object for
//! the stream must exist before a wake event is appended. Deleting a subscription leaves the marker behind, so a scan
//! checks that some subscription still uses the stream, and otherwise removes the marker.

use crate::service::subscriptions::error::Result;
use crate::storage::cas::document::load;
use crate::storage::format::subscription::{
    ENTRIES, Entry, Settings, Subscription, wake_stream_key,
};
use crate::store::{Store, list_all};
use crate::types::{id::Incarnation, name::StreamName};

/// Records that `sender` appends wake events to `stream`. Call it before each such append.
pub(super) async fn mark(store: &dyn Store, stream: Incarnation, sender: &Entry) -> Result<()> {
    let key = wake_stream_key(stream);
    if store.get(&key).await?.is_none() {
        store.put(&key, sender.key().into()).await?;
    }
    Ok(())
}

/// Finds a subscription that sends wake events to a stream with a marker. Removes the marker if none does any more.
pub(super) async fn find_sender(
    store: &dyn Store,
    bucket: &str,
    name: &StreamName,
    stream: Incarnation,
) -> Result<Option<Entry>> {
    let key = wake_stream_key(stream);
    let Some(mark) = store.get(&key).await? else {
        return Ok(None);
    };
    if let Some(entry) = str::from_utf8(&mark.bytes).ok().and_then(Entry::parse)
        && live_settings(store, &entry).await?.is_some()
    {
        return Ok(Some(entry));
    }
    for listed in list_all(store, ENTRIES.to_owned()).await? {
        let Some(entry) = Entry::parse(&listed.key) else {
            continue;
        };
        let found = live_settings(store, &entry).await?;
        if found.is_some_and(|found| {
            found.wake_bucket == bucket && found.wake_stream() == name.as_str()
        }) {
            store.put(&key, listed.key.into()).await?;
            return Ok(Some(entry));
        }
    }
    store.delete(&key).await?;
    Ok(None)
}

/// The settings of the subscription that an entry lists, unless it has ended or is damaged. The entry alone proves
/// nothing: an interrupted deletion leaves it behind, and so does a late duplicate of its PUT.
async fn live_settings(store: &dyn Store, entry: &Entry) -> Result<Option<Settings>> {
    let found = match load::<Subscription>(store, &entry.document()).await {
        Err(error) if error.is_damaged() => None,
        found => found?,
    };
    let live = found.filter(|found| found.doc.is_live_as(entry));
    Ok(live.map(|found| found.doc.settings))
}

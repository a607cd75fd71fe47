//! Finds feeds and streams that end before the position of one of their subscriptions.
//!
//! That happens if an older copy has replaced a manifest. The stream then looks intact, but the subscription would skip
//! the new records that reuse those positions.

use std::collections::BTreeMap;

use futures::StreamExt;

use crate::runtime::concurrent::each;
use crate::service::walk::{self, Container};
use crate::storage::Error;
use crate::storage::format::subscription::Subscription;
use crate::store::Store;
use crate::tools::inspect::verify::CheckContext;
use crate::tools::inspect::verify::finding::{Damage, Verification};
use crate::types::name::StreamName;

/// Checks the subscriptions of a container that follow the streams which `is_checked` selects.
pub(super) async fn check_all(
    shared: &CheckContext,
    container: &Container,
    is_checked: impl Fn(&StreamName) -> bool + Send + Sync,
) -> Result<Verification, Error> {
    let mut done = Verification::default();
    let mut followed = by_followed_name(&shared.bounded, container).await?;
    followed.retain(|name, _| is_checked(name));
    // A stream is loaded after the subscriptions, so an intact one has all records that they have passed.
    let mut loads = each(followed, |(name, subscriptions)| async move {
        let _permit = shared.streams.acquire().await;
        let version = Box::pin(walk::load_stream(
            &shared.engine,
            &container.identity(&name),
        ))
        .await;
        (name, subscriptions, version)
    });
    while let Some((name, subscriptions, version)) = loads.next().await {
        // If the stream cannot be loaded, its own check reports that.
        let Ok(Some(version)) = version else {
            continue;
        };
        let identity = container.identity(&name);
        let losses: Vec<_> = subscriptions
            .iter()
            .filter_map(|doc| Some((doc, doc.lost_from(&version.doc)?)))
            .collect();
        let Some(from) = losses.iter().map(|(_, from)| *from).min() else {
            continue;
        };
        let messages = losses.iter().map(|(doc, from)| {
            format!(
                "subscription `{}` has got to position {}, but the stream has gone back to {from}: \
                 an earlier copy has replaced its manifest",
                doc.name, doc.progress.position
            )
        });
        let damage = Damage::LostEvents {
            identity,
            history: version.doc.header.history(),
            from,
        };
        done.report((Some(&container.name()), Some(&name)), damage, messages);
    }
    Ok(done)
}

/// The intact subscriptions of a container, by the name of the feed or stream that they follow.
async fn by_followed_name(
    store: &dyn Store,
    container: &Container,
) -> Result<BTreeMap<StreamName, Vec<Subscription>>, Error> {
    let link = container.header().feed_link();
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for doc in container.subscriptions(store).await? {
        let name = match &doc.settings.stream {
            Some(name) => StreamName::try_from(name.as_str()).ok(),
            None => link.map(|link| link.config.name.clone()),
        };
        if let Some(name) = name {
            found.entry(name).or_default().push(doc);
        }
    }
    Ok(found)
}

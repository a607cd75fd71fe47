//! Finds damaged subscriptions, and feeds and streams that end before the position of one of their subscriptions.
//!
//! The latter happens if an older copy has replaced a manifest. The stream then looks intact, but the subscription would
//! skip the new records that reuse those positions.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;

use crate::cli::inspect::verify::CheckContext;
use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::runtime::concurrent::each;
use crate::service::walk::{self, Container};
use crate::storage::Error;
use crate::storage::damage::damaged::salvage;
use crate::storage::format::salvage::SalvageOutcome;
use crate::storage::format::subscription::{Entry, Subscription};
use crate::storage::subscriptions::load_all;
use crate::store::Store;
use crate::types::{error::describe, name::StreamName};

/// Checks the subscriptions of a container, or `only` those that follow one stream or feed. Their positions are not
/// compared with the `damaged` streams.
pub(super) async fn check_all(
    shared: &CheckContext,
    container: &Container,
    only: Option<&StreamName>,
    damaged: &BTreeSet<String>,
) -> Result<Verification, Error> {
    let mut done = Verification::default();
    let link = container.header().feed_link();
    let feed_name = link.map(|link| &link.config.name);
    let feed = link.map(|link| link.feed.id);
    let mut followed = BTreeMap::<_, Vec<_>>::new();
    let mut unreadable = Vec::new();
    for (entry, loaded) in load_all(&shared.bounded, &container.name(), feed).await? {
        let is_selected = only.is_none_or(|only| match entry.stream {
            Some(hash) => hash == container.identity(only).hash(),
            None => Some(only) == feed_name,
        });
        match loaded {
            Ok(Some(doc)) if is_selected => {
                let name = match &doc.settings.stream {
                    Some(name) => StreamName::try_from(name.as_str()).ok(),
                    None => feed_name.cloned(),
                };
                if let Some(name) = name.filter(|name| !damaged.contains(name.as_str())) {
                    followed.entry(name).or_default().push(doc);
                }
            }
            Err(_) if is_selected => unreadable.push(entry),
            _ => {}
        }
    }
    // All entries of a name lead to the same document.
    unreadable.dedup_by(|entry, previous| entry.name == previous.name);
    let messages = each(unreadable, |entry| describe_damage(&shared.bounded, entry));
    for message in messages.collect::<Vec<_>>().await {
        let subject = (Some(&container.name()), None);
        done.report(subject, Damage::SubscriptionOrToken, message?);
    }
    // A stream is loaded after the subscriptions, so an intact one has all records that they have passed.
    let mut loads = each(followed, |(name, subscriptions)| async move {
        let _permit = shared.streams.acquire().await;
        let version = walk::load_stream(&shared.engine, &container.identity(&name)).await;
        (name, subscriptions, version)
    });
    while let Some((name, subscriptions, version)) = loads.next().await {
        // If the stream cannot be loaded, its own check reports that.
        let Ok(Some(version)) = version else {
            continue;
        };
        // A tombstone has no records. The subscriptions of a deleted stream stay until a sweep ends them.
        if !version.doc.header.is_live() {
            continue;
        }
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

/// Says why the document of a subscription cannot be read, and what helps. `None` if it was replaced meanwhile.
async fn describe_damage(store: &dyn Store, entry: Entry) -> Result<Option<String>, Error> {
    let name = &entry.name;
    match salvage::<Subscription>(store, &entry.document()).await {
        Ok(None | Some((SalvageOutcome::Intact(_), _))) => Ok(None),
        Ok(Some(_)) => Ok(Some(format!(
            "subscription `{name}` is damaged, so it delivers nothing, and sweeps fail: \
             delete it, and create it again at the position that its receiver has reached"
        ))),
        // A newer release has written the document, so it must not be deleted.
        Err(error) if error.is_damaged() => Ok(Some(format!(
            "subscription `{name}` was not checked: {}",
            describe(&error)
        ))),
        Err(error) => Err(error),
    }
}

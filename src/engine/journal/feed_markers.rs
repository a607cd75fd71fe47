//! Tells the collectors of a feed which journals they must read.
//!
//! A collector does not scan all streams. It lists the feed's *markers*, small objects that writers create before they
//! commit. Appends through a journal do not touch their manifests, and leave no marker of their own. Instead, the
//! journal gets one marker for each feed that it writes to.
//!
//! The marker must exist before the first entry for that feed (I-24), or collectors would overlook its records. A crash
//! between the two leaves a marker without records, which is harmless.

use std::collections::HashSet;
use std::sync::Arc;

use futures::FutureExt;

use crate::storage::Error;
use crate::storage::format::feed::marker::{FeedMarker, MarkerSubject};
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::Membership;
use crate::store::{SharedWork, Store};
use crate::types::id::Incarnation;

/// The feeds that have a marker for one journal.
#[derive(Debug, Default)]
pub(crate) struct MarkedFeeds {
    ids: Arc<parking_lot::Mutex<HashSet<Incarnation>>>,
    writes: SharedWork<Incarnation, (), Arc<Error>>,
}

impl MarkedFeeds {
    /// Writes the journal's [`FeedMarker`] for the stream's feed, unless this process has already written it.
    pub(crate) async fn mark(
        &self,
        store: &Arc<dyn Store>,
        journal: Incarnation,
        stream: &Manifest,
    ) -> Result<(), Error> {
        let Some(Membership { feed, .. }) = stream.header.membership() else {
            return Ok(());
        };
        let id = feed.id;
        let known = || self.ids.lock().contains(&id).then_some(());
        let write = || {
            let key = MarkerSubject::Journal(journal).key(id);
            let marker = FeedMarker::encode(feed, stream.identity.as_ref());
            let store = store.clone();
            let ids = self.ids.clone();
            async move {
                store.put(&key, marker).await.map_err(Error::Store)?;
                ids.lock().insert(id);
                Ok(())
            }
            .boxed()
        };
        self.writes
            .run(id, known, write)
            .await
            .map_err(Error::unshare)
    }
}

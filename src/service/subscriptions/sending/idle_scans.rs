//! Keeps the scans of idle subscriptions between the invocations of a function.
//!
//! A server keeps its senders, so an event costs no request for the subscriptions that it does not match. A function
//! cannot keep a sender, which is bound to the deadline of its invocation. So it keeps only the sender's [`IdleScan`].
//!
//! A kept scan is used only for the same incarnations of its subscription and its source, and only until a revision is
//! announced. It can make a sender wait, but never send or commit, for which the sender loads the document. A scan that
//! finds no room in the memory budget is dropped, which only costs that load.

use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::runtime::memory::{Budget, Held, Share};
use crate::service::subscriptions::documents::SubscriptionVersion;
use crate::storage::format::subscription::{Progress, Subscription};
use crate::store::ETag;
use crate::types::id::Incarnation;

/// Fewest subscriptions of a topic for which a function keeps scans. Loading fewer documents costs little, and shows a
/// change even if its announcement was lost.
pub(crate) const SUBSCRIPTIONS_MIN: usize = 5;
/// The scans take at most one in this many bytes of the memory budget.
const BUDGET_PART: usize = 4;
/// The number of scans for which the cache sizes its tables. Its limit is in bytes.
const SCANS_USUAL: usize = 128;

/// A scan without work that a sender keeps in memory. Only a matching event, a due time or a client can give the
/// subscription work, so other events need no request for its document.
pub(crate) struct IdleScan {
    /// The ETag of the document when it was loaded.
    pub(crate) etag: ETag,
    /// The progress in that version of the document.
    pub(crate) stored: Progress,
    /// The copy of the document that scans have advanced since it was loaded.
    pub(crate) scanned: Subscription,
}

impl IdleScan {
    pub(crate) fn new(base: &SubscriptionVersion, scanned: Subscription) -> Self {
        Self {
            etag: base.etag.clone(),
            stored: base.doc.progress.clone(),
            scanned,
        }
    }
}

struct KeptScan {
    scan: IdleScan,
    /// The ETag of the last announced revision before the document was loaded.
    revised: Option<ETag>,
    memory: Held,
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<Incarnation, Arc<KeptScan>> for ByBytes {
    fn weight(&self, _subscription: &Incarnation, kept: &Arc<KeptScan>) -> u64 {
        kept.memory.bytes() as u64
    }
}

/// The idle scans that no sender has at the moment, by the incarnations of their subscriptions.
#[derive(Debug)]
pub(crate) struct IdleScans {
    cache: Cache<Incarnation, Arc<KeptScan>, ByBytes>,
    memory: Share,
}

impl IdleScans {
    pub(crate) fn new(budget: &Budget) -> Self {
        let bytes_max = (budget.bytes_max() / BUDGET_PART) as u64;
        Self {
            cache: Cache::with_weighter(SCANS_USUAL, bytes_max, ByBytes),
            memory: budget.share(),
        }
    }

    /// Keeps a scan whose document was loaded after the revision `revised`, unless memory is short.
    pub(crate) fn keep(&self, scan: IdleScan, revised: Option<ETag>) {
        let bytes = size_of::<KeptScan>() + scan.scanned.estimated_heap_bytes(&scan.stored);
        if let Some(memory) = self.memory.try_take_spare(bytes) {
            let subscription = scan.scanned.header.incarnation;
            let kept = KeptScan {
                scan,
                revised,
                memory,
            };
            self.cache.insert(subscription, Arc::new(kept));
        }
    }

    /// Removes the scan of a subscription, and returns it if it is valid for this source and revision.
    pub(crate) fn take(
        &self,
        subscription: Incarnation,
        source: Incarnation,
        revised: Option<&ETag>,
    ) -> Option<IdleScan> {
        let (_, kept) = self.cache.remove(&subscription)?;
        let kept = Arc::into_inner(kept)?;
        let is_valid = kept.revised.as_ref() == revised && kept.scan.scanned.feed == source;
        is_valid.then_some(kept.scan)
    }
}

//! Finds the other servers that write journals.
//!
//! Servers forward requests to each other, but have no registry. Each journal has a due marker, and its index has the
//! URL of its owner, so recent markers lead to the busy servers. The result is only an estimate: it lacks idle servers, and
//! may name a dead one. `api/http/forward` verifies a server before it sends requests there.

use futures::future::{join_all, try_join_all};

use crate::engine::journal::{AGE_MAX, Journals, VISIT_AFTER_MS};
use crate::storage::key;
use crate::store::{Result, Store, list_all};

/// Time without a new entry after which the owner of a journal no longer counts as busy.
const IDLE_MS_MAX: u64 = 60 * 1_000;

/// URLs of the other servers that are writing a journal. Takes about a dozen LISTs of due markers to find the recent
/// journals, and a few GETs for each.
pub(crate) async fn find_servers(journals: &Journals, store: &dyn Store) -> Result<Vec<String>> {
    let now_ms = journals.shared.clock.now_ms();
    let newest_ms = now_ms + VISIT_AFTER_MS + key::DUE_SLOT_MS;
    let slots = AGE_MAX.as_secs() * 1_000 / key::DUE_SLOT_MS + 2;
    let due_ms = (0..slots).map(|slot| newest_ms - slot * key::DUE_SLOT_MS);
    let markers =
        try_join_all(due_ms.map(|at_ms| list_all(store, key::due_journals(at_ms)))).await?;
    let ids = markers
        .iter()
        .flatten()
        .filter_map(|marker| key::due_journal_id(&marker.key));
    let logs: Vec<_> = ids
        .filter(|id| journals.writer_of(*id).is_none())
        .map(|id| journals.log(id))
        .collect();
    // A damaged journal does not hide the others.
    let read = join_all(logs.iter().map(|log| log.catch_up())).await;
    let in_use = logs.iter().zip(read).filter(|(log, read)| {
        read.is_ok() && now_ms.saturating_sub(log.written_ms()) < IDLE_MS_MAX
    });
    Ok(in_use.filter_map(|(log, _)| log.address()).collect())
}

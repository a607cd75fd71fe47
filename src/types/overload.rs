//! The reasons for a 429 that an operator must know of: a full memory budget, and a slow store.
//!
//! The released errors are exhaustive, and carry only a text. So these texts have names, by which the log recognises
//! them. Any other text means that clients compete with each other.

pub(crate) const NO_MEMORY_FOR_READ: &str = "the server has no memory left for this read";
pub(crate) const NO_MEMORY_FOR_SEARCH: &str = "the server has no memory left for this search";
pub(crate) const NO_MEMORY_FOR_STATE: &str = "the server has no memory left for this state";
pub(crate) const NO_MEMORY_FOR_ERASURE: &str = "the server has no memory left for this erasure";
pub(crate) const SLOW_APPEND: &str = "the store was too slow to send the append in time";
pub(crate) const SLOW_UPLOAD: &str = "the store did not accept an upload in time";
pub(crate) const SLOW_COPY: &str = "the store did not copy a chunk in time";
/// This also happens on a healthy store, behind a writer that loses races. If the store fails, the earlier appends report it.
pub(crate) const SLOW_QUEUE: &str =
    "the append waited too long behind earlier ones, or for the store";
/// The cause is usually the batch, but a stalled store looks the same, and must not go unreported.
pub(crate) const SLOW_ID_SEARCH: &str = "the search for the ids of this batch took too long, so nothing was stored: \
    send smaller batches. If the stream was imported recently, also repeat `PUT /v1/streams/{stream}/index` until it is complete";

pub(crate) fn is_lack_of_memory(why: &str) -> bool {
    matches!(
        why,
        NO_MEMORY_FOR_READ | NO_MEMORY_FOR_SEARCH | NO_MEMORY_FOR_STATE | NO_MEMORY_FOR_ERASURE
    )
}

pub(crate) fn is_slow_store(why: &str) -> bool {
    matches!(why, SLOW_APPEND | SLOW_UPLOAD | SLOW_COPY | SLOW_ID_SEARCH)
}

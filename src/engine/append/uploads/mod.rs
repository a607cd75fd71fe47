//! Objects that take over parts of a manifest, or that a manifest names beside its records.
//!
//! | file | content |
//! |---|---|
//! | `roll` | moves a full inline tail into a chunk, and full index levels into pages |
//! | `producers`, `side_object` | the producer page and the snapshot of a Durable Stream |
//! | `copy_chunks` | the chunks that a fork copies from its source |

pub(super) mod copy_chunks;
pub(super) mod producers;
pub(super) mod roll;
pub(super) mod side_object;

use crate::engine::shared::Shared;
use crate::storage::format::manifest::Manifest;
use crate::types::limits::UPLOAD_AGE_MS_MAX;

/// Whether the last append is so old that the stream may have been deleted and swept since. Nothing would ever remove an
/// upload for it.
pub(super) fn was_idle(shared: &Shared, known: &Manifest) -> bool {
    let written_ms = known.log.last_arrival_ms.max(known.created_at_ms);
    shared.clock.now_ms().saturating_sub(written_ms) > UPLOAD_AGE_MS_MAX
}

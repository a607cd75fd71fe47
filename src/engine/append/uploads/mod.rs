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

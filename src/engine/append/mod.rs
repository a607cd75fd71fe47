//! Appends: queued batches are admitted and committed in groups.
//!
//! `docs/design/requests.md` follows one append through these files. Each uses only those below it.
//!
//! | file | content |
//! |---|---|
//! | `reorder`, `reorder_buffer` | an append that has overtaken another of its producer waits before it is queued |
//! | `scheduler` | who polls a writer |
//! | `writer` | takes a group from the queue, and retries its commit after conflicts |
//! | `submit`, `first` | commits through the inbox, and with the creation of the stream |
//! | `commit` | one attempt to commit |
//! | `joined` | later groups that share this commit |
//! | `prepared` | later groups, whose uploads run meanwhile |
//! | `route` | journal, manifest or inbox |
//! | `admit`, `admission`, `conditions`, `guards` | which batches are accepted |
//! | `next_version` | the version that contains them |
//! | `group`, `group_chunk`, `producer_order`, `queue` | the batches, and their order in a commit |
//! | `window` | how many chunks may be in flight |
//! | `roll` | moves full parts of a manifest into objects |
//! | `producers`, `side_object`, `copy_chunks` | the other objects of Durable Streams |

pub mod admission;
mod admit;
mod commit;
mod conditions;
mod copy_chunks;
mod first;
mod group;
mod group_chunk;
mod guards;
mod joined;
mod next_version;
mod prepared;
mod producer_order;
mod producers;
mod queue;
mod reorder;
mod reorder_buffer;
mod roll;
mod route;
mod scheduler;
mod side_object;
mod submit;
mod window;
mod writer;

pub(crate) use copy_chunks::ChunkCopier;
pub(crate) use first::{FirstBatch, add_first_batch, commit_first};
pub(crate) use queue::Queue;
pub use queue::{Session, Submitted};
pub(crate) use reorder::append_in_order;
pub(crate) use reorder_buffer::ReorderBuffer;
pub(crate) use roll::Roller;
pub(crate) use scheduler::Scheduler;
pub(crate) use side_object::commit_side_object;
pub(crate) use writer::Writable;

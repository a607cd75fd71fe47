//! Appends: queued batches are admitted and committed in groups.
//!
//! A caller puts its batch into the stream's [`Queue`], and waits. The stream's one writer in this process takes all that
//! is queued as a group, and tries to commit it. An attempt has five steps, which `commit/mod.rs` shows: choose the base,
//! admit, build, compare and swap, acknowledge. If another process was faster, the writer repeats all of them on the new
//! version. That is the whole protocol. `docs/design/requests.md` follows one append through the files.
//!
//! A folder imports only those in lower rows. `tests/tidy` reads this table, and checks that.
//!
//! | folder | content |
//! |---|---|
//! | `reorder` | an append that has overtaken another of its producer waits before it is queued |
//! | `writer` | takes a group from the queue, and retries its commit after conflicts, directly or through the inbox |
//! | `commit` | one attempt to commit a group |
//! | `batches` | the queue, the groups, and the pipelined uploads of their chunks |
//! | `tuning` | what only affects time and requests: routes, the write window, and uploads ahead of need |
//! | `uploads` | rolls, and the other objects that a manifest names |
//! | `admission` | which batches a version accepts, and at which positions |

pub mod admission;
mod batches;
mod commit;
mod reorder;
mod tuning;
mod uploads;
mod writer;

pub(crate) use batches::queue::Queue;
pub(crate) use batches::queue::{Session, Submitted};
pub(crate) use commit::first::{FirstBatch, add_first_batch, commit_first};
pub(crate) use reorder::append_in_order;
pub(crate) use reorder::buffer::ReorderBuffer;
pub(crate) use uploads::copy_chunks::ChunkCopier;
pub(crate) use uploads::roll::Roller;
pub(crate) use uploads::side_object::commit_side_object;
pub(crate) use writer::Writable;
pub(crate) use writer::scheduler::Scheduler;

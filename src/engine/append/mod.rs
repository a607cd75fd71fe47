//! Appends: a batch waits in the queue of its stream until the stream's writer admits and commits it.
//!
//! `writer` takes what is queued, `group` holds the batches of one commit, `admission` and `conditions` decide which of
//! them are accepted, `commit` makes and commits the next manifest. `first` commits a batch with the creation of its stream.
//!
//! If processes collide, `contention` decides whether a group goes into the inbox of the stream, `inbox` waits
//! there, and `combine` commits the groups of many processes at once. Two busy processes take `turns` instead.
//!
//! `roll` moves full parts of a manifest into objects. `producers`, `side_object` and `copy_chunks` add the other objects of
//! Durable Streams.

pub mod admission;
mod combine;
mod commit;
mod conditions;
mod contention;
mod copy_chunks;
mod first;
mod group;
mod inbox;
mod producers;
mod queue;
mod roll;
mod side_object;
mod turns;
mod writer;

pub(crate) use copy_chunks::ChunkCopier;
pub(crate) use first::{add_first_batch, commit_first};
pub(crate) use queue::{Queue, WriterMemory};
pub use queue::{Session, Submitted};
pub(crate) use side_object::commit_side_object;
pub(crate) use writer::Writer;

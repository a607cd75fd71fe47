//! The operations of the S2 model: basins, streams and records.
//!
//! This layer turns names into the engine's streams, and applies defaults, protection and encryption. It knows no HTTP,
//! and also serves the events API and the library. Another process can delete or recreate a basin or stream between any
//! two requests, so the operations compare incarnations, and retry when they lose such a race.

mod append_session;
mod basins;
mod creation_rate;
mod delete_basin;
mod encryption;
mod expired_chunks;
mod key_check;
mod keyed_append;
mod read_session;
mod records;
mod settings;
mod streams;

pub use crate::types::stream_ref::StreamRef;
pub use append_session::{AppendSession, PreparedBatch};
pub(crate) use basins::Basins;
pub(crate) use creation_rate::CreationRate;
pub(crate) use delete_basin::BasinDeletion;
pub(crate) use delete_basin::DeletionProgress;
pub(super) use keyed_append::record_cipher;
pub use read_session::{ReadEvent, ReadSession};
pub(crate) use records::StreamRecords;
pub(crate) use streams::Streams;

//! Streams, models, commands, read models and handlers.
//!
//! They reach their stream only through a [`Backend`](backend::Backend), so their rules exist once. This crate has the
//! backend for a server. The crate `leat-server` adds the backend for a store that the program opens itself, and needs
//! the hidden items for that.

pub mod backend;
mod command;
mod command_id;
pub(crate) mod command_input;
mod command_queues;
mod copies;
pub(crate) mod decided;
pub(crate) mod error;
pub mod event_error;
mod folding;
pub mod gate;
pub mod matches;
pub(crate) mod model;
pub mod reactions;
pub mod read_stream;
pub(crate) mod records;
pub(crate) mod stream;
pub mod subscription;
mod subscription_status;
pub mod typed;
mod warnings;

use command_input::CommandInput;
use error::Error;
use read_stream::ReadStream;
use stream::{AppendError, Stream};

use crate::types::error::Invalid;

/// What the library keeps in memory above a backend. All streams of a store share it, and so do the clones of a connected
/// stream. Two connections do not, because their tokens may show them different events.
#[derive(Debug, Default)]
pub struct LocalState {
    states: folding::StateCache,
    command_queues: command_queues::CommandQueues,
    /// What the handlers of webhooks share.
    pub handlers: reactions::HandlerState,
}

/// The error of a call after `Leat::close`.
pub fn closed() -> Error {
    Error::Invalid("the store was closed: open it again".to_owned())
}

/// The error of a call with a value that a type has refused.
pub fn invalid(Invalid(why): Invalid) -> Error {
    Error::Invalid(why)
}

//! The request for an untrim, and the context that the steps of one run share.

use crate::backup::{Backup, Mode};
use crate::engine::{Engine, Stream};
use crate::runtime::progress::Progress;
use crate::service::walk::Container;
use crate::storage::format::backup::Subject;
use crate::storage::format::manifest::Manifest;
use crate::types::name::{BasinName, ContainerName, StreamName};

/// What happens at records that neither the store, nor the backup, nor the feed has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gaps {
    /// The older records stay trimmed, because a stream cannot have a gap.
    Stop,
    /// Each of those records becomes a placeholder, and the older ones return.
    Fill,
}

/// A request to make the records of a stream readable again.
#[derive(Clone, Debug)]
pub struct Untrim {
    /// The basin of the stream.
    pub basin: BasinName,
    /// The name of the stream.
    pub stream: StreamName,
    /// The position of the oldest record to bring back.
    pub position: u64,
    /// The backup that may have records which the store has removed.
    pub backup: Option<Backup>,
    /// What happens at records that no source has.
    pub gaps: Gaps,
}

impl Untrim {
    pub(super) fn container(&self) -> ContainerName {
        ContainerName::Basin(self.basin.clone())
    }

    pub(super) fn subject(&self) -> Subject {
        Subject::Stream(self.container(), self.stream.clone())
    }
}

/// One run of an [`Untrim`].
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) request: &'a Untrim,
    pub(super) engine: &'a Engine,
    pub(super) basin: &'a Container,
    pub(super) stream: &'a Stream,
    /// The version of the stream with which the run has begun.
    pub(super) first: &'a Manifest,
    pub(super) mode: Mode,
    /// Counts the records that the run has read.
    pub(super) progress: &'a Progress,
}

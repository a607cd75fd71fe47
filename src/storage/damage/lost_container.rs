//! Basins and buckets whose record was lost.
//!
//! Streams are stored under the incarnation of their basin or bucket, and only its record maps the name to that
//! incarnation. Without the record, the streams are intact but unreachable. This error reports that state, so that it
//! is not mistaken for a deletion. `leat repair` writes a new record.

use crate::storage::key::{self, StreamKind};
use crate::types::id::Incarnation;
use crate::types::name::{BasinName, BucketName, ContainerName};

/// An incarnation of a basin or bucket that has streams, but no record.
#[derive(Debug, thiserror::Error)]
#[error("no record owns the streams in `{}`: run `leat repair`", key::catalog(*.0))]
pub(crate) struct LostContainer(pub(crate) Incarnation);

impl LostContainer {
    /// The name that a repair gives the basin or bucket, unless its former name is known and free.
    pub(crate) fn new_name(&self, kind: StreamKind) -> ContainerName {
        let text = format!("lost-{}", self.0);
        let name = match kind {
            StreamKind::S2 => BasinName::try_from(text.as_str()).map(ContainerName::Basin),
            StreamKind::Durable => BucketName::try_from(text.as_str()).map(ContainerName::Bucket),
        };
        name.expect("37 letters, digits and hyphens are a valid name")
    }
}

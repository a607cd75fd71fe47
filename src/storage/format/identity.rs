//! Identity of a stream, as its manifest stores it (*pure*).
//!
//! The key of a manifest is a hash of the [`Identity`]. The manifest also stores the identity itself, so a load notices
//! an object under the wrong key. The identity has the incarnation of the basin instead of its name, so a basin that is
//! created again does not inherit the former streams.

use bytes::Bytes;

use crate::storage::key::stream_hash;
use crate::storage::{frame::Damaged, key::StreamKind};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::StreamName;

/// Stands for the basin of the streams that Leat keeps for itself. No basin has this incarnation, so clients cannot see them.
pub const INTERNAL: Incarnation = Incarnation::from_bytes(*b"leat internal 01");

/// Identifies a stream; verified on every load.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// Kind of the stream.
    pub kind: StreamKind,
    /// Incarnation of its basin or bucket.
    pub container: Incarnation,
    /// Name.
    pub name: StreamName,
}

impl Identity {
    /// Hash that names the manifest.
    #[must_use]
    pub fn hash(&self) -> StreamHash {
        stream_hash(self.kind, self.container, self.name.as_str())
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct IdentityProto {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "bytes", tag = "2")]
    container: Bytes,
    #[prost(string, tag = "3")]
    name: String,
}

impl From<&Identity> for IdentityProto {
    fn from(identity: &Identity) -> Self {
        let Identity {
            kind,
            container,
            name,
        } = identity;
        Self {
            kind: *kind as u32,
            container: Bytes::copy_from_slice(container.as_bytes()),
            name: name.as_str().to_owned(),
        }
    }
}

impl TryFrom<&IdentityProto> for Identity {
    type Error = Damaged;

    fn try_from(proto: &IdentityProto) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("manifest identity", why);
        let kind = StreamKind::from_number(proto.kind).ok_or_else(|| damaged("unknown kind"))?;
        Ok(Self {
            kind,
            container: Incarnation::from_slice(&proto.container)
                .ok_or_else(|| damaged("container"))?,
            name: StreamName::try_from(proto.name.as_str())
                .map_err(|error| damaged(&error.to_string()))?,
        })
    }
}

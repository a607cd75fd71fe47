//! Saved states: their editions, keys and stored form (*pure*).
//!
//! ```text
//! index/<hh>/<incarnation>/events/<FOLDER_ID>/<edition>-<hash of the name, the query and the caller's limit>
//! ```
//! To release 0.1.3, this is a segment of a former index. So its sweeps and erasures remove states, too.

use bytes::Bytes;
use prost::Message;

use crate::storage::format::manifest::Manifest;
use crate::storage::frame::{self, Damaged};
use crate::storage::key;
use crate::types::id::ObjectId;
use crate::types::state::{Edition, Fold, SavedState};

const KIND: u8 = b's';
const WHAT: &str = "saved state";

/// Takes the place of the id of an index in the keys of states.
pub(super) const FOLDER_ID: ObjectId = ObjectId::from_bytes(*b"the saved states");

/// The edition of a version whose events begin at `oldest`; `None` if the stream has no index (I-43).
pub(crate) fn edition(version: &Manifest, oldest: u64) -> Option<Edition> {
    let index = version.header.event_index()?;
    let epoch = version.edition_epoch();
    Some(Edition(key::short_hash(&[
        &version.header.history().0.to_le_bytes(),
        index.id.as_bytes(),
        &epoch.to_le_bytes(),
        &oldest.to_le_bytes(),
    ])))
}

/// The keys of the states of one incarnation.
#[derive(Debug)]
pub(crate) struct StateKeys {
    pub(crate) prefix: String,
}

impl StateKeys {
    pub(crate) fn new(stream: &Manifest) -> Self {
        let pages = key::pages(&stream.hash, stream.header.incarnation);
        Self {
            prefix: format!("{pages}events/{FOLDER_ID}/"),
        }
    }

    /// Prefix of the states of one edition.
    pub(crate) fn of_edition(&self, edition: Edition) -> String {
        format!("{}{edition}-", self.prefix)
    }

    pub(crate) fn key(&self, edition: Edition, fold: Fold<'_>) -> String {
        format!("{}{}", self.of_edition(edition), digest(fold))
    }
}

fn digest(fold: Fold<'_>) -> String {
    let mut text = serde_json::to_vec(&(fold.name.as_str(), fold.query)).expect("a query is JSON");
    if let Some(limit) = &fold.name.limit {
        serde_json::to_writer(&mut text, limit).expect("a query is JSON");
    }
    key::long_hash(&text)
}

/// A state, as the store has it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StoredState {
    /// Id of the index of its edition.
    pub(crate) index: ObjectId,
    pub(crate) state: SavedState,
}

#[derive(Clone, PartialEq, Message)]
struct StateProto {
    /// An object that was copied to another key must not answer for that.
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    index: Bytes,
    #[prost(fixed64, tag = "3")]
    edition: u64,
    #[prost(uint64, tag = "4")]
    position: u64,
    #[prost(string, tag = "5")]
    data: String,
}

impl StoredState {
    pub(crate) fn encode(&self, key: &str) -> Bytes {
        let proto = StateProto {
            key: key.to_owned(),
            index: Bytes::copy_from_slice(self.index.as_bytes()),
            edition: self.state.edition.0,
            position: self.state.position,
            data: self.state.data().to_owned(),
        };
        frame::seal_as(KIND, &proto.encode_to_vec())
    }

    pub(crate) fn decode(bytes: &Bytes, key: &str) -> Result<Self, Damaged> {
        let payload = frame::open_as(KIND, WHAT, bytes)?.payload;
        let proto =
            StateProto::decode(payload).map_err(|why| Damaged::new(WHAT, why.to_string()))?;
        if proto.key != key {
            return Err(Damaged::new(WHAT, "it belongs to another key"));
        }
        let index = ObjectId::from_slice(&proto.index)
            .ok_or_else(|| Damaged::new(WHAT, "invalid id of an index"))?;
        let state = SavedState::new(Edition(proto.edition), proto.position, &proto.data)
            .map_err(|why| Damaged::new(WHAT, why.0))?;
        Ok(Self { index, state })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> StoredState {
        StoredState {
            index: ObjectId::from_bytes([7; 16]),
            state: SavedState::new(Edition(9), 300, r#"{"balance":30}"#).unwrap(),
        }
    }

    #[test]
    fn the_frozen_example_of_a_state_is_read_and_written() {
        let frozen = Bytes::from_static(include_bytes!("../../../tests/fixtures/state-1.bin"));
        assert_eq!(StoredState::decode(&frozen, "a/key"), Ok(example()));
        assert_eq!(example().encode("a/key"), frozen);
    }

    #[test]
    fn a_state_that_is_cut_changed_or_copied_is_damaged() {
        let bytes = example().encode("a/key");
        assert!(StoredState::decode(&bytes, "another/key").is_err());
        for at in 0..bytes.len() {
            assert!(StoredState::decode(&bytes.slice(..at), "a/key").is_err());
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 1;
            assert!(StoredState::decode(&flipped.into(), "a/key").is_err());
        }
    }
}

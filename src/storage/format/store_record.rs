//! The store's own record: its id and the last consistency probe it passed (*pure*).
//!
//! Every process reads this object first (`storage/startup.rs`). It shows that the URL leads to a Leat store, and which
//! express store belongs to it. A process does not start if the record is damaged or has a newer format.
//!
//! ```text
//! store := frame( protobuf StoreProto )
//! ```

use bytes::{BufMut, Bytes};
use prost::Message;

use crate::storage::frame::{self, Damaged, Kind, Place};
use crate::types::id::Incarnation;

/// Record of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    /// Lowest writer version that may replace the record.
    pub min_writer: u8,
    /// Id of the store.
    pub id: Incarnation,
    /// Time of creation, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Last consistency probe, if there was one.
    pub probe: Option<ProbeRecord>,
    /// Express store that belongs to this store.
    pub express: Option<ExpressRecord>,
    /// If this is an express store: URL of the store that it belongs to.
    pub main_url: Option<String>,
}

/// Names the store in which the newest records of express streams are.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ExpressRecord {
    /// Id of the store, in its own record.
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// URL of the store.
    #[prost(string, tag = "2")]
    pub url: String,
}

/// A consistency probe that the store has passed.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ProbeRecord {
    /// Version of the probe.
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// Endpoint that was probed, followed by a mark for each quirk that it has, such as ` +unquoted-etags`.
    #[prost(string, tag = "2")]
    pub endpoint: String,
    /// Time of the probe by the store's clock, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub passed_at_ms: u64,
}

impl ProbeRecord {
    /// Whether this is a probe of that version and endpoint.
    #[must_use]
    pub(crate) fn is_of(&self, version: u32, endpoint: &str) -> bool {
        self.version == version && self.endpoint == endpoint
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoreProto {
    #[prost(bytes = "bytes", tag = "1")]
    id: Bytes,
    #[prost(uint64, tag = "2")]
    created_at_ms: u64,
    #[prost(message, optional, tag = "3")]
    probe: Option<ProbeRecord>,
    #[prost(message, optional, tag = "4")]
    express: Option<ExpressRecord>,
    #[prost(string, optional, tag = "5")]
    main_url: Option<String>,
}

impl StoreRecord {
    /// Record of a new store.
    #[must_use]
    pub fn new(id: Incarnation, created_at_ms: u64, probe: Option<ProbeRecord>) -> Self {
        Self {
            min_writer: frame::WRITER,
            id,
            created_at_ms,
            probe,
            express: None,
            main_url: None,
        }
    }

    /// Stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let id = Bytes::copy_from_slice(self.id.as_bytes());
        let Self {
            created_at_ms,
            probe,
            express,
            main_url,
            ..
        } = self.clone();
        let proto = StoreProto {
            id,
            created_at_ms,
            probe,
            express,
            main_url,
        };
        let payload = proto.encode_to_vec();
        frame::build(
            (Kind::Store, frame::BASE_FORMAT, Place::Main),
            payload.len(),
            |out| {
                out.put_slice(&payload);
            },
        )
    }

    /// Reads the stored form.
    pub fn decode(bytes: &Bytes) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("store record", why);
        let opened = frame::open(Kind::Store, "store record", bytes)?;
        let proto =
            StoreProto::decode(opened.payload).map_err(|error| damaged(&error.to_string()))?;
        let id = Incarnation::from_slice(&proto.id).ok_or_else(|| damaged("invalid id"))?;
        let StoreProto {
            created_at_ms,
            probe,
            express,
            main_url,
            ..
        } = proto;
        Ok(Self {
            min_writer: opened.min_writer,
            id,
            created_at_ms,
            probe,
            express,
            main_url,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_store_record_round_trips() {
        let probe = ProbeRecord {
            version: 7,
            endpoint: "http://127.0.0.1:9".to_owned(),
            passed_at_ms: 8,
        };
        assert!(probe.is_of(7, "http://127.0.0.1:9"));
        assert!(!probe.is_of(6, "http://127.0.0.1:9") && !probe.is_of(7, "http://127.0.0.1:8"));
        let id = Incarnation::fresh();
        let new = StoreRecord::new(id, 9, None);
        let main_url = Some("s3://main".to_owned());
        let express = Some(ExpressRecord {
            id: "x".to_owned(),
            url: "s3://express".to_owned(),
        });
        for store in [
            StoreRecord {
                probe: Some(probe),
                ..new.clone()
            },
            StoreRecord {
                express,
                main_url,
                ..new
            },
        ] {
            assert_eq!(StoreRecord::decode(&store.encode()), Ok(store));
        }
    }

    proptest! {
        #[test]
        fn any_payload_is_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = StoreRecord::decode(&frame::seal(Kind::Store, &bytes));
        }
    }
}

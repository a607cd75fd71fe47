//! Basin records (*pure*).
//!
//! A basin is a namespace of streams in the S2 API. Its record holds the configuration, and the incarnation under which
//! the streams are stored. A deletion takes many steps, so the record first becomes `Deleting`. It can never return
//! from there, because some streams may be gone already.
//!
//! ```text
//! basin := frame( protobuf BasinProto )                    a CAS document: field 1 is its header
//! ```

use bytes::Bytes;
use prost::Message;

use crate::storage::cas::header::{Document, State};
use crate::storage::format::config::{ConfigProto, cipher_from_number};
use crate::storage::frame::{self, Damaged, Kind, Place};
use crate::storage::header::{DocumentFeatures, DocumentHeader, DocumentHeaderProto};
use crate::storage::key;
use crate::types::config::{BasinConfig, StreamConfigLayer};
use crate::types::name::BasinName;

/// A basin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasinRecord {
    /// `Live`, `Deleting` or `Tombstone`.
    pub header: DocumentHeader,
    /// Name.
    pub name: BasinName,
    /// Time of creation, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Time at which its deletion was accepted.
    pub deleted_at_ms: Option<u64>,
    /// Digest of the create request, if that had a request token.
    pub creation_digest: Option<[u8; 16]>,
    /// Configuration, as partial as it was given.
    pub config: BasinConfig,
}

#[derive(Clone, PartialEq, prost::Message)]
struct BasinProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(uint64, tag = "3")]
    created_at_ms: u64,
    #[prost(uint64, optional, tag = "4")]
    deleted_at_ms: Option<u64>,
    #[prost(bytes = "bytes", tag = "5")]
    creation_digest: Bytes,
    #[prost(message, optional, tag = "6")]
    default_stream_config: Option<ConfigProto>,
    #[prost(bool, tag = "7")]
    create_stream_on_append: bool,
    #[prost(bool, tag = "8")]
    create_stream_on_read: bool,
    #[prost(uint32, tag = "9")]
    stream_cipher: u32,
}

impl BasinRecord {
    /// The next version, in another state.
    #[must_use]
    pub fn next(&self, state: State) -> Self {
        Self {
            header: self.header.next(self.header.incarnation, state),
            ..self.clone()
        }
    }
}

impl Document for BasinRecord {
    type Id = BasinName;
    type Limits = ();
    type Features = DocumentFeatures;

    fn key(name: &BasinName) -> String {
        key::basin(name)
    }

    fn header(&self) -> &DocumentHeader {
        &self.header
    }

    fn encode(&self) -> Bytes {
        let proto = BasinProto {
            header: Some(self.header.to_proto()),
            name: self.name.as_str().to_owned(),
            created_at_ms: self.created_at_ms,
            deleted_at_ms: self.deleted_at_ms,
            creation_digest: frame::optional(self.creation_digest),
            default_stream_config: Some(ConfigProto::from(&self.config.default_stream_config)),
            create_stream_on_append: self.config.create_stream_on_append,
            create_stream_on_read: self.config.create_stream_on_read,
            stream_cipher: self.config.stream_cipher.map_or(0, |cipher| cipher as u32),
        };
        frame::build_for(
            self.header.writer(),
            Kind::Basin,
            frame::BASE_FORMAT,
            Place::Main,
            proto.encoded_len(),
            |out| {
                proto.encode(out).expect("a growing buffer has room");
            },
        )
    }

    fn decode(bytes: &Bytes, name: &BasinName) -> Result<Self, Damaged> {
        let damaged = |why: String| Damaged::new("basin record", why);
        let opened = frame::open(Kind::Basin, "basin record", bytes)?;
        let proto =
            BasinProto::decode(opened.payload).map_err(|error| damaged(error.to_string()))?;
        if proto.name != name.as_str() {
            return Err(damaged(format!("it belongs to basin {:?}", proto.name)));
        }
        let default_stream_config = proto
            .default_stream_config
            .map(StreamConfigLayer::try_from)
            .transpose()?;
        Ok(Self {
            header: DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?,
            name: name.clone(),
            created_at_ms: proto.created_at_ms,
            deleted_at_ms: proto.deleted_at_ms,
            creation_digest: <[u8; 16]>::try_from(&*proto.creation_digest).ok(),
            config: BasinConfig {
                default_stream_config: default_stream_config.unwrap_or_default(),
                stream_cipher: cipher_from_number(proto.stream_cipher)?,
                create_stream_on_append: proto.create_stream_on_append,
                create_stream_on_read: proto.create_stream_on_read,
            },
        })
    }

    fn check_next(&self, next: &Self, (): &()) -> Result<(), String> {
        next.header.check_follows(&self.header)?;
        if self.header.state == State::Deleting && next.header.state == State::Live {
            return Err("a basin that is being deleted cannot return".to_owned());
        }
        if next.name != self.name {
            return Err("a basin cannot change its name".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::config::{RetentionPolicy, StorageClass, TimestampingMode};
    use crate::types::encryption::Cipher;
    use crate::types::id::Incarnation;

    fn layer() -> impl Strategy<Value = StreamConfigLayer> {
        let class = prop::option::of(prop_oneof![
            Just(StorageClass::Standard),
            Just(StorageClass::Express)
        ]);
        let age = prop::option::of(prop_oneof![
            Just(RetentionPolicy::Infinite),
            (1u64..).prop_map(RetentionPolicy::Age)
        ]);
        let mode = prop::option::of(prop_oneof![
            Just(TimestampingMode::ClientPrefer),
            Just(TimestampingMode::ClientRequire),
            Just(TimestampingMode::Arrival)
        ]);
        (
            class,
            age,
            mode,
            any::<Option<bool>>(),
            any::<Option<u64>>(),
        )
            .prop_map(|(class, retention, mode, uncapped, delete_on_empty)| {
                StreamConfigLayer {
                    storage_class: class,
                    retention_policy: retention,
                    timestamping_mode: mode,
                    timestamping_uncapped: uncapped,
                    delete_on_empty_min_age_secs: delete_on_empty,
                }
            })
    }

    fn cipher() -> impl Strategy<Value = Option<Cipher>> {
        prop::option::of(prop_oneof![Just(Cipher::Aegis256), Just(Cipher::Aes256Gcm)])
    }

    proptest! {
        #[test]
        fn a_basin_record_round_trips(layer in layer(), cipher in cipher(), append: bool, read: bool, deleted: Option<u64>, digest: Option<[u8; 16]>) {
            let name = BasinName::try_from("some-basin").expect("valid");
            let record = BasinRecord {
                header: DocumentHeader::first(Incarnation::fresh(), State::Live),
                name: name.clone(),
                created_at_ms: 5,
                deleted_at_ms: deleted,
                creation_digest: digest,
                config: BasinConfig {
                    default_stream_config: layer,
                    stream_cipher: cipher,
                    create_stream_on_append: append,
                    create_stream_on_read: read,
                },
            };
            prop_assert_eq!(&BasinRecord::decode(&record.encode(), &name).expect("whole"), &record);
            let other = BasinName::try_from("other-basin").expect("valid");
            prop_assert!(BasinRecord::decode(&record.encode(), &other).is_err());
        }

        #[test]
        fn any_payload_is_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let name = BasinName::try_from("some-basin").expect("valid");
            let _ = BasinRecord::decode(&frame::seal(Kind::Basin, &bytes), &name);
        }
    }
}

//! Records of Durable Streams buckets (*pure*).
//!
//! Such a bucket is a namespace of streams, like a basin, and has nothing to do with an S3 bucket. Only an empty one
//! can be deleted. A deletion sets `Deleting` before it lists the streams. A concurrent creation sets the record back
//! to `Live`, which makes the commit of the tombstone fail (I-10).
//!
//! ```text
//! bucket := frame( protobuf BucketProto )                  a CAS document: field 1 is its header
//! ```

use bytes::Bytes;
use prost::Message;

use crate::storage::cas::header::{Document, State};
use crate::storage::frame::{self, Damaged, Kind, Place};
use crate::storage::header::{DocumentFeatures, DocumentHeader, DocumentHeaderProto};
use crate::storage::key;
use crate::types::name::BucketName;

/// A bucket of Durable Streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRecord {
    /// `Live`, `Deleting` while a deletion checks that it is empty, or `Tombstone`.
    pub header: DocumentHeader,
    /// Name.
    pub name: BucketName,
    /// Time of creation, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct BucketProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(uint64, tag = "3")]
    created_at_ms: u64,
}

impl BucketRecord {
    /// The next version, in another state.
    #[must_use]
    pub(crate) fn next(&self, state: State) -> Self {
        Self {
            header: self.header.next(self.header.incarnation, state),
            ..self.clone()
        }
    }
}

impl Document for BucketRecord {
    type Id = BucketName;
    type Limits = ();
    type Features = DocumentFeatures;

    fn key(name: &BucketName) -> String {
        key::bucket(name)
    }

    fn header(&self) -> &DocumentHeader {
        &self.header
    }

    fn encode(&self) -> Bytes {
        let proto = BucketProto {
            header: Some(self.header.to_proto()),
            name: self.name.as_str().to_owned(),
            created_at_ms: self.created_at_ms,
        };
        frame::build_for(
            self.header.writer(),
            Kind::Bucket,
            frame::BASE_FORMAT,
            Place::Main,
            proto.encoded_len(),
            |out| {
                proto.encode(out).expect("a growing buffer has room");
            },
        )
    }

    fn decode(bytes: &Bytes, name: &BucketName) -> Result<Self, Damaged> {
        let damaged = |why: String| Damaged::new("bucket record", why);
        let opened = frame::open(Kind::Bucket, "bucket record", bytes)?;
        let proto =
            BucketProto::decode(opened.payload).map_err(|error| damaged(error.to_string()))?;
        if proto.name != name.as_str() {
            return Err(damaged(format!("it belongs to bucket {:?}", proto.name)));
        }
        Ok(Self {
            header: DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?,
            name: name.clone(),
            created_at_ms: proto.created_at_ms,
        })
    }

    /// Unlike a basin, a bucket returns from `Deleting` if it was not empty. It ends only after that check (I-10).
    fn check_next(&self, next: &Self, (): &()) -> Result<(), String> {
        next.header.check_follows(&self.header)?;
        if next.header.state == State::Tombstone && self.header.state != State::Deleting {
            return Err(format!(
                "a bucket in state {:?} cannot end",
                self.header.state
            ));
        }
        if next.name != self.name {
            return Err("a bucket cannot change its name".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::id::Incarnation;

    #[test]
    fn a_bucket_record_round_trips_under_its_own_name_only() {
        let name = BucketName::try_from("some_bucket").expect("valid");
        let record = BucketRecord {
            header: DocumentHeader::first(Incarnation::fresh(), State::Live),
            name: name.clone(),
            created_at_ms: 5,
        };
        assert_eq!(
            BucketRecord::decode(&record.encode(), &name).as_ref(),
            Ok(&record)
        );
        let other = BucketName::try_from("other_bucket").expect("valid");
        assert!(BucketRecord::decode(&record.encode(), &other).is_err());
        let deleting = record.next(State::Deleting);
        record
            .check_next(&deleting, &())
            .expect("its deletion may begin");
        deleting
            .check_next(&deleting.next(State::Live), &())
            .expect("it may return");
        deleting
            .check_next(&deleting.next(State::Tombstone), &())
            .expect("it may end");
        assert!(
            record
                .check_next(&record.next(State::Tombstone), &())
                .is_err()
        );
    }
}

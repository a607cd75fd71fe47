//! Manifests as earlier releases write them, which drop the fields that they do not know.

use bytes::Bytes;
use leat::storage::cas::header::Document;
use leat::storage::format::manifest::Manifest;
use leat::storage::header::{DocumentHeader, DocumentHeaderProto};
use prost::Message;
use prost::encoding::{self, DecodeContext, decode_key, decode_varint, skip_field};

/// Number of the field with the list of erased positions in the header of a manifest.
const ERASURE_LIST_FIELD: u32 = 16;
/// Number of the field in that list with the epoch from which states count.
const STATES_EPOCH_FIELD: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulation) enum Release {
    /// 0.1.4 drops the list of erased positions.
    WithoutLists,
    /// 0.1.5 continues that list, but not the epoch of the states.
    WithoutStatesEpoch,
}

impl Release {
    /// An object as this release writes it.
    pub(in crate::simulation) fn rewrite(self, object: Bytes) -> Bytes {
        let Ok(mut manifest) = Manifest::decode_any(&object) else {
            return object;
        };
        let header = manifest.header.to_proto().encode_to_vec();
        let (mut known, list) = split(&header, ERASURE_LIST_FIELD);
        if let (Self::WithoutStatesEpoch, Some(mut list)) = (self, list) {
            decode_varint(&mut list).expect("its length");
            let (list, _) = split(list, STATES_EPOCH_FIELD);
            encoding::bytes::encode(ERASURE_LIST_FIELD, &list, &mut known);
        }
        let known = DocumentHeaderProto::decode(&known[..]).expect("a header");
        manifest.header =
            DocumentHeader::from_proto(Some(&known), manifest.header.min_writer).expect("a header");
        manifest.encode()
    }
}

/// A message without one of its fields, and the encoded value of that field.
fn split(message: &[u8], wanted: u32) -> (Vec<u8>, Option<&[u8]>) {
    let mut others = Vec::new();
    let mut found = None;
    let mut rest = message;
    while !rest.is_empty() {
        let field = rest;
        let (number, wire_type) = decode_key(&mut rest).expect("a field");
        let value = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).expect("its value");
        if number == wanted {
            found = Some(&value[..value.len() - rest.len()]);
        } else {
            others.extend(&field[..field.len() - rest.len()]);
        }
    }
    (others, found)
}

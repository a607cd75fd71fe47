//! Protobuf messages of the package `s2.v1` (*pure*).
//!
//! Optional fields distinguish a default value from an absent one: `match_seq_num = 0` and `fencing_token = ""` are
//! conditions.
//!
//! A small body can decode into very many records or headers. So an [`EncodedAppend`] counts them first, and the caller
//! reserves memory before it decodes.

use bytes::{Bytes, BytesMut};
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, skip_field,
};
use prost::{DecodeError, Message};

use crate::api::v1::error::{Code, Error, Result};
use crate::types::error::Invalid;
use crate::types::record::{self, Header, ReadBatch, Record, StreamPosition};

#[derive(Clone, PartialEq, Message)]
struct AppendInput {
    #[prost(message, repeated, tag = "1")]
    records: Vec<Record>,
    #[prost(uint64, optional, tag = "2")]
    match_seq_num: Option<u64>,
    #[prost(string, optional, tag = "3")]
    fencing_token: Option<String>,
}

/// The response to an append. Clients reject one without all three fields, so zeros are sent too.
#[derive(Clone, Copy, PartialEq, Message)]
struct AppendAck {
    #[prost(message, optional, tag = "1")]
    start: Option<StreamPosition>,
    #[prost(message, optional, tag = "2")]
    end: Option<StreamPosition>,
    #[prost(message, optional, tag = "3")]
    tail: Option<StreamPosition>,
}

/// Field number of `records` in [`AppendInput`].
const RECORDS_TAG: u32 = 1;
/// Field number of `headers` in [`Record`].
const HEADERS_TAG: u32 = 2;
/// The body of an append. It tells how much memory it will need, before it is decoded.
pub(crate) struct EncodedAppend {
    body: Bytes,
    counts: Counts,
}

impl EncodedAppend {
    /// Refuses too many records or headers.
    pub(crate) fn new(body: Bytes) -> Result<Self> {
        let counts = count(&body).map_err(|error| malformed(&error))?;
        let Counts { records, headers } = counts;
        record::check_record_count(records).map_err(invalid)?;
        record::check_header_count(headers).map_err(invalid)?;
        Ok(Self { body, counts })
    }

    /// Memory for the decoded headers, whose texts stay in the body.
    pub(crate) fn header_bytes(&self) -> usize {
        self.counts.headers * size_of::<Header>()
    }

    /// Memory for the whole decoded append. Small records and headers need more than their bytes.
    pub(crate) fn decoded_bytes(&self) -> usize {
        self.body.len() + self.counts.records * size_of::<Record>() + self.header_bytes()
    }

    pub(crate) fn decode(self) -> Result<record::AppendInput> {
        let AppendInput {
            records,
            match_seq_num,
            fencing_token,
        } = AppendInput::decode(self.body).map_err(|error| malformed(&error))?;
        let fencing_token = fencing_token
            .map(record::FencingToken::new)
            .transpose()
            .map_err(invalid)?;
        record::AppendInput::new(records, match_seq_num, fencing_token).map_err(invalid)
    }
}

fn malformed(error: &DecodeError) -> Error {
    Error::new(Code::BadProto, format!("AppendInput: {error}"))
}

fn invalid(Invalid(why): Invalid) -> Error {
    Error::invalid(why)
}

/// The elements of an [`AppendInput`].
#[derive(Default)]
struct Counts {
    records: usize,
    headers: usize,
}

/// Counts without decoding, because 2 MiB of empty records or headers need up to 100 MiB of memory.
fn count(input: &[u8]) -> std::result::Result<Counts, DecodeError> {
    let mut counts = Counts::default();
    for_each_message(input, RECORDS_TAG, |record| {
        counts.records += 1;
        for_each_message(record, HEADERS_TAG, |_header| {
            counts.headers += 1;
            Ok(())
        })
    })?;
    Ok(counts)
}

/// Visits the encoded messages in a repeated field.
fn for_each_message(
    mut input: &[u8],
    wanted_tag: u32,
    mut visit: impl FnMut(&[u8]) -> std::result::Result<(), DecodeError>,
) -> std::result::Result<(), DecodeError> {
    while !input.is_empty() {
        let (tag, wire_type) = decode_key(&mut input)?;
        let start = input;
        skip_field(wire_type, tag, &mut input, DecodeContext::default())?;
        if tag == wanted_tag {
            check_wire_type(WireType::LengthDelimited, wire_type)?;
            let (mut field, _rest) = start.split_at(start.len() - input.len());
            let _length = decode_varint(&mut field)?;
            visit(field)?;
        }
    }
    Ok(())
}

/// Encodes the response to an append.
pub(crate) fn encode_ack(ack: record::AppendAck) -> Vec<u8> {
    let record::AppendAck {
        start, end, tail, ..
    } = ack;
    AppendAck {
        start: Some(start),
        end: Some(end),
        tail: Some(tail),
    }
    .encode_to_vec()
}

/// Encodes the response to a read.
pub(crate) fn encode_batch(batch: &ReadBatch) -> Vec<u8> {
    batch.encode_to_vec()
}

/// Appends the encoded response to a read to a buffer.
pub(crate) fn encode_batch_into(batch: &ReadBatch, out: &mut BytesMut) {
    out.reserve(batch.encoded_len());
    batch.encode_raw(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_append(body: Bytes) -> Result<record::AppendInput> {
        EncodedAppend::new(body)?.decode()
    }

    fn decode(bytes: &'static [u8]) -> Result<record::AppendInput> {
        decode_append(Bytes::from_static(bytes))
    }

    #[test]
    fn the_example_of_the_specification_is_decoded() {
        let input = decode(&[0x0a, 0x04, 0x1a, 0x02, 0x68, 0x69]).unwrap();
        assert_eq!(input.records()[0].body, "hi");
        assert_eq!(input.metered_bytes(), 10);
        assert_eq!((input.match_seq_num, input.fencing_token), (None, None));
    }

    #[test]
    fn zero_and_empty_conditions_differ_from_absent_ones() {
        let input = decode(&[0x0a, 0x00, 0x10, 0x00, 0x1a, 0x00]).unwrap();
        assert_eq!(input.match_seq_num, Some(0));
        assert_eq!(input.fencing_token.unwrap().as_str(), "");
    }

    #[test]
    fn an_append_round_trips() {
        let header = record::Header {
            name: Bytes::from_static(b"k"),
            value: Bytes::from_static(&[0xff, 0]),
        };
        let record = Record {
            timestamp: Some(u64::MAX),
            headers: vec![header],
            body: Bytes::from_static(b"b"),
        };
        let sent = AppendInput {
            records: vec![record.clone(), Record::default()],
            match_seq_num: Some(u64::MAX),
            fencing_token: Some("t".repeat(36)),
        };
        let got = decode_append(sent.encode_to_vec().into()).unwrap();
        assert_eq!(got.records(), [record, Record::default()]);
        assert_eq!(got.match_seq_num, Some(u64::MAX));
        assert_eq!(got.fencing_token.unwrap().as_str().len(), 36);
    }

    #[test]
    fn an_invalid_append_is_rejected_with_400_or_422() {
        let long_token = AppendInput {
            records: vec![Record::default()],
            fencing_token: Some("t".repeat(37)),
            ..Default::default()
        };
        assert_eq!(
            decode_append(long_token.encode_to_vec().into())
                .unwrap_err()
                .status(),
            422
        );
        assert_eq!(decode(&[]).unwrap_err().status(), 422);
        assert_eq!(
            decode_append(Bytes::from([0x0a, 0x00].repeat(1_001)))
                .unwrap_err()
                .status(),
            422
        );
        // A truncated message, a wrong wire type, a token that is not UTF-8, an integer without an end.
        for bad in [
            &[0x0a, 0x04, 0x1a, 0x02, 0x68][..],
            &[0x0a],
            &[0x08, 0x01],
            &[0x0a, 0x00, 0x1a, 0x01, 0xff],
            &[
                0x10, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01,
            ],
            b"{\"records\":[{}]}",
        ] {
            let error = decode(bad).unwrap_err();
            assert!(
                matches!(&error, Error::Coded(error) if error.code == Code::BadProto),
                "{bad:?}: {error:?}"
            );
        }
    }

    #[test]
    fn an_acknowledgement_contains_all_positions_even_zeros() {
        let zero = StreamPosition::default();
        let end = StreamPosition {
            seq_num: 1,
            timestamp: 0,
        };
        let ack = encode_ack(record::AppendAck {
            start: zero,
            end,
            tail: zero,
            incarnation: crate::types::id::Incarnation::from_bytes([0; 16]),
        });
        assert_eq!(ack, [0x0a, 0x00, 0x12, 0x02, 0x08, 0x01, 0x1a, 0x00]);
    }

    #[test]
    fn a_batch_is_encoded_with_and_without_a_tail() {
        assert_eq!(encode_batch(&ReadBatch::default()), [0_u8; 0]);
        let record = record::SequencedRecord {
            seq_num: 1,
            timestamp: 2,
            headers: vec![],
            body: Bytes::from_static(b"hi"),
        };
        let batch = ReadBatch {
            records: vec![record],
            tail: Some(StreamPosition::default()),
        };
        assert_eq!(
            encode_batch(&batch),
            [
                0x0a, 0x08, 0x08, 0x01, 0x10, 0x02, 0x22, 0x02, 0x68, 0x69, 0x12, 0x00
            ]
        );
    }

    proptest::proptest! {
        #[test]
        fn any_record_round_trips_through_protobuf(timestamp: Option<u64>, name in ".{1,9}", value: Vec<u8>, body: Vec<u8>) {
            let header = record::Header { name: name.into(), value: value.into() };
            let record = Record { timestamp, headers: vec![header], body: body.into() };
            let sent = AppendInput { records: vec![record.clone()], ..Default::default() };
            let got = decode_append(sent.encode_to_vec().into()).unwrap();
            proptest::prop_assert_eq!(got.records(), [record]);
        }

        #[test]
        fn no_input_causes_a_panic(bytes: Vec<u8>) {
            let _read = decode_append(bytes.into());
        }
    }
}

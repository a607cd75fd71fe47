//! Appended and read records in JSON (*pure*).
//!
//! Responses are encoded directly from the records, without an intermediate tree of values.
//!
//! Bytes are text or base64, as the [`Format`] says. The default is text, which is lossy: a read replaces bytes that
//! are not UTF-8.

use std::borrow::Cow;

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, ser::SerializeStruct};

use crate::api::s2::wire::{Format, body_retention::BodyRetention};
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::object::{Strict, parse, parse_extensible};
use crate::types::capped::{CappedList, Count};
use crate::types::{error::Invalid, limits::BATCH_RECORDS_MAX, record, text::decode_base64};

/// Body of an append.
#[derive(Debug, Deserialize)]
struct AppendInput<'a> {
    #[serde(borrow)]
    records: CappedList<Strict<AppendRecord<'a>>, BATCH_RECORDS_MAX>,
    match_seq_num: Option<u64>,
    fencing_token: Option<String>,
}

#[derive(Debug, Deserialize)]
struct AppendRecord<'a> {
    timestamp: Option<u64>,
    #[serde(borrow, default)]
    headers: Vec<(Text<'a>, Text<'a>)>,
    #[serde(borrow, default)]
    body: Text<'a>,
}

/// Text. It is borrowed from the body unless it contains escapes.
#[derive(Debug, Default, Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Text<'_> {
    /// Returns the bytes that the text stands for: a slice of `json` if possible.
    fn decode(
        self,
        format: Format,
        json: &Bytes,
    ) -> std::result::Result<Bytes, base64::DecodeError> {
        match (format, self.0) {
            (Format::Raw, Cow::Borrowed(text)) => Ok(json.slice_ref(text.as_bytes())),
            (Format::Raw, Cow::Owned(text)) => Ok(Bytes::from(text)),
            (Format::Base64, text) => decode_base64(&text).map(Bytes::from),
        }
    }
}

impl AppendRecord<'_> {
    fn decode(self, format: Format, json: &Bytes, index: usize) -> Result<record::Record> {
        let Self {
            timestamp,
            headers,
            body,
        } = self;
        let decode = |text: Text<'_>, field: &str| {
            let decoded = text.decode(format, json);
            decoded.map_err(|error| {
                Error::invalid(format!(
                    "record {index}: the {field} is not base64: {error}"
                ))
            })
        };
        let headers = headers.into_iter().map(|(name, value)| {
            Ok(record::Header {
                name: decode(name, "name of a header")?,
                value: decode(value, "value of a header")?,
            })
        });
        Ok(record::Record {
            timestamp,
            headers: headers.collect::<Result<_>>()?,
            body: decode(body, "body")?,
        })
    }
}

/// The parsed body of an append.
#[derive(Debug)]
pub(crate) struct ParsedAppend {
    pub(crate) input: record::AppendInput,
    pub(crate) retention: Option<Box<BodyRetention>>,
}

pub(crate) fn parse_append(json: &Bytes, format: Format) -> Result<ParsedAppend> {
    let parsed = parse_extensible::<AppendInput<'_>>(json)?;
    let AppendInput {
        records,
        match_seq_num,
        fencing_token,
    } = parsed.value;
    let fencing_token = fencing_token
        .map(record::FencingToken::new)
        .transpose()
        .map_err(|Invalid(why)| Error::new(Code::BadJson, format!("`fencing_token`: {why}")))?;
    record::check_record_count(records.count).map_err(|Invalid(why)| Error::invalid(why))?;
    let records = records
        .kept
        .into_iter()
        .enumerate()
        .map(|(index, Strict(record))| record.decode(format, json, index))
        .collect::<Result<_>>()?;
    let input = record::AppendInput::new(records, match_seq_num, fencing_token)
        .map_err(|Invalid(why)| Error::invalid(why))?;
    // The search reads the whole body again, which an ordinary append must not pay for.
    let retention = if parsed.has_unknown_fields {
        BodyRetention::find(json)
    } else {
        None
    };
    Ok(ParsedAppend { input, retention })
}

/// Counts the headers in the body of an append, and needs no memory for them.
pub(crate) fn count_headers(json: &[u8]) -> Result<usize> {
    #[derive(Deserialize)]
    struct Append {
        records: CappedList<Record, BATCH_RECORDS_MAX>,
    }

    #[derive(Deserialize)]
    struct Record {
        headers: Option<Count>,
    }

    let Append { records } = parse(json)?;
    let counts = records.kept.into_iter().filter_map(|record| record.headers);
    Ok(counts.map(|Count(headers)| headers).sum())
}

/// Response to a read, and data of a `batch` event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBatch<'a> {
    /// Encoding of bodies and headers.
    pub(crate) format: Format,
    pub(crate) batch: &'a record::ReadBatch,
}

impl Serialize for ReadBatch<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let record::ReadBatch { records, tail } = self.batch;
        let mut object = serializer.serialize_struct("ReadBatch", 2)?;
        object.serialize_field("records", &BatchPart(self.format, &records[..]))?;
        if let Some(tail) = tail {
            object.serialize_field("tail", tail)?;
        }
        object.end()
    }
}

/// A part of a batch, with its bytes in this format.
struct BatchPart<'a, T: ?Sized>(Format, &'a T);

impl Serialize for BatchPart<'_, [record::SequencedRecord]> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_seq(self.1.iter().map(|record| BatchPart(self.0, record)))
    }
}

impl Serialize for BatchPart<'_, record::SequencedRecord> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let Self(
            format,
            record::SequencedRecord {
                seq_num,
                timestamp,
                headers,
                body,
            },
        ) = self;
        let mut object = serializer.serialize_struct("SequencedRecord", 4)?;
        object.serialize_field("seq_num", seq_num)?;
        object.serialize_field("timestamp", timestamp)?;
        if !headers.is_empty() {
            object.serialize_field("headers", &BatchPart(*format, &headers[..]))?;
        }
        if !body.is_empty() {
            object.serialize_field("body", &BatchPart(*format, &body[..]))?;
        }
        object.end()
    }
}

impl Serialize for BatchPart<'_, [record::Header]> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let encoded = |bytes| BatchPart::<[u8]>(self.0, bytes);
        serializer.collect_seq(
            self.1
                .iter()
                .map(|header| (encoded(&header.name), encoded(&header.value))),
        )
    }
}

impl Serialize for BatchPart<'_, [u8]> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self.0 {
            Format::Raw => serializer.serialize_str(&String::from_utf8_lossy(self.1)),
            Format::Base64 => serializer.collect_str(&Base64Display::new(self.1, &STANDARD)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;

    fn append_input(json: &Bytes, format: Format) -> Result<record::AppendInput> {
        parse_append(json, format).map(|parsed| parsed.input)
    }

    #[test]
    fn an_append_is_parsed_in_both_formats() {
        let raw = r#"{"records":[{"body":"h\u00e9 \"x\"","headers":[["k","v"],["k",""]],"timestamp":18446744073709551615},{}],
            "match_seq_num":0,"fencing_token":"","more":1}"#;
        let input = append_input(&Bytes::from(raw), Format::Raw).unwrap();
        assert_eq!(input.match_seq_num, Some(0));
        assert_eq!(input.fencing_token.as_ref().unwrap().as_str(), "");
        assert_eq!(input.records()[0].body, "hé \"x\"");
        assert_eq!(input.records()[0].timestamp, Some(u64::MAX));
        assert_eq!(input.records()[0].headers[1].name, "k");
        assert_eq!(input.records()[1], record::Record::default());
        let base64 = r#"{"records":[{"headers":[["","dHJpbQ=="]],"body":"AAAAAAAAAP8="}],
            "match_seq_num":null,"fencing_token":null}"#;
        let input = append_input(&Bytes::from(base64), Format::Base64).unwrap();
        assert_eq!(
            input.records()[0].command(),
            Ok(Some(record::Command::Trim(255)))
        );
        assert_eq!(
            (input.match_seq_num, input.fencing_token.as_ref()),
            (None, None)
        );
    }

    #[test]
    fn brackets_in_texts_are_no_headers() {
        let json = br#"{"records":[{"headers":[["[","["],["k",""]]},{"body":"[[1],[2]]"}]}"#;
        assert_eq!(count_headers(json).unwrap(), 2);
        assert!(count_headers(br#"{"records":[{"headers":[["k",""]"#).is_err());
    }

    #[test]
    fn a_body_without_escapes_is_a_slice_of_the_request() {
        let json = Bytes::from(r#"{"records":[{"body":"plain"},{"body":"a\nb"}]}"#);
        let input = append_input(&json, Format::Raw).unwrap();
        let is_slice = |index: usize| {
            json.as_ptr_range()
                .contains(&input.records()[index].body.as_ptr())
        };
        assert_eq!((is_slice(0), is_slice(1)), (true, false));
    }

    #[test]
    fn an_invalid_append_is_rejected_with_400_or_422() {
        let many = |n: usize| format!(r#"{{"records":[{}]}}"#, vec!["{}"; n].join(","));
        let sized = |n: usize| format!(r#"{{"records":[{{"body":"{}"}}]}}"#, "x".repeat(n));
        let token = |n: usize| {
            format!(
                r#"{{"records":[{{}}],"fencing_token":"{}"}}"#,
                "x".repeat(n)
            )
        };
        for good in [many(1), many(1000), sized(1024 * 1024 - 8), token(36)] {
            assert!(append_input(&good.into(), Format::Raw).is_ok());
        }
        for (json, status, part) in [
            (r#"{"records":{}}"#.into(), 400, "`records`"),
            (r#"{"records":[[]]}"#.into(), 400, "`records[0]`"),
            (
                r#"{"records":[{"headers":[["a","b","c"]]}]}"#.into(),
                400,
                "records[0].headers[0]",
            ),
            (
                r#"{"records":[{}],"match_seq_num":18446744073709551616}"#.into(),
                400,
                "`match_seq_num`",
            ),
            (
                r#"{"records":[{"text":"x"}]}"#.into(),
                400,
                "`records[0]`: unknown field `text`, expected one of",
            ),
            (
                r#"{"records":[{"body":"x","timeStamp":1}]}"#.into(),
                400,
                "did you mean `timestamp`?",
            ),
            (
                r#"{"records":[{}],"match_seqnum":1}"#.into(),
                400,
                "did you mean `match_seq_num`?",
            ),
            (token(37), 400, "`fencing_token`"),
            (many(0), 422, "1 to 1000 records"),
            (many(1001), 422, "1 to 1000 records"),
            (sized(1024 * 1024 - 7), 422, "metered bytes"),
            (
                r#"{"records":[{"headers":[["","x"],["a","b"]]}]}"#.into(),
                422,
                "command",
            ),
            (
                r#"{"records":[{"headers":[["","seal"]]}]}"#.into(),
                422,
                "unknown command",
            ),
        ] {
            let error = append_input(&json.into(), Format::Raw).expect_err(part);
            assert_eq!(error.status(), status, "{part}");
            let message = String::from_utf8(error.body()).unwrap();
            assert!(message.contains(part), "{part}: {message}");
        }
        for bad in ["aGk", "a-_=", "aG k=", "=", "aGl="] {
            let json = serde_json::json!({"records": [{"body": bad}]}).to_string();
            assert_eq!(
                append_input(&json.into(), Format::Base64)
                    .expect_err(bad)
                    .status(),
                422,
                "{bad}"
            );
        }
    }

    #[test]
    fn empty_headers_and_bodies_are_left_out_of_a_batch() {
        let header = record::Header {
            name: Bytes::from_static(b"k"),
            value: Bytes::from_static(&[0xff]),
        };
        let record = |seq_num, headers, body: &'static [u8]| record::SequencedRecord {
            seq_num,
            timestamp: 7,
            headers,
            body: Bytes::from_static(body),
        };
        let batch = record::ReadBatch {
            records: vec![
                record(0, vec![], b""),
                record(1, vec![header], b"x\r\n\r\nevent: control\ndata:{}"),
                record(u64::MAX, vec![], &[0xf0, 0x28, b'"']),
            ],
            tail: Some(record::StreamPosition {
                seq_num: 3,
                timestamp: 7,
            }),
        };
        let encode = |format| {
            serde_json::to_string(&ReadBatch {
                format,
                batch: &batch,
            })
            .unwrap()
        };
        assert_eq!(
            encode(Format::Raw),
            concat!(
                r#"{"records":[{"seq_num":0,"timestamp":7},"#,
                r#"{"seq_num":1,"timestamp":7,"headers":[["k","�"]],"body":"x\r\n\r\nevent: control\ndata:{}"},"#,
                r#"{"seq_num":18446744073709551615,"timestamp":7,"body":"�(\""}],"#,
                r#""tail":{"seq_num":3,"timestamp":7}}"#
            )
        );
        assert_eq!(
            encode(Format::Base64),
            concat!(
                r#"{"records":[{"seq_num":0,"timestamp":7},"#,
                r#"{"seq_num":1,"timestamp":7,"headers":[["aw==","/w=="]],"body":"eA0KDQpldmVudDogY29udHJvbApkYXRhOnt9"},"#,
                r#"{"seq_num":18446744073709551615,"timestamp":7,"body":"8Cgi"}],"#,
                r#""tail":{"seq_num":3,"timestamp":7}}"#
            )
        );
        let empty = record::ReadBatch::default();
        let json = serde_json::to_string(&ReadBatch {
            format: Format::Raw,
            batch: &empty,
        })
        .unwrap();
        assert_eq!(json, r#"{"records":[]}"#);
    }

    proptest::proptest! {
        #[test]
        fn any_body_and_header_round_trips_through_base64(body: Vec<u8>, name in ".{1,9}", value: Vec<u8>) {
            let json = serde_json::json!({
                "records": [{
                    "body": STANDARD.encode(&body),
                    "headers": [[STANDARD.encode(&name), STANDARD.encode(&value)]],
                }]
            });
            let input = append_input(&json.to_string().into(), Format::Base64).unwrap();
            let record::Record { headers, body: got, .. } = input.records()[0].clone();
            proptest::prop_assert_eq!(&got, &body);
            let read = record::SequencedRecord { seq_num: 0, timestamp: 0, headers, body: got };
            let batch = record::ReadBatch { records: vec![read], tail: None };
            let encoded = serde_json::to_value(ReadBatch { format: Format::Base64, batch: &batch }).unwrap();
            let expected = &json["records"][0];
            proptest::prop_assert_eq!(&encoded["records"][0]["headers"], &expected["headers"]);
            if !body.is_empty() {
                proptest::prop_assert_eq!(&encoded["records"][0]["body"], &expected["body"]);
            }
        }

        #[test]
        fn a_corrupt_append_causes_no_panic(at in 0_usize..90, byte: u8, cut in 0_usize..90) {
            let whole = br#"{"records":[{"timestamp":12,"headers":[["a","b"]],"body":"x\u00e9"}],"fencing_token":"t"}"#;
            let mut damaged = whole.to_vec();
            if let Some(target) = damaged.get_mut(at) {
                *target = byte;
            }
            let _flipped = append_input(&damaged.into(), Format::Raw);
            proptest::prop_assert!(append_input(&Bytes::from_static(whole).slice(..cut.min(whole.len() - 1)), Format::Raw).is_err());
        }
    }
}

//! Tests of all formats against the Rust types of the official S2 clients.
//!
//! Leat defines its own wire types, which could drift from S2's. These property tests encode with one side and decode
//! with the other, and check that both accept and reject the same appends.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use prost::Message;
use s2_api::data::Format as TheirFormat;
use s2_api::v1::stream::s2s::{
    CompressionAlgorithm, FrameDecoder, SessionMessage, TerminalMessage,
};
use s2_api::v1::stream::{self as their_json, proto as theirs};
use s2_api::v1::{
    basin as their_basin, config as their_config, error::ErrorCode,
    location::LocationInfo as TheirLocationInfo,
};
use s2_common::record::{self as their_record, MeteredExt};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio_util::codec::Decoder as _;

use crate::api::http::compression::Coding;
use crate::api::s2::wire::frame::{self, Decoder};
use crate::api::s2::wire::records::{ReadBatch, parse_append};
use crate::api::s2::wire::resources::{CreateBasin, ListBasins, ListStreams, LocationInfo};
use crate::api::s2::wire::{Format, proto};
use crate::api::v1::config::{
    BasinConfig, BasinReconfiguration, StreamConfig, StreamReconfiguration,
};
use crate::api::v1::error::{Code, Error, HttpError};
use crate::api::v1::object::parse;
use crate::types::config::{self, RetentionPolicy, StorageClass, TimestampingMode};
use crate::types::encryption::Cipher;
use crate::types::name::{BasinName, StreamName};
use crate::types::{record, stream};

const CODINGS: [(Option<Coding>, CompressionAlgorithm); 3] = [
    (None, CompressionAlgorithm::None),
    (Some(Coding::Zstd), CompressionAlgorithm::Zstd),
    (Some(Coding::Gzip), CompressionAlgorithm::Gzip),
];

/// Encodes with one type and decodes with the other.
fn through_json<T: DeserializeOwned>(value: &impl Serialize) -> T {
    let json = serde_json::to_string(value).unwrap();
    serde_json::from_str(&json).unwrap_or_else(|error| panic!("{error}: {json}"))
}

fn blob() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        4 => prop::collection::vec(any::<u8>(), 0..20),
        1 => (any::<u8>(), 1_000..5_000_usize).prop_map(|(byte, len)| vec![byte; len]),
    ]
    .prop_map(Bytes::from)
}

/// Headers, sometimes those of a valid or invalid command.
fn headers() -> impl Strategy<Value = Vec<theirs::Header>> {
    let any_header = (blob(), blob()).prop_map(|(name, value)| theirs::Header { name, value });
    let command = prop_oneof![Just("fence"), Just("trim"), Just("other")].prop_map(|value| {
        vec![theirs::Header {
            name: Bytes::new(),
            value: value.into(),
        }]
    });
    prop_oneof![4 => prop::collection::vec(any_header, 0..4), 1 => command]
}

fn append_record() -> impl Strategy<Value = theirs::AppendRecord> {
    let body =
        prop_oneof![3 => blob(), 1 => prop::collection::vec(any::<u8>(), 8).prop_map(Bytes::from)];
    (any::<Option<u64>>(), headers(), body).prop_map(|(timestamp, headers, body)| {
        theirs::AppendRecord {
            timestamp,
            headers,
            body,
        }
    })
}

fn their_input() -> impl Strategy<Value = theirs::AppendInput> {
    let records = prop::collection::vec(append_record(), 0..5);
    (
        records,
        any::<Option<u64>>(),
        prop::option::of("[a-zé]{0,40}"),
    )
        .prop_map(
            |(records, match_seq_num, fencing_token)| theirs::AppendInput {
                records,
                match_seq_num,
                fencing_token,
            },
        )
}

fn position() -> impl Strategy<Value = record::StreamPosition> {
    (any::<u64>(), any::<u64>())
        .prop_map(|(seq_num, timestamp)| record::StreamPosition { seq_num, timestamp })
}

/// A batch as returned by a read. Header names are not empty.
fn our_batch() -> impl Strategy<Value = record::ReadBatch> {
    let header = ("[a-z]{1,9}", blob()).prop_map(|(name, value)| record::Header {
        name: name.into(),
        value,
    });
    let one = (position(), prop::collection::vec(header, 0..3), blob()).prop_map(
        |(at, headers, body)| record::SequencedRecord {
            seq_num: at.seq_num,
            timestamp: at.timestamp,
            headers,
            body,
        },
    );
    (
        prop::collection::vec(one, 0..5),
        prop::option::of(position()),
    )
        .prop_map(|(records, tail)| record::ReadBatch { records, tail })
}

fn their_position(p: record::StreamPosition) -> theirs::StreamPosition {
    theirs::StreamPosition {
        seq_num: p.seq_num,
        timestamp: p.timestamp,
    }
}

fn their_sequenced(record: &record::SequencedRecord) -> theirs::SequencedRecord {
    let headers = record.headers.iter();
    theirs::SequencedRecord {
        seq_num: record.seq_num,
        timestamp: record.timestamp,
        headers: headers
            .map(|header| theirs::Header {
                name: header.name.clone(),
                value: header.value.clone(),
            })
            .collect(),
        body: record.body.clone(),
    }
}

/// A batch in the domain types of S2.
fn their_batch(batch: &record::ReadBatch) -> s2_common::stream::ReadBatch {
    let records = batch.records.iter().map(|sequenced| {
        let headers = sequenced.headers.iter();
        let headers = headers
            .map(|header| their_record::Header {
                name: header.name.clone(),
                value: header.value.clone(),
            })
            .collect();
        let record = their_record::Record::try_from_parts(headers, sequenced.body.clone())
            .expect("no command");
        let at = their_record::StreamPosition {
            seq_num: sequenced.seq_num,
            timestamp: sequenced.timestamp,
        };
        record.metered().sequenced(at)
    });
    let tail = batch.tail;
    s2_common::stream::ReadBatch {
        records: records.collect(),
        tail: tail.map(|tail| their_record::StreamPosition {
            seq_num: tail.seq_num,
            timestamp: tail.timestamp,
        }),
    }
}

fn storage_class() -> impl Strategy<Value = Option<StorageClass>> {
    prop::option::of(prop_oneof![
        Just(StorageClass::Standard),
        Just(StorageClass::Express)
    ])
}

fn stream_config() -> impl Strategy<Value = config::StreamConfigLayer> {
    let retention = prop_oneof![
        Just(RetentionPolicy::Infinite),
        (1..1_u64 << 40).prop_map(RetentionPolicy::Age)
    ];
    let mode = prop_oneof![
        Just(TimestampingMode::ClientPrefer),
        Just(TimestampingMode::ClientRequire),
        Just(TimestampingMode::Arrival)
    ];
    (
        storage_class(),
        prop::option::of(retention),
        prop::option::of(mode),
        any::<Option<bool>>(),
        any::<Option<u64>>(),
    )
        .prop_map(
            |(storage_class, retention_policy, timestamping_mode, uncapped, min_age)| {
                config::StreamConfigLayer {
                    storage_class,
                    retention_policy,
                    timestamping_mode,
                    timestamping_uncapped: uncapped,
                    delete_on_empty_min_age_secs: min_age,
                }
            },
        )
}

fn basin_config() -> impl Strategy<Value = config::BasinConfig> {
    let cipher = prop::option::of(prop_oneof![Just(Cipher::Aegis256), Just(Cipher::Aes256Gcm)]);
    (stream_config(), cipher, any::<bool>(), any::<bool>()).prop_map(
        |(default_stream_config, stream_cipher, append, read)| config::BasinConfig {
            default_stream_config,
            stream_cipher,
            create_stream_on_append: append,
            create_stream_on_read: read,
        },
    )
}

proptest! {
    #[test]
    fn official_appends_are_accepted_or_rejected_as_by_s2(input in their_input()) {
        let ours = proto::EncodedAppend::new(input.encode_to_vec().into()).and_then(proto::EncodedAppend::decode);
        let checked = s2_common::stream::AppendInput::try_from(input.clone());
        prop_assert_eq!(ours.is_ok(), checked.is_ok(), "{:?} {:?}", ours, checked);
        if let Ok(ours) = ours {
            prop_assert_eq!(ours.match_seq_num, input.match_seq_num);
            prop_assert_eq!(ours.fencing_token.as_ref().map(|token| token.as_str()), input.fencing_token.as_deref());
            let records: Vec<_> = ours.records().iter().map(|record| theirs::AppendRecord {
                timestamp: record.timestamp,
                headers: record.headers.iter().map(|header| theirs::Header { name: header.name.clone(), value: header.value.clone() }).collect(),
                body: record.body.clone(),
            }).collect();
            prop_assert_eq!(records, input.records);
        }
    }

    #[test]
    fn official_clients_decode_acknowledgements(start in position(), end in position(), tail in position()) {
        let ack = record::AppendAck { start, end, tail, incarnation: crate::types::id::Incarnation::from_bytes([0; 16]) };
        let read = theirs::AppendAck::decode(&proto::encode_ack(ack)[..]).unwrap();
        prop_assert_eq!(read, theirs::AppendAck {
            start: Some(their_position(start)),
            end: Some(their_position(end)),
            tail: Some(their_position(tail)),
        });
        let to_theirs = |p: record::StreamPosition| their_json::StreamPosition { seq_num: p.seq_num, timestamp: p.timestamp };
        let json = their_json::AppendAck { start: to_theirs(start), end: to_theirs(end), tail: to_theirs(tail) };
        prop_assert_eq!(serde_json::to_value(ack).unwrap(), serde_json::to_value(json).unwrap());
    }

    #[test]
    fn official_clients_decode_batches_in_frames_of_every_coding(batch in our_batch()) {
        let expected = theirs::ReadBatch {
            records: batch.records.iter().map(their_sequenced).collect(),
            tail: batch.tail.map(their_position),
        };
        prop_assert_eq!(&expected, &theirs::ReadBatch::from(their_batch(&batch)));
        for (coding, _) in CODINGS {
            let mut bytes = BytesMut::from(&frame::encode_with(coding, |out| proto::encode_batch_into(&batch, out))[..]);
            let Some(SessionMessage::Regular(data)) = FrameDecoder.decode(&mut bytes).unwrap() else {
                panic!("no message")
            };
            prop_assert!(bytes.is_empty() && !data.reconnect_advised());
            prop_assert_eq!(&data.try_into_proto::<theirs::ReadBatch>().unwrap(), &expected);
        }
    }

    #[test]
    fn official_frames_of_every_coding_are_decoded_in_pieces(inputs in prop::collection::vec(their_input(), 0..4), piece in 1..2_000_usize) {
        for (_, coding) in CODINGS {
            let bytes: Vec<u8> = inputs.iter().flat_map(|input| SessionMessage::regular(coding, input).unwrap().encode()).collect();
            let mut decoder = Decoder::default();
            let mut messages = Vec::new();
            for piece in bytes.chunks(piece) {
                decoder.push(piece);
                while let Some(message) = decoder.next().unwrap() {
                    messages.push(message);
                }
            }
            prop_assert!(decoder.is_between_frames());
            prop_assert_eq!(messages, inputs.iter().map(Message::encode_to_vec).collect::<Vec<_>>());
        }
    }

    #[test]
    fn official_clients_decode_terminal_frames_and_must_not_send_them(message in ".{0,50}", seq_num: u64) {
        for error in [Error::invalid(message), Error::SeqNumMismatch(seq_num), Error::from(HttpError::draining())] {
            let mut bytes = BytesMut::from(&frame::encode_terminal(&error)[..]);
            let body = String::from_utf8(error.body()).unwrap();
            let terminal = TerminalMessage { status: error.status().as_u16(), body };
            prop_assert_eq!(FrameDecoder.decode(&mut bytes).unwrap(), Some(terminal.clone().into()));
            let mut decoder = Decoder::default();
            decoder.push(&SessionMessage::from(terminal).encode());
            let error = decoder.next().unwrap_err();
            let is_bad_frame = matches!(error, Error::Coded(HttpError { code: Code::BadFrame, .. }));
            prop_assert!(is_bad_frame);
        }
    }

    #[test]
    fn batches_in_json_equal_those_of_s2(batch in our_batch()) {
        for (ours, their_format) in [(Format::Raw, TheirFormat::Raw), (Format::Base64, TheirFormat::Base64)] {
            let expected = their_json::ReadBatch::encode(their_format, their_batch(&batch));
            let written = serde_json::to_value(ReadBatch { format: ours, batch: &batch }).unwrap();
            prop_assert_eq!(written, serde_json::to_value(expected).unwrap());
        }
    }

    #[test]
    fn appends_in_json_are_accepted_or_rejected_as_by_s2(
        timestamp: Option<u64>, match_seq_num: Option<u64>, name in "[a-zA-Z0-9+/=]{0,8}", value in ".{0,9}", body in ".{0,30}",
    ) {
        let header = their_json::Header(name, value);
        let record = their_json::AppendRecord { timestamp, headers: vec![header], body };
        let input = their_json::AppendInput { records: vec![record], match_seq_num, fencing_token: None };
        let json = serde_json::to_vec(&input).unwrap();
        for (ours, their_format) in [(Format::Raw, TheirFormat::Raw), (Format::Base64, TheirFormat::Base64)] {
            let read = parse_append(&json.clone().into(), ours);
            let checked = input.clone().decode(their_format);
            prop_assert_eq!(read.is_ok(), checked.is_ok(), "{:?} {:?}", read, checked);
        }
    }

    #[test]
    fn configurations_round_trip_through_the_official_types(config in basin_config()) {
        let shown: their_config::BasinConfig = through_json(&BasinConfig::from(config));
        let read: config::BasinConfig = through_json::<BasinConfig>(&shown).try_into().unwrap();
        prop_assert_eq!(read, config);
        let shown: their_config::StreamConfig = through_json(&StreamConfig::from(config.default_stream_config));
        let header = shown.to_header_value();
        let read: config::StreamConfigLayer =
            parse::<StreamConfig>(header.as_bytes()).unwrap().try_into().unwrap();
        prop_assert_eq!(read, config.default_stream_config);
        let create = their_basin::CreateBasinRequest {
            basin: "orders-eu".parse().unwrap(),
            config: Some(through_json(&BasinConfig::from(config))),
            location: None,
        };
        let (name, read): (BasinName, config::BasinConfig) =
            through_json::<CreateBasin>(&create).try_into().unwrap();
        prop_assert_eq!((name.as_str(), read), ("orders-eu", config));
    }
}

#[test]
fn official_patches_are_decoded() {
    use s2_common::maybe::Maybe;
    let clear = their_config::StreamReconfiguration {
        storage_class: Maybe::Specified(None),
        retention_policy: Maybe::Unspecified,
        timestamping: Maybe::Specified(Some(their_config::TimestampingReconfiguration {
            mode: Maybe::Specified(Some(their_config::TimestampingMode::Arrival)),
            uncapped: Maybe::Unspecified,
        })),
        delete_on_empty: Maybe::Specified(None),
    };
    let patch: config::StreamConfigPatch = through_json::<StreamReconfiguration>(&clear)
        .try_into()
        .unwrap();
    assert_eq!(
        patch,
        config::StreamConfigPatch {
            storage_class: config::Patch::Clear,
            retention_policy: config::Patch::Keep,
            timestamping_mode: config::Patch::Set(TimestampingMode::Arrival),
            timestamping_uncapped: config::Patch::Keep,
            delete_on_empty_min_age_secs: config::Patch::Clear,
        }
    );
    let of_basin = their_config::BasinReconfiguration {
        default_stream_config: Maybe::Specified(Some(clear)),
        stream_cipher: Maybe::Specified(Some(their_config::EncryptionAlgorithm::Aegis256)),
        create_stream_on_append: Maybe::Specified(true),
        create_stream_on_read: Maybe::Unspecified,
    };
    let read: config::BasinConfigPatch = through_json::<BasinReconfiguration>(&of_basin)
        .try_into()
        .unwrap();
    assert_eq!(
        (read.default_stream_config, read.stream_cipher),
        (patch, config::Patch::Set(Cipher::Aegis256))
    );
    assert_eq!(
        (read.create_stream_on_append, read.create_stream_on_read),
        (Some(true), None)
    );
}

#[test]
fn official_clients_decode_basins_streams_and_locations() {
    let basin = stream::BasinInfo {
        name: BasinName::try_from("orders-eu").unwrap(),
        created_at_ms: 1_700_000_000_123,
        deleted_at_ms: Some(1_700_000_001_000),
    };
    let page = stream::Page {
        items: vec![basin],
        has_more: true,
    };
    let read: their_basin::ListBasinsResponse =
        through_json(&ListBasins::new(page, "aws:eu-west-1"));
    assert!(read.has_more);
    assert_eq!(read.basins[0].name.as_ref(), "orders-eu");
    assert_eq!(
        read.basins[0].location.as_ref().unwrap().as_ref(),
        "aws:eu-west-1"
    );
    assert!(read.basins[0].deleted_at.unwrap() > read.basins[0].created_at);

    let name = StreamName::try_from("a/é").unwrap();
    let cipher = Some(Cipher::Aes256Gcm);
    let one = stream::StreamInfo {
        name,
        created_at_ms: 5_000,
        cipher,
    };
    let page = stream::Page {
        items: vec![one],
        has_more: false,
    };
    let read: their_json::ListStreamsResponse = through_json(&ListStreams::from(page));
    assert_eq!(read.streams[0].name.as_ref(), "a/é");
    assert_eq!(read.streams[0].created_at.unix_timestamp(), 5);
    assert!(read.streams[0].deleted_at.is_none());
    assert_eq!(
        read.streams[0].cipher,
        Some(their_config::EncryptionAlgorithm::Aes256Gcm)
    );

    let read: TheirLocationInfo = through_json(&LocationInfo::new(
        "local",
        &StorageClass::ALL,
        StorageClass::Express,
    ));
    assert_eq!((read.name.as_ref(), read.is_private), ("local", false));
    assert_eq!(read.default_storage_class.unwrap(), "express");
}

#[test]
fn error_codes_have_the_same_status_as_those_of_s2() {
    for code in [
        Code::BadHeader,
        Code::BadPath,
        Code::BadQuery,
        Code::BadJson,
        Code::BadProto,
        Code::BadFrame,
        Code::DecryptionFailed,
        Code::BasinNotFound,
        Code::StreamNotFound,
        Code::RequestTimeout,
        Code::BasinDeletionPending,
        Code::ResourceAlreadyExists,
        Code::TransactionConflict,
        Code::Invalid,
        Code::RateLimited,
        Code::ClientHangup,
        Code::Other,
        Code::Storage,
        Code::NotImplemented,
        Code::ServerDraining,
    ] {
        let theirs: ErrorCode = serde_json::to_value(code)
            .unwrap()
            .as_str()
            .unwrap()
            .parse()
            .unwrap_or_else(|_| panic!("{code:?}"));
        assert_eq!(theirs.status().as_u16(), code.status().as_u16(), "{code:?}");
    }
    for error in [
        Error::SeqNumMismatch(7),
        Error::FencingTokenMismatch("t".to_owned()),
    ] {
        let body: Value = serde_json::from_slice(&error.body()).unwrap();
        let read: their_json::AppendConditionFailed = through_json(&body);
        assert_eq!(serde_json::to_value(read).unwrap(), body);
    }
}

//! Mutants of what clients send: frames of an append session, offsets, and lines of an import.

use axum::body::Body;
use bytes::Bytes;
use fastrand::Rng;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use prost::Message;

use crate::api::{Coding, compress};
use crate::cli::transfer::flags::{ImportConfig, Scope};
use crate::cli::transfer::import;
use crate::runtime::progress::Progress;
use crate::tests::fuzz::mutation::{mutate, other_bytes, other_number};
use crate::tests::fuzz::process::{BASIN, Process, small_options};
use crate::tests::fuzz::tree::{Envelope, Node};
use crate::tests::fuzz::{Tally, written};
use crate::types::{name::ContainerName, record::Record};

const MUTANTS_PER_CASE: u64 = 40;
const STREAMS: &str = r#"
PUT /ds/chats/a | [1,"LARGE",3]
PUT /v1/streams/a | {"timestamping":{"uncapped":true}}
POST /v1/streams/a/events | {"events":[{"type":"a","data":"LARGE"},{"type":"a","data":2}]}
"#;
/// Requests with an offset, or with a position in decimal digits.
const WITH_OFFSETS: [&str; 16] = [
    "GET /ds/chats/a?offset=<offset>&max-bytes=<number>",
    "GET /ds/chats/a?offset=<offset>&live=long-poll&cursor=<number>",
    "GET /ds/chats/a?offset=-1&live=sse | last-event-id: <offset>",
    "GET /ds/chats/a?offset=-1&live=sse | last-event-id: <offset>:c",
    "GET /ds/chats/a/snapshot/<offset>",
    "PUT /ds/chats/a/snapshot/<offset> | {}",
    "PUT /ds/chats/fork-<number> | stream-forked-from: /ds/chats/a | stream-fork-offset: <offset>",
    "PUT /ds/chats/fork-<number> | stream-forked-from: /ds/chats/a | stream-fork-offset: <offset> | stream-fork-sub-offset: <number>",
    "POST /ds/chats/a | if-match: \"00000000000000000000000000000000:<offset>:o\" | [4]",
    "GET /v1/streams/a/records?seq_num=<number>&count=<number>&clamp=true",
    "GET /v1/streams/a/records?tail_offset=<number>&bytes=<number>",
    "GET /v1/streams/a/records?timestamp=<number>&until=<number>",
    "GET /v1/streams/a/records | accept: text/event-stream | last-event-id: <number>,<number>,<number>",
    "GET /v1/streams/a/events?after=<number>&limit=<number>",
    "GET /v1/streams/a/events?before=<number>&backwards=true&until=<number>",
    "GET /v1/streams/a/events | accept: text/event-stream | last-event-id: <number>",
];
/// Inputs of an import. The last one is for a bucket.
const FILES: [&str; 5] = [
    r#"{"seq_num":5,"timestamp":1790000000000,"headers":[["YQ==","Yg=="]],"body":"e30=","headers_encoding":"base64","body_encoding":"base64"}"#,
    r#"{"position":0,"timestamp":1790000000000,"type":"a","tags":["b"],"id":"c","data":{"0":123},"metadata":{"client-event-version":"2"}}
{"position":3,"timestamp":1790000000001,"type":"a","tags":[],"erased":true,"commands_before":2}"#,
    r#"{"stream":7,"timestamp":"2026-11-30 12:00:00.123+01","type":"a","data":"\\x7b7d","due_at":"2027-01-01T00:00:00Z"}"#,
    r#"{"position":"1","timestamp":1.79e12,"type":"a","data_base64":"e30=","due_at":1800000000000}"#,
    r#"{"seq_num":2,"timestamp":1790000000000,"content_type":"application/json","body":"[1]"}"#,
];
const JSON_VALUES: [&str; 8] = [
    "null",
    "-1",
    "1e308",
    "1e-9999999999",
    "99999999999999999999999999999999999999",
    "[]",
    "é",
    "\\ud800",
];

#[derive(Clone, Copy, Debug)]
pub(super) enum Input {
    Frames,
    Offsets,
    Lines,
}

impl Input {
    pub(super) const ALL: [(&str, Self); 3] = [
        ("frames", Self::Frames),
        ("offsets", Self::Offsets),
        ("lines", Self::Lines),
    ];

    pub(super) async fn send_mutants(self, rng: &mut Rng) -> Tally {
        let process = written::write(small_options(), STREAMS).await;
        let mut accepted = 0;
        for _ in 0..MUTANTS_PER_CASE {
            let outcome = match self {
                Self::Frames => send_frames(&process, rng).await,
                Self::Offsets => send_offset(&process, rng).await,
                Self::Lines => import_lines(&process, rng).await,
            };
            accepted += u64::from(outcome.is_some());
        }
        Tally {
            mutants: MUTANTS_PER_CASE,
            accepted,
        }
    }
}

/// Sends two frames in pieces of any size. `None` unless the first one is acknowledged.
async fn send_frames(process: &Process, rng: &mut Rng) -> Option<()> {
    let body = [frame(rng), frame(rng)].concat();
    println!("  {}", body.escape_ascii());
    let pieces = body.chunks(rng.usize(1..100)).map(Bytes::copy_from_slice);
    let pieces: Vec<_> = pieces.map(Ok::<_, !>).collect();
    let head = "POST /v1/streams/a/records | content-type: s2s/proto";
    let response = process
        .send_body(head, Body::from_stream(futures::stream::iter(pieces)))
        .await;
    let flag = *response.ok()?.get(3)?;
    (flag == 0).then_some(())
}

fn frame(rng: &mut Rng) -> Vec<u8> {
    let records = [
        Record {
            timestamp: Some(7),
            ..Record::new("body").with_header("type", "a")
        },
        Record::new(vec![0; 8]).with_header("", "trim"),
        Record::new("token").with_header("", "fence"),
    ];
    let field = |record: Record| {
        Node::Group(
            Envelope::Field(1 << 3 | 2),
            vec![Node::parse(&record.encode_to_vec().into())],
        )
    };
    let mut message = Node::Group(Envelope::None, records.map(field).into());
    mutate(&mut message, rng);
    let mut content = match rng.u8(..4) {
        0 => [&[0x20], &*compress(Coding::Zstd, &message.encode())].concat(),
        1 => [&[0x40], &*compress(Coding::Gzip, &message.encode())].concat(),
        _ => [&[0], &*message.encode()].concat(),
    };
    if rng.u8(..4) == 0 {
        content = other_bytes(&content, rng);
    }
    let mut length = content.len() as u64;
    if rng.u8(..8) == 0 {
        length = other_number(length, rng);
    }
    [&length.to_be_bytes()[5..], &content].concat()
}

/// `None` if the request is refused.
async fn send_offset(process: &Process, rng: &mut Rng) -> Option<()> {
    let mut line = String::new();
    for part in rng.choice(WITH_OFFSETS).unwrap().split(['<', '>']) {
        let number = if rng.bool() { 1 } else { other_number(1, rng) };
        let mut text = match part {
            "offset" => format!("{number:016x}").into_bytes(),
            "number" => number.to_string().into_bytes(),
            _ => {
                line.push_str(part);
                continue;
            }
        };
        if rng.u8(..5) == 0 {
            text = other_bytes(&text, rng);
        }
        line.extend(percent_encode(&text, NON_ALPHANUMERIC));
    }
    println!("  {line}");
    process.send(&line).await.ok().map(drop)
}

/// Imports a file into a new stream. `None` if that fails.
async fn import_lines(process: &Process, rng: &mut Rng) -> Option<()> {
    let file = rng.choice(FILES).unwrap();
    let container = if file.contains("content_type") {
        ContainerName::Bucket("chats".try_into().unwrap())
    } else {
        BASIN.try_into().unwrap()
    };
    let stream = rng.u32(..).to_string().as_str().try_into().ok();
    let config = ImportConfig {
        scope: Scope {
            container,
            stream,
            key: None,
        },
        input: None,
        start_at: (rng.u8(..8) == 0).then(|| other_number(0, rng)),
        stream_tag: None,
        time_unit_ns: rng
            .choice([None, None, Some(1), Some(1_000_000), Some(1_000_000_000)])
            .unwrap(),
        adjusts_times: rng.bool(),
        is_unordered: false,
    };
    let text = other_text(file, rng);
    println!("  {}", String::from_utf8_lossy(&text));
    let (summary, outcome) = Box::pin(import::run(
        &process.service,
        &config,
        &mut &*text,
        Progress::default(),
    ))
    .await;
    std::hint::black_box(summary.to_string());
    outcome.ok()
}

/// Changes one number, word or run of punctuation.
fn other_text(text: &str, rng: &mut Rng) -> Vec<u8> {
    let class = |byte: &u8| (byte.is_ascii_digit(), byte.is_ascii_alphabetic());
    let mut tokens: Vec<_> = text
        .as_bytes()
        .chunk_by(|a, b| class(a) == class(b))
        .collect();
    let number_at = |index: usize| Some((index, str::from_utf8(tokens[index]).ok()?.parse().ok()?));
    let numbers: Vec<_> = (0..tokens.len()).filter_map(number_at).collect();
    let (of_number, number) = rng.choice(numbers).unwrap();
    let any = rng.usize(..tokens.len());
    let (index, token) = match rng.u8(..5) {
        0 => (any, other_bytes(tokens[any], rng)),
        1 => (any, rng.choice(JSON_VALUES).unwrap().into()),
        2 => (of_number, rng.choice(JSON_VALUES).unwrap().into()),
        _ => (of_number, other_number(number, rng).to_string().into()),
    };
    tokens[index] = &token;
    tokens.concat()
}

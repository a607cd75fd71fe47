//! Decodes the body of an append of records within the memory budget.
//!
//! A body of many tiny headers takes many times its size once it is decoded. So the headers are counted first, and the
//! append waits for a [`Room`] of that size. The caller must keep the room until the append is decided.

use bytes::Bytes;

use crate::api::s2::wire::records::{ParsedAppend, count_headers, parse_append};
use crate::api::s2::wire::{Format, proto::EncodedAppend};
use crate::api::state::Api;
use crate::api::v1::error::Result;
use crate::api::v1::room::{Room, UNCOUNTED_BYTES_MAX};
use crate::runtime::cpu;
use crate::types::record::{AppendInput, Header};

pub(super) async fn from_proto(body: Bytes, api: &Api) -> Result<(AppendInput, Room)> {
    let length = body.len();
    let encoded = cpu::run(length, move || EncodedAppend::new(body)).await?;
    let room = Room::take(encoded.header_bytes(), api).await?;
    let input = cpu::run(length, move || encoded.decode()).await?;
    Ok((input, room))
}

pub(super) async fn from_json(
    json: Bytes,
    format: Format,
    api: &Api,
) -> Result<(ParsedAppend, Room)> {
    // Each header is a JSON array, so the number of `[` is a cheap upper bound. Only a high bound needs an exact count.
    let mut headers_max = memchr::memchr_iter(b'[', &json).count();
    if headers_max * size_of::<Header>() > UNCOUNTED_BYTES_MAX {
        let copy = json.clone();
        let counted = cpu::run(json.len(), move || count_headers(&copy)).await;
        // Malformed JSON keeps the rough bound: the real parser may allocate all headers before it reaches the error.
        headers_max = counted.unwrap_or(headers_max);
    }
    let room = Room::take(headers_max * size_of::<Header>(), api).await?;
    let parsed = cpu::run(json.len(), move || parse_append(&json, format)).await?;
    Ok((parsed, room))
}

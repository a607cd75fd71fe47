//! Frames of the s2s protocol for sessions (*pure*).
//!
//! ```text
//! +-----------------+--------+---------------------------------------------+
//! | length: 3 B, BE | flag   | payload                                     |
//! +-----------------+--------+---------------------------------------------+
//!   length counts flag and payload; 1 to 2 MiB
//! flag: bit 7 terminal | bits 6-5 compression (0 none, 1 zstd, 2 gzip) | bit 4 reconnect advised | bits 3-0 zero
//! regular payload:  a protobuf message, maybe compressed
//! terminal payload: HTTP status (2 B, BE), then the JSON body of an error
//! ```
//! A session that succeeds ends without a terminal frame. A session that fails ends with one.
//!
//! The decoder limits both the length of a frame and its decompressed size, so that a client cannot exhaust the memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::api::http::compression::{self, Coding};
use crate::api::v1::error::{Code, Error, Result};

/// Largest length of a frame: flag and payload.
const FRAME_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Largest payload, as sent and after decompression.
const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - 1;
/// Smallest payload that is compressed.
const COMPRESSED_BYTES_MIN: usize = 1024;

const LENGTH_BYTES: usize = 3;
const TERMINAL: u8 = 0b1000_0000;
const COMPRESSION: u8 = 0b0110_0000;
const ZSTD: u8 = 0b0010_0000;
const GZIP: u8 = 0b0100_0000;
const RECONNECT: u8 = 0b0001_0000;

/// Encodes a message as a frame. Compresses it if it is large enough and gets smaller.
pub(crate) fn encode(message: &[u8], coding: Option<Coding>) -> Bytes {
    encode_with(coding, |out| out.put_slice(message))
}

/// Like [`encode`], for a message that `write` puts directly into the frame, which avoids a copy.
pub(crate) fn encode_with(coding: Option<Coding>, write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    out.put_bytes(0, LENGTH_BYTES + 1);
    write(&mut out);
    let message = out.get(LENGTH_BYTES + 1..).unwrap_or_default();
    let mut compressed = None;
    if let Some(coding) = coding
        && message.len() >= COMPRESSED_BYTES_MIN
    {
        let payload = compression::compress(coding, message);
        if payload.len() < message.len() {
            compressed = Some((coding, payload));
        }
    }
    match &compressed {
        Some((Coding::Zstd, payload)) => frame(ZSTD, &[payload]),
        Some((Coding::Gzip, payload)) => frame(GZIP, &[payload]),
        None => {
            let length = (out.len() - LENGTH_BYTES) as u64;
            let mut head = out.as_mut();
            head.put_uint(length, LENGTH_BYTES);
            out.freeze()
        }
    }
}

/// Encodes the last frame of a session that failed.
pub(crate) fn encode_terminal(error: &Error) -> Bytes {
    frame(
        TERMINAL,
        &[&error.status().as_u16().to_be_bytes(), &error.body()],
    )
}

fn frame(flag: u8, payload: &[&[u8]]) -> Bytes {
    let length = 1 + payload.iter().map(|part| part.len()).sum::<usize>();
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + length);
    out.put_uint(length as u64, LENGTH_BYTES);
    out.put_u8(flag);
    for part in payload {
        out.put_slice(part);
    }
    out.freeze()
}

/// Decoder for frames in a body that arrives in pieces.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    pending: BytesMut,
}

impl Decoder {
    /// Adds a piece of the body.
    pub(crate) fn push(&mut self, piece: &[u8]) {
        self.pending.extend_from_slice(piece);
    }

    /// Returns the next message, decompressed, or `None` if the frame is incomplete.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>> {
        let Some(length) = self
            .pending
            .get(..LENGTH_BYTES)
            .map(|mut bytes| bytes.get_uint(LENGTH_BYTES))
        else {
            return Ok(None);
        };
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length == 0 || length > FRAME_BYTES_MAX {
            return Err(bad_frame(format!(
                "a frame's length must be 1 to {FRAME_BYTES_MAX}, got {length}"
            )));
        }
        // An invalid flag is reported before the payload has arrived.
        if let Some(flag) = self.pending.get(LENGTH_BYTES) {
            check_flag(*flag)?;
        }
        if self.pending.len() < LENGTH_BYTES + length {
            self.pending
                .reserve(LENGTH_BYTES + length - self.pending.len());
            return Ok(None);
        }
        let mut frame = self.pending.split_to(LENGTH_BYTES + length).freeze();
        frame.advance(LENGTH_BYTES);
        let coding = match frame.get_u8() & COMPRESSION {
            ZSTD => Coding::Zstd,
            GZIP => Coding::Gzip,
            _ => return Ok(Some(frame)),
        };
        let message = compression::decompress(coding, &frame, PAYLOAD_BYTES_MAX);
        message
            .map(Some)
            .map_err(|error| bad_frame(error.to_string()))
    }

    /// Whether the body can end here.
    pub(crate) fn is_between_frames(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Counts the frames of a body that arrives in pieces, without keeping or checking them.
#[derive(Debug, Default)]
pub(crate) struct FrameCounter {
    complete: u64,
    /// The part of the current frame's length and flag that has arrived.
    head: Vec<u8>,
    /// The bytes of the current frame's payload that have arrived.
    payload_bytes: usize,
    has_ended: bool,
}

impl FrameCounter {
    /// Adds a piece of the body.
    pub(crate) fn push(&mut self, mut piece: &[u8]) {
        while piece.has_remaining() {
            let missing = LENGTH_BYTES + 1 - self.head.len();
            self.head.put((&mut piece).take(missing));
            let &[high, middle, low, flag] = self.head.as_slice() else {
                return;
            };
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            let missing = length.saturating_sub(1) - self.payload_bytes;
            if piece.len() < missing {
                self.payload_bytes += piece.len();
                return;
            }
            piece.advance(missing);
            self.head.clear();
            self.payload_bytes = 0;
            self.complete += 1;
            self.has_ended |= flag & TERMINAL != 0;
        }
    }

    /// The number of frames that have arrived completely.
    pub(crate) fn complete(&self) -> u64 {
        self.complete
    }

    pub(crate) fn is_between_frames(&self) -> bool {
        self.head.is_empty()
    }

    /// Whether a terminal frame has arrived completely.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }
}

fn check_flag(flag: u8) -> Result<()> {
    if flag & TERMINAL != 0 {
        return Err(bad_frame(
            "a client must not send a terminal frame".to_owned(),
        ));
    }
    if flag & COMPRESSION == COMPRESSION || flag & !(COMPRESSION | RECONNECT) != 0 {
        return Err(bad_frame(format!(
            "a frame's flag {flag:#010b} has unknown bits"
        )));
    }
    Ok(())
}

fn bad_frame(why: String) -> Error {
    Error::new(Code::BadFrame, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::error::HttpError;

    fn decode_all(bytes: &[u8], piece: usize) -> Result<Vec<Bytes>> {
        let mut decoder = Decoder::default();
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.push(piece);
            while let Some(message) = decoder.next()? {
                messages.push(message);
            }
        }
        assert!(decoder.is_between_frames());
        Ok(messages)
    }

    #[test]
    fn the_example_frame_of_the_specification_is_encoded_and_decoded() {
        let bytes = [0x00, 0x00, 0x07, 0x00, 0x0a, 0x04, 0x1a, 0x02, 0x68, 0x69];
        assert_eq!(encode(&bytes[4..], Some(Coding::Zstd)), bytes[..]);
        assert_eq!(decode_all(&bytes, 100).unwrap(), [&bytes[4..]]);
    }

    #[test]
    fn frames_can_be_split_at_any_byte() {
        let messages: Vec<Vec<u8>> =
            vec![vec![], b"a".to_vec(), vec![7; 5_000], (0..=255).collect()];
        for coding in [None, Some(Coding::Zstd), Some(Coding::Gzip)] {
            let bytes: Vec<u8> = messages
                .iter()
                .flat_map(|message| encode(message, coding))
                .collect();
            for piece in [1, 2, 3, 5, 4_096, bytes.len()] {
                assert_eq!(
                    decode_all(&bytes, piece).unwrap(),
                    messages,
                    "{coding:?} in pieces of {piece}"
                );
            }
        }
    }

    #[test]
    fn the_size_limit_applies_before_and_after_decompression() {
        let largest = vec![0; PAYLOAD_BYTES_MAX];
        for coding in [None, Some(Coding::Zstd), Some(Coding::Gzip)] {
            assert_eq!(
                decode_all(&encode(&largest, coding), 1 << 20).unwrap(),
                [&largest[..]]
            );
            let larger = encode(&vec![0; PAYLOAD_BYTES_MAX + 1], coding);
            assert_eq!(
                decode_all(&larger, 1 << 20).unwrap_err().status(),
                400,
                "{coding:?}"
            );
        }
        for bad in [
            &[0, 0, 0, 0][..],
            &[0xff, 0xff, 0xff, 0],
            &[0, 0, 1, TERMINAL],
            &[0, 0, 1, COMPRESSION],
            &[0, 0, 1, 1],
        ] {
            assert!(decode_all(bad, 10).is_err(), "{bad:?}");
        }
        assert!(decode_all(&[0, 0, 3, ZSTD, 1, 2], 10).is_err(), "not zstd");
    }

    #[test]
    fn a_terminal_frame_contains_status_and_body() {
        let bytes = encode_terminal(&Error::from(HttpError::draining()));
        assert_eq!(bytes[3], TERMINAL);
        assert_eq!(u16::from_be_bytes([bytes[4], bytes[5]]), 503);
        assert_eq!(bytes[6..], Error::from(HttpError::draining()).body());
    }
}

//! Reading request bodies: complete, limited in size and time, decompressed.
//!
//! Handlers receive complete bodies only, so a request that breaks off stores nothing. The HTTP library should report such
//! a body as an error, but half a message would be stored for good, so the body is also compared with its `content-length`.
//!
//! The size limit also applies after decompression, and there are timeouts for each gap and for the whole body. So
//! neither a compression bomb nor a slow client can hold memory without bound.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body_util::BodyExt;

use crate::api::http::compression::{self, Coding, DecompressError};
use crate::api::http::request::uri::echo;
use crate::runtime::cpu;
use crate::runtime::memory::OutOfMemory;
use crate::runtime::request_memory::RequestMemory;
use crate::runtime::timeout::within;

/// A body that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyError {
    /// The body exceeds this limit, as sent or after decompression.
    #[error("the body must be at most {0} bytes long, as sent and after decompression")]
    TooLarge(usize),
    /// The body arrived too slowly.
    #[error("the body did not arrive in time")]
    TimedOut,
    /// The memory budget is used up.
    #[error(transparent)]
    OutOfMemory(#[from] OutOfMemory),
    /// The client disconnected.
    #[error("the body ended early: {0}")]
    Truncated(String),
    /// `content-encoding` is not supported.
    #[error("header `content-encoding` must be `gzip`, `zstd` or `identity`, got `{0}`")]
    UnknownEncoding(String),
    /// The body does not match its `content-encoding`.
    #[error("the body is not valid {coding}: {why}")]
    Corrupt { coding: &'static str, why: String },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimits {
    /// Longest gap between two pieces.
    pub(crate) idle_timeout: Duration,
    /// Longest time for the whole body.
    pub(crate) total_timeout: Duration,
    /// Largest body, as sent and after decompression.
    pub(crate) bytes_max: usize,
}

/// Reads and decompresses a body.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: Body,
    limits: BodyLimits,
) -> Result<Bytes, BodyError> {
    let coding = compression::content_encoding(headers)
        .map_err(|unknown| BodyError::UnknownEncoding(echo(&unknown).into_owned()))?;
    let sent = read_as_sent(announced_length(headers), body, limits).await?;
    let Some(coding) = coding.filter(|_| !sent.is_empty()) else {
        return Ok(sent);
    };
    let plain = decompress(coding, sent, limits.bytes_max).await?;
    if let Some(memory) = RequestMemory::current() {
        memory.shrink_body(plain.len());
    }
    Ok(plain)
}

/// Reads a body without decompressing it. Fails if the body is shorter than `announced`.
pub(crate) async fn read_as_sent(
    announced: Option<usize>,
    body: Body,
    limits: BodyLimits,
) -> Result<Bytes, BodyError> {
    if let Some(memory) = RequestMemory::current() {
        memory.allow_body(limits.bytes_max);
    }
    let sent = within(limits.total_timeout, collect(body, limits))
        .await
        .ok_or(BodyError::TimedOut)??;
    if let Some(announced) = announced
        && sent.len() < announced
    {
        let why = format!(
            "it has {} of the {announced} bytes in `content-length`",
            sent.len()
        );
        return Err(BodyError::Truncated(why));
    }
    Ok(sent)
}

/// The value of `content-length`, unless `transfer-encoding` overrides it.
pub(crate) fn announced_length(headers: &HeaderMap) -> Option<usize> {
    if headers.contains_key(header::TRANSFER_ENCODING) {
        return None;
    }
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

async fn decompress(coding: Coding, sent: Bytes, bytes_max: usize) -> Result<Bytes, BodyError> {
    let size = sent.len();
    let plain = cpu::run(size, move || {
        compression::decompress(coding, &sent, bytes_max)
    })
    .await;
    plain.map_err(|error| match error {
        DecompressError::TooLarge(bytes_max) => BodyError::TooLarge(bytes_max),
        DecompressError::Corrupt { coding, why } => BodyError::Corrupt { coding, why },
    })
}

/// Collects the pieces of a body. A body in one piece is not copied.
async fn collect(mut body: Body, limits: BodyLimits) -> Result<Bytes, BodyError> {
    let BodyLimits {
        idle_timeout,
        bytes_max,
        ..
    } = limits;
    let mut first = Bytes::new();
    let mut joined = BytesMut::new();
    let mut received_bytes = 0_usize;
    loop {
        let next = within(idle_timeout, body.frame())
            .await
            .ok_or(BodyError::TimedOut)?;
        let Some(frame) = next else { break };
        let frame = frame.map_err(|error| body_error(&error))?;
        let Some(data) = frame.into_data().ok().filter(|data| !data.is_empty()) else {
            continue;
        };
        received_bytes = received_bytes.saturating_add(data.len());
        if received_bytes > bytes_max {
            return Err(BodyError::TooLarge(bytes_max));
        }
        if received_bytes == data.len() {
            first = data;
        } else {
            // Reserve the announced length at once. Growing in steps would need up to three times the memory.
            let rest = http_body::Body::size_hint(&body).lower();
            let rest = usize::try_from(rest).unwrap_or(usize::MAX);
            let length = received_bytes.saturating_add(rest).min(bytes_max);
            joined.reserve(length - joined.len());
            joined.extend_from_slice(&std::mem::take(&mut first));
            joined.extend_from_slice(&data);
        }
    }
    Ok(if joined.is_empty() {
        first
    } else {
        joined.freeze()
    })
}

/// Finds out why a body ended early. Each layer around the body has wrapped the error once more.
fn body_error(error: &axum::Error) -> BodyError {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(found) = cause {
        if let Some(error) = found.downcast_ref::<BodyError>() {
            return error.clone();
        }
        if let Some(error) = found.downcast_ref::<OutOfMemory>() {
            return BodyError::OutOfMemory(*error);
        }
        cause = found.source();
    }
    BodyError::Truncated(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write;

    use futures::{FutureExt, StreamExt, stream};

    use super::*;
    use crate::types::{id::random, limits::REQUEST_BODY_BYTES_MAX};

    const LIMITS: BodyLimits = BodyLimits {
        idle_timeout: Duration::from_secs(10),
        total_timeout: Duration::from_secs(60),
        bytes_max: REQUEST_BODY_BYTES_MAX,
    };

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(plain: &[u8]) -> Vec<u8> {
        zstd::stream::encode_all(plain, 19).unwrap()
    }

    async fn read_as(coding: &str, sent: Vec<u8>) -> Result<Bytes, BodyError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_ENCODING, coding.parse().unwrap());
        read(&headers, Body::from(sent), LIMITS).await
    }

    #[tokio::test]
    async fn a_body_is_decompressed_up_to_the_size_limit() {
        for len in [1, 1000, REQUEST_BODY_BYTES_MAX] {
            let plain = vec![7; len];
            assert_eq!(read_as("gzip", gzip(&plain)).await.unwrap(), plain);
            assert_eq!(read_as("ZSTD", zstd(&plain)).await.unwrap(), plain);
            assert_eq!(read_as("identity", plain.clone()).await.unwrap(), plain);
        }
        for len in [REQUEST_BODY_BYTES_MAX + 1, 64 * 1024 * 1024] {
            let plain = vec![7; len];
            assert_eq!(
                read_as("gzip", gzip(&plain)).await,
                Err(BodyError::TooLarge(REQUEST_BODY_BYTES_MAX))
            );
            assert_eq!(
                read_as("zstd", zstd(&plain)).await,
                Err(BodyError::TooLarge(REQUEST_BODY_BYTES_MAX))
            );
            assert_eq!(
                read_as("identity", plain).await,
                Err(BodyError::TooLarge(REQUEST_BODY_BYTES_MAX))
            );
        }
    }

    #[tokio::test]
    async fn a_corrupt_or_truncated_compressed_body_is_rejected() {
        let plain = b"{\"records\":[]}".repeat(100);
        for (coding, sent) in [("gzip", gzip(&plain)), ("zstd", zstd(&plain))] {
            for cut in 1..sent.len() {
                let got = read_as(coding, sent[..cut].to_vec()).await;
                assert!(
                    matches!(got, Err(BodyError::Corrupt { .. })),
                    "{coding} {cut}: {got:?}"
                );
            }
            let got = read_as(coding, plain.clone()).await;
            assert_matches!(got, Err(BodyError::Corrupt { .. }));
        }
    }

    #[tokio::test]
    async fn a_legacy_frame_of_zstd_is_rejected_also_after_a_current_one() {
        // Version 0.7: a header, a raw block with one letter, and the last block.
        let legacy = b"\x27\xb5\x2f\xfd\x00\x00\x40\x00\x01x\xc0\x00\x00";
        for sent in [legacy.to_vec(), [&zstd(b"x"), &legacy[..]].concat()] {
            let got = read_as("zstd", sent).await;
            assert_matches!(&got, Err(BodyError::Corrupt { why, .. }) if why.contains("RFC 8878"));
        }
    }

    /// Each compressed part needs a new decoder, so many tiny ones would waste processor time.
    #[tokio::test]
    async fn a_body_of_many_compressed_parts_is_rejected() {
        for (coding, empty, part) in [
            ("gzip", gzip(b""), gzip(b"x")),
            ("zstd", zstd(b""), zstd(b"x")),
        ] {
            assert_eq!(
                read_as(coding, part.repeat(1_000)).await.unwrap(),
                "x".repeat(1_000)
            );
            assert_eq!(read_as(coding, empty.repeat(1_000)).await.unwrap(), "");
            for many in [
                part.repeat(1_001),
                empty.repeat(REQUEST_BODY_BYTES_MAX / empty.len()),
            ] {
                let got = read_as(coding, many).await;
                let expected = |why: &str| why.contains("more than 1000");
                assert_matches!(&got, Err(BodyError::Corrupt { why, .. }) if expected(why));
            }
        }
    }

    #[test]
    fn only_large_bodies_are_decompressed_on_another_thread() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_all()
            .max_blocking_threads(1)
            .build()
            .unwrap()
            .block_on(async {
                // The only other thread waits until the end of the test.
                let (_end, is_over) = std::sync::mpsc::channel::<()>();
                tokio::task::spawn_blocking(move || is_over.recv());
                // Random bytes stay large when they are compressed.
                let noise = random::<40_000>();
                let is_done_at_once =
                    |plain: &[u8]| read_as("zstd", zstd(plain)).now_or_never().is_some();
                assert!(is_done_at_once(&noise[..1_000]));
                assert!(!is_done_at_once(&noise));
            });
    }

    #[tokio::test]
    async fn a_zstd_window_above_8_mib_is_rejected() {
        let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(27).unwrap();
        encoder.write_all(&[7; 1000]).unwrap();
        let got = read_as("zstd", encoder.finish().unwrap()).await;
        assert_matches!(got, Err(BodyError::Corrupt { .. }));
    }

    #[tokio::test]
    async fn an_unknown_or_repeated_content_encoding_is_rejected_unless_the_body_is_empty() {
        for bad in ["br", "gzip, zstd", "deflate"] {
            assert!(
                matches!(
                    read_as(bad, vec![1]).await,
                    Err(BodyError::UnknownEncoding(_))
                ),
                "{bad}"
            );
        }
        assert_eq!(read_as("gzip", vec![]).await, Ok(Bytes::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_body_times_out_after_a_gap_and_in_total() {
        let stalled = stream::iter([Ok::<_, std::io::Error>("a")]).chain(stream::pending());
        let got = read(&HeaderMap::new(), Body::from_stream(stalled), LIMITS).await;
        assert_eq!(got, Err(BodyError::TimedOut));
        let drip = stream::repeat(()).then(|()| async {
            tokio::time::sleep(Duration::from_secs(9)).await;
            Ok::<_, std::io::Error>("")
        });
        let got = read(&HeaderMap::new(), Body::from_stream(drip), LIMITS).await;
        assert_eq!(got, Err(BodyError::TimedOut));
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_an_error() {
        let broken = stream::iter([Ok("{}"), Err(std::io::Error::other("reset"))]);
        let got = read(&HeaderMap::new(), Body::from_stream(broken), LIMITS).await;
        assert_matches!(got, Err(BodyError::Truncated(_)));
    }

    #[tokio::test]
    async fn a_body_that_ends_before_its_announced_length_is_an_error() {
        let headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, 4.into())]);
        for short in ["", "abc"] {
            let got = read(&headers, Body::from(short), LIMITS).await;
            assert_matches!(got, Err(BodyError::Truncated(_)));
        }
        let got = read(&headers, Body::from("abcd"), LIMITS).await;
        assert_eq!(got.unwrap(), "abcd");
    }

    #[tokio::test]
    async fn the_reason_why_a_body_ends_early_is_found_below_all_layers() {
        for expected in [BodyError::OutOfMemory(OutOfMemory), BodyError::TooLarge(7)] {
            let failed = match expected.clone() {
                BodyError::OutOfMemory(error) => {
                    Body::from_stream(stream::iter([Err::<Bytes, _>(error)]))
                }
                error => Body::from_stream(stream::iter([Err::<Bytes, _>(error)])),
            };
            let wrapped = Body::new(http_body_util::BodyExt::map_err(failed, axum::Error::new));
            assert_eq!(
                read(&HeaderMap::new(), wrapped, LIMITS).await,
                Err(expected)
            );
        }
    }

    #[tokio::test]
    async fn a_body_in_one_piece_is_not_copied_and_several_pieces_are_joined() {
        let sent = Bytes::from(vec![7; 1_000]);
        let pieces = |pieces: Vec<Bytes>| {
            Body::from_stream(stream::iter(
                pieces.into_iter().map(Ok::<_, std::io::Error>),
            ))
        };
        let got = read(
            &HeaderMap::new(),
            pieces(vec![Bytes::new(), sent.clone(), Bytes::new()]),
            LIMITS,
        )
        .await;
        assert_eq!(got.unwrap().as_ptr(), sent.as_ptr());
        let got = read(
            &HeaderMap::new(),
            pieces(vec!["a".into(), "b".into(), "c".into()]),
            LIMITS,
        )
        .await;
        assert_eq!(got.unwrap(), "abc");
    }
}

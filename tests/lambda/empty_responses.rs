//! Reads without content. The simulated gateway refuses the empty streamed bodies that AWS may never end.

use std::io::Read;

use crate::function::{Function, append, read};
use crate::gateway_events::{Call, GATEWAYS, Gateway};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_without_content_delivers_no_bytes() {
    let function = Function::with_basin(&[]).await;
    function.call(Gateway::Url, append("s", "x")).await.is(200);
    let create = Call::new("PUT", "/v1/stream/empty").body("application/octet-stream", "");
    function.call(Gateway::Url, create).await.is(201);
    for request in [
        Call::new("GET", "/v1/stream/empty?offset=-1"),
        Call::new("GET", "/v1/stream/empty?offset=now"),
        read("s", "seq_num=0&count=0").header("accept", "application/protobuf"),
    ] {
        let buffered = function.call(Gateway::Http, request.clone()).await.is(200);
        assert_eq!(buffered.body, b"", "{request:?}");
        for gateway in [Gateway::Url, Gateway::Rest] {
            for (accepted, status) in [
                ("gzip, deflate", 200),
                ("zstd", 200),
                ("identity", 204),
                ("gzip;q=0", 204),
            ] {
                let got = function
                    .call(gateway, request.clone().header("accept-encoding", accepted))
                    .await
                    .is(status);
                let mut content: Box<dyn Read> =
                    match got.headers().get("content-encoding").map(String::as_str) {
                        Some("gzip") => Box::new(flate2::read::GzDecoder::new(&got.body[..])),
                        Some("zstd") => Box::new(zstd::Decoder::new(&got.body[..]).unwrap()),
                        _ => Box::new(&got.body[..]),
                    };
                assert_eq!(
                    content.read_to_end(&mut Vec::new()).unwrap(),
                    0,
                    "{request:?}: {got:?}"
                );
                assert!(got.headers()["vary"].contains("accept-encoding"), "{got:?}");
                for name in [
                    "content-type",
                    "etag",
                    "stream-next-offset",
                    "stream-up-to-date",
                ] {
                    assert_eq!(
                        got.headers().get(name),
                        buffered.headers().get(name),
                        "{name}"
                    );
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_session_without_frames_ends_and_delivers_no_bytes() {
    let function = Function::with_basin(&[]).await;
    function.call(Gateway::Url, append("s", "x")).await.is(200);
    for gateway in GATEWAYS {
        let session = read("s", "seq_num=0&count=0").header("content-type", "s2s/proto");
        let status = if matches!(gateway, Gateway::Url | Gateway::Rest) {
            204
        } else {
            200
        };
        assert_eq!(
            function
                .call(gateway, session.header("accept-encoding", "gzip"))
                .await
                .is(status)
                .body,
            b""
        );
    }
}

//! A stream has the same name through every gateway.

use serde_json::json;

use crate::function::{Function, append, call, read, records};
use crate::gateway_events::{GATEWAYS, Gateway};
use crate::support::client::encode;

const NAMES: [&str; 22] = [
    "a/b",
    "a%2Fb",
    "a b",
    "a+b",
    "a%b",
    "a?b",
    "a#b",
    "é",
    "e\u{301}",
    "😀",
    "a/../b",
    "../a",
    "./a",
    "a//b",
    "a/",
    "/",
    "a&b=c",
    "a;b:c,d@e~f",
    "a\"<b>|\\^`{}",
    "a\nb",
    "records",
    "...",
];

/// Whether a name is unambiguous for an HTTP API, which decodes paths.
fn survives_decoding(name: &str) -> bool {
    !name.contains(['/', '?', '#', '%'])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_the_same_stream_through_every_gateway_or_refused() {
    let function = Function::with_basin(&[]).await;
    let long = "ü".repeat(256);
    for name in NAMES.into_iter().chain([long.as_str()]) {
        let mut expected = Vec::new();
        for gateway in GATEWAYS {
            let appended = function
                .call(gateway, append(name, &format!("{gateway:?}")))
                .await;
            if gateway == Gateway::Http && !survives_decoding(name) {
                // The gateway cuts the path at a `?`, which leads to another route.
                match name.contains('?') {
                    true => assert_eq!(appended.head.status, 405),
                    false => appended.refused(400, "bad_path", "HTTP API"),
                }
                continue;
            }
            appended.is(200);
            expected.push(format!("{gateway:?}"));
        }
        for gateway in GATEWAYS {
            let path = format!("/streams/{}", encode(name));
            let got = function.call(gateway, read(name, "seq_num=0")).await;
            let tail = function
                .call(gateway, call("GET", &format!("{}/tail", records(name))))
                .await;
            let listed = function
                .call(
                    gateway,
                    call("GET", &format!("/streams?prefix={}", encode(name))),
                )
                .await
                .is(200);
            assert_eq!(listed.json()["streams"][0]["name"], name, "{gateway:?}");
            if gateway == Gateway::Http && !survives_decoding(name) {
                for refused in [got, tail, function.call(gateway, call("GET", &path)).await] {
                    assert!(
                        matches!(refused.head.status, 400 | 404),
                        "{name:?}: {refused:?}"
                    );
                    if !name.contains('?') {
                        refused.refused(400, "bad_path", "HTTP API");
                    }
                }
                continue;
            }
            assert_eq!(got.is(200).bodies(), expected, "{name:?} {gateway:?}");
            assert_eq!(tail.is(200).json()["tail"]["seq_num"], expected.len());
            function.call(gateway, call("GET", &path)).await.is(200);
        }
        function
            .call(
                Gateway::Rest,
                call("DELETE", &format!("/streams/{}", encode(name))),
            )
            .await
            .is(202);
    }
    let all = function
        .call(Gateway::Url, call("GET", "/streams"))
        .await
        .is(200)
        .json();
    assert_eq!(all["streams"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dot_segments_and_invalid_escapes_are_refused_by_every_gateway() {
    let function = Function::with_basin(&[]).await;
    for written in [".", "..", "%2e", "%2E%2E", "%", "%zz", "%ff", "a%00b"] {
        for gateway in GATEWAYS {
            let refused = function
                .call(
                    gateway,
                    call("GET", &format!("/streams/{written}/records/tail")),
                )
                .await;
            refused.refused(400, "bad_path", "");
        }
    }
    for gateway in GATEWAYS {
        for path in ["/streams/a/b/records", "/streams//records"] {
            let refused = function.call(gateway, call("GET", path)).await;
            assert!(
                matches!(refused.head.status, 400 | 404),
                "{gateway:?} {path}: {refused:?}"
            );
        }
    }
}

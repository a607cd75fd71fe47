//! Durable Streams through every gateway.

use std::{io::Read, time::Duration};

use crate::function::{Function, Reply, reply};
use crate::gateway_events::{Call, GATEWAYS, Gateway};

const SHORT: Duration = Duration::from_secs(3);

fn path(gateway: Gateway) -> String {
    format!("/v1/stream/function/{gateway:?}")
}

fn header(reply: &Reply, name: &str) -> String {
    reply.headers().get(name).cloned().unwrap_or_default()
}

/// A function with a stream of one message for each gateway.
async fn function() -> Function {
    let function = Function::with(&[]).await;
    for gateway in GATEWAYS {
        let made = function
            .call(
                gateway,
                Call::new("PUT", &path(gateway)).body("text/plain", ""),
            )
            .await
            .is(201);
        assert!(
            header(&made, "location").ends_with(&path(gateway)),
            "{}",
            header(&made, "location")
        );
        let added = function
            .call(
                gateway,
                Call::new("POST", &path(gateway)).body("text/plain", "one"),
            )
            .await
            .is(204);
        assert_eq!(
            header(&added, "stream-next-offset"),
            "0000000000000001",
            "{gateway:?}"
        );
    }
    function
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_streams_can_be_written_and_read_through_every_gateway() {
    let function = function().await;
    for gateway in GATEWAYS {
        let read = function
            .call(gateway, Call::new("GET", &path(gateway)))
            .await
            .is(200);
        assert_eq!(
            (read.text(), header(&read, "stream-up-to-date")),
            ("one".to_owned(), "true".to_owned())
        );
        assert_eq!(
            header(&read, "x-content-type-options"),
            "nosniff",
            "{gateway:?}"
        );
        let bytes: Vec<u8> = (0..=255).collect();
        function
            .call(
                gateway,
                Call::new("POST", &path(gateway)).body("text/plain", bytes.clone()),
            )
            .await
            .is(204);
        let query = format!("{}?offset=0000000000000001", path(gateway));
        assert_eq!(
            function
                .call(gateway, Call::new("GET", &query))
                .await
                .is(200)
                .body,
            bytes,
            "{gateway:?}"
        );
        let producer = |call: Call| {
            call.header("producer-id", "p")
                .header("producer-epoch", "0")
                .header("producer-seq", "0")
        };
        let add = || producer(Call::new("POST", &path(gateway)).body("text/plain", "two"));
        function.call(gateway, add()).await.is(200);
        function.call(gateway, add()).await.is(204);
        function
            .call(gateway, Call::new("DELETE", &path(gateway)))
            .await
            .is(204);
        function
            .call(gateway, Call::new("GET", &path(gateway)))
            .await
            .is(404);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sse_ends_before_the_deadline_with_a_control_event() {
    let function = function().await;
    for gateway in GATEWAYS {
        let query = format!("{}?offset=-1&live=sse", path(gateway));
        let following = function
            .runtime
            .invoke(&Call::new("GET", &query).event(gateway), SHORT);
        let events = reply(following, gateway).await.is(200).text();
        let id = events.lines().next().unwrap();
        assert!(id.starts_with("id: 0000000000000001:"), "{events}");
        let start = format!("{id}\nevent: data\ndata:one\n\n{id}\nevent: control\n");
        assert!(events.starts_with(&start), "{events}");
        let cursors: Vec<u64> = events
            .split("\"streamCursor\":\"")
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap().parse().unwrap())
            .collect();
        assert_eq!(cursors.len(), 2, "{gateway:?}: {events}");
        assert!(cursors[0] < cursors[1], "{gateway:?}: {cursors:?}");
        assert!(events.ends_with("\"upToDate\":true}\n\n"), "{events}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_catch_up_read_fills_the_response_of_every_gateway() {
    const MESSAGE_BYTES: usize = 250_000;
    let function = Function::with(&[]).await;
    let path = "/v1/stream/function/long";
    function
        .call(Gateway::Url, Call::new("PUT", path))
        .await
        .is(201);
    // Compression makes these bytes longer, and the response must fit all the same.
    let mut content = vec![0; 28 * MESSAGE_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    for message in content.chunks(MESSAGE_BYTES) {
        let append = Call::new("POST", path).body("application/octet-stream", message.to_vec());
        function.call(Gateway::Url, append).await.is(204);
    }
    for gateway in GATEWAYS {
        let messages = match gateway {
            Gateway::Balancer => 2,
            Gateway::Http => 18,
            _ => 28,
        };
        let read = Call::new("GET", path).header("accept-encoding", "gzip");
        let read = function.call(gateway, read).await.is(200);
        assert_eq!(
            header(&read, "stream-next-offset"),
            format!("{messages:016x}"),
            "{gateway:?}"
        );
        assert_eq!(header(&read, "stream-up-to-date") == "true", messages == 28);
        let mut body = Vec::new();
        flate2::read::GzDecoder::new(&read.body[..])
            .read_to_end(&mut body)
            .unwrap();
        assert!(body == content[..messages * MESSAGE_BYTES], "{gateway:?}");
    }
}

#[tokio::test]
async fn text_whose_bytes_a_gateway_has_replaced_is_not_stored() {
    let function = function().await;
    for gateway in GATEWAYS {
        // The four bytes of `Köln` in Latin-1, as they arrive in a JSON string.
        let altered = Call::new("POST", &path(gateway)).body("text/plain", "K\u{fffd}ln");
        let refusal = function
            .call(gateway, altered.header("content-length", "4"))
            .await
            .is(400)
            .text();
        assert!(refusal.contains("application/octet-stream"), "{refusal}");
        let read = Call::new("GET", &format!("{}?offset=-1", path(gateway)));
        assert_eq!(function.call(gateway, read).await.is(200).text(), "one");
    }
}

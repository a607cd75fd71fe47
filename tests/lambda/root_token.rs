//! The root token is replaced while functions and servers run.

use std::{path::Path, time::Duration};

use serde_json::json;

use crate::function::{Function, TIMEOUT};
use crate::gateway_events::{Call, Gateway};
use crate::support::server::ServerOptions;

const OLD: &str = "the-old-root-token";
const NEW: &str = "the-new-root-token";

async fn start(file: &Path) -> Function {
    Function::with(&[
        ("LEAT_AUTH", ""),
        ("LEAT_ROOT_TOKEN_FILE", file.to_str().unwrap()),
    ])
    .await
}

fn with_token(call: Call, token: &str) -> Call {
    call.header("authorization", &format!("Bearer {token}"))
}

async fn status(function: &Function, token: &str) -> u16 {
    function
        .call(
            Gateway::Url,
            with_token(Call::new("GET", "/v1/basins"), token),
        )
        .await
        .head
        .status
}

async fn until(is_reached: impl AsyncFn() -> bool) {
    let reached = async {
        while !is_reached().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached)
        .await
        .expect("the change of the file is noticed");
}

/// A read with a link that this token has signed.
async fn linked_read(function: &Function, token: &str) -> Call {
    let sign = Call::new("POST", "/v1/links").json(&json!({ "basin": "chats", "stream": "s" }));
    let signed = function
        .call(Gateway::Url, with_token(sign, token))
        .await
        .is(201)
        .json();
    Call::new(
        "GET",
        &format!("/ds/chats/s?link={}", signed["link"].as_str().unwrap()),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_tokens_and_their_links_are_valid_until_one_is_removed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("\u{feff}{OLD}\r\n")).unwrap();
    let function = start(file.path()).await;
    assert_eq!(
        (status(&function, OLD).await, status(&function, NEW).await),
        (200, 401)
    );
    for create in [
        Call::new("PUT", "/ds/chats"),
        Call::new("PUT", "/ds/chats/s").body("text/plain", "x"),
    ] {
        function
            .call(Gateway::Url, with_token(create, OLD))
            .await
            .is(201);
    }
    let old_link = linked_read(&function, OLD).await;

    std::fs::write(&file, format!("{OLD}\n{NEW}\n")).unwrap();
    until(async || status(&function, NEW).await == 200).await;
    let new_link = linked_read(&function, NEW).await;
    for link in [&old_link, &new_link] {
        function.call(Gateway::Url, link.clone()).await.is(200);
    }
    for function in [&function, &start(file.path()).await] {
        assert_eq!(
            (status(function, OLD).await, status(function, NEW).await),
            (200, 200)
        );
    }

    std::fs::write(&file, NEW).unwrap();
    until(async || status(&function, OLD).await == 401).await;
    function.call(Gateway::Url, old_link).await.is(401);
    function.call(Gateway::Url, new_link).await.is(200);

    file.close().unwrap();
    until(async || {
        assert_eq!(
            (status(&function, OLD).await, status(&function, NEW).await),
            (401, 200)
        );
        function
            .environment
            .log()
            .contains("cannot read the root token from")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_for_a_query_reads_only_its_events_behind_every_gateway() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, OLD).unwrap();
    let function = start(file.path()).await;
    let post = async |path: &str, body: serde_json::Value| {
        let call = Call::new("POST", path).json(&body);
        function.call(Gateway::Url, with_token(call, OLD)).await
    };
    let basin = json!({"basin": "test-basin", "config": {"create_stream_on_append": true}});
    post("/v1/basins", basin).await.is(201);
    let events = ["order:1", "order:2"].map(|tag| json!({"type": "placed", "tags": [tag]}));
    let stream = "/v1/streams/s";
    post(
        &format!("{stream}/events?basin=test-basin"),
        json!({"events": events}),
    )
    .await
    .is(200);
    let limited = json!({"basin": "test-basin", "stream": "s", "query": [{"tags": ["order:2"]}]});
    let signed = post("/v1/links", limited).await.is(201).json();
    let access = format!("basin=test-basin&link={}", signed["link"].as_str().unwrap());
    for gateway in crate::gateway_events::GATEWAYS {
        let get = async |rest: &str| {
            let call = Call::new("GET", &format!("{stream}/{rest}{access}"));
            function.call(gateway, call).await
        };
        let page = get("events?").await.is(200).json();
        assert_eq!(page["events"].as_array().unwrap().len(), 1, "{page}");
        assert_eq!(page["events"][0]["position"], 1);
        get("events?tag=order:1&").await.is(403);
        get("records?").await.is(403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_cuts_off_the_responses_of_a_removed_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, OLD).unwrap();
    let server = ServerOptions::on("memory:")
        .flag("--root-token-file", file.path().to_str().unwrap())
        .start();
    leat::serve::install_crypto();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!("{}/v1/stream/s", server.url);
    assert_eq!(
        client
            .put(&url)
            .bearer_auth(OLD)
            .send()
            .await
            .unwrap()
            .status(),
        201
    );
    let following = client
        .get(format!("{url}?offset=-1&live=sse"))
        .bearer_auth(OLD)
        .send()
        .await
        .unwrap();
    assert_eq!(following.status(), 200);
    std::fs::write(&file, NEW).unwrap();
    following
        .bytes()
        .await
        .expect_err("the response has no regular end");
    for (token, status) in [(OLD, 401), (NEW, 200)] {
        assert_eq!(
            client
                .get(&url)
                .bearer_auth(token)
                .send()
                .await
                .unwrap()
                .status(),
            status
        );
    }
}

//! Requests as people send them: from files, with typing errors, through proxies and caches.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use leat::types::{secret::SigningKey, time::Clock};
use serde_json::{Value, json};

use crate::support::client::{Answer, Client, unique};
use crate::support::server::{Server, ServerOptions};

const ROOT: &str = "0123456789abcdef";
const JSON: &str = "application/json";

/// A server with a root token and the stream `/ds/chats/x`, and a client without the token.
async fn closed_server() -> (Server, Client) {
    let server = ServerOptions::on("memory:")
        .variables(&[("LEAT_ROOT_TOKEN".into(), ROOT.into())])
        .start();
    let client = Client::on(&server, "some-basin");
    client
        .with_token(ROOT)
        .root("PUT", "/v1/stream/chats/x")
        .body("first")
        .send()
        .await
        .is(201);
    (server, client)
}

/// A link to `/ds/chats/x`, as an application signs it.
fn link(exp: &Value) -> String {
    let parts = [
        json!({"alg": "EdDSA"}),
        json!({"basin": "chats", "stream": "x", "exp": exp}),
    ];
    let signed = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = SigningKey::of_token(ROOT.as_bytes()).sign(signed.as_bytes());
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

fn vary(answer: &Answer) -> Vec<&str> {
    answer
        .headers
        .get_all("vary")
        .iter()
        .flat_map(|names| names.to_str().unwrap().split(", "))
        .collect()
}

#[tokio::test]
async fn a_cacheable_response_and_its_304_belong_to_one_token() {
    let (_server, client) = closed_server().await;
    let mut tag_of_other = "\"none\"".to_owned();
    for user in ["ann", "bob"] {
        let scope = json!({"basins": {"exact": "chats"}, "streams": {"prefix": user}, "ops": ["create-stream", "append", "read"]});
        let token = json!({"id": user, "auto_prefix_streams": true, "scope": scope});
        let issued = client
            .with_token(ROOT)
            .post("/access-tokens")
            .json(&token)
            .send()
            .await
            .is(201)
            .json();
        let own = client.with_token(issued["access_token"].as_str().unwrap());
        let message = user.repeat(200_000);
        own.root("PUT", "/ds/chats/x")
            .json(&json!([message, message]))
            .send()
            .await
            .is(201);
        let read = own
            .root("GET", "/ds/chats/x?max-bytes=1048576")
            .header("if-none-match", &tag_of_other)
            .send()
            .await
            .is(200);
        assert!(read.json() == json!([message]));
        assert!(read.header("cache-control").starts_with("private, max-age"));
        assert!(
            ["authorization", "accept-encoding"]
                .iter()
                .all(|name| vary(&read).contains(name))
        );
        let again = own
            .root("GET", "/ds/chats/x?max-bytes=1048576")
            .header("if-none-match", &read.header("etag"));
        assert_eq!(vary(&again.send().await.is(304)), vary(&read));
        let poll = own
            .root("GET", "/ds/chats/x?offset=-1&live=long-poll")
            .send()
            .await
            .is(200);
        assert_eq!(vary(&poll), vary(&read));
        tag_of_other = read.header("etag");
    }
}

#[tokio::test]
async fn responses_that_other_headers_select_are_not_stored_or_name_them() {
    let client = Client::with_stream("s").await;
    client.append_bodies("s", &["x"]).await;
    for path in [
        "/basins",
        "/streams",
        "/streams/s",
        "/streams/none",
        "/streams/s/records?seq_num=0",
    ] {
        assert_eq!(
            client.get(path).send().await.header("cache-control"),
            "no-store",
            "{path}"
        );
    }
    // Without a token, the origin of a page decides whether it may read.
    let path = format!("/stream/{}", unique("s"));
    client.put(&path).send().await.is(201);
    assert!(vary(&client.get(&path).send().await.is(200)).contains(&"origin"));
}

#[tokio::test]
async fn a_configuration_without_a_content_type_is_used() {
    let client = Client::bare();
    let basin = format!("/basins/{}", client.basin);
    client
        .put(&basin)
        .body("cipher=yes")
        .send()
        .await
        .refused(400, "bad_json", "body");
    client
        .put(&basin)
        .body(r#"{"config":{"stream_cipher":"aegis-256"}}"#)
        .send()
        .await
        .is(201);
    assert_eq!(
        client.get(&basin).send().await.json()["stream_cipher"],
        "aegis-256"
    );
    client
        .put("/streams/s")
        .body(r#"{"retention_policy":{"infinite":{}}}"#)
        .send()
        .await
        .is(201);
    assert_eq!(
        client.get("/streams/s").send().await.json()["retention_policy"],
        json!({"infinite": {}})
    );
}

#[tokio::test]
async fn a_typing_error_in_a_field_parameter_or_header_is_refused_with_the_right_name() {
    let client = Client::with_stream("s").await;
    let append = |input| client.post("/streams/s/records").json(&input);
    let create = |body| client.post("/streams").json(&body);
    let durable = format!("/stream/{}", unique("s"));
    for (call, code, part) in [
        (
            append(json!({"records": [{}], "mach_seq_num": 0})),
            "bad_json",
            "`match_seq_num`?",
        ),
        (
            append(json!({"records": [{}], "fenching_token": "a"})),
            "bad_json",
            "`fencing_token`?",
        ),
        (
            append(json!({"records": [{"timestamp": 1, "boby": "x"}]})),
            "bad_json",
            "`body`?",
        ),
        (
            append(json!({"records": [{"body": "x", "match_seq_num": 7}]})),
            "bad_json",
            "beside `records`",
        ),
        (
            create(json!({"stream": "t", "config": {"retension_policy": {}}})),
            "bad_json",
            "`retention_policy`?",
        ),
        (
            create(json!({"stream": "t", "retension_policy": {}})),
            "bad_json",
            "`retention_policy` in `config`?",
        ),
        (
            create(json!({"stream": "t", "confg": {}})),
            "bad_json",
            "`config`?",
        ),
        (client.get("/streams?prefx=a"), "bad_query", "`prefix`?"),
        (
            client.get(&format!("{durable}?ofset=now")),
            "bad_request",
            "`offset`?",
        ),
        (
            append(json!({"records": [{}]})).header("s2-fromat", "base64"),
            "bad_header",
            "`s2-format`?",
        ),
        (
            client.put(&durable).header("stream-tll", "60"),
            "bad_request",
            "`stream-ttl`?",
        ),
        (
            client.delete(&durable).header("if-mach", "\"x\""),
            "bad_request",
            "`if-match`?",
        ),
    ] {
        call.send().await.refused(400, code, part);
    }
    assert_eq!(client.tail("s").await, 0);
    let newer = append(json!({"records": [{"body": "x", "seq_num": 1}], "batch_timestamp": 0}));
    newer.send().await.is(200);
}

#[tokio::test]
async fn json_may_have_a_byte_order_mark_and_must_be_utf_8() {
    let client = Client::new().await;
    let durable = format!("/stream/{}", unique("s"));
    for (method, path, text, status, code) in [
        ("POST", "/streams", r#"{"stream":"s"}"#, 201, "bad_json"),
        ("PUT", "/streams/s", "{}", 200, "bad_json"),
        (
            "POST",
            "/streams/s/records",
            r#"{"records":[{"body":"é"}]}"#,
            200,
            "bad_json",
        ),
        ("PUT", "/locations/default", r#""local""#, 200, "bad_json"),
        (
            "POST",
            "/links",
            r#"{"basin":"chats","stream":"é"}"#,
            201,
            "bad_json",
        ),
        ("PUT", &durable, r#"[1,"é"]"#, 201, "bad_request"),
        ("POST", &durable, "3", 204, "bad_request"),
    ] {
        let send = |body: Vec<u8>| {
            client
                .call(method, path)
                .header("content-type", JSON)
                .body(body)
                .send()
        };
        let marked = format!("\u{feff}{text}\r\n");
        for text in [text, &marked] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                send(text.encode_utf16().flat_map(order).collect())
                    .await
                    .refused(400, code, "must be text in UTF-8");
            }
            for order in [u32::to_le_bytes, u32::to_be_bytes] {
                send(text.chars().map(u32::from).flat_map(order).collect())
                    .await
                    .refused(400, code, "must be text in UTF-8");
            }
        }
        if !text.is_ascii() {
            let latin_1 = text.chars().map(|letter| letter as u8).collect();
            send(latin_1)
                .await
                .refused(400, code, "not encoded as UTF-8");
        }
        send(marked.into_bytes()).await.is(status);
    }
    assert_eq!(client.read_all("s").await, ["é"]);
    assert_eq!(client.get(&durable).send().await.text(), r#"[1,"é",3]"#);
}

#[tokio::test]
async fn the_redirect_to_a_snapshot_keeps_the_link() {
    let (_server, client) = closed_server().await;
    let put = client
        .with_token(ROOT)
        .root("PUT", "/ds/chats/x/snapshot/0000000000000001");
    put.body("summary").send().await.is(204);
    let latest = client.root(
        "GET",
        &format!("/ds/chats/x/snapshot?link={}", link(&json!(u32::MAX))),
    );
    assert_eq!(
        latest.open().await.unwrap().text().await.unwrap(),
        "summary"
    );
}

#[tokio::test]
async fn addresses_are_those_that_the_client_of_a_proxy_uses() {
    let server = ServerOptions::on("memory:").flag("--auth", "none").start();
    let client = Client::on(&server, "some-basin");
    for (headers, address) in [
        (
            &[
                ("x-forwarded-host", "a.example:8443, inner"),
                ("x-forwarded-proto", "https"),
            ][..],
            "https://a.example:8443",
        ),
        (
            &[(
                "forwarded",
                r#"for=unknown;Host="a.example:81";proto=https, host=inner"#,
            )],
            "https://a.example:81",
        ),
        (
            &[
                ("x-forwarded-host", "a.example"),
                ("x-forwarded-prefix", "/leat/"),
            ],
            "http://a.example/leat",
        ),
        (
            &[
                ("x-forwarded-host", "no host"),
                ("x-forwarded-prefix", "no path"),
            ],
            &client.url,
        ),
    ] {
        let send = |method, path: &str| {
            headers
                .iter()
                .fold(client.root(method, path), |call, (name, value)| {
                    call.header(name, value)
                })
                .send()
        };
        let path = format!("/v1/stream/{}", unique("s"));
        assert_eq!(
            send("PUT", &path).await.is(201).header("location"),
            format!("{address}{path}")
        );
        assert!(
            send("GET", "/")
                .await
                .text()
                .contains(&format!("curl {address}/v1/basins"))
        );
    }
}

#[tokio::test]
async fn a_slash_in_a_name_gets_advice() {
    let client = Client::bare();
    for path in [
        "/streams/a/b",
        "/streams/a/b/records",
        "/access-tokens/a/b",
        "/metrics/some-basin/a/b",
        "/basins/some-basin/streams/a/b",
        "/buckets/chats/streams/a/b/records",
    ] {
        client
            .get(path)
            .send()
            .await
            .refused(404, "not_found", "`%2F`");
    }
    for rest in ["records", "erase"] {
        let in_basin = client.post(&format!("/basins/some-basin/streams/a/{rest}"));
        in_basin
            .send()
            .await
            .refused(404, "not_found", &format!("use `/v1/streams/a/{rest}`"));
    }
    client
        .root("PUT", "/ds/chats/a/b")
        .send()
        .await
        .refused(404, "not_found", "`/v1/stream/");
}

#[tokio::test]
async fn a_link_expires_when_its_signer_meant_it_to() {
    let (_server, client) = closed_server().await;
    let read = |exp: Value| {
        client
            .root("GET", &format!("/ds/chats/x?link={}", link(&exp)))
            .send()
    };
    let forms = |secs: u64| {
        let whole = [1, 1_000, 1_000_000, 1_000_000_000].map(|per_second| json!(secs * per_second));
        whole.into_iter().chain([json!(secs as f64 + 0.25)])
    };
    let never = [
        json!(253_402_300_799_u64),
        json!((1_u64 << 53) - 1),
        json!(u64::MAX),
    ];
    for exp in forms(Clock::system().now_ms() / 1_000 + 86_400).chain(never) {
        assert_eq!(read(exp).await.is(200).text(), "first");
    }
    for exp in forms(1_700_000_000) {
        read(exp).await.refused(
            401,
            "authn",
            "has expired: its `exp` is 2023-11-14T22:13:20Z",
        );
    }
    for exp in [json!("2030-01-01"), json!(null), json!(-1)] {
        read(exp)
            .await
            .refused(401, "authn", "`exp` must be a number of seconds");
    }
}

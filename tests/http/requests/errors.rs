//! Error responses: status, code and message.

use serde_json::json;

use crate::support::client::{Call, Client, records};
use crate::support::server::ServerOptions;

#[tokio::test]
async fn an_append_session_over_http_1_without_a_body_is_refused() {
    let client = Client::new().await;
    let session = client
        .post(&records("s"))
        .header("content-type", "s2s/proto");
    session
        .send()
        .await
        .refused(501, "not_implemented", "HTTP/2");
}

#[tokio::test]
async fn there_is_one_location_and_it_cannot_be_changed() {
    let client = Client::new().await;
    let location = json!({
        "name": "local",
        "is_private": false,
        "storage_classes": ["standard"],
        "default_storage_class": "standard",
    });
    assert_eq!(
        client.get("/locations").send().await.is(200).json(),
        json!([location])
    );
    assert_eq!(
        client.get("/locations/default").send().await.is(200).json(),
        location
    );
    let set = |name| client.put("/locations/default").json(&json!(name));
    assert_eq!(set("local").send().await.is(200).json(), location);
    set("aws:us-east-1")
        .send()
        .await
        .refused(422, "invalid", "aws:us-east-1");
    client
        .put("/locations/default")
        .json(&json!({}))
        .send()
        .await
        .refused(400, "bad_json", "JSON string");
}

#[tokio::test]
async fn unknown_paths_and_methods_are_refused() {
    let client = Client::new().await;
    for path in [
        "/v2",
        "/v2/basins",
        "//v1/basins",
        "/v1/basins/",
        "/v1/streams/s/records/tail/x",
        "/favicon.ico",
    ] {
        client
            .root("GET", path)
            .send()
            .await
            .refused(404, "not_found", "path");
    }
    for (method, path) in [
        ("DELETE", "/basins"),
        ("POST", "/basins/some-basin"),
        ("PATCH", "/streams"),
        ("POST", "/streams/s"),
        ("PUT", "/streams/s/records"),
        ("DELETE", "/streams/s/records"),
        ("POST", "/streams/s/records/tail"),
        ("BREW", "/basins"),
    ] {
        let answer =
            client
                .call(method, path)
                .send()
                .await
                .refused(405, "method_not_allowed", method);
        assert!(!answer.header("allow").is_empty());
    }
}

#[tokio::test]
async fn an_invalid_header_is_refused_with_its_name() {
    let client = Client::with_stream("s").await;
    for (method, path) in [
        ("GET", "/v1/streams"),
        ("POST", "/v1/streams"),
        ("GET", "/v1/streams/s"),
        ("PUT", "/v1/streams/s"),
        ("PATCH", "/v1/streams/s"),
        ("DELETE", "/v1/streams/s"),
        ("GET", "/v1/streams/s/records"),
        ("POST", "/v1/streams/s/records"),
        ("GET", "/v1/streams/s/records/tail"),
    ] {
        client
            .root(method, path)
            .send()
            .await
            .refused(400, "bad_header", "`s2-basin` is missing");
        let twice = client
            .root(method, path)
            .header("s2-basin", &client.basin)
            .header("s2-basin", &client.basin);
        twice
            .send()
            .await
            .refused(400, "bad_header", "`s2-basin` must be given at most once");
        let invalid = client.root(method, path).header("s2-basin", "No");
        invalid
            .send()
            .await
            .refused(400, "bad_header", "`s2-basin` is invalid");
    }
    let long = "x".repeat(45);
    for (name, value) in [
        ("s2-format", "hex"),
        ("s2-format", ""),
        ("s2-encryption-key", ""),
        ("s2-encryption-key", long.as_str()),
        ("s2-stream-config", "{"),
        ("s2-stream-config", r#"{"retention_policy":{"age":0}}"#),
    ] {
        let append = client
            .post(&records("s"))
            .header(name, value)
            .json(&json!({"records": [{}]}));
        append.send().await.refused(400, "bad_header", name);
        let read = client
            .get(&format!("{}?seq_num=0", records("s")))
            .header(name, value);
        let answer = read.send().await.refused(400, "bad_header", name);
        assert!(
            !answer.text().contains(&long),
            "the message does not contain the key"
        );
    }
    for (path, body) in [
        ("/basins", json!({"basin": "some-other"})),
        ("/streams", json!({"stream": "t"})),
    ] {
        for token in ["", &"t".repeat(37)] {
            let create = client
                .post(path)
                .header("s2-request-token", token)
                .json(&body);
            create
                .send()
                .await
                .refused(400, "bad_header", "s2-request-token");
        }
        let create = client
            .post(path)
            .header("s2-request-token", &"t".repeat(36))
            .json(&body);
        assert_ne!(create.send().await.status, 400);
    }
}

#[tokio::test]
async fn errors_are_json_for_every_accept_header() {
    let client = Client::new().await;
    for accept in [
        "application/protobuf",
        "text/event-stream",
        "text/html",
        "image/*;q=0.1",
    ] {
        let read = client
            .get(&format!("{}?seq_num=0", records("none")))
            .header("accept", accept);
        read.send().await.refused(404, "stream_not_found", "`none`");
        let read = client
            .get(&format!("{}?seq_num=x", records("none")))
            .header("accept", accept);
        read.send().await.refused(400, "bad_query", "`seq_num`");
    }
}

/// Writes this into every file below a folder.
fn overwrite(folder: &std::path::Path, content: &[u8]) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            overwrite(&path, content);
        } else {
            std::fs::write(path, content).unwrap();
        }
    }
}

#[tokio::test]
async fn a_failure_of_the_store_is_explained_in_the_log_and_not_to_clients() {
    let folder = tempfile::tempdir().unwrap();
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::with_basin_on(&server, "broken-store").await;
    client.stream("s").await;
    client
        .root("PUT", "/v1/stream/s")
        .header("content-type", "text/plain")
        .send()
        .await
        .is(201);
    overwrite(&folder.path().join("manifest"), b"not a manifest");
    let path = folder.path().to_string_lossy().into_owned();
    for call in [
        client.get(&records("s")),
        client.root("GET", "/v1/stream/s"),
    ] {
        let answer = call.header("x-request-id", "find-me-18").send().await;
        let answer = answer.refused(500, "storage", "`x-request-id`");
        for secret in ["manifest", path.as_str()] {
            assert!(!answer.text().contains(secret), "{}", answer.text());
        }
    }
    let explains = |line: &&str| line.contains("find-me-18") && line.contains("manifest/");
    for _ in 0..200 {
        if server.log().lines().filter(explains).count() == 2 {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("{}", server.log());
}

#[tokio::test]
async fn a_request_is_validated_before_the_stream_is_looked_up() {
    // Nothing here exists. The order of the checks is: path and headers, query, body, lookup.
    let client = Client::bare();
    client
        .get("/streams/%ff/records?seq_num=x")
        .send()
        .await
        .refused(400, "bad_path", "");
    client
        .read("s", "seq_num=x")
        .await
        .refused(400, "bad_query", "");
    client
        .read("s", "seq_num=0&timestamp=0")
        .await
        .refused(422, "invalid", "");
    client
        .append("s", json!({"records": []}))
        .await
        .refused(422, "invalid", "");
    client
        .read("s", "seq_num=0")
        .await
        .refused(404, "basin_not_found", "");
}

/// A linear congruential generator: every run sends the same requests.
struct Dice(u64);

impl Dice {
    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        from[(self.0 >> 33) as usize % from.len()]
    }

    fn number(&mut self) -> &'static str {
        self.pick(&[
            "0",
            "1",
            "2",
            "9",
            "1000",
            "1001",
            "4294967295",
            "4294967296",
            "18446744073709551614",
            "18446744073709551615",
            "18446744073709551616",
            "-1",
        ])
    }

    fn path(&mut self) -> String {
        let stream = self.pick(&["s", "t", "u", "%20", "%2F", "%ff", "%2e%2e%2e"]);
        match self.pick(&[
            "records", "records", "records", "tail", "stream", "streams", "basin", "basins",
        ]) {
            "records" => {
                let mut path = format!("/streams/{stream}/records?wait=0");
                for name in [
                    "seq_num",
                    "timestamp",
                    "tail_offset",
                    "count",
                    "bytes",
                    "until",
                ] {
                    if self.pick(&["y", "n", "n", "n"]) == "y" {
                        path += &format!("&{name}={}", self.number());
                    }
                }
                path + self.pick(&["", "&clamp=true", "&clamp=no"])
            }
            "tail" => format!("/streams/{stream}/records/tail"),
            "stream" => format!("/streams/{stream}"),
            "streams" => format!("/streams?limit={}&prefix={stream}", self.number()),
            "basin" => "/basins/odd-requests-2".to_owned(),
            _ => format!("/basins?limit={}&start_after=o", self.number()),
        }
    }

    fn body(&mut self) -> String {
        let number = self.number();
        match self.pick(&[
            "append", "append", "append", "config", "create", "basin", "junk",
        ]) {
            "append" => format!(
                r#"{{"records":[{{"timestamp":{number},"body":"{}"}},{{"headers":[["{}","{}"]],"body":"{}"}}]{}}}"#,
                self.pick(&["", "x", r"\u0000"]),
                self.pick(&["", "k"]),
                self.pick(&["fence", "trim", "", "v"]),
                self.pick(&[
                    "",
                    "token",
                    r"\u0000\u0000\u0000\u0000\u0000\u0000\u0000\u0003",
                    "zzzzzzzz"
                ]),
                self.pick(&[
                    "",
                    "",
                    r#","match_seq_num":18446744073709551615"#,
                    r#","fencing_token":"token""#
                ]),
            ),
            "config" => format!(
                r#"{{"storage_class":{},"retention_policy":{{"age":{number}}},"timestamping":{{"mode":{},"uncapped":true}},"delete_on_empty":{{"min_age_secs":{number}}}}}"#,
                self.pick(&["null", r#""express""#, r#""standard""#]),
                self.pick(&["null", r#""arrival""#, r#""client-require""#]),
            ),
            "create" => r#"{"stream":"s","config":{"timestamping":{"uncapped":true}}}"#.to_owned(),
            "basin" => r#"{"basin":"odd-requests-2","config":null}"#.to_owned(),
            _ => self.pick(&["", "null", "[", "{}", "\0"]).to_owned(),
        }
    }

    fn call(&mut self, client: &Client, method: &str, path: &str) -> Call {
        let call = client.call(method, path);
        let call = match self.pick(&["", "", "s2-format", "accept", "accept", "last-event-id"]) {
            "s2-format" => call.header("s2-format", "base64"),
            "accept" => call.header(
                "accept",
                self.pick(&["text/event-stream", "application/protobuf", "*/*"]),
            ),
            "last-event-id" => {
                let id = format!("{},{},1", self.number(), self.number());
                call.header("accept", "text/event-stream")
                    .header("last-event-id", &id)
            }
            _ => call,
        };
        let json = "application/json";
        call.header(
            "content-type",
            self.pick(&[json, json, json, json, "application/protobuf", "text/plain"]),
        )
    }
}

#[tokio::test]
async fn random_requests_cause_no_server_error() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::on(&server, "odd-requests");
    client
        .create_basin(json!({"create_stream_on_append": true, "create_stream_on_read": true}))
        .await;
    let mut dice = Dice(1);
    let mut answered = std::collections::BTreeMap::new();
    for _ in 0..150 {
        let calls: Vec<_> = (0..20)
            .map(|_| {
                let method = dice.pick(&[
                    "GET", "GET", "GET", "POST", "POST", "POST", "POST", "PUT", "PATCH", "DELETE",
                    "HEAD",
                ]);
                let path = dice.path();
                let body = dice.body();
                let call = dice.call(&client, method, &path);
                async move {
                    (
                        call.body(body.clone()).send().await,
                        format!("{method} {path} {body}"),
                    )
                }
            })
            .collect();
        for (answer, request) in futures::future::join_all(calls).await {
            let status = answer.status;
            assert!(status < 500, "{request}: {status} {}", answer.text());
            *answered.entry(status).or_insert(0) += 1;
        }
    }
    for status in [200, 201, 202, 400, 404, 405, 409, 412, 416, 422] {
        assert!(
            answered.contains_key(&status),
            "no {status} in {answered:?}"
        );
    }
    let log = server.log();
    assert!(!log.contains("panicked") && !log.contains("ERROR"), "{log}");
}

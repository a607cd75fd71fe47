//! Stream and basin names in paths, headers, bodies and queries.

use serde_json::json;

use crate::support::client::{Client, encode, raw, raw_status, records};

/// Names that an HTTP library or a proxy might change.
fn odd_names() -> Vec<String> {
    let mut names: Vec<String> = [
        "a/b",
        "a%2Fb",
        "a%2fb",
        "a b",
        " a",
        "a ",
        "a+b",
        "a%b",
        "a%20b",
        "a%",
        "a?b",
        "a#b",
        "a&b=c",
        "a;b",
        "a\\b",
        "a\"b",
        "a'b",
        "a:b",
        "a,b",
        "é",
        "e\u{301}",
        "😀",
        "a/../b",
        "../a",
        "a/..",
        "./a",
        "a//b",
        "//",
        "/",
        "/a",
        "a/",
        "a/b/",
        "...",
        "records",
        "s/records",
        "s/records/tail",
        "\u{202e}rtl",
        "a\tb",
        "a\nb",
        "a\r\nb",
        "\u{7f}",
        "\u{feff}",
        "null",
        "undefined",
        "CON",
        "a.meta",
        "ÿ",
        "\u{10ffff}",
    ]
    .map(str::to_owned)
    .to_vec();
    names.push("ü".repeat(256));
    names.push("x".repeat(512));
    names
}

#[tokio::test]
async fn unusual_names_are_different_streams() {
    let client = Client::new().await;
    let names = odd_names();
    for name in &names {
        client.stream(name).await;
        let body = json!({"records": [{"body": name}]});
        client.append(name, body).await.is(200);
    }
    for name in &names {
        assert_eq!(
            client.read(name, "seq_num=0").await.bodies(),
            std::slice::from_ref(name),
            "{name:?}"
        );
        assert_eq!(client.tail(name).await, 1);
        client
            .get(&format!("/streams/{}", encode(name)))
            .send()
            .await
            .is(200);
        let page = client
            .get(&format!("/streams?prefix={}", encode(name)))
            .send()
            .await
            .is(200)
            .json();
        let listed: Vec<_> = page["streams"]
            .as_array()
            .unwrap()
            .iter()
            .map(|s| s["name"].clone())
            .collect();
        assert_eq!(listed[0], *name, "the shortest name is listed first");
    }
    let all = client.get("/streams").send().await.is(200).json();
    let listed: Vec<_> = all["streams"]
        .as_array()
        .unwrap()
        .iter()
        .map(|s| s["name"].as_str().unwrap().to_owned())
        .collect();
    let mut sorted = names.clone();
    sorted.sort_unstable();
    assert_eq!(listed, sorted, "in byte order");
    for name in &names {
        let path = format!("/streams/{}", encode(name));
        client.delete(&path).send().await.is(202);
        client
            .get(&path)
            .send()
            .await
            .refused(404, "stream_not_found", "");
    }
    assert_eq!(
        client.get("/streams").send().await.json()["streams"],
        json!([])
    );
}

#[tokio::test]
async fn different_percent_encodings_name_the_same_stream() {
    let client = Client::with_stream("é+~a").await;
    for path in ["%C3%A9+~a", "%c3%a9%2B%7Ea", "%C3%A9%2b~%61"] {
        client.get(&format!("/streams/{path}")).send().await.is(200);
    }
    // Without percent-encoding, which no library sends.
    let head = format!(
        "s2-basin: {}\r\nhost: localhost\r\nconnection: close\r\n\r\n",
        client.basin
    );
    let answer = raw(
        &client.address,
        format!("GET /v1/streams/é+~a HTTP/1.1\r\n{head}").as_bytes(),
    );
    assert!(matches!(raw_status(&answer), 200 | 400), "{answer}");
}

#[tokio::test]
async fn dot_segments_are_not_stream_names() {
    let client = Client::new().await;
    for name in [".", "..", "%2e", "%2E%2e", ".%2e"] {
        for (method, rest) in [
            ("GET", ""),
            ("PUT", ""),
            ("DELETE", ""),
            ("GET", "/records?seq_num=0"),
            ("GET", "/records/tail"),
        ] {
            let request = format!(
                "{method} /v1/streams/{name}{rest} HTTP/1.1\r\nhost: localhost\r\ns2-basin: {}\r\nconnection: close\r\n\r\n",
                client.basin
            );
            let answer = raw(&client.address, request.as_bytes());
            assert_eq!(raw_status(&answer), 400, "{method} {name}{rest}: {answer}");
            assert!(
                answer.contains("\"bad_path\"") && answer.contains("stream name"),
                "{answer}"
            );
        }
    }
    for name in [".", ".."] {
        let call = client.post("/streams").json(&json!({"stream": name}));
        call.send().await.refused(400, "bad_json", "`stream`");
    }
}

#[tokio::test]
async fn an_invalid_name_is_refused_with_its_position_in_the_request() {
    let client = Client::new().await;
    let too_long = "ü".repeat(257);
    for name in ["", "a\0b", &too_long] {
        let answer = client
            .post("/streams")
            .json(&json!({"stream": name}))
            .send()
            .await;
        answer.refused(400, "bad_json", "stream name");
        if !name.is_empty() {
            let answer = client
                .put(&format!("/streams/{}", encode(name)))
                .send()
                .await;
            answer.refused(400, "bad_path", "stream name");
            client
                .read(name, "seq_num=0")
                .await
                .refused(400, "bad_path", "stream name");
            for field in ["prefix", "start_after"] {
                let path = format!("/streams?{field}={}", encode(name));
                client
                    .get(&path)
                    .send()
                    .await
                    .refused(400, "bad_query", &format!("`{field}`"));
            }
        }
    }
    for broken in ["%", "%2", "%zz", "%ff", "%C3", "a%2"] {
        client
            .get(&format!("/streams/{broken}"))
            .send()
            .await
            .refused(400, "bad_path", "decoded");
    }
    for name in [
        "short",
        "UPPERCASE",
        "under_score",
        "-leading-dash",
        "trailing-dash-",
        "größe-größe",
        &"x".repeat(49),
    ] {
        client
            .post("/basins")
            .json(&json!({"basin": name}))
            .send()
            .await
            .refused(400, "bad_json", "basin");
        client
            .get(&format!("/basins/{}", encode(name)))
            .send()
            .await
            .refused(400, "bad_path", "basin name");
        let call = client.root("GET", "/v1/streams");
        if name.is_ascii() {
            call.header("s2-basin", name)
                .send()
                .await
                .refused(400, "bad_header", "s2-basin");
        }
    }
}

#[tokio::test]
async fn an_unencoded_slash_separates_path_segments() {
    let client = Client::with_stream("a/b").await;
    for path in [
        "/streams/a/b",
        "/streams/a/b/records",
        "/streams/a%2Fb/",
        "/streams/",
        "//streams",
        "/streams/a%2Fb/records/",
    ] {
        client
            .get(path)
            .send()
            .await
            .refused(404, "not_found", "path");
    }
    assert_eq!(client.tail("a/b").await, 0);
    assert_eq!(records("a/b"), "/streams/a%2Fb/records");
}

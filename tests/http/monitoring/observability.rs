//! Health checks, metrics, request ids and the log.

use leat::types::time::{Clock, rfc3339};
use serde_json::json;

use crate::support::client::{Client, eventually, records, unique};
use crate::support::server::ServerOptions;

#[tokio::test]
async fn health_and_ping_answer_ok() {
    let client = Client::bare();
    for path in ["/health", "/ping"] {
        let answer = client.root("GET", path).send().await.is(200);
        assert_eq!(answer.text(), "OK");
        assert_eq!(client.root("HEAD", path).send().await.is(200).body.len(), 0);
    }
}

#[tokio::test]
async fn every_response_has_a_request_id_and_keeps_a_valid_one_of_the_client() {
    let client = Client::new().await;
    let mut seen = std::collections::HashSet::new();
    for path in ["/health", "/v1/basins", "/v1/nowhere", "/v1/streams"] {
        let id = client.root("GET", path).send().await.header("x-request-id");
        assert_eq!(id.len(), 16, "{id}");
        assert!(seen.insert(id));
        let kept = client
            .root("GET", path)
            .header("x-request-id", "trace-0af7:1")
            .send()
            .await;
        assert_eq!(kept.header("x-request-id"), "trace-0af7:1");
        let replaced = client
            .root("GET", path)
            .header("x-request-id", &"x".repeat(65))
            .send()
            .await;
        assert_eq!(replaced.header("x-request-id").len(), 16);
    }
}

#[tokio::test]
async fn metrics_count_requests_commits_and_store_requests() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "metrics-basin").await;
    client.stream("secret/name").await;
    for _ in 0..3 {
        client.append_bodies("secret/name", &["x", "y"]).await;
    }
    client.read("secret/name", "seq_num=0").await.is(200);
    client.read("secret/name", "seq_num=99").await.is(416);
    client
        .append("secret/name", json!({"records": [{}], "match_seq_num": 0}))
        .await
        .is(412);
    client.root("GET", "/v1/secret").send().await.is(404);
    client.root("GET", "/metrics").send().await.is(200);
    let answer = client.root("GET", "/metrics").send().await.is(200);
    assert_eq!(
        answer.header("content-type"),
        "text/plain; version=0.0.4; charset=utf-8"
    );
    let text = answer.text();
    for line in [
        r#"leat_http_requests_total{route="/v1/basins",method="POST",code="201"} 1"#,
        r#"leat_http_requests_total{route="/v1/streams",method="POST",code="201"} 1"#,
        r#"leat_http_requests_total{route="/v1/streams/{stream}/records",method="POST",code="200"} 3"#,
        r#"leat_http_requests_total{route="/v1/streams/{stream}/records",method="POST",code="412"} 1"#,
        r#"leat_http_requests_total{route="/v1/streams/{stream}/records",method="GET",code="416"} 1"#,
        r#"leat_http_requests_total{route="none",method="GET",code="404"} 1"#,
        r#"leat_http_requests_total{route="/metrics",method="GET",code="200"} 1"#,
        r#"leat_http_request_duration_seconds_count{route="/v1/streams/{stream}/records",method="POST",code="200"} 3"#,
        r#"leat_commits_total{outcome="committed"}"#,
        "leat_commit_records_sum 6",
        "leat_commit_batches_count 3",
        r#"leat_store_requests_total{operation="#,
        r"leat_store_request_duration_seconds_bucket{",
        r#"leat_cache_requests_total{cache="manifest",result="hit"}"#,
    ] {
        assert!(text.contains(line), "{line} in\n{text}");
    }
    assert!(
        !text.contains("secret"),
        "stream names are not metric labels"
    );
    for line in text
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
    {
        let value = line.rsplit(' ').next().unwrap();
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
}

#[tokio::test]
async fn an_append_at_position_0_counts_one_use_of_the_cached_basin() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = format!("file://{}", folder.path().display());
    let first = ServerOptions::on(&store).start();
    let second = ServerOptions::on(&store).start();
    let creator = Client::with_basin_on(&first, "metrics-basin").await;
    let client = Client::on(&second, "metrics-basin");
    // The first append fills the cache. The second finds a stream that its server does not know.
    for stream in ["a", "b"] {
        creator.stream(stream).await;
        client
            .append(stream, json!({"records": [{}], "match_seq_num": 0}))
            .await
            .is(200);
    }
    let text = client.root("GET", "/metrics").send().await.is(200).text();
    let hits = r#"leat_cache_requests_total{cache="container",result="hit"} 1"#;
    assert!(text.lines().any(|line| line == hits), "{text}");
}

#[tokio::test]
async fn metrics_count_the_events_of_feeds_and_their_delay() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "metrics-basin").await;
    client
        .put("/basins/metrics-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    client.stream("a").await;
    client.append_bodies("a", &["x", "y"]).await;
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    assert_eq!(client.tail("$all").await, 3);
    let text = client.root("GET", "/metrics").send().await.is(200).text();
    let value = |name: &str| -> f64 {
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.unwrap_or_else(|| panic!("{name} in\n{text}"))
    };
    assert_eq!(value("leat_feed_events_total"), 3.0);
    assert!(
        (1.0..=2.0).contains(&value("leat_feed_delay_seconds_count")),
        "{text}"
    );
    assert!(
        (0.01..30.0).contains(&value("leat_feed_delay_seconds_sum")),
        "{text}"
    );
}

#[tokio::test]
async fn the_log_has_requests_but_no_secrets() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, &unique("logged")).await;
    let cipher = json!({"stream_cipher": "aegis-256"});
    let basin = client.patch(&format!("/basins/{}", client.basin));
    basin.json(&cipher).send().await.is(200);
    client.stream("s").await;
    let append = client
        .post(&records("s"))
        .header("x-request-id", "find-me-17")
        .header("authorization", "Bearer very-secret-token")
        .header(
            "s2-encryption-key",
            "very+secret+key+very+secret+key+very+secreA=",
        )
        .json(&json!({"records": [{"body": "very-secret-body"}]}));
    append.send().await.is(200);
    for _ in 0..200 {
        if server.log().contains("find-me-17") {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let log = server.log();
    let line = log
        .lines()
        .find(|line| line.contains("find-me-17"))
        .unwrap_or_else(|| panic!("{log}"));
    assert!(
        line.contains("/v1/streams/{stream}/records") && line.contains("code=200"),
        "{line}"
    );
    assert!(!log.contains("very-secret"), "{log}");
    assert!(!log.contains("very+secret"), "{log}");
}

#[tokio::test]
async fn metrics_count_the_outcomes_of_conditions() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "metrics-basin").await;
    client.stream("s").await;
    for (status, outcome) in [(200, "stored"), (412, "condition_failed")] {
        client
            .post("/streams/s/events")
            .json(&json!({"events": [{"type": "a"}], "condition": {}}))
            .send()
            .await
            .is(status);
        let metrics = client.root("GET", "/metrics").send().await.text();
        assert!(
            metrics.contains(&format!(
                "leat_event_appends_total{{outcome=\"{outcome}\"}} 1"
            )),
            "{metrics}"
        );
    }
}

#[tokio::test]
async fn metrics_count_the_segments_of_an_index() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "metrics-basin").await;
    client.stream("s").await;
    client
        .post("/streams/s/events")
        .json(&json!({"events": vec![json!({"type": "a"}); 256]}))
        .send()
        .await
        .is(200);
    crate::support::client::eventually("the segment", async || {
        let metrics = client.root("GET", "/metrics").send().await.text();
        metrics.contains("leat_index_segments_total{outcome=\"written\"} 1")
    })
    .await;
}

#[tokio::test]
async fn each_use_of_an_expired_token_is_counted_and_the_first_one_is_logged() {
    let secret = "0123456789abcdef";
    let server = ServerOptions::on("memory:")
        .flag("--log", "warn")
        .variables(&[("LEAT_ROOT_TOKEN".to_owned(), secret.to_owned())])
        .start();
    let root = Client::on(&server, "test-basin").with_token(secret);
    let issue = async |expires_at: Option<String>| {
        let scope = json!({"ops": ["list-basins"]});
        let token = json!({"id": "app", "scope": scope, "expires_at": expires_at});
        let issued = root.post("/access-tokens").json(&token).send().await.json();
        issued["access_token"].as_str().map(str::to_owned)
    };
    let other_secret = issue(None).await.unwrap();
    root.delete("/access-tokens/app").send().await.is(204);
    let mut token = None;
    eventually("a token is issued before its expiry", async || {
        token = issue(Some(rfc3339(Clock::system().local_ms() + 1_000))).await;
        token.is_some()
    })
    .await;
    let token = token.unwrap();
    let list = async |token: &str| root.with_token(token).get("/basins").send().await;
    eventually("the token expires", async || {
        list(&token).await.status == 401
    })
    .await;
    list(&token).await.is(401);
    list(&other_secret).await.is(401);

    let metrics = root.root("GET", "/metrics").send().await.text();
    let count = r#"leat_request_failures_total{cause="token_expired"} 2"#;
    assert!(metrics.contains(count), "{metrics}");
    eventually("the warning", async || {
        server.log().contains(r#"token="app""#)
    })
    .await;
    let log = server.log();
    assert_eq!(log.matches("token_expired").count(), 1, "{log}");
    assert!(!log.contains(&token), "{log}");
}

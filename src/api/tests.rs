//! Tests of requests to the complete router that need options, or a router of their own. Others are in `tests/http`.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use tokio::sync::watch;
use tower::ServiceExt;

use super::*;
use crate::engine;
use crate::runtime::memory::{Budget, Share};
use crate::service::Options;
use crate::types::time::{Clock, Deadline, monotonic};

const BASIN: &str = "/v1/basins/orders-eu";
const STREAM: &str = "/v1/streams/a";
const RECORDS: &str = "/v1/streams/a/records";

fn service() -> Service {
    service_with(engine::Options::default())
}

fn service_with(engine: engine::Options) -> Service {
    Service::new(
        crate::store::memory(),
        Clock::system(),
        Options {
            engine,
            ..Options::default()
        },
    )
}

/// A complete response.
struct Answer {
    status: u16,
    headers: ::http::HeaderMap,
    body: String,
}

impl Answer {
    /// Returns the code of an error, which must be JSON with a code and a message.
    fn code(&self) -> String {
        assert_eq!(
            self.headers[header::CONTENT_TYPE],
            "application/json",
            "{}",
            self.body
        );
        let body: serde_json::Value = serde_json::from_str(&self.body).unwrap();
        assert!(!body["message"].as_str().unwrap().is_empty());
        body["code"].as_str().unwrap().to_owned()
    }
}

async fn send_to(options: ApiOptions, request: Request) -> Answer {
    let response = router(service(), options).oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    assert!(parts.headers.contains_key("x-request-id"));
    Answer {
        status: parts.status.as_u16(),
        headers: parts.headers,
        body: String::from_utf8(body.to_vec()).unwrap(),
    }
}

/// Sends a request with `name: value` headers. Adds `s2-basin` if it is missing.
async fn send(method: &str, uri: &str, headers: &[&str], body: impl Into<Body>) -> Answer {
    let mut request = ::http::Request::builder().method(method).uri(uri);
    if !headers.iter().any(|line| line.starts_with("s2-basin")) {
        request = request.header("s2-basin", "orders-eu");
    }
    for line in headers {
        let (name, value) = line.split_once(':').unwrap();
        request = request.header(name, value.trim());
    }
    send_to(ApiOptions::default(), request.body(body.into()).unwrap()).await
}

#[tokio::test]
async fn metrics_answer_404_without_a_recorder() {
    let answer = send("GET", "/metrics", &[], "").await;
    assert_eq!((answer.status, answer.code().as_str()), (404, "not_found"));
}

#[tokio::test]
async fn the_index_describes_the_server_at_the_address_of_the_client() {
    for path in [
        "/",
        "/v1",
        "/v1/",
        "/v1/stream",
        "/v1/stream/",
        "/ds",
        "/ds/",
    ] {
        let answer = send("GET", path, &["host: leat.example:8080"], "").await;
        assert_eq!(answer.status, 200, "{path}");
        for part in [
            concat!("Leat ", env!("CARGO_PKG_VERSION")),
            "curl http://leat.example:8080/v1/basins\n",
            "http://leat.example:8080/v1/stream/{path} and http://leat.example:8080/ds/{bucket}/{stream}\n",
            "http://leat.example:8080/health and http://leat.example:8080/ready\n",
            "docs/streams/s2-api.md",
        ] {
            assert!(answer.body.contains(part), "{part} in {}", answer.body);
        }
    }
    let answer = send("GET", "/v2/basins", &[], "").await;
    assert!(
        answer
            .body
            .contains("`GET /` shows what this server offers"),
        "{}",
        answer.body
    );
}

/// Every request type with the mistakes that must not be ignored. Each row is a method, a path, a body and a part of the
/// error message.
#[tokio::test]
async fn misspelled_and_misplaced_fields_are_rejected() {
    for (method, uri, body, part) in [
        (
            "POST",
            "/v1/basins",
            r#"{"basin":"orders-eu","Config":{}}"#,
            "`Config`: did you mean `config`?",
        ),
        (
            "PUT",
            BASIN,
            r#"{"config":{"createStreamOnRead":true}}"#,
            "`create_stream_on_read`?",
        ),
        (
            "PUT",
            BASIN,
            r#"{"create_stream_on_read":true}"#,
            "it belongs in `config`",
        ),
        (
            "PATCH",
            BASIN,
            r#"{"create_stream_onread":true}"#,
            "`create_stream_on_read`?",
        ),
        (
            "PATCH",
            BASIN,
            r#"{"config":{}}"#,
            "unknown field `config`, expected one of",
        ),
        (
            "POST",
            "/v1/streams",
            r#"{"stream":"a","config":{"storageClass":"express"}}"#,
            "`storage_class`?",
        ),
        (
            "PUT",
            STREAM,
            r#"{"retention-policy":{"age":1}}"#,
            "`retention_policy`?",
        ),
        (
            "PUT",
            STREAM,
            r#"{"delete_on_empty":{"minAgeSecs":1}}"#,
            "`min_age_secs`?",
        ),
        (
            "PUT",
            STREAM,
            r#"{"config":{}}"#,
            "unknown field `config`, expected one of `storage_class`",
        ),
        (
            "PATCH",
            STREAM,
            r#"{"timestamping":{"Mode":"arrival"}}"#,
            "`timestamping`: unknown field `Mode`",
        ),
        (
            "PATCH",
            STREAM,
            r#"{"config":{}}"#,
            "unknown field `config`, expected one of",
        ),
        (
            "PATCH",
            STREAM,
            r#"{"retention":{"age":1}}"#,
            "did you mean `retention_policy`?",
        ),
        (
            "POST",
            "/v1/access-tokens",
            r#"{"id":"a","expires_in":60,"scope":{}}"#,
            "unknown field `expires_in`, expected one of `id`, `expires_at`",
        ),
        (
            "POST",
            RECORDS,
            r#"{"records":[{}],"match_seqnum":1}"#,
            "`match_seqnum`: did you mean `match_seq_num`?",
        ),
        (
            "POST",
            RECORDS,
            r#"{"records":[{}],"fencingToken":""}"#,
            "did you mean `fencing_token`?",
        ),
        (
            "POST",
            RECORDS,
            r#"{"records":[{"body":"x"},{"bdy":"x"}]}"#,
            "`records[1]`: unknown field `bdy`",
        ),
    ] {
        let answer = send(method, uri, &["content-type: application/json"], body).await;
        assert_eq!(
            (answer.status, answer.code().as_str()),
            (400, "bad_json"),
            "{method} {uri} {body}"
        );
        assert!(answer.body.contains(part), "{part} in {}", answer.body);
    }
    for (uri, right) in [
        ("/v1/basins?startafter=a", "start_after"),
        ("/v1/streams?Prefix=a", "prefix"),
        ("/v1/streams/a/records?seqnum=0", "seq_num"),
        ("/v1/streams/a/records?tailOffset=1", "tail_offset"),
    ] {
        let answer = send("GET", uri, &[], "").await;
        assert_eq!(
            (answer.status, answer.code().as_str()),
            (400, "bad_query"),
            "{uri}"
        );
        assert!(
            answer.body.contains(&format!("did you mean `{right}`?")),
            "{}",
            answer.body
        );
    }
    for uri in [
        "/v1/stream/a?Offset=-1",
        "/ds/abcd/a?offset=-1&LIVE=sse",
        "/ds/abcd/streams?Limit=1",
    ] {
        let answer = send("GET", uri, &[], "").await;
        assert_eq!(
            (answer.status, answer.code().as_str()),
            (400, "bad_request"),
            "{uri}"
        );
    }
}

/// Newer clients send fields and parameters that this release does not know.
#[tokio::test]
async fn unknown_fields_and_parameters_are_ignored() {
    let app = router(service(), ApiOptions::default());
    for (method, uri, body, status) in [
        (
            "POST",
            "/v1/basins",
            r#"{"basin":"orders-eu","new":1,"config":{"new":{}}}"#,
            201,
        ),
        ("PUT", BASIN, r#"{"config":{"new":{}},"new":1}"#, 200),
        ("PATCH", BASIN, r#"{"new":1}"#, 200),
        (
            "POST",
            "/v1/streams?new=1",
            r#"{"stream":"a","new":1}"#,
            201,
        ),
        ("PUT", STREAM, r#"{"new":{"config":{}}}"#, 200),
        ("PATCH", STREAM, r#"{"new":1,"config":1}"#, 200),
        (
            "POST",
            RECORDS,
            r#"{"records":[{"body":"x","new":1},{}],"new":1}"#,
            200,
        ),
        ("GET", "/v1/streams/a/records?seq_num=0&new=1", "", 200),
    ] {
        let request = ::http::Request::builder()
            .method(method)
            .uri(uri)
            .header("s2-basin", "orders-eu");
        let request = request
            .header("content-type", "application/json")
            .body(Body::from(body))
            .unwrap();
        let response = app.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), status, "{method} {uri} {body}");
    }
}

#[tokio::test]
async fn a_read_without_a_start_answers_416_with_a_hint() {
    let app = app_with_memory(100).await;
    assert_eq!(acks(append_session(&app, 1).await).await, 1);
    for (query, has_hint) in [
        ("", true),
        ("?count=1", true),
        ("?tail_offset=0", false),
        ("?seq_num=1", false),
    ] {
        let request = Request::get(format!("{RECORDS}{query}")).header("s2-basin", "orders-eu");
        let response = app
            .clone()
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        assert_eq!(response.status(), 416, "{query}");
        let hint = response
            .headers()
            .get("leat-hint")
            .map(|hint| hint.to_str().unwrap().to_owned());
        assert_eq!(
            hint.is_some_and(|hint| hint.contains("seq_num=0")),
            has_hint,
            "{query}"
        );
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(
            body.starts_with(br#"{"tail":{"seq_num":1,"timestamp":"#),
            "{body:?}"
        );
    }
}

#[tokio::test]
async fn a_server_that_shuts_down_rejects_requests_and_fails_its_health_check() {
    let (sender, draining) = watch::channel(false);
    let options = ApiOptions {
        draining,
        ..Default::default()
    };
    sender.send(true).unwrap();
    let get = |uri: &str| Request::get(uri).body(Body::empty()).unwrap();
    for uri in ["/v1/basins", RECORDS, "/v1/nowhere"] {
        let answer = send_to(options.clone(), get(uri)).await;
        assert_eq!(
            (answer.status, answer.code().as_str()),
            (503, "server_draining")
        );
    }
    assert_eq!(send_to(options.clone(), get("/health")).await.status, 503);
    assert_eq!(send_to(options.clone(), get("/ready")).await.status, 503);
    assert_eq!(send_to(options, get("/ping")).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn the_error_at_the_deadline_of_a_gateway_has_the_common_headers() {
    let api = Api::new(service(), ApiOptions::default());
    let router = with_middleware(Router::new().fallback(std::future::pending::<()>), api);
    let deadline = Deadline::after(Duration::from_secs(60));
    let limits = GatewayLimits {
        wait_deadline: deadline,
        response_deadline: deadline,
        buffered_bytes_max: None,
        keeps_running: false,
    };
    let request = Request::get("/ds/abcd").extension(limits);
    let response = router
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), 500);
    for name in [
        "x-request-id",
        "cache-control",
        "cross-origin-resource-policy",
        "access-control-allow-origin",
    ] {
        assert!(response.headers().contains_key(name), "{name}");
    }
}

#[tokio::test]
async fn a_panic_is_answered_with_an_error_and_the_common_headers() {
    async fn defect() {
        panic!("a secret")
    }
    let api = Api::new(service(), ApiOptions::default());
    let router = with_middleware(Router::new().route("/ds/{bucket}", get(defect)), api);
    let response = router
        .oneshot(Request::get("/ds/abcd").body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), 500);
    for name in [
        "x-request-id",
        "x-content-type-options",
        "access-control-allow-origin",
    ] {
        assert!(response.headers().contains_key(name), "{name}");
    }
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    assert!(
        body.starts_with(r#"{"code":"other""#) && !body.contains("secret"),
        "{body}"
    );
}

/// Starts an append session that sends inputs of about 400 bytes of memory each. Returns the body of the response.
async fn append_session(app: &Router, inputs: usize) -> Body {
    let mut frame = vec![0, 0, 55, 0, 0x0a, 52, 0x1a, 50];
    frame.extend([b'x'; 50]);
    send_frames(app, vec![frame; inputs]).await
}

async fn send_frames(app: &Router, frames: Vec<Vec<u8>>) -> Body {
    let frames = stream::iter(frames.into_iter().map(Ok::<_, std::io::Error>));
    let request = Request::post(RECORDS)
        .version(::http::Version::HTTP_2)
        .header("s2-basin", "orders-eu");
    let request = request
        .header("content-type", "s2s/proto")
        .body(Body::from_stream(frames))
        .unwrap();
    let response = app.clone().oneshot(request).await.unwrap();
    assert_eq!(response.status(), 200);
    response.into_body()
}

async fn app_with_memory(bytes: usize) -> Router {
    let engine = engine::Options {
        memory: Budget::new(bytes),
        ..Default::default()
    };
    let service = service_with(engine);
    let config = crate::types::config::BasinConfig {
        create_stream_on_append: true,
        ..Default::default()
    };
    service
        .basins()
        .ensure_basin(&"orders-eu".try_into().unwrap(), config)
        .await
        .unwrap();
    router(service, ApiOptions::default())
}

/// Counts the acknowledgements until the end of the session.
async fn acks(body: Body) -> usize {
    let body = tokio::time::timeout(Duration::from_secs(10), body.collect())
        .await
        .unwrap();
    let body = body.unwrap().to_bytes();
    let mut rest = &body[..];
    let mut acks = 0;
    while let [0, 0, length, 0, after @ ..] = rest {
        rest = &after[usize::from(*length) - 1..];
        acks += 1;
    }
    assert!(rest.is_empty(), "{rest:?}");
    acks
}

#[tokio::test]
async fn a_client_that_reads_no_acknowledgements_does_not_block_others() {
    use futures::FutureExt;
    let app = app_with_memory(1_600).await;
    let mut unread = append_session(&app, 4).await;
    assert!(
        unread.frame().now_or_never().is_none(),
        "the inputs are accepted, but not acknowledged yet"
    );
    assert_eq!(acks(append_session(&app, 20).await).await, 20);
    assert_eq!(acks(unread).await, 4);
}

#[tokio::test]
async fn an_input_larger_than_the_budget_waits_for_all_of_it() {
    let app = app_with_memory(100).await;
    let (one, two) = tokio::join!(append_session(&app, 5), append_session(&app, 5));
    assert_eq!(tokio::join!(acks(one), acks(two)), (5, 5));
}

#[tokio::test]
async fn a_malformed_input_that_has_waited_for_memory_ends_its_session() {
    let app = app_with_memory(100).await;
    let valid = vec![0, 0, 3, 0, 0x0a, 0];
    // Its fencing token is not UTF-8.
    let malformed = vec![0, 0, 6, 0, 0x0a, 0, 0x1a, 1, 0xff];
    let body = send_frames(&app, vec![valid.clone(), malformed, valid]).await;
    let mut frames = body.collect().await.unwrap().to_bytes();
    let last = frames.split_off(3 + usize::from(frames[2]));
    assert_eq!(acks(frames.into()).await, 1);
    assert_eq!(last[3], 0x80, "the next frame is terminal");
    assert!(String::from_utf8_lossy(&last).contains("bad_proto"));
}

#[tokio::test]
async fn without_the_token_only_public_paths_and_preflight_requests_succeed() {
    let options = || ApiOptions {
        auth: Auth::Token(RootToken::new("0123456789abcdef").unwrap()),
        ..ApiOptions::default()
    };
    let ask = async |method: &str, path: &str, token: Option<&str>| {
        let mut request = ::http::Request::builder().method(method).uri(path);
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, token);
        }
        send_to(options(), request.body(Body::empty()).unwrap()).await
    };
    for path in ["/health", "/ping", "/", "/v1", "/v1/stream", "/ds/"] {
        assert_eq!(ask("GET", path, None).await.status, 200, "{path}");
    }
    let preflight = ::http::Request::builder()
        .method("OPTIONS")
        .uri("/v1/basins")
        .header(header::ORIGIN, "https://example.com")
        .header(header::ACCESS_CONTROL_REQUEST_METHOD, "GET")
        .body(Body::empty())
        .unwrap();
    assert_eq!(send_to(options(), preflight).await.status, 200);
    for (method, path) in [
        ("GET", "/v1/basins"),
        ("POST", RECORDS),
        ("GET", "/metrics"),
        ("GET", "/nothing"),
        ("GET", "/health/"),
    ] {
        for token in [
            None,
            Some("Bearer fedcba9876543210"),
            Some("Basic 0123456789abcdef"),
        ] {
            let answer = ask(method, path, token).await;
            assert_eq!(
                (answer.status, answer.code().as_str()),
                (401, "authn"),
                "{method} {path}"
            );
            assert_eq!(answer.headers[header::WWW_AUTHENTICATE], "Bearer");
        }
        assert_ne!(
            ask(method, path, Some("Bearer 0123456789abcdef"))
                .await
                .status,
            401,
            "{method} {path}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_request_ends_although_its_body_never_does() {
    let options = ApiOptions {
        auth: Auth::Token(RootToken::new("0123456789abcdef").unwrap()),
        ..ApiOptions::default()
    };
    let drip = stream::repeat(()).then(|()| async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok::<_, std::io::Error>("x")
    });
    let started = monotonic();
    let answer = send_to(
        options,
        Request::post(RECORDS)
            .body(Body::from_stream(drip))
            .unwrap(),
    )
    .await;
    assert_eq!(answer.status, 401);
    assert_eq!(monotonic().duration_since(started).as_secs(), 5);
}

#[tokio::test]
async fn a_response_is_compressed_if_the_client_accepts_it() {
    const LONG: usize = 100_000;
    async fn messages(axum::extract::Path(bytes): axum::extract::Path<usize>) -> Response {
        let tag = [
            (header::CONTENT_TYPE, "text/plain"),
            (header::ETAG, "\"tag\""),
        ];
        (tag, "a".repeat(bytes)).into_response()
    }
    async fn events() -> Response {
        let pieces = stream::iter([Ok::<_, std::io::Error>("data: x\n\n".repeat(LONG))]);
        (
            [(header::CONTENT_TYPE, "text/event-stream")],
            Body::from_stream(pieces),
        )
            .into_response()
    }
    let ask = async |path: &str, accept: Option<&str>| {
        let api = Api::new(service(), ApiOptions::default());
        let routes = Router::new()
            .route("/messages/{bytes}", get(messages))
            .route("/events", get(events));
        let mut request = ::http::Request::builder().uri(path);
        if let Some(accept) = accept {
            request = request.header("accept-encoding", accept);
        }
        let response = with_middleware(routes, api)
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap();
        let (parts, body) = response.into_parts();
        (parts.headers, body.collect().await.unwrap().to_bytes())
    };
    for (accept, coding) in [
        ("gzip, deflate", http::compression::Coding::Gzip),
        ("gzip, zstd;q=0.1", http::compression::Coding::Zstd),
    ] {
        for bytes in [2_000, LONG] {
            let (headers, body) = ask(&format!("/messages/{bytes}"), Some(accept)).await;
            assert_eq!(headers[header::CONTENT_ENCODING], coding.as_str());
            assert_eq!(headers[header::ETAG], "W/\"tag\"");
            assert_eq!(headers[header::CONTENT_LENGTH], body.len().to_string());
            assert!(body.len() < 1_000, "{}", body.len());
            assert!(
                headers
                    .get_all(header::VARY)
                    .iter()
                    .any(|vary| vary == "accept-encoding")
            );
            assert_eq!(
                http::compression::decompress(coding, &body, LONG).unwrap(),
                "a".repeat(bytes)
            );
        }
    }
    for accept in [None, Some("identity"), Some("br"), Some("gzip;q=0")] {
        let (headers, body) = ask(&format!("/messages/{LONG}"), accept).await;
        assert_eq!(
            (body.len(), headers.get(header::CONTENT_ENCODING)),
            (LONG, None),
            "{accept:?}"
        );
        assert_eq!(headers[header::ETAG], "\"tag\"");
        assert!(
            headers
                .get_all(header::VARY)
                .iter()
                .any(|vary| vary == "accept-encoding"),
            "{accept:?}"
        );
    }
    for path in ["/messages/1000", "/events"] {
        let (headers, _) = ask(path, Some("gzip")).await;
        assert!(!headers.contains_key(header::CONTENT_ENCODING), "{path}");
    }
}

/// A client that sends requests and does not read the responses must not take all memory.
#[tokio::test(start_paused = true)]
async fn responses_that_nobody_reads_leave_memory_for_others() {
    let app = app_with_memory(16 * 1024 * 1024).await;
    let send = async |method: &str, uri: &str, body: String, memory: &Share| {
        let request = ::http::Request::builder()
            .method(method)
            .uri(uri)
            .header("s2-basin", "orders-eu");
        let request = request
            .header("content-type", "application/json")
            .extension(memory.clone());
        app.clone()
            .oneshot(request.body(Body::from(body)).unwrap())
            .await
            .unwrap()
    };
    let budget = Budget::new(16 * 1024 * 1024);
    let hostile = budget.share();
    let other = budget.share();
    let body = format!(r#"{{"records":[{{"body":"{}"}}]}}"#, "x".repeat(1_000_000));
    assert_eq!(send("POST", RECORDS, body, &other).await.status(), 200);
    let read = "/v1/streams/a/records?seq_num=0";
    let mut unread = Vec::new();
    for _ in 0..20 {
        unread.push(send("GET", read, String::new(), &hostile).await);
    }
    let refused = unread
        .iter()
        .filter(|response| response.status() == 429)
        .count();
    assert!((8..20).contains(&refused), "{refused} of 20 refused");
    let answer = send("GET", read, String::new(), &other).await;
    assert_eq!(answer.status(), 200);
    assert!(answer.into_body().collect().await.unwrap().to_bytes().len() > 1_000_000);
    drop(unread);
    assert_eq!(
        send("GET", read, String::new(), &hostile).await.status(),
        200
    );
}

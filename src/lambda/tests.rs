//! Tests of a function in simulated time: deadlines, freezes and responses that fail.

mod long_reads;

use futures::Stream;
use serde_json::{Value, json};

use super::*;
use crate::lambda::sample_events::{API, URL, balancer, rest, v2};
use crate::types::time::monotonic;

const ROOT: &str = "0123456789abcdef";
const GATEWAYS: [Gateway; 4] = [
    Gateway::FunctionUrl,
    Gateway::HttpApi,
    Gateway::RestApi,
    Gateway::Balancer {
        multi_value_headers: false,
    },
];
/// Time limit of an invocation, and the time for which a request may wait in it.
const LIMIT_MS: u64 = 20_000;
const WAIT: Duration = Duration::from_secs(19);

#[tokio::test(start_paused = true)]
async fn time_is_reserved_and_a_deadline_in_the_past_is_ignored() {
    let secs = |deadline: Deadline| deadline.remaining().as_secs_f64();
    let close = |deadline, expected: f64| {
        let left = secs(deadline);
        assert!(
            (expected - 0.5..=expected).contains(&left),
            "{left} is not {expected}"
        );
    };
    let now_ms = 1_796_000_000_000;
    let deadlines = Deadlines::until(now_ms + 60_000, now_ms, TIME_MAX);
    close(deadlines.wait, 59.0);
    close(deadlines.response, 59.5);
    close(deadlines.background, 59.75);
    close(Deadlines::until(now_ms + 5_000, now_ms, TIME_MAX).wait, 4.5);
    close(
        Deadlines::until(now_ms + 60_000, now_ms, WHOLE_TIME_MAX).wait,
        25.0,
    );
    for past in [0, 600_000, now_ms] {
        close(Deadlines::until(past, now_ms, TIME_MAX).wait, 899.0);
    }
}

fn function() -> Function {
    function_on(crate::store::memory())
}

fn function_on(store: Arc<dyn crate::store::Store>) -> Function {
    function_with(store, Clock::manual(1_796_000_000_000))
}

fn function_with(store: Arc<dyn crate::store::Store>, clock: Clock) -> Function {
    let service = Service::new(store, clock.clone(), crate::service::Options::default());
    let options = api::ApiOptions {
        clock: clock.clone(),
        auth: api::Auth::Token(api::RootToken::new(ROOT).unwrap()),
        token_age_max: Duration::from_secs(60),
        ..api::ApiOptions::default()
    };
    let app = api::router(service.clone(), options);
    let metrics = EmbeddedMetrics::new("api".to_owned());
    let options = Options {
        responses: Responses::Stream,
        concurrency_max: 1,
        metrics,
        traces: None,
    };
    Function {
        app,
        service,
        clock,
        options,
        broken: Arc::new(Notify::new()),
    }
}

async fn live(
    pieces: impl Stream<Item = Result<&'static str, std::io::Error>> + Send + 'static,
) -> (String, bool) {
    let function = function();
    let broken = function.broken.clone();
    let deadlines = Deadlines::until(0, 1, TIME_MAX);
    let mut chunks = function.live(Body::from_stream(pieces), deadlines);
    let mut got = String::new();
    loop {
        tokio::select! {
            () = broken.notified() => return (got, false),
            chunk = chunks.next() => match chunk {
                Some(chunk) => got.push_str(std::str::from_utf8(&chunk).unwrap()),
                None => return (got, true),
            }
        }
    }
}

#[tokio::test]
async fn a_body_that_fails_never_ends_like_a_complete_one() {
    assert_eq!(
        live(stream::iter([Ok("a"), Ok("b")])).await,
        ("ab".to_owned(), true)
    );
    let failed = stream::iter([Ok("a"), Err(std::io::Error::other("lost")), Ok("b")]);
    assert_eq!(live(failed).await, ("a".to_owned(), false));
    let panicked = stream::iter([0, 1]).map(|n| if n == 0 { Ok("a") } else { panic!("a defect") });
    assert_eq!(live(panicked).await, ("a".to_owned(), false));
}

#[tokio::test]
async fn a_response_that_is_too_long_becomes_an_error_of_the_api() {
    let response: Response = http::Response::builder()
        .header("content-type", "application/protobuf")
        .header("x-request-id", "r-1")
        .body(Body::empty())
        .unwrap();
    let (parts, _) = response.into_parts();
    let long = vec![0; 6 << 20];
    let answer = fitting(Gateway::HttpApi, &parts, &long, api::response_too_large).await;
    let answer = serde_json::to_value(answer).unwrap();
    assert_eq!(answer["statusCode"], 422);
    assert_eq!(answer["headers"]["x-request-id"], "r-1");
    assert_eq!(answer["headers"]["content-type"], "application/json");
    let body: serde_json::Value = serde_json::from_str(answer["body"].as_str().unwrap()).unwrap();
    assert_eq!(body["code"], "invalid");
    assert!(
        body["message"].as_str().unwrap().contains("6291456"),
        "{body}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_response_is_too_long_has_an_unknown_outcome() {
    let function = Function {
        app: Router::new().fallback(|| async { vec![0_u8; 1 << 20] }),
        ..function()
    };
    for (method, path, status) in [
        ("PATCH", "/v1/buckets/chats/subscriptions/all", 500),
        ("GET", "/v1/buckets/chats/subscriptions/all", 422),
        ("POST", "/v1/streams/s/events/query", 422),
    ] {
        let mut event = balancer(path);
        event["httpMethod"] = method.into();
        let (response, _) = invoke(&function, &event).await;
        assert_eq!(response["statusCode"], status, "{method} {path}");
    }
}

/// The event of a GET request with the root token.
fn get(gateway: Gateway, target: &str) -> Value {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut event = match gateway {
        Gateway::FunctionUrl => v2(URL, path, query),
        Gateway::HttpApi => v2(API, path, query),
        Gateway::RestApi => rest(path, path, "prod"),
        Gateway::Balancer { .. } => balancer(path),
    };
    event.as_object_mut().unwrap().remove("multiValueHeaders");
    event["queryStringParameters"] = query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .collect();
    event["headers"]["authorization"] = format!("Bearer {ROOT}").into();
    event
}

fn follow(gateway: Gateway, query: &str) -> Value {
    let mut event = get(gateway, &format!("/v1/streams/s/records?{query}"));
    event["headers"]["accept"] = "text/event-stream".into();
    event
}

/// The response in the form of a buffered one, and the time until its end.
async fn invoke_until(function: &Function, event: &Value, deadline_ms: u64) -> (Value, Duration) {
    let began = monotonic();
    let handle = function
        .clone()
        .handle(event.to_string().into(), deadline_ms);
    let handled = Box::pin(handle).await;
    let response = match handled.outcome.unwrap() {
        Output::Buffered(answer) => json!(answer),
        Output::Streamed(prelude, chunks) => {
            let mut response = json!(prelude);
            response["body"] = String::from_utf8(chunks.collect::<Vec<_>>().await.concat())
                .unwrap()
                .into();
            response
        }
    };
    let took = monotonic() - began;
    handled.afterwards.await;
    (response, took)
}

async fn invoke(function: &Function, event: &Value) -> (Value, Duration) {
    invoke_until(function, event, function.clock.local_ms() + LIMIT_MS).await
}

fn body(response: &Value) -> &str {
    assert!(response["statusCode"].as_u64().unwrap() < 300, "{response}");
    response["body"].as_str().unwrap()
}

async fn write(function: &Function, method: &str, path: &str, content: Value) -> String {
    let mut event = get(Gateway::FunctionUrl, path);
    event["requestContext"]["http"]["method"] = method.into();
    event["headers"]["content-type"] = "application/json".into();
    event["body"] = content.to_string().into();
    body(&invoke(function, &event).await.0).to_owned()
}

/// Writes one record to the S2 stream `s`, and one message to the Durable Stream `d`.
async fn with_streams(function: Function) -> Function {
    write(
        &function,
        "POST",
        "/v1/basins",
        json!({ "basin": "demo-basin" }),
    )
    .await;
    write(&function, "POST", "/v1/streams", json!({ "stream": "s" })).await;
    write(
        &function,
        "POST",
        "/v1/streams/s/records",
        json!({ "records": [{ "body": "zero" }] }),
    )
    .await;
    write(&function, "PUT", "/v1/stream/d", json!(1)).await;
    function
}

#[tokio::test(start_paused = true)]
async fn a_live_read_ends_before_the_deadline_and_can_be_resumed() {
    let function = with_streams(function()).await;
    for gateway in GATEWAYS {
        let (response, took) = invoke(&function, &follow(gateway, "tail_offset=0")).await;
        assert_eq!(took, WAIT, "{gateway:?}");
        let events = body(&response);
        assert!(
            events.contains("event: error\ndata: {\"code\":\"server_draining\""),
            "{events}"
        );
        assert!(!events.contains("DONE"), "{events}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_buffered_live_read_with_records_does_not_wait_for_the_deadline() {
    let mut function = with_streams(function()).await;
    function.options.responses = Responses::Buffer;
    for gateway in GATEWAYS {
        let (response, took) = invoke(&function, &follow(gateway, "seq_num=0")).await;
        assert!(
            body(&response).contains("zero") && took < Duration::from_secs(1),
            "{gateway:?}: {took:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_streamed_live_read_at_the_tail_begins_at_once() {
    let function = with_streams(function()).await;
    let mut session = get(Gateway::FunctionUrl, "/v1/streams/s/records?tail_offset=0");
    session["headers"]["content-type"] = "s2s/proto".into();
    let durable = get(Gateway::FunctionUrl, "/v1/stream/d?offset=now&live=sse");
    for event in [
        session,
        durable,
        follow(Gateway::FunctionUrl, "tail_offset=0"),
    ] {
        let began = monotonic();
        let handled = Box::pin(function.clone().handle(event.to_string().into(), 0)).await;
        assert!(
            matches!(handled.outcome, Ok(Output::Streamed(prelude, _)) if prelude.status_code == 200),
            "{event}"
        );
        assert_eq!(monotonic(), began, "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_read_is_answered_after_its_time_or_before_the_deadline() {
    let function = with_streams(function()).await;
    for gateway in GATEWAYS {
        for (wait, expected) in [(60, WAIT), (10, Duration::from_secs(10))] {
            let event = get(
                gateway,
                &format!("/v1/streams/s/records?seq_num=1&wait={wait}"),
            );
            let (response, took) = invoke(&function, &event).await;
            assert!(body(&response).contains(r#""records":[]"#), "{response}");
            assert_eq!(took, expected, "{gateway:?}");
        }
    }
}

/// `cargo lambda watch` sends such deadlines.
#[tokio::test(start_paused = true)]
async fn a_deadline_in_the_past_does_not_shorten_a_wait() {
    let function = with_streams(function()).await;
    for deadline_ms in [600_000, 0] {
        let event = get(
            Gateway::FunctionUrl,
            "/v1/streams/s/records?seq_num=1&wait=30",
        );
        let (response, took) = invoke_until(&function, &event, deadline_ms).await;
        assert_eq!(
            (&response["statusCode"], took),
            (&json!(200), Duration::from_secs(30))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_is_answered_before_the_deadline() {
    let function = with_streams(function()).await;
    let (read, _) = invoke(&function, &get(Gateway::FunctionUrl, "/v1/stream/d")).await;
    let tail = read["headers"]["stream-next-offset"].as_str().unwrap();
    for gateway in GATEWAYS {
        let event = get(
            gateway,
            &format!("/v1/stream/d?offset={tail}&live=long-poll"),
        );
        let (response, took) = invoke(&function, &event).await;
        assert_eq!(
            (&response["statusCode"], took),
            (&json!(204), WAIT),
            "{gateway:?}"
        );
        let header = |name: &str| response["headers"][name].as_str().unwrap();
        assert_eq!(
            (header("stream-next-offset"), header("stream-up-to-date")),
            (tail, "true")
        );
        assert!(header("stream-cursor").parse::<u64>().is_ok(), "{response}");
    }
}

/// Clients take a connection of less than a second for a failure.
#[tokio::test(start_paused = true)]
async fn events_of_a_durable_stream_last_over_a_second_and_end_before_the_deadline() {
    let function = with_streams(function()).await;
    for gateway in GATEWAYS {
        let (response, took) =
            invoke(&function, &get(gateway, "/v1/stream/d?offset=-1&live=sse")).await;
        assert!(
            Duration::from_secs(1) < took && took <= WAIT,
            "{gateway:?}: {took:?}"
        );
        assert!(
            body(&response).ends_with("\"upToDate\":true}\n\n"),
            "{response}"
        );
    }
}

/// Issues the token `t`, and returns a request with it.
async fn request_with_token(issuer: &Function) -> Value {
    let token =
        json!({ "id": "t", "scope": { "basins": { "prefix": "" }, "ops": ["list-basins"] } });
    let issued: Value =
        serde_json::from_str(&write(issuer, "POST", "/v1/access-tokens", token).await).unwrap();
    let mut event = get(Gateway::FunctionUrl, "/v1/basins");
    event["headers"]["authorization"] =
        format!("Bearer {}", issued["access_token"].as_str().unwrap()).into();
    event
}

#[tokio::test(start_paused = true)]
async fn a_token_is_renewed_after_a_response_from_half_of_its_age_on() {
    let store = crate::store::memory();
    let function = function_on(store.clone());
    let other = function_on(store);
    let event = request_with_token(&other).await;
    assert_eq!(invoke(&function, &event).await.0["statusCode"], 200);
    write(&other, "DELETE", "/v1/access-tokens/t", json!({})).await;
    for (step_ms, status) in [(29_000, 200), (1_000, 200), (0, 401)] {
        function.clock.step_ms(step_ms);
        assert_eq!(invoke(&function, &event).await.0["statusCode"], status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_that_was_revoked_during_a_freeze_is_refused() {
    let store = crate::store::memory();
    let frozen = function_on(store.clone());
    let other = function_on(store);
    let event = request_with_token(&other).await;
    assert_eq!(invoke(&frozen, &event).await.0["statusCode"], 200);
    write(&other, "DELETE", "/v1/access-tokens/t", json!({})).await;
    frozen.clock.step_ms(60_000);
    assert_eq!(invoke(&frozen, &event).await.0["statusCode"], 401);
}

#[tokio::test(start_paused = true)]
async fn readiness_is_checked_again_after_a_freeze() {
    let store = crate::store::memory();
    let function = function_on(store.clone());
    let ready = get(Gateway::FunctionUrl, "/ready");
    store
        .put(crate::storage::key::STORE, Bytes::new())
        .await
        .unwrap();
    assert_eq!(invoke(&function, &ready).await.0["statusCode"], 200);
    store.delete(crate::storage::key::STORE).await.unwrap();
    function.clock.step_ms(60_000);
    let (response, took) = invoke(&function, &ready).await;
    assert_eq!(
        (&response["statusCode"], took),
        (&json!(503), Duration::ZERO)
    );
}

/// The appends to `demo-basin` that a function has written into its usage figures.
async fn written_appends(function: &Function, store: &Arc<dyn crate::store::Store>) -> f64 {
    let now_secs = function.clock.now_ms() / 1_000;
    let query = format!(
        "set=append-ops&interval=hour&start={}&end={}",
        now_secs - 3_600,
        now_secs + 60
    );
    let metric = get(
        Gateway::FunctionUrl,
        &format!("/v1/metrics/demo-basin?{query}"),
    );
    let other = function_with(store.clone(), function.clock.clone());
    let (response, _) = invoke(&other, &metric).await;
    let metric: Value = serde_json::from_str(body(&response)).unwrap();
    let points = metric["values"][0]["accumulation"]["values"]
        .as_array()
        .into_iter()
        .flatten();
    points.map(|point| point[1].as_f64().unwrap()).sum()
}

async fn wait_until_usage_is_due(function: &Function) {
    function.clock.advance_ms(120_000);
    tokio::time::sleep(Duration::from_secs(120)).await;
}

#[tokio::test(start_paused = true)]
async fn a_function_that_only_reads_writes_its_usage_after_the_second_read() {
    let store = crate::store::memory();
    let function = with_streams(function_on(store.clone())).await;
    let written = async || written_appends(&function, &store).await;
    assert_eq!(written().await, 0.0, "it is not due yet");
    wait_until_usage_is_due(&function).await;
    assert_eq!(written().await, 0.0, "nothing runs between requests");
    let read = get(Gateway::FunctionUrl, "/v1/streams/s/records?seq_num=0");
    for expected in [0.0, 1.0] {
        invoke(&function, &read).await;
        assert_eq!(written().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn usage_is_not_written_between_the_read_and_the_append_of_a_command() {
    let mut query = get(Gateway::FunctionUrl, "/v1/streams/s/events/query");
    query["requestContext"]["http"]["method"] = "POST".into();
    query["headers"]["content-type"] = "application/json".into();
    query["body"] = json!({ "query": [{ "types": ["paid"] }] })
        .to_string()
        .into();
    for read in [
        query,
        get(Gateway::FunctionUrl, "/v1/streams/s/records?seq_num=0"),
        follow(Gateway::FunctionUrl, "seq_num=0&count=1"),
    ] {
        let store = crate::store::memory();
        let function = with_streams(function_on(store.clone())).await;
        for appends in [1.0, 2.0, 3.0] {
            wait_until_usage_is_due(&function).await;
            let before = written_appends(&function, &store).await;
            body(&invoke(&function, &read).await.0);
            assert_eq!(written_appends(&function, &store).await, before, "{read}");
            let batch = json!({ "records": [{ "body": "paid" }] });
            write(&function, "POST", "/v1/streams/s/records", batch).await;
            assert_eq!(written_appends(&function, &store).await, appends + 1.0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_does_not_postpone_the_usage() {
    let store = crate::store::memory();
    let function = with_streams(function_on(store.clone())).await;
    wait_until_usage_is_due(&function).await;
    invoke(&function, &follow(Gateway::FunctionUrl, "tail_offset=0")).await;
    assert_eq!(written_appends(&function, &store).await, 1.0);
}

#[tokio::test(start_paused = true)]
async fn a_web_function_ends_its_responses_before_the_timeout() {
    let function = with_streams(function()).await;
    for (timeout_secs, expected_ms) in [(3, 2_430), (30, 27_000), (900, 897_000)] {
        let web = WebFunction {
            service: function.service.clone(),
            metrics: function.options.metrics.clone(),
            timeout: Duration::from_secs(timeout_secs),
        };
        let follow = Request::get("/v1/streams/s/records?seq_num=1")
            .header("s2-basin", "demo-basin")
            .header("authorization", format!("Bearer {ROOT}"))
            .header("accept", "text/event-stream")
            .body(Body::empty())
            .unwrap();
        let began = monotonic();
        let Ok(response) = web.wrap(function.app.clone()).oneshot(follow).await;
        let events = response.into_body().collect().await.unwrap().to_bytes();
        let events = String::from_utf8_lossy(&events);
        assert!(events.contains("server_draining"), "{events}");
        assert_eq!(monotonic() - began, Duration::from_millis(expected_ms));
    }
}

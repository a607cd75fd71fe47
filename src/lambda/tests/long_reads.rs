//! Tests that a live read with many bytes uses the function's time, but ends before its deadline, although Lambda throttles it.

use super::*;
use crate::tests::simulated_time;

const BURST_BYTES: usize = 6 << 20;
const BYTES_PER_SEC: f64 = (2 << 20) as f64;
const TIMEOUT: Duration = Duration::from_secs(3);
/// Together, the messages of a stream are larger than what Lambda streams within [`TIMEOUT`].
const MESSAGES: usize = 16;
const MESSAGE_BYTES: usize = 900_000;
/// Time that Lambda needs for the bytes which fit into the sockets: none, 4 MiB, or the whole response.
const BUFFERS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(2), TIME_MAX];
const DRAINING: &str = "server_draining";

fn message(number: usize) -> String {
    format!("<{number}>{}", "x".repeat(MESSAGE_BYTES))
}

/// The numbers of the messages in a body.
fn numbers_in(body: &str) -> impl Iterator<Item = usize> {
    let starts = body.split('<').skip(1);
    starts.filter_map(|start| start.split_once(">xxx")?.0.parse().ok())
}

/// A function with [`MESSAGES`] in the stream `s`, in the feed of its basin, and in the Durable Stream `d`.
async fn function_with_messages() -> Function {
    let function = function_with(crate::store::memory(), Clock::system());
    let function = with_streams(function).await;
    let feed = json!({"bodies": true, "history": false, "retention_policy": {"age": 604_800}});
    write(&function, "PUT", "/v1/basins/demo-basin/feed", feed).await;
    for number in 0..MESSAGES {
        let events = json!({ "events": [{ "type": "noted", "data": message(number) }] });
        write(&function, "POST", "/v1/streams/s/events", events).await;
        write(&function, "POST", "/v1/stream/d", json!(message(number))).await;
    }
    function
}

/// Takes a response as Lambda does, and checks that its last byte is through at the deadline.
async fn take_throttled(
    function: &Function,
    event: &Value,
    timeout: Duration,
    buffer: Duration,
) -> String {
    let began = monotonic();
    let deadline_ms = function.clock.local_ms() + timeout.as_secs() * 1_000;
    let handle = function
        .clone()
        .handle(event.to_string().into(), deadline_ms);
    let handled = Box::pin(handle).await;
    let Ok(Output::Streamed(prelude, mut chunks)) = handled.outcome else {
        panic!("the response to {event} is not streamed");
    };
    assert_eq!(prelude.status_code, 200, "{event}");
    let mut body = Vec::new();
    let mut through_at = began;
    while let Some(chunk) = chunks.next().await {
        let unthrottled_bytes = body.len().max(BURST_BYTES);
        body.extend_from_slice(&chunk);
        let throttled_bytes = body.len().saturating_sub(unthrottled_bytes);
        let transfer = Duration::from_secs_f64(throttled_bytes as f64 / BYTES_PER_SEC);
        through_at = through_at.max(monotonic()) + transfer;
        tokio::time::sleep((through_at - monotonic()).saturating_sub(buffer)).await;
    }
    handled.afterwards.await;
    let took = through_at - began;
    assert!(took < timeout, "{took:?} with {buffer:?} for {event}");
    String::from_utf8_lossy(&body).into_owned()
}

/// Follows a stream over as many responses as it takes. Each must end with an event that contains `last_event`.
async fn replay(function: &Function, target: &str, last_event: &str, buffer: Duration) {
    let mut event = get(Gateway::FunctionUrl, target);
    event["headers"]["accept"] = "text/event-stream".into();
    let mut numbers = Vec::new();
    while numbers.len() < MESSAGES {
        let body = take_throttled(function, &event, TIMEOUT, buffer).await;
        let (_, last) = body.trim_end().rsplit_once("\n\n").unwrap();
        assert!(last.contains(last_event), "{target}: {last:.200}");
        assert!(numbers_in(&body).next().is_some(), "{target}: {body:.200}");
        numbers.extend(numbers_in(&body));
        let id = body.rsplit('\n').find_map(|line| line.strip_prefix("id: "));
        event["headers"]["last-event-id"] = id.unwrap().into();
    }
    assert_eq!(numbers, Vec::from_iter(0..MESSAGES), "{target}");
}

fn check_replay(target: &str, last_event: &str) {
    simulated_time::run(Box::pin(async {
        let function = function_with_messages().await;
        for buffer in BUFFERS {
            replay(&function, target, last_event, buffer).await;
        }
    }));
}

#[test]
fn a_replay_of_records_ends_in_time_and_resumes_without_a_gap() {
    check_replay("/v1/streams/s/records?seq_num=0", DRAINING);
}

#[test]
fn a_replay_of_events_ends_in_time_and_resumes_without_a_gap() {
    check_replay("/v1/streams/s/events", DRAINING);
}

#[test]
fn a_replay_of_a_feed_ends_in_time_and_resumes_without_a_gap() {
    check_replay("/v1/streams/$all/records?seq_num=0", DRAINING);
    check_replay("/v1/streams/$all/events", DRAINING);
}

#[test]
fn a_replay_of_a_durable_stream_ends_in_time_and_resumes_without_a_gap() {
    check_replay("/v1/stream/d?offset=-1&live=sse", "event: control");
}

#[test]
fn a_replay_that_needs_most_of_the_timeout_comes_in_one_response() {
    // Lambda needs 3.9 s for the messages.
    let timeout = Duration::from_secs(5);
    simulated_time::run(Box::pin(async {
        let function = function_with_messages().await;
        for (target, last_event) in [
            ("/v1/streams/s/records?seq_num=0&wait=0", "[DONE]"),
            ("/v1/streams/s/events?wait=0", "[DONE]"),
            ("/v1/stream/d?offset=-1&live=sse", "\"upToDate\":true"),
        ] {
            let mut event = get(Gateway::FunctionUrl, target);
            event["headers"]["accept"] = "text/event-stream".into();
            for buffer in BUFFERS {
                let body = take_throttled(&function, &event, timeout, buffer).await;
                assert_eq!(numbers_in(&body).count(), MESSAGES, "{target} {buffer:?}");
                let (_, last) = body.trim_end().rsplit_once("\n\n").unwrap();
                assert!(last.contains(last_event), "{target}: {last:.200}");
            }
        }
    }));
}

#[test]
fn a_binary_session_ends_in_time_with_its_terminal_frame() {
    simulated_time::run(Box::pin(async {
        let function = function_with_messages().await;
        let mut session = get(Gateway::FunctionUrl, "/v1/streams/s/records?seq_num=0");
        session["headers"]["content-type"] = "s2s/proto".into();
        for buffer in BUFFERS {
            let body = take_throttled(&function, &session, TIMEOUT, buffer).await;
            let (_, last_frame) = body.rsplit_once("xxx").unwrap();
            assert!(last_frame.contains(DRAINING), "{last_frame}");
        }
    }));
}

#[test]
fn a_web_function_sends_a_long_replay_in_one_response() {
    simulated_time::run(Box::pin(async {
        let function = function_with_messages().await;
        let web = WebFunction {
            service: function.service.clone(),
            metrics: function.options.metrics.clone(),
            timeout: TIMEOUT,
        };
        let follow = Request::get("/v1/streams/s/records?seq_num=0")
            .header("s2-basin", "demo-basin")
            .header("authorization", format!("Bearer {ROOT}"))
            .header("accept", "text/event-stream")
            .body(Body::empty())
            .unwrap();
        let Ok(response) = web.wrap(function.app.clone()).oneshot(follow).await;
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let body = String::from_utf8_lossy(&body);
        assert_eq!(numbers_in(&body).count(), MESSAGES);
    }));
}

//! Reads over server-sent events.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::client::{Client, Event, Events, bodies, records, seq_nums, unique};
use crate::support::server::ServerOptions;

/// A stream of one-record batches `r0`, `r1`, …
async fn filled(count: usize) -> Client {
    let client = Client::with_stream("s").await;
    let all: Vec<_> = (0..count)
        .map(|n| json!({"body": format!("r{n}")}))
        .collect();
    if count > 0 {
        client.append("s", json!({"records": all})).await.is(200);
    }
    client
}

async fn resume(client: &Client, query: &str, id: &str) -> Events {
    client
        .get(&format!("{}?{query}", records("s")))
        .header("last-event-id", id)
        .events()
        .await
}

/// Sequence numbers of all batches among these events.
fn all_seq_nums(events: &[Event]) -> Vec<u64> {
    events
        .iter()
        .filter(|e| e.name == "batch")
        .flat_map(|e| seq_nums(&e.json()))
        .collect()
}

#[track_caller]
fn is_done(event: &Event) {
    assert_eq!(
        *event,
        Event {
            data: "[DONE]".into(),
            ..Event::default()
        }
    );
}

/// Asserts that the events end with this error and without `[DONE]`.
#[track_caller]
fn ends_with_error(events: &[Event], code: &str) {
    let last = events.last().expect("an event");
    assert_eq!(last.name, "error", "{events:?}");
    assert_eq!(last.json()["code"], code);
    assert!(events.iter().all(|e| e.data != "[DONE]"), "{events:?}");
}

#[tokio::test]
async fn the_response_headers_forbid_buffering() {
    let client = filled(1).await;
    let events = client.follow("s", "seq_num=0").await;
    assert_eq!(events.headers["content-type"], "text/event-stream");
    assert_eq!(events.headers["cache-control"], "no-cache, no-transform");
    assert_eq!(events.headers["x-accel-buffering"], "no");
    assert!(events.headers.contains_key("x-request-id"));
}

#[tokio::test]
async fn sse_returns_existing_records_a_ping_and_new_records() {
    let client = filled(3).await;
    let mut events = client.follow("s", "seq_num=1").await;
    let first = events.next().await.unwrap();
    assert_eq!((first.name.as_str(), first.position()), ("batch", "2,2,20"));
    assert_eq!(
        (seq_nums(&first.json()), bodies(&first.json())),
        (vec![1, 2], vec!["r1".into(), "r2".into()])
    );
    let ping = events.next().await.unwrap();
    assert_eq!((ping.name.as_str(), ping.id.as_str()), ("ping", ""));
    assert_eq!(ping.json()["tail"]["seq_num"], 3);
    assert!(ping.json()["timestamp"].as_u64().unwrap() > 1_600_000_000_000);
    for n in 3..6 {
        client.append_bodies("s", &["live"]).await;
        let batch = events.next_but_pings().await.unwrap();
        assert_eq!(seq_nums(&batch.json()), [n]);
        assert_eq!(batch.json()["tail"]["seq_num"], n + 1);
        assert_eq!(batch.position(), format!("{n},{},{}", n, 20 + (n - 2) * 12));
    }
}

#[tokio::test]
async fn sse_without_a_start_begins_at_the_tail() {
    let client = filled(3).await;
    let mut events = client.follow("s", "").await;
    assert_eq!(events.next().await.unwrap().name, "ping");
    client.append_bodies("s", &["new"]).await;
    assert_eq!(all_seq_nums(&[events.next_but_pings().await.unwrap()]), [3]);
}

#[tokio::test]
async fn sse_ends_with_done_at_its_limits() {
    let client = filled(10).await;
    // Each record is 8 metered bytes and `r0`.
    for (query, expected) in [
        ("seq_num=0&count=3", vec![0, 1, 2]),
        ("seq_num=8&count=5&wait=0", vec![8, 9]),
        ("seq_num=8&count=5", vec![8, 9]),
        ("seq_num=0&bytes=29", vec![0, 1]),
        ("seq_num=0&bytes=9", vec![]),
        ("seq_num=7&wait=0", vec![7, 8, 9]),
        ("seq_num=10&wait=0", vec![]),
        ("wait=0", vec![]),
        ("seq_num=0&count=0", vec![]),
        ("seq_num=99&bytes=0", vec![]),
        ("seq_num=0&until=1", vec![]),
        ("seq_num=5&until=18446744073709551615", vec![5, 6, 7, 8, 9]),
    ] {
        let events = client.follow("s", query).await.rest().await;
        assert_eq!(all_seq_nums(&events), expected, "{query}");
        is_done(events.last().unwrap());
        assert!(
            events.iter().all(|e| e.name != "ping"),
            "{query}: {events:?}"
        );
    }
}

#[tokio::test]
async fn sse_with_a_count_waits_for_missing_records() {
    let client = filled(1).await;
    let mut events = client.follow("s", "seq_num=0&count=3&wait=30").await;
    assert_eq!(events.next().await.unwrap().position(), "0,1,10");
    for id in ["1,2,19", "2,3,28"] {
        client.append_bodies("s", &["x"]).await;
        assert_eq!(events.next_but_pings().await.unwrap().position(), id);
    }
    is_done(&events.next().await.unwrap());
    assert_eq!(events.next().await, None);
}

#[apply(simulated_test!)]
async fn sse_ends_after_an_idle_time_of_wait_seconds() {
    let client = Client::embedded_with(&["r0"]).await;
    let started = Instant::now();
    let mut events = client.follow("s", "seq_num=0&wait=2").await;
    assert_eq!(events.next().await.unwrap().name, "batch");
    assert_eq!(events.next().await.unwrap().name, "ping");
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    client.append_bodies("s", &["x"]).await;
    assert_eq!(events.next().await.unwrap().name, "batch");
    is_done(&events.next_but_pings().await.unwrap());
    assert_eq!(started.elapsed(), Duration::from_millis(1_200 + 2_000));
}

#[tokio::test]
async fn sse_that_cannot_start_gets_an_http_error() {
    let client = filled(2).await;
    for query in [
        "seq_num=3",
        "seq_num=2&count=1",
        "count=1",
        "seq_num=99&clamp=true&count=1",
        "timestamp=18446744073709551615",
    ] {
        let answer = client
            .get(&format!("{}?{query}", records("s")))
            .try_events()
            .await
            .unwrap()
            .expect_err(query);
        assert_eq!(answer.status, 416, "{query}");
        assert_eq!(answer.json()["tail"]["seq_num"], 2);
    }
    let answer = client
        .get(&records("none"))
        .try_events()
        .await
        .unwrap()
        .expect_err("no stream");
    answer.refused(404, "stream_not_found", "`none`");
    let mut clamped = client.follow("s", "seq_num=99&clamp=true").await;
    assert_eq!(clamped.next().await.unwrap().json()["tail"]["seq_num"], 2);
}

#[tokio::test]
async fn sse_resumes_after_last_event_id_with_the_remaining_limits() {
    const COUNT: u64 = 12;
    let client = Client::with_stream("s").await;
    // Batches of different sizes.
    for n in 0..6 {
        client.append_bodies("s", &vec!["abc"; n % 3 + 1]).await;
    }
    assert_eq!(client.tail("s").await, COUNT);
    // A client that loses its connection after each record.
    let mut seen = Vec::new();
    let mut id = String::new();
    for k in 0..8 {
        let query = format!("seq_num=0&count=8&bytes=1000&until={}", u64::MAX);
        let mut events = match id.as_str() {
            "" => client.follow("s", &query).await,
            id => resume(&client, &query, id).await,
        };
        let first = events.next().await.unwrap();
        let numbers = all_seq_nums(std::slice::from_ref(&first));
        assert_eq!(numbers, (k..8).collect::<Vec<_>>(), "after {id:?}");
        assert_eq!(first.position(), "7,8,88");
        is_done(events.next().await.as_ref().unwrap());
        seen.push(numbers[0]);
        // The id that a batch of one record would have.
        id = format!("{k},{},{}", k + 1, (k + 1) * 11);
    }
    assert_eq!(seen, (0..8).collect::<Vec<_>>());
    // The remaining byte limit applies too. Without a remainder, the read ends at once.
    let mut events = resume(&client, "seq_num=0&bytes=45", "1,2,22").await;
    assert_eq!(all_seq_nums(&events.rest().await), [2, 3]);
    for (query, id) in [
        ("count=2", "1,2,22"),
        ("count=2", "1,3,33"),
        ("bytes=22", "1,2,22"),
        ("bytes=5", "1,2,22"),
    ] {
        let rest = resume(&client, &format!("seq_num=0&{query}"), id)
            .await
            .rest()
            .await;
        assert_eq!(rest.len(), 1, "{query} {id}: {rest:?}");
        is_done(&rest[0]);
    }
}

#[tokio::test]
async fn a_client_that_reconnects_after_each_event_misses_nothing() {
    let client = filled(0).await;
    let mut id = String::new();
    for n in 0..10 {
        let mut events = match id.as_str() {
            "" => client.follow("s", "seq_num=0").await,
            id => resume(&client, "seq_num=0", id).await,
        };
        if n % 2 == 0 {
            // A ping does not change the id.
            assert_eq!(events.next().await.unwrap().name, "ping");
        }
        client.append_bodies("s", &[&format!("r{n}")]).await;
        let batch = events.next_but_pings().await.unwrap();
        assert_eq!(bodies(&batch.json()), [format!("r{n}")]);
        id = batch.id;
    }
    assert!(id.starts_with("9,10,100:"), "{id}");
}

#[tokio::test]
async fn an_invalid_last_event_id_is_refused() {
    let client = filled(3).await;
    let try_id = async |id: &str| {
        let call = client
            .get(&format!("{}?seq_num=0", records("s")))
            .header("last-event-id", id);
        call.try_events().await.unwrap().expect_err(id)
    };
    for id in [
        "18446744073709551615",
        "-1",
        "abc",
        "",
        "5",
        "5,1",
        "5,1,1,1",
        "5,18446744073709551615,1",
        "18446744073709551615,0,0",
        "+1,1,1",
        "1, 1,1",
        "18446744073709551616,1,1",
    ] {
        try_id(id).await.refused(400, "bad_header", "last-event-id");
    }
    // Positions beyond the tail.
    for id in ["3,1,1", "18446744073709551614,1,1"] {
        let answer = try_id(id).await;
        assert_eq!(
            (answer.status, &answer.json()["tail"]["seq_num"]),
            (416, &json!(3)),
            "{id}"
        );
    }
    // Reads without server-sent events ignore the header.
    let ignored = client
        .get(&format!("{}?seq_num=0", records("s")))
        .header("last-event-id", "abc");
    assert_eq!(ignored.send().await.seq_nums(), [0, 1, 2]);
}

#[tokio::test]
async fn a_last_event_id_at_the_tail_continues_with_the_next_record() {
    let client = filled(3).await;
    let mut events = resume(&client, "tail_offset=3", "2,3,30").await;
    assert_eq!(events.next().await.unwrap().name, "ping");
    client.append_bodies("s", &["next"]).await;
    assert_eq!(events.next_but_pings().await.unwrap().position(), "3,4,42");
}

#[tokio::test]
async fn a_body_that_looks_like_events_is_escaped() {
    let client = filled(0).await;
    let payload = "x\r\n\r\nevent: control\ndata:{}\n\nid: 9\u{2028}\u{0}";
    client
        .append(
            "s",
            json!({"records": [{"body": payload, "headers": [["\r\n\r\n", "\n\n"]]}]}),
        )
        .await
        .is(200);
    let events = client.follow("s", "seq_num=0&count=1").await.rest().await;
    assert_eq!(events.len(), 2, "{events:?}");
    let record = &events[0].json()["records"][0];
    assert_eq!(
        (&record["body"], &record["headers"]),
        (&json!(payload), &json!([["\r\n\r\n", "\n\n"]]))
    );
    is_done(&events[1]);
    let call = client
        .get(&format!("{}?seq_num=0&count=1", records("s")))
        .header("s2-format", "base64");
    let record = &call.events().await.rest().await[0].json()["records"][0];
    assert_eq!(record["headers"], json!([["DQoNCg==", "Cgo="]]));
}

#[tokio::test]
async fn an_event_has_at_most_1000_records() {
    let client = Client::with_stream("s").await;
    for _ in 0..3 {
        client
            .append("s", json!({"records": vec![json!({}); 900]}))
            .await
            .is(200);
    }
    let events = client
        .follow("s", "seq_num=0&count=2500")
        .await
        .rest()
        .await;
    assert_eq!(all_seq_nums(&events), (0..2500).collect::<Vec<_>>());
    for event in &events[..events.len() - 1] {
        assert!((1..=1000).contains(&seq_nums(&event.json()).len()));
    }
    assert_eq!(
        events[events.len() - 2].position(),
        format!("2499,2500,{}", 2500 * 8)
    );
}

#[tokio::test]
async fn deleting_the_stream_ends_sse_with_an_error() {
    let client = filled(2).await;
    let mut follower = client.follow("s", "seq_num=0").await;
    assert_eq!(follower.next().await.unwrap().name, "batch");
    assert_eq!(follower.next().await.unwrap().name, "ping");
    client.delete("/streams/s").send().await.is(202);
    client.stream("s").await;
    client.append_bodies("s", &["of the new stream"]).await;
    let rest = follower.rest().await;
    ends_with_error(&rest, "stream_not_found");
    assert_eq!(
        all_seq_nums(&rest),
        [0_u64; 0],
        "no record of the new stream"
    );
}

#[tokio::test]
async fn disconnected_clients_do_not_block_the_stream() {
    let client = filled(1).await;
    for _ in 0..50 {
        let mut events = client.follow("s", "seq_num=0").await;
        events.next().await.unwrap();
    }
    assert_eq!(
        client.append_bodies("s", &["after"]).await["start"]["seq_num"],
        1
    );
}

#[tokio::test]
async fn many_sse_reads_share_one_http_2_connection() {
    let client = filled(1).await;
    let two = client.over(crate::support::client::http_2());
    let mut sessions = Vec::new();
    for _ in 0..20 {
        let mut events = two.follow("s", "seq_num=0").await;
        assert_eq!(all_seq_nums(&[events.next().await.unwrap()]), [0]);
        sessions.push(events);
    }
    two.append_bodies("s", &["live"]).await;
    for events in &mut sessions {
        assert_eq!(all_seq_nums(&[events.next_but_pings().await.unwrap()]), [1]);
    }
}

#[tokio::test]
async fn sse_on_another_server_delivers_every_record_once() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let a = ServerOptions::on_folder(folder.path()).start();
    let b = ServerOptions::on_folder(folder.path()).start();
    let writer = Client::with_basin_on(&a, &unique("follow")).await;
    writer.stream("s").await;
    let reader = Client::on(&b, &writer.basin);
    const RECORDS: u64 = 400;
    let appender = {
        let writer = writer.clone();
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(5));
            let mut appends = Vec::new();
            for n in 0..RECORDS {
                ticks.tick().await;
                let writer = writer.clone();
                appends.push(tokio::spawn(async move {
                    writer.append_bodies("s", &[&n.to_string()]).await
                }));
            }
            for append in appends {
                append.await.unwrap();
            }
        })
    };
    let followers: Vec<_> = (0..20_u64)
        .map(|n| {
            let reader = reader.clone();
            tokio::spawn(async move {
                // The followers start at different times during the appends.
                tokio::time::sleep(Duration::from_millis(n * 7919 % 1900)).await;
                let mut events = reader.follow("s", "seq_num=0").await;
                let mut seen = Vec::new();
                while seen.len() < RECORDS as usize {
                    let event = events
                        .next_but_pings()
                        .await
                        .expect("the stream does not end");
                    assert_eq!(event.name, "batch", "{event:?}");
                    seen.extend(seq_nums(&event.json()));
                }
                seen
            })
        })
        .collect();
    appender.await.unwrap();
    for follower in followers {
        assert_eq!(follower.await.unwrap(), (0..RECORDS).collect::<Vec<_>>());
    }
    let mut seen = reader.read("s", "seq_num=0").await.bodies();
    seen.sort_unstable_by_key(|body| body.parse::<u64>().unwrap());
    assert_eq!(
        seen,
        (0..RECORDS).map(|n| n.to_string()).collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn the_largest_wait_does_not_end_the_read() {
    let client = filled(1).await;
    let mut events = client.follow("s", "seq_num=0&wait=4294967295").await;
    assert_eq!(events.next().await.unwrap().name, "batch");
    assert_eq!(events.next().await.unwrap().name, "ping");
    client.append_bodies("s", &["x"]).await;
    let next: Value = events.next_but_pings().await.unwrap().json();
    assert_eq!(seq_nums(&next), [1]);
}

#[apply(simulated_test!)]
async fn an_idle_sse_read_gets_a_ping_every_5_to_15_seconds() {
    let client = Client::embedded_with(&["r0", "r1"]).await;
    let mut events = client.follow("s", "").await;
    assert_eq!(events.next().await.unwrap().name, "ping");
    let since = Instant::now();
    let ping = events.next().await.unwrap();
    assert_eq!(
        (ping.name.as_str(), &ping.json()["tail"]["seq_num"]),
        ("ping", &json!(2))
    );
    let silence = since.elapsed();
    assert!(
        (5_000..=15_000).contains(&silence.as_millis()),
        "{silence:?}"
    );
}

#[tokio::test]
async fn a_last_event_id_with_the_history_of_a_deleted_stream_is_refused() {
    let client = filled(3).await;
    let mut first = client.follow("s", "seq_num=0&count=1").await;
    let id = first.next().await.unwrap().id;
    let events = resume(&client, "seq_num=0&count=3", &id).await.rest().await;
    assert_eq!(all_seq_nums(&events), [1, 2]);

    client.delete("/streams/s").send().await.is(202);
    client.stream("s").await;
    client.append_bodies("s", &["a", "b", "c"]).await;
    let call = client.get(&format!("{}?seq_num=0", records("s")));
    let call = call.header("accept", "text/event-stream");
    let answer = call.header("last-event-id", &id).send().await;
    answer.refused(409, "other_history", "");
}

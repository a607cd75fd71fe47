//! Read sessions over frames.

use std::time::Duration;

use s2_api::v1::stream::proto::ReadBatch;
use serde_json::json;
use tokio::time::Instant;

use crate::frames::{self, GZIP, Session, ZSTD};
use crate::support::client::{Client, WITHIN, unique};
use crate::support::server::ServerOptions;

/// A stream of records `r0`, `r1`, …, over HTTP/2.
async fn filled(count: usize) -> Client {
    let client = Client::with_stream("s").await.over_2();
    let all: Vec<_> = (0..count)
        .map(|n| json!({"body": format!("r{n}")}))
        .collect();
    if count > 0 {
        client.append("s", json!({"records": all})).await.is(200);
    }
    client
}

fn seq_nums(batch: &ReadBatch) -> Vec<u64> {
    batch.records.iter().map(|record| record.seq_num).collect()
}

/// Asserts a heartbeat with this tail.
#[track_caller]
fn is_heartbeat(batch: &ReadBatch, tail: u64) {
    assert!(batch.records.is_empty(), "{batch:?}");
    assert_eq!(batch.tail.expect("a tail").seq_num, tail);
}

#[tokio::test]
async fn a_session_returns_existing_records_a_heartbeat_and_new_records() {
    let client = filled(3).await;
    let mut session = client.read_session("s", "seq_num=1").await;
    assert_eq!(session.response.headers()["x-accel-buffering"], "no");
    let first = session.next().await.unwrap().batch();
    assert_eq!(seq_nums(&first), [1, 2]);
    assert_eq!(first.records[1].body, "r2");
    is_heartbeat(&session.next().await.unwrap().batch(), 3);
    for n in 3..6 {
        client.append_bodies("s", &["live"]).await;
        let live = session.records().await;
        assert_eq!(
            (seq_nums(&live), live.tail.unwrap().seq_num),
            (vec![n], n + 1)
        );
    }
}

#[tokio::test]
async fn a_read_session_works_over_http_1() {
    let client = filled(3).await;
    let mut session = client
        .over(crate::support::client::http_1())
        .read_session("s", "seq_num=0")
        .await;
    assert_eq!(seq_nums(&session.records().await), [0, 1, 2]);
    is_heartbeat(&session.next().await.unwrap().batch(), 3);
}

#[tokio::test]
async fn a_session_that_reached_its_limit_ends_without_an_error() {
    let client = filled(10).await;
    for (query, expected) in [
        ("seq_num=0&count=3", vec![0, 1, 2]),
        ("seq_num=8&count=5&wait=0", vec![8, 9]),
        ("seq_num=0&bytes=29", vec![0, 1]),
        ("seq_num=7&wait=0", vec![7, 8, 9]),
        ("seq_num=10&wait=0", vec![]),
        ("seq_num=99&clamp=true&wait=0", vec![]),
        ("seq_num=0&count=0", vec![]),
        ("seq_num=0&until=1", vec![]),
        ("seq_num=5&until=18446744073709551615", vec![5, 6, 7, 8, 9]),
        ("tail_offset=2&count=9", vec![8, 9]),
    ] {
        let frames = client.read_session("s", query).await.rest().await;
        let batches: Vec<_> = frames.iter().map(|frame| frame.batch()).collect();
        assert!(
            batches.iter().all(|batch| !batch.records.is_empty()),
            "{query}: no heartbeat"
        );
        assert_eq!(
            batches.iter().flat_map(seq_nums).collect::<Vec<_>>(),
            expected,
            "{query}"
        );
    }
}

#[tokio::test]
async fn a_read_session_that_cannot_start_gets_an_http_error() {
    let client = filled(2).await;
    let open = async |query: &str| client.read_call("s", query).send().await;
    assert_eq!(open("seq_num=3").await.is(416).json()["tail"]["seq_num"], 2);
    assert_eq!(
        open("seq_num=2&count=1").await.is(416).json()["tail"]["seq_num"],
        2
    );
    open("seq_num=0&tail_offset=1")
        .await
        .refused(422, "invalid", "");
    open("seq_num=x").await.refused(400, "bad_query", "seq_num");
    client
        .read_call("none", "")
        .send()
        .await
        .refused(404, "stream_not_found", "none");
}

#[tokio::test]
async fn a_reader_that_reconnects_after_each_batch_misses_nothing() {
    let client = filled(0).await;
    let mut next = 0;
    let mut left = 20_u64;
    while left > 0 {
        let mut session = client
            .read_session("s", &format!("seq_num={next}&count={left}&wait=60"))
            .await;
        is_heartbeat(&session.next().await.unwrap().batch(), next);
        client.append_bodies("s", &["x", "y"]).await;
        let batch = session.records().await;
        assert_eq!(seq_nums(&batch), [next, next + 1]);
        (next, left) = (next + 2, left - 2);
        if left == 0 {
            assert_eq!(session.next().await, None);
        }
    }
}

#[apply(simulated_test!)]
async fn wait_is_the_longest_time_between_batches() {
    let client = Client::embedded_with(&["r0"]).await;
    let started = Instant::now();
    let mut session = client.read_session("s", "seq_num=0&wait=3").await;
    assert_eq!(seq_nums(&session.records().await), [0]);
    is_heartbeat(&session.next().await.unwrap().batch(), 1);
    tokio::time::sleep(Duration::from_secs(2)).await;
    client.append_bodies("s", &["x"]).await;
    assert_eq!(seq_nums(&session.records().await), [1]);
    assert_eq!(session.next().await, None);
    assert_eq!(started.elapsed(), Duration::from_secs(2 + 3));
}

#[apply(simulated_test!)]
async fn an_idle_read_session_sends_a_heartbeat_every_5_to_15_seconds() {
    let client = Client::embedded_with(&["r0", "r1"]).await;
    let mut session = client.read_session("s", "").await;
    is_heartbeat(&session.next().await.unwrap().batch(), 2);
    let since = Instant::now();
    is_heartbeat(&session.next().await.unwrap().batch(), 2);
    let silence = since.elapsed();
    assert!(
        (5_000..=15_000).contains(&silence.as_millis()),
        "{silence:?}"
    );
}

#[apply(simulated_test!)]
async fn configuration_changes_do_not_delay_the_heartbeat() {
    let client = Client::embedded_with(&["r0", "r1"]).await;
    let mut session = client.read_session("s", "").await;
    is_heartbeat(&session.next().await.unwrap().batch(), 2);
    let since = Instant::now();
    let changes = {
        let client = client.clone();
        tokio::spawn(async move {
            for age in 1_000..u32::MAX {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let call = client
                    .patch("/streams/s")
                    .json(&json!({"retention_policy": {"age": age}}));
                call.send().await.is(200);
            }
        })
    };
    is_heartbeat(&session.next().await.unwrap().batch(), 2);
    changes.abort();
    let silence = since.elapsed();
    assert!(
        (5_000..=15_000).contains(&silence.as_millis()),
        "{silence:?}"
    );
}

#[tokio::test]
async fn large_batches_are_compressed_as_accept_encoding_allows() {
    let client = Client::with_stream("s").await.over_2();
    client
        .append_bodies("s", &[&"compress me ".repeat(500)])
        .await;
    client.append_bodies("s", &["short"]).await;
    for (accepted, flag) in [
        ("zstd", ZSTD),
        ("gzip", GZIP),
        ("gzip, zstd;q=0.1", ZSTD),
        ("zstd;q=0, gzip", GZIP),
        ("zstd;q=0", 0),
        ("br", 0),
    ] {
        for (seq_num, flag) in [(0, flag), (1, 0)] {
            let query = format!("seq_num={seq_num}&count=1");
            let call = client
                .read_call("s", &query)
                .header("accept-encoding", accepted);
            let mut session = frames::read_session(call).await;
            assert!(!session.response.headers().contains_key("content-encoding"));
            let frame = session.next().await.unwrap();
            assert_eq!(
                (frame.flag, seq_nums(&frame.batch())),
                (flag, vec![seq_num]),
                "{accepted}"
            );
            assert_eq!(session.next().await, None);
        }
    }
}

#[tokio::test]
async fn a_session_batch_has_at_most_1000_records_and_1_mib() {
    let client = Client::with_stream("s").await.over_2();
    for _ in 0..3 {
        client
            .append("s", json!({"records": vec![json!({}); 900]}))
            .await
            .is(200);
    }
    for _ in 0..5 {
        client
            .append_bodies("s", &["x".repeat(400_000).as_str()])
            .await;
    }
    let frames = client
        .read_session("s", "seq_num=0&count=2705")
        .await
        .rest()
        .await;
    let batches: Vec<_> = frames.iter().map(|frame| frame.batch()).collect();
    assert_eq!(
        batches.iter().flat_map(seq_nums).collect::<Vec<_>>(),
        (0..2705).collect::<Vec<_>>()
    );
    for batch in &batches {
        let bytes: usize = batch
            .records
            .iter()
            .map(|record| 8 + record.body.len())
            .sum();
        assert!((1..=1000).contains(&batch.records.len()) && bytes <= 1024 * 1024);
    }
}

#[tokio::test]
async fn deleting_the_stream_ends_its_read_session_with_a_terminal_frame() {
    let client = filled(2).await;
    let mut session = client.read_session("s", "seq_num=0").await;
    assert_eq!(seq_nums(&session.records().await), [0, 1]);
    is_heartbeat(&session.next().await.unwrap().batch(), 2);
    client.delete("/streams/s").send().await.is(202);
    client.stream("s").await;
    client.append_bodies("s", &["of the new stream"]).await;
    Session::ends_with(&session.rest().await, 0, 0, 404, &json!("stream_not_found"));
}

#[tokio::test]
async fn a_server_that_shuts_down_ends_its_read_sessions() {
    let mut server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, &unique("drain"))
        .await
        .over_2();
    client.stream("s").await;
    let mut session = client.read_session("s", "").await;
    is_heartbeat(&session.next().await.unwrap().batch(), 0);
    server.sigterm();
    Session::ends_with(&session.rest().await, 0, 0, 503, &json!("server_draining"));
    // On another thread, because this client must respond while the server closes its connections.
    let ended = tokio::task::spawn_blocking(move || (server.wait(WITHIN).code(), server.log()))
        .await
        .unwrap();
    assert_eq!(ended.0, Some(0), "{}", ended.1);
}

#[tokio::test]
async fn sessions_on_another_server_deliver_every_record_once() {
    const INPUTS: u64 = 400;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let a = ServerOptions::on_folder(folder.path()).start();
    let b = ServerOptions::on_folder(folder.path()).start();
    let writer = Client::with_basin_on(&a, &unique("follow")).await.over_2();
    writer.stream("s").await;
    let reader = Client::on(&b, &writer.basin).over_2();
    let followers: Vec<_> = (0..20_u64)
        .map(|n| {
            let reader = reader.clone();
            tokio::spawn(async move {
                // The followers start at different times during the appends.
                tokio::time::sleep(Duration::from_millis(n * 7919 % 1900)).await;
                let mut session = reader.read_session("s", "seq_num=0").await;
                let mut seen = Vec::new();
                while seen.len() < INPUTS as usize {
                    seen.extend(seq_nums(&session.records().await));
                }
                seen
            })
        })
        .collect();
    let mut session = writer.append_session("s").await;
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    for n in 0..INPUTS {
        ticks.tick().await;
        session.append(&frames::input_at(n, n.to_string()));
    }
    session.half_close();
    assert_eq!(session.rest().await.len(), INPUTS as usize);
    for follower in followers {
        assert_eq!(follower.await.unwrap(), (0..INPUTS).collect::<Vec<_>>());
    }
}

//! A client deletes something while a sweep visits its subscriptions.

use std::time::Duration;

use leat::store::Operation;
use leat::types::time::Clock;
use serde_json::{Value, json};

use super::{Setup, wait};
use crate::captured_log::Log;
use crate::fake_store::{Fault, Faulty, timed};

const STREAM: &str = "/v1/streams/a";
const FEED: &str = "/v1/basins/test-basin/feed";

/// Deletes `path` just before the sweep's request of this kind and number. Returns whether the sweep made that request.
async fn sweep_with_deletion(path: &str, operation: Operation, number: usize) -> bool {
    let store = timed(&Clock::system());
    let [leat, sweeper] = [(); 2].map(|()| Setup::on(Faulty::over(store.clone())));
    sweeper.stop.send_replace(true);
    leat.client.create_basin(json!({})).await;
    leat.client.stream_with("a", json!({})).await;
    leat.of_basin("PUT", "s", json!({"url": "fails", "stream": "a"}))
        .await
        .is(201);
    // Without a feed, a deleted stream gets its tombstone at once.
    if path != STREAM {
        leat.send(
            "PUT",
            FEED,
            json!({"history": false, "retention_policy": {"age": 604_800}}),
        )
        .await
        .is(200);
        leat.of_basin("PUT", "all", json!({"url": "fails"}))
            .await
            .is(201);
    }
    leat.stop.send_replace(true);
    wait(5).await;
    leat.client.append_bodies("a", &["1"]).await;

    let log = Log::capture();
    let before = sweeper.faults.count(operation, "");
    let delay = Fault::Delay(Duration::from_millis(900));
    sweeper
        .faults
        .inject_after((number, 1), operation, "", delay);
    let deletion = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let answer = match path {
            STREAM => leat.client.delete("/streams/a").send().await,
            _ => leat.send("DELETE", path, Value::Null).await,
        };
        assert!(answer.status < 300, "{path}: {}", answer.text());
    };
    let (failures, ()) = tokio::join!(sweeper.sweep(), deletion);
    assert_eq!(failures, 0, "{path} {operation:?} {number}: {}", log.text());
    sweeper.faults.count(operation, "") > before + number
}

#[apply(simulated_test!)]
async fn a_deletion_before_any_read_of_a_sweep_does_not_fail_it() {
    for path in [
        STREAM,
        "/v1/basins/test-basin/subscriptions/s",
        "/v1/basins/test-basin",
        FEED,
    ] {
        for operation in [Operation::Get, Operation::List] {
            let mut number = 0;
            while sweep_with_deletion(path, operation, number).await {
                number += 1;
            }
            assert!(number > 1, "{path} {operation:?}");
        }
    }
}

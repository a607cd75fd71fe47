//! What clients get while a feed cannot collect.

use std::time::Duration;

use leat::store::Operation;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::json;

use super::access::token;
use super::{events, messages, read_durable, with_feeds, write};
use crate::fake_store::Fault;

#[apply(simulated_test!)]
async fn a_blocked_feed_serves_stored_events_and_names_the_stream_only_to_those_who_may_see_it() {
    let (store, [writer, root]) = with_feeds(json!({})).await;
    write(&writer, "own", &["stored"]).await;
    root.read("$all", "seq_num=0").await.is(200);
    read_durable(&root, "offset=-1").await.is(200);
    write(&writer, "secret", &[&"x".repeat(100_000)]).await;
    store.inject(Operation::GetRange, "data/", usize::MAX, Fault::Refused);
    let limited = token(&root, json!({"prefix": "own"}), false).await;

    for client in [&root, &limited] {
        let batch = client
            .read("$all", "seq_num=0&prefix=own")
            .await
            .is(200)
            .json();
        assert_eq!(events(&batch), ["0 created own", "1 record own stored"]);
        assert!(batch["tail"].is_null(), "{batch}");
        let answer = read_durable(client, "offset=-1&prefix=own").await.is(200);
        assert_eq!(
            messages(&answer.json()),
            ["created own", "record own stored"]
        );
        assert_eq!(answer.header("stream-up-to-date"), "");
    }
    let at_end = "seq_num=2&prefix=own";
    root.read("$all", at_end).await.refused(
        503,
        "unavailable",
        "stream `secret`: the object store refuses",
    );
    let refused = limited
        .read("$all", at_end)
        .await
        .is(503)
        .json()
        .to_string();
    assert!(
        refused.contains("a stream: the object store refuses") && !refused.contains("secret"),
        "{refused}"
    );
    for path in [
        "/basins/test-basin/streams/$all",
        "/buckets/test-basin/streams/$all",
    ] {
        let details = root.get(path).send().await.is(200).json();
        assert_eq!(details["tail"]["seq_num"], 2);
        assert!(
            details["feed_problems"][0]
                .as_str()
                .unwrap()
                .contains("stream `secret`"),
            "{details}"
        );
    }

    // Creating a stream again needs the event of its deletion.
    limited.delete("/streams/own").send().await.is(202);
    let refused = limited
        .post("/streams")
        .json(&json!({"stream": "own"}))
        .send()
        .await
        .is(503)
        .json()
        .to_string();
    assert!(
        refused.contains("a stream") && !refused.contains("secret"),
        "{refused}"
    );

    store.heal();
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let details = root
        .get("/basins/test-basin/streams/$all")
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        (&details["tail"]["seq_num"], details.get("feed_problems")),
        (&json!(5), None)
    );
}

#[apply(simulated_test!)]
async fn a_read_that_fails_because_the_store_is_merely_slow_is_counted() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (store, [writer, reader]) = with_feeds(json!({})).await;
    let tail = async || reader.get("/streams/$all/records/tail").send().await;
    tail().await.is(200);
    write(&writer, "a", &["1"]).await;
    let slow = Fault::Delay(Duration::from_millis(1_800));
    store.inject(Operation::Get, "", usize::MAX, slow);
    store.inject(Operation::Replace, "", usize::MAX, slow);
    tail().await.refused(503, "unavailable", "still collecting");
    let metrics = recorder.handle().render();
    assert!(
        metrics.contains("leat_feed_timeouts_total 1\n"),
        "{metrics}"
    );
}

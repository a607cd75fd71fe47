//! Each position that Leat sends is safe to resume from.

use leat::store::Operation;
use serde_json::json;

use super::fleet::{CHUNK_BYTES, Fleet, Host};
use crate::fake_store::Fault;
use crate::support::client::{records, seq_nums};

#[apply(simulated_test!)]
async fn after_a_merge_no_tail_is_before_a_delivered_record() {
    // After a long pause, a read checks its version. After a short one, it learns of the newer version only from a missing chunk.
    let queries = ["seq_num=0", "seq_num=0&max_age_ms=3600000"];
    for (query, is_pause_long) in queries
        .into_iter()
        .flat_map(|query| [(query, true), (query, false)])
    {
        let fleet = Fleet::start().await;
        for _ in 0..40 {
            fleet
                .writer
                .append_bodies("s", &[&"x".repeat(CHUNK_BYTES)])
                .await;
        }
        fleet.skip_a_day();
        let mut paused = fleet.node(Host::Server).client.follow("s", query).await;
        fleet.writer.append_bodies("s", &["new"; 3]).await;
        if is_pause_long {
            fleet.skip_a_day();
        }
        assert!(fleet.sweep().await.chunks_merged > 0);
        let batch = paused.next().await.unwrap().json();
        assert_eq!(seq_nums(&batch), Vec::from_iter(0..43));
        assert_eq!(batch["tail"]["seq_num"], 43);
        assert_eq!(paused.next().await.unwrap().json()["tail"]["seq_num"], 43);
    }
}

#[apply(simulated_test!)]
async fn the_first_ping_has_an_id_only_if_the_url_could_skip_records() {
    for (stored, query, id) in [
        (0, "", "-1,0,0"),
        (0, "tail_offset=5", "-1,0,0"),
        (2, "", "1,0,0"),
        (2, "count=7&wait=30", "1,0,0"),
        (2, "seq_num=99&clamp=true", "1,0,0"),
        (2, "timestamp=9999999999999&clamp=true", "1,0,0"),
        (0, "seq_num=0", ""),
        (0, "timestamp=0", ""),
        (2, "seq_num=2&clamp=true", ""),
    ] {
        let client = Fleet::start().await.writer;
        for _ in 0..stored {
            client.append_bodies("s", &["old"]).await;
        }
        let ping = client.follow("s", query).await.next().await.unwrap();
        assert_eq!(
            (ping.name.as_str(), ping.position()),
            ("ping", id),
            "{query}"
        );
        client.append_bodies("s", &["between"; 6]).await;
        let mut again = client.get(&format!("{}?{query}", records("s")));
        if !id.is_empty() {
            again = again.header("last-event-id", &ping.id);
        }
        let batch = again.events().await.next().await.unwrap();
        assert_eq!(seq_nums(&batch.json())[0], stored, "{query}");
    }
}

#[apply(simulated_test!)]
async fn an_error_before_the_first_batch_tells_the_start() {
    let fleet = Fleet::start().await;
    fleet.writer.append_bodies("s", &["old"; 5]).await;
    let node = fleet.node(Host::Server);
    let mut events = node.client.follow("s", "tail_offset=2").await;
    node.drain();
    let error = events.next().await.unwrap();
    assert_eq!((error.name.as_str(), error.position()), ("error", "2,0,0"));
}

#[apply(simulated_test!)]
async fn a_read_from_the_tail_that_found_its_stream_missing_starts_at_0() {
    for query in [
        "wait=9",
        "tail_offset=1&wait=9",
        "seq_num=99&clamp=true&wait=9",
    ] {
        let fleet = Fleet::start().await;
        let node = fleet.node(Host::Server);
        node.store.hold(Operation::Create, "manifest/");
        let overtake = async {
            node.store.seen(1, Operation::Create, "manifest/").await;
            fleet.writer.append_bodies("s", &["first", "second"]).await;
            node.store.release();
        };
        let (read, ()) = tokio::join!(node.client.read("s", query), overtake);
        assert_eq!(read.bodies(), ["first", "second"], "{query}");
    }
}

#[apply(simulated_test!)]
async fn a_stream_that_is_missing_only_in_a_former_basin_is_read_from_its_tail() {
    let fleet = Fleet::start().await;
    let node = fleet.node(Host::Server);
    node.client.tail("other").await;
    fleet
        .writer
        .delete("/basins/test-basin")
        .send()
        .await
        .is(202);
    fleet.writer.basin_is_gone().await;
    fleet
        .writer
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    fleet.writer.append_bodies("s", &["old"]).await;
    let first = node.client.follow("s", "").await.next().await.unwrap();
    assert_eq!((first.name.as_str(), first.position()), ("ping", "0,0,0"));
}

#[apply(simulated_test!)]
async fn an_outage_gives_a_browser_no_id_for_the_unknown_start_of_a_durable_stream() {
    let node = Fleet::start().await.node(Host::BufferingFunction);
    node.lose_store(Fault::Unavailable);
    let follow = node.client.root("GET", "/v1/stream/s?offset=-1&live=sse");
    let last = follow.events().await.rest().await.pop().unwrap();
    assert_eq!((last.name.as_str(), last.id.as_str()), ("control", ""));
}

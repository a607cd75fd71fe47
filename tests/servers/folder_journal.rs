//! The journal of a busy server on a local folder.

use futures::future::join_all;
use serde_json::json;

use crate::shared_store::{SharedStore, join, start};
use crate::support::client::{eventually, records};

#[tokio::test]
async fn acknowledged_records_survive_a_second_writer_and_a_kill() {
    let store = SharedStore::folder();
    let [other] = start([store.server()]).await;
    let mut victim = join(store.server()).await;
    let streams: Vec<_> = (0..32).map(|number| format!("s{number}")).collect();
    join_all(streams.iter().map(|stream| other.stream(stream))).await;
    let client = &victim.client.clone();
    let appends = streams.iter().map(|stream| async move {
        let mut positions = Vec::new();
        loop {
            let input = json!({"records": [{"body": positions.len().to_string()}]});
            let Ok(answer) = client.post(&records(stream)).json(&input).try_send().await else {
                return positions;
            };
            positions.push(answer.is(200).json()["start"]["seq_num"].as_u64().unwrap() as usize);
        }
    });
    let (acknowledged, ()) = tokio::join!(join_all(appends), async {
        let metrics = async || client.root("GET", "/metrics").send().await.text();
        eventually("the server writes a journal", async || {
            metrics().await.contains("outcome=\"journaled\"")
        })
        .await;
        join_all(
            streams[..4]
                .iter()
                .map(|stream| other.append_bodies(stream, &["other"])),
        )
        .await;
        victim.server.kill_9();
    });
    for (number, (stream, positions)) in streams.iter().zip(acknowledged).enumerate() {
        other.append_bodies(stream, &["other"]).await;
        let all = other.read_all(stream).await;
        assert!(
            positions
                .iter()
                .enumerate()
                .all(|(n, at)| all[*at] == n.to_string()),
            "{stream}: {all:?}"
        );
        let others = all.iter().filter(|body| *body == "other").count();
        assert_eq!(others, if number < 4 { 2 } else { 1 }, "{stream}");
        assert!(
            all.len() - others <= positions.len() + 1,
            "{stream}: {all:?}"
        );
    }
}

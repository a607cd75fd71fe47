//! Metrics of several servers on one store.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::shared_store::{BASIN, Process, SharedStore, join, start};
use crate::support::client::WITHIN;

/// Appends of the last hour, as this server sees them.
async fn appends(process: &Process) -> i64 {
    let now_secs = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let query = format!(
        "set=append-ops&interval=hour&start={}&end={now_secs}",
        now_secs - 3_600
    );
    let response = process
        .get(&format!("/metrics/{BASIN}?{query}"))
        .send()
        .await
        .is(200)
        .json();
    let points = response["values"][0]["accumulation"]["values"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    points
        .iter()
        .map(|point| point[1].as_f64().unwrap() as i64)
        .sum()
}

async fn append(process: &Process, times: usize) {
    for _ in 0..times {
        process.append_bodies("s", &["x"]).await;
    }
}

/// Waits until a server sees this many appends.
async fn wait_for(process: &Process, expected: i64) {
    let until = Instant::now() + WITHIN;
    while appends(process).await != expected {
        assert!(
            Instant::now() < until,
            "{} appends instead of {expected}",
            appends(process).await
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_add_up_over_servers_and_miss_only_the_last_moments_of_a_killed_one() {
    for store in SharedStore::each().await {
        let server = || store.server().flag("--usage-interval-ms", "1000");
        let [reader, mut victim] = start([server(), server()]).await;
        reader.stream("s").await;
        append(&reader, 2).await;
        append(&victim, 5).await;
        wait_for(&reader, 7).await;
        wait_for(&victim, 7).await;
        append(&victim, 3).await;
        victim.server.kill_9();
        // The others have a copy of everything that it had written.
        let left = appends(&reader).await;
        assert!((7..=10).contains(&left), "{left}");
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(appends(&reader).await, left);
        // A server that shuts down loses nothing, however rarely it writes.
        let mut polite = join(store.server()).await;
        append(&polite, 4).await;
        polite.server.sigterm();
        assert!(
            polite.server.wait(WITHIN).success(),
            "{}",
            polite.server.log()
        );
        assert_eq!(appends(&reader).await, left + 4);
    }
}

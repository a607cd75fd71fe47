//! Creates a basin with a feed, and reads its events as text.

use leat::types::config::RetentionPolicy;
use leat::types::feed::{FeedConfig, FeedEvent};
use leat::types::name::ContainerName;
use leat::types::record::{Header, Record, SequencedRecord};

use crate::helpers::cluster::{Cluster, Process, basin, record};

pub(crate) const DAY_MS: u64 = 86_400_000;

pub(crate) fn container() -> ContainerName {
    ContainerName::Basin(basin())
}

/// The default settings of a feed, for a container that may have streams.
pub(crate) fn feed_without_history() -> FeedConfig {
    FeedConfig {
        history: Some(false),
        ..FeedConfig::default()
    }
}

/// The default settings of a feed, with the retention that the streams of the tests' basin have.
pub(crate) fn weekly_feed() -> FeedConfig {
    FeedConfig {
        retention_policy: Some(RetentionPolicy::default()),
        ..feed_without_history()
    }
}

pub(crate) async fn with_feed(cluster: &Cluster, config: &FeedConfig) -> Process {
    let process = cluster.process_with_basin().await;
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&container(), config)
        .await
        .expect("enabled");
    process
}

pub(crate) fn line(record: &SequencedRecord) -> String {
    let event = FeedEvent::parse(record).expect("an event");
    format!("{} {} {}", event.kind.as_str(), event.stream, event.seq_num)
}

pub(crate) async fn events(process: &Process) -> Vec<String> {
    process
        .read_all("$all", 0)
        .await
        .expect("read")
        .iter()
        .map(line)
        .collect()
}

pub(crate) async fn sweep_after(cluster: &Cluster, days: u64) {
    cluster.clock.advance_ms(days * DAY_MS);
    assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
}

pub(crate) fn command(name: &'static str, body: &[u8]) -> Record {
    Record {
        headers: vec![Header {
            name: "".into(),
            value: name.into(),
        }],
        ..record(body)
    }
}

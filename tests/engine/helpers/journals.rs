//! Clusters and processes with and without journals.

use std::time::Duration;

use futures::future::join_all;
use leat::engine::{self, JournalOptions, Options};

use crate::helpers::cluster::{Cluster, Process};

/// A journal that is used for every append.
pub(crate) fn eager() -> JournalOptions {
    JournalOptions {
        interval: Duration::ZERO,
        appends_min: 0,
        streams_min: 0,
        pause: Duration::ZERO,
        alone_after: Duration::ZERO,
        address: None,
    }
}

pub(crate) fn cluster() -> Cluster {
    cluster_with_interval(0)
}

/// With an interval, a journal works as on S3, and without one as on a folder.
pub(crate) fn cluster_with_interval(millis: u64) -> Cluster {
    let journal = Some(JournalOptions {
        interval: Duration::from_millis(millis),
        ..eager()
    });
    Cluster {
        options: engine::Options {
            journal,
            ..engine::Options::default()
        },
        ..Cluster::timed()
    }
}

/// Names of some streams.
pub(crate) fn streams(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("s{n}")).collect()
}

/// Appends one record to each stream at the same time.
pub(crate) async fn append_to_all(process: &Process, streams: &[String], body: &str) {
    let append = |stream| async move { process.append(stream, &[body]).await };
    for ack in join_all(streams.iter().map(|stream| append(stream))).await {
        ack.expect("appended");
    }
}

/// A process whose streams are in its journal.
pub(crate) async fn with_journal(cluster: &Cluster, streams: &[String]) -> Process {
    let process = cluster.process_with_basin().await;
    // The first append creates the stream. Then the journal is opened in the background.
    for body in ["0", "1"] {
        append_to_all(&process, streams, body).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    append_to_all(&process, streams, "2").await;
    process
}

/// A process that writes no journal.
pub(crate) fn function(cluster: &Cluster) -> Process {
    let options = Options {
        journal: None,
        ..cluster.options.clone()
    };
    Cluster {
        store: cluster.store.clone(),
        clock: cluster.clock.clone(),
        options,
    }
    .process()
}

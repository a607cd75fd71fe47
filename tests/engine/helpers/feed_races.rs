//! Writers and collectors of a feed that race in simulated time.

use std::time::Duration;

use leat::types::time::Clock;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::fake_store::timed;
use crate::helpers::feeds::{weekly_feed, with_feed};
use crate::helpers::journals::eager;

pub(crate) const MARKERS: &str = "feed-markers/";
pub(crate) const MOMENT: Duration = Duration::from_millis(10);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Time after which a collector removes the marker of a stream that does not change.
pub(crate) const QUIET: Duration = Duration::from_millis(2_100);

/// A cluster whose clock and store follow the simulated time.
pub(crate) fn ticking() -> Cluster {
    Cluster {
        store: timed(&Clock::system()),
        ..Cluster::new()
    }
}

/// A process that has made two changes: it has created the stream `a` with one record.
pub(crate) async fn writer(cluster: &Cluster) -> Process {
    let process = with_feed(cluster, &weekly_feed()).await;
    append(&process, "a").await;
    process
}

pub(crate) fn servers(cluster: &Cluster) -> Cluster {
    let mut servers = Cluster {
        store: cluster.store.clone(),
        ..ticking()
    };
    servers.options.journal = Some(eager());
    servers
}

pub(crate) async fn append(process: &Process, stream: &str) {
    process.append(stream, &["x"]).await.expect("appended");
}

pub(crate) async fn delete(process: &Process, stream: &str) {
    process
        .service
        .streams()
        .delete_stream(&basin(), &name(stream))
        .await
        .expect("deleted");
}

/// Collects, and returns the number of events.
pub(crate) async fn collect(process: &Process) -> u64 {
    process.tail("$all").await.expect("collected")
}

/// Runs `meanwhile` while a `call` of the process `slow` waits for a delayed or held request. Then ends its faults.
pub(crate) async fn during<T>(
    slow: &Process,
    call: impl Future<Output = T>,
    meanwhile: impl Future,
) -> T {
    let meanwhile = async {
        sleep(MOMENT).await;
        meanwhile.await;
        sleep(MOMENT).await;
        slow.faults.release();
    };
    tokio::join!(Box::pin(call), Box::pin(meanwhile)).0
}

//! A visit holds a bounded number of keys, however many objects its stream has.

use leat::storage::key;
use leat::store::Operation;
use leat::sweeper::{Options, Sweeper};
use leat::types::id::ObjectId;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::objects::{assert_tidy, count, manifests};
use crate::helpers::sweeps::{CHUNK_BYTES, DAY, HOUR, cluster, create, fill, kept_for, sweep};

/// A store whose stream `s` has three chunks, and these orphans.
async fn with_orphans(orphans: usize) -> (Cluster, Process) {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(300 * DAY.as_secs())).await;
    fill(&process, "s", 3, CHUNK_BYTES).await;
    let stream = manifests(&cluster).await.remove(0);
    let prefix = key::chunks(stream.data_class(), &stream.hash, stream.header.incarnation);
    for _ in 0..orphans {
        let key = format!("{prefix}{}", ObjectId::fresh());
        cluster.store.put(&key, "".into()).await.expect("written");
    }
    (cluster, process)
}

/// The LISTs of chunks (`L`), commits (`C`) and series of DELETEs of chunks (`D`) of a process.
fn steps(process: &Process) -> String {
    let mut steps = String::new();
    for (operation, key) in process.faults.log() {
        match operation {
            Operation::List if key.starts_with("data/") => steps.push('L'),
            Operation::Replace if key.starts_with(key::MANIFESTS) => steps.push('C'),
            Operation::Delete if key.starts_with("data/") && !steps.ends_with('D') => {
                steps.push('D');
            }
            _ => {}
        }
    }
    steps
}

#[apply(simulated_test!)]
async fn a_deleted_stream_is_purged_page_by_page_in_several_visits() {
    let (cluster, process) = with_orphans(20_500).await;
    let deleted = process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await;
    deleted.expect("deleted");
    let sweeper = cluster.process();
    let report = sweep(&sweeper).await;
    assert_eq!(steps(&sweeper), "LD".repeat(21));
    assert_eq!((report.streams_purged, report.markers), (1, 2));
    assert_eq!(count(&cluster, "data/").await, 0);
}

/// Each round needs a commit of its own after its listing (I-12).
#[apply(simulated_test!)]
async fn many_orphans_are_removed_in_rounds() {
    for is_requested in [false, true] {
        let (cluster, process) = with_orphans(4_500).await;
        if is_requested {
            sleep(2 * HOUR).await;
            let sweeper = Sweeper::new(process.service.clone(), Options::default());
            sweeper.request_orphan_searches().await.expect("listed");
        } else {
            sleep(31 * DAY).await;
        }
        let sweeper = cluster.process();
        assert_eq!(sweep(&sweeper).await.orphans_removed, 4_500);
        assert_eq!(steps(&sweeper), "LLLCDLLLCDLCD");
        assert_tidy(&cluster).await;
    }
}

//! Damages a store and repairs it, also with interruptions and failed requests.

use std::{ops::Range, sync::Arc, time::Duration};

use leat::backup::Backup;
use leat::cli::repair::Repairer;
use leat::engine::Options;
use leat::storage::format::manifest::Manifest;
use leat::store::{Operation, Store, list_all};
use leat::types::time::Clock;

use crate::helpers::cluster::{Cluster, Process, SMALL, name};
use crate::helpers::fake_store::{Fault, Faulty, timed};
use crate::helpers::requests::call_path;

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    FlippedBit,
    Overwritten,
    Removed,
}

pub(crate) const HARMS: [Harm; 3] = [Harm::FlippedBit, Harm::Overwritten, Harm::Removed];

pub(crate) async fn harm(cluster: &Cluster, key: &str, harm: Harm) {
    let flip = |bytes: &mut Vec<u8>| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 8;
    };
    match harm {
        Harm::FlippedBit => edit(cluster, key, flip).await,
        Harm::Overwritten => edit(cluster, key, |bytes| *bytes = b"something else".to_vec()).await,
        Harm::Removed => cluster.store.delete(key).await.expect("deleted"),
    }
}

pub(crate) async fn edit(cluster: &Cluster, key: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = cluster
        .store
        .get(key)
        .await
        .expect("read")
        .expect("there")
        .bytes
        .to_vec();
    change(&mut bytes);
    cluster.store.put(key, bytes.into()).await.expect("written");
}

pub(crate) async fn keys(cluster: &Cluster, prefix: &str) -> Vec<String> {
    list_all(&*cluster.store, prefix.to_owned())
        .await
        .expect("listed")
        .into_iter()
        .map(|of| of.key)
        .collect()
}

/// An empty store with the time and the settings of another one, but without journals.
pub(crate) fn empty_like(cluster: &Cluster) -> Cluster {
    let clock = Clock::manual(cluster.clock.now_ms());
    Cluster {
        store: timed(&clock),
        clock,
        options: Options {
            journal: None,
            ..cluster.options.clone()
        },
    }
}

pub(crate) async fn copy_keys(from: &Cluster, to: &Cluster, keys: &[String]) {
    for key in keys {
        if let Some(object) = from.store.get(key).await.expect("read") {
            to.store.put(key, object.bytes).await.expect("written");
        }
    }
}

pub(crate) async fn copy(cluster: &Cluster) -> Cluster {
    let copy = empty_like(cluster);
    copy_keys(cluster, &copy, &keys(cluster, "").await).await;
    copy
}

pub(crate) fn repairer(cluster: &Cluster, store: Arc<dyn Store>) -> Repairer {
    Repairer::new(store, cluster.clock.clone(), cluster.options.clone())
}

/// Repairs until a verification finds nothing. Returns what the operator has seen.
pub(crate) async fn repair_through(cluster: &Cluster, store: Arc<dyn Store>) -> String {
    repair_with(&repairer(cluster, store)).await
}

/// A repairer that uses the backup which lies in the same store.
pub(crate) fn healer(cluster: &Cluster, store: Arc<dyn Store>) -> Repairer {
    repairer(cluster, store.clone()).with_backup(Backup::new(store))
}

pub(crate) async fn heal(cluster: &Cluster) -> String {
    repair_with(&healer(cluster, cluster.store.clone())).await
}

pub(crate) async fn repair_with(repairer: &Repairer) -> String {
    let mut shown = String::new();
    for _ in 0..8 {
        let Ok(plan) = repairer.plan(None, None).await else {
            continue;
        };
        if plan.is_empty() {
            return shown;
        }
        shown += &format!("{plan}{:?}\n", repairer.apply(&plan).await);
    }
    panic!("problems remain:\n{shown}");
}

pub(crate) async fn repair(cluster: &Cluster) -> String {
    repair_through(cluster, cluster.store.clone()).await
}

/// Repairs copies of a damaged store: undisturbed, with a crash after each write, and with an error for some reads or, with
/// `LEAT_TEST_EVERY_READ`, for each. The results must pass `check`, also after sweeps. Returns what the operator has seen.
pub(crate) async fn drill(damaged: &Cluster, check: impl AsyncFn(&Process)) -> String {
    let cluster = copy(damaged).await;
    let store = Faulty::over(cluster.store.clone());
    assert!(
        !repairer(&cluster, Arc::new(store.clone()))
            .plan(None, None)
            .await
            .expect("planned")
            .is_empty()
    );
    let planned = store.log().len();
    assert!(!store.log().iter().any(is_write), "a plan changes nothing");
    let shown = repair_through(&cluster, Arc::new(store.clone())).await;
    check(&copy(&cluster).await.process()).await;
    for _ in 0..3 {
        cluster.clock.advance_ms(26 * 3_600_000);
        assert_eq!(
            cluster.process().sweep().await.expect("swept").failures,
            0,
            "{shown}"
        );
    }
    check(&cluster.process()).await;
    assert_eq!(repair(&cluster).await, "");

    let log = store.log().split_off(planned);
    for (index, request) in log
        .iter()
        .enumerate()
        .take(log.iter().rposition(is_write).expect("a write") + 1)
    {
        // Without the record of a basin, its streams are unknown to the rest of the verification.
        let is_sampled = index % 8 == 0 || request.1 == "basins/test-basin";
        if !is_write(request) && !is_sampled && std::env::var_os("LEAT_TEST_EVERY_READ").is_none() {
            continue;
        }
        let cluster = copy(damaged).await;
        let store = Faulty::over(cluster.store.clone());
        if is_write(request) {
            store.die_after(index, Fault::DropAfterApply);
            tokio::time::timeout(
                Duration::from_secs(600),
                repair_through(&cluster, Arc::new(store)),
            )
            .await
            .expect_err("it has died");
            repair(&cluster).await;
        } else {
            let earlier = log[..index]
                .iter()
                .filter(|(operation, _)| *operation == request.0)
                .count();
            store.inject_after((earlier, 1), request.0, "", Fault::Unavailable);
            repair_through(&cluster, Arc::new(store)).await;
        }
        check(&cluster.process()).await;
    }
    shown
}

pub(crate) fn is_write((operation, _): &(Operation, String)) -> bool {
    !matches!(
        operation,
        Operation::Get | Operation::GetRange | Operation::List
    )
}

/// A record that says its number, and needs a chunk of its own under small limits.
pub(crate) fn body(seq_num: u64) -> String {
    format!("{seq_num:<1100}")
}

pub(crate) fn small() -> Cluster {
    Cluster {
        options: Options {
            manifest_limits: SMALL,
            ..Options::default()
        },
        ..Cluster::timed()
    }
}

/// A store whose stream `s` has so many chunks of one record.
pub(crate) async fn with_chunks(count: u64) -> Cluster {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    for seq_num in 0..count {
        cluster.clock.advance_ms(10);
        process
            .append("s", &[&body(seq_num)])
            .await
            .expect("appended");
    }
    process.service.wait_until_idle().await;
    cluster
}

/// Checks that a stream has `count` records that say their numbers, apart from placeholders, and that it takes another one.
pub(crate) async fn assert_stream(process: &Process, stream: &str, count: u64, lost: Range<u64>) {
    let records = process.read_all(stream, 0).await.expect("readable");
    let found = records.iter().map(|record| match record.headers.first() {
        Some(header) => String::from_utf8_lossy(&header.name).into_owned(),
        None => String::from_utf8_lossy(&record.body).trim_end().to_owned(),
    });
    let expected = (0..count).map(|n| {
        if lost.contains(&n) {
            "leat-lost".to_owned()
        } else {
            n.to_string()
        }
    });
    assert_eq!(
        found.collect::<Vec<_>>(),
        expected.collect::<Vec<_>>(),
        "{stream}"
    );
    assert_eq!(
        process
            .append(stream, &[&count.to_string()])
            .await
            .expect("appended")
            .start
            .seq_num,
        count
    );
}

#[track_caller]
pub(crate) fn assert_loss(shown: &str, loss: Option<&str>) {
    assert_eq!(
        shown.contains(&format!("LOST:   {}", loss.unwrap_or_default())),
        loss.is_some(),
        "{shown}"
    );
}

pub(crate) async fn manifest_of(cluster: &Cluster, stream: &str) -> Manifest {
    for key in keys(cluster, "manifest/").await {
        let object = cluster.store.get(&key).await.expect("read").expect("there");
        let manifest = Manifest::decode_any(&object.bytes).expect("intact");
        if manifest
            .identity
            .as_ref()
            .is_some_and(|of| of.name == name(stream))
        {
            return manifest;
        }
    }
    panic!("no manifest of {stream}");
}

/// The history of the stream `s`, which must have this position.
pub(crate) async fn history(cluster: &Cluster, position: u64) -> String {
    let path = format!("s/events?limit=1&after={position}");
    let (_, page) = call_path(&cluster.process(), "GET", &path, &serde_json::Value::Null).await;
    page["history"]
        .as_str()
        .unwrap_or_else(|| panic!("{page}"))
        .to_owned()
}

//! Which commits attach a stream to a journal, and how long the stream stays there.

use std::sync::Arc;
use std::time::Duration;

use leat::engine::{Engine, JournalOptions, Options};
use leat::storage::key;
use leat::store::Operation;
use tokio::time::{interval, sleep};

use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::fake_store::latencies::{OF_COSTS, STANDARD};
use crate::helpers::journals::{append_to_all, cluster, eager, function, streams, with_journal};
use crate::helpers::objects::{count, keys, manifest, manifests};
use crate::helpers::simulated_loads::{busy_server, duration_ms, simulate};
use crate::helpers::sweeps::{SECOND, create, kept_for, sweep};

fn using(journal: Option<JournalOptions>, cluster: Cluster) -> Cluster {
    let options = Options {
        journal,
        ..Options::default()
    };
    Cluster { options, ..cluster }
}

/// Whether the manifest of the stream `s` names a journal.
async fn is_attached(cluster: &Cluster) -> bool {
    manifest(cluster).await.journal.is_some()
}

#[apply(simulated_test!)]
async fn a_large_commit_leaves_its_stream_detached_also_if_its_records_are_in_a_chunk() {
    let cluster = cluster();
    let server = with_journal(&cluster, &["s".to_owned()]).await;
    for bytes in [4_000, 5_000, 5_000, 10, 50_000, 50_000, 10] {
        let body = "x".repeat(bytes);
        server.append("s", &[&body]).await.expect("appended");
        assert_eq!(is_attached(&cluster).await, bytes <= 4_000, "{bytes}");
    }
    assert_eq!(cluster.process().bodies("s").await.len(), 10);
}

/// Sends an append at each tick, without waiting for the earlier ones.
fn keep_appending(server: &Arc<Process>, streams: Vec<String>, bytes: usize, every: Duration) {
    let server = server.clone();
    tokio::spawn(async move {
        let mut ticks = interval(every);
        for stream in streams.into_iter().cycle() {
            ticks.tick().await;
            let server = server.clone();
            tokio::spawn(async move { server.append(&stream, &[&"x".repeat(bytes)]).await });
        }
    });
}

/// Another process appends at random moments to a stream that a busy server fills with large batches. Returns the mean
/// milliseconds of these appends, and their writes to the journal.
fn beside_large_batches(journal: Option<JournalOptions>) -> (u64, usize) {
    const SAMPLES: u64 = 60;
    simulate(OF_COSTS, async |cluster| {
        let has_journal = journal.is_some();
        let cluster = using(journal, cluster);
        let server = Arc::new(cluster.process_with_basin().await);
        keep_appending(&server, streams(8), 10, SECOND / 16);
        sleep(3 * SECOND).await;
        assert_eq!(count(&cluster, "journal/").await > 0, has_journal);
        server.append("s", &["first"]).await.expect("created");
        keep_appending(&server, vec!["s".to_owned()], 50_000, SECOND / 40);
        let other = function(&cluster);
        let mut total_ms = 0;
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..SAMPLES {
            sleep(Duration::from_millis(random.u64(500..1_500))).await;
            total_ms += duration_ms(other.append("s", &["small"])).await;
        }
        (
            total_ms / SAMPLES,
            other.faults.count(Operation::Create, "journal/"),
        )
    })
}

#[test]
fn another_process_appends_beside_large_batches_without_a_release() {
    let (with_ms, releases) = beside_large_batches(Some(JournalOptions {
        address: Some("http://server".to_owned()),
        ..JournalOptions::default()
    }));
    let (without_ms, _) = beside_large_batches(None);
    assert!(
        releases == 0 && with_ms <= without_ms * 5 / 4,
        "{releases} releases, {with_ms} ms instead of {without_ms} ms"
    );
}

#[test]
fn a_server_with_only_large_appends_is_found_by_others_and_attaches_no_stream() {
    simulate(STANDARD, async |cluster| {
        let journal = JournalOptions {
            address: Some("http://server".to_owned()),
            ..JournalOptions::default()
        };
        let cluster = using(Some(journal), cluster);
        let server = Arc::new(cluster.process_with_basin().await);
        keep_appending(&server, streams(8), 50_000, SECOND / 16);
        sleep(4 * SECOND).await;
        let other = Engine::new(
            cluster.store.clone(),
            cluster.clock.clone(),
            Options::default(),
        );
        let found = other.find_servers().await;
        assert_eq!(found.expect("listed"), ["http://server"]);
        assert!(
            manifests(&cluster)
                .await
                .iter()
                .all(|stream| stream.journal.is_none())
        );
    });
}

#[apply(simulated_test!)]
async fn entries_wait_for_their_interval_only_while_the_load_is_high() {
    let cluster = Cluster::new();
    let streams = streams(20);
    let server = busy_server(&cluster, &streams).await;
    let ten_appends_ms = async || {
        let entries = server.faults.count(Operation::Create, "journal/");
        let mut total_ms = 0;
        for _ in 0..10 {
            total_ms += duration_ms(server.append("s0", &["lone"])).await;
        }
        assert_eq!(
            server.faults.count(Operation::Create, "journal/"),
            entries + 10
        );
        total_ms
    };
    for _ in 0..2 {
        for _ in 0..20 {
            append_to_all(&server, &streams, "burst").await;
            sleep(SECOND / 10).await;
        }
        assert!(ten_appends_ms().await >= 9 * 55);
        sleep(12 * SECOND).await;
        let quiet_ms = ten_appends_ms().await;
        assert!(quiet_ms < 55, "{quiet_ms} ms");
    }
}

/// The entries and the manifests that a server writes for appends of 200 bytes to a stream, four a second.
async fn writes_of_trickle(server: &Process, stream: &str, appends: usize) -> (usize, usize) {
    let writes = || {
        (
            server.faults.count(Operation::Create, "journal/"),
            server.faults.count(Operation::Replace, "manifest/"),
        )
    };
    let before = writes();
    for _ in 0..appends {
        let body = "x".repeat(200);
        server.append(stream, &[&body]).await.expect("appended");
        sleep(SECOND / 4).await;
    }
    let after = writes();
    (after.0 - before.0, after.1 - before.1)
}

#[test]
fn on_a_quiet_server_streams_stay_in_the_journal_and_no_others_join_it() {
    simulate(STANDARD, async |cluster| {
        let mut streams = streams(20);
        streams.push("s".to_owned());
        let server = busy_server(&cluster, &streams).await;
        append_to_all(&server, &streams, "busy").await;
        assert!(is_attached(&cluster).await);

        assert_eq!(writes_of_trickle(&server, "s", 20).await, (20, 0));
        sleep(30 * SECOND).await;
        assert_eq!(writes_of_trickle(&server, "s", 20).await, (20, 0));

        // One commit of the manifest rolls the inline tail into a chunk.
        assert_eq!(writes_of_trickle(&server, "s", 140).await, (139, 1));
        assert_eq!(count(&cluster, "data/").await, 1);
        assert!(is_attached(&cluster).await);
        assert_eq!(cluster.process().bodies("s").await.len(), 185);

        server.append("new", &["first"]).await.expect("created");
        assert_eq!(writes_of_trickle(&server, "new", 10).await, (0, 10));
    });
}

/// Whether a journal entry has a copy of this text.
async fn is_in_a_journal(cluster: &Cluster, text: &str) -> bool {
    for key in keys(cluster, "journal/").await {
        let object = cluster.store.get(&key).await.expect("readable");
        if String::from_utf8_lossy(&object.expect("listed").bytes).contains(text) {
            return true;
        }
    }
    false
}

/// No stream attaches or rolls meanwhile, so only the appends themselves can end the journal.
#[apply(simulated_test!)]
async fn a_trickle_ends_its_journal_after_an_hour_so_that_expired_records_leave_it() {
    const STEP_MS: u64 = 11 * 60 * 1_000;
    for options in [JournalOptions::default(), eager()] {
        let cluster = using(Some(options), Cluster::timed());
        let server = cluster.process_with_basin().await;
        let streams = streams(20);
        for stream in &streams {
            create(&server, stream, kept_for(3_600)).await;
        }
        for _ in 0..10 {
            append_to_all(&server, &streams, "burst").await;
            sleep(SECOND / 10).await;
        }
        server.append("s0", &["expiring"]).await.expect("appended");
        assert!(is_in_a_journal(&cluster, "expiring").await);
        let first = keys(&cluster, "journal/").await.pop_first();
        let id = key::journal_id(&first.expect("an entry")).expect("of a journal");
        let trickle = async |steps| {
            for _ in 0..steps {
                cluster.clock.advance_ms(STEP_MS);
                sleep(Duration::from_millis(STEP_MS)).await;
                append_to_all(&server, &streams[..2], "trickle").await;
            }
        };
        let engine = Engine::new(
            cluster.store.clone(),
            cluster.clock.clone(),
            Options::default(),
        );
        let has_ended = async || {
            let journals = engine.list_journals().await;
            let mut journals = journals.expect("listed").into_iter();
            journals.any(|journal| journal.id == id && journal.has_ended)
        };

        let manifests = server.faults.count(Operation::Replace, "manifest/");
        trickle(5).await;
        assert_eq!(
            server.faults.count(Operation::Replace, "manifest/"),
            manifests
        );
        assert!(!has_ended().await);
        trickle(1).await;
        sleep(SECOND).await;
        assert!(has_ended().await);

        // The entries stay for 25 hours after the end.
        for _ in 0..10 {
            trickle(15).await;
            sweep(&cluster.process()).await;
        }
        assert!(!is_in_a_journal(&cluster, "expiring").await);
        assert_eq!(cluster.process().tail("s0").await.expect("known"), 167);
    }
}

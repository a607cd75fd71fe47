//! What a writer keeps after a lost race, and what it tells the others.

use std::time::Duration;

use leat::store::Operation;
use tokio::time::sleep;

use crate::helpers::backups::for_good;
use crate::helpers::cluster::{Cluster, Process, basin};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::objects::assert_tidy;
use crate::helpers::simulated_loads::simulate;
use crate::helpers::sweeps::command;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Runs a call whose first commit reaches the store only after `meanwhile` has ended.
async fn overtaken(
    loser: &Process,
    call: impl Future<Output = ()>,
    meanwhile: impl Future<Output = ()>,
) {
    let faults = &loser.faults;
    let late = Fault::Delay(Duration::from_millis(500));
    faults.inject(Operation::Replace, "manifest/", 1, late);
    tokio::join!(call, async {
        faults.seen(1, Operation::Replace, "manifest/").await;
        meanwhile.await;
    });
    loser.service.wait_until_idle().await;
    assert_eq!(faults.count(Operation::Replace, "manifest/"), 2);
}

async fn append(process: &Process, body: &str) {
    process.append("s", &[body]).await.expect("appended");
}

/// A trim needs an earlier visit of the sweeper than the stream has planned.
async fn trim(process: &Process) {
    command(process, "s", "trim", 1_u64.to_be_bytes().to_vec()).await;
}

/// The creator of a stream, and a process that does not know it yet.
async fn rival_and_loser(cluster: &Cluster) -> (Process, Process) {
    let rival = cluster.process();
    let created = rival.service.ensure_basin(&basin(), for_good(None)).await;
    created.expect("created");
    append(&rival, "first").await;
    (rival, cluster.process())
}

/// A second marker would double the time in which other commits can come first.
#[apply(simulated_test!)]
async fn the_next_attempt_names_the_same_due_marker() {
    let cluster = Cluster::timed();
    let (rival, loser) = rival_and_loser(&cluster).await;
    overtaken(&loser, trim(&loser), append(&rival, "x")).await;
    assert_eq!(loser.faults.count(Operation::Put, "due/"), 1);
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn the_next_attempt_names_the_due_marker_of_its_upload() {
    let cluster = Cluster::timed();
    let (rival, loser) = rival_and_loser(&cluster).await;
    let large = "x".repeat(100_000);
    overtaken(&loser, append(&loser, &large), append(&rival, "x")).await;
    assert_eq!(loser.faults.count(Operation::Put, "due/"), 1);
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn a_due_marker_that_the_winner_has_made_needless_is_removed() {
    let cluster = Cluster::timed();
    let (rival, loser) = rival_and_loser(&cluster).await;
    overtaken(&loser, trim(&loser), trim(&rival)).await;
    assert_eq!(loser.faults.count(Operation::Delete, "due/"), 1);
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn the_next_attempt_names_no_due_marker_that_was_removed_during_a_freeze() {
    let cluster = Cluster::timed();
    let (rival, loser) = rival_and_loser(&cluster).await;
    let days_pass = async {
        append(&rival, "x").await;
        cluster.clock.advance_ms(3 * DAY_MS);
        assert_eq!(rival.sweep().await.expect("swept").failures, 0);
    };
    overtaken(&loser, trim(&loser), days_pass).await;
    assert_eq!(loser.faults.count(Operation::Put, "due/"), 2);
    // The sweeper has taken the first marker for that of an interrupted upload, and has planned a search.
    cluster.clock.advance_ms(2 * DAY_MS);
    assert_eq!(rival.sweep().await.expect("swept").failures, 0);
    assert_tidy(&cluster).await;
}

/// Whether a new process uses the inbox, a pause after a writer was overtaken by this many commits.
fn sends_a_newcomer_to_the_inbox(overtaking: usize, pause: Duration) -> bool {
    simulate(STANDARD.without_jitter(), async |cluster| {
        let (rival, loser) = rival_and_loser(&cluster).await;
        let commits = async {
            for _ in 0..overtaking {
                append(&rival, "x").await;
            }
        };
        overtaken(&loser, append(&loser, "late"), commits).await;
        sleep(pause).await;
        let newcomer = cluster.process();
        append(&newcomer, "new").await;
        assert_eq!(rival.bodies("s").await.len(), overtaking + 3);
        newcomer.faults.count(Operation::Put, "inbox/") > 0
    })
}

#[test]
fn a_writer_that_two_commits_have_overtaken_sends_others_to_the_inbox_for_a_moment() {
    assert!(sends_a_newcomer_to_the_inbox(2, Duration::ZERO));
    assert!(!sends_a_newcomer_to_the_inbox(1, Duration::ZERO));
    assert!(!sends_a_newcomer_to_the_inbox(2, Duration::from_secs(1)));
}

//! What a writer keeps after a lost race, and what it tells the others.

use std::time::Duration;

use futures::future::try_join_all;
use leat::engine::Engine;
use leat::store::Operation;
use tokio::time::sleep;

use crate::helpers::backups::for_good;
use crate::helpers::cluster::{Cluster, Process, basin, batch, record, submit, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::objects::{assert_tidy, manifest};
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
    let late = Fault::Delay(Duration::from_millis(150));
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
    let created = rival
        .service
        .basins()
        .ensure_basin(&basin(), for_good(None))
        .await;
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
async fn the_next_attempt_of_an_update_names_the_same_due_marker() {
    let cluster = Cluster::timed();
    let (rival, loser) = rival_and_loser(&cluster).await;
    let store = loser.faults.clone().into_store();
    let engine = Engine::new(store, cluster.clock.clone(), cluster.options.clone());
    let stream = engine.stream(&manifest(&cluster).await.identity.expect("live"));
    let trim = async {
        let updated = stream.update(|now| {
            let mut next = now.next();
            next.log.trim_point = 1;
            Some(next)
        });
        updated.await.expect("updated");
        engine.wait_until_idle().await;
    };
    overtaken(&loser, trim, append(&rival, "x")).await;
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
    // The sweeper plans one more visit when it removes a spare marker.
    cluster.clock.advance_ms(2 * DAY_MS);
    assert_eq!(rival.sweep().await.expect("swept").failures, 0);
    assert_tidy(&cluster).await;
}

/// Lets this many commits overtake an append, which then succeeds.
async fn overtake_by((rival, loser): (Process, Process), commits: usize) {
    let overtaking = async {
        for _ in 0..commits {
            append(&rival, "x").await;
        }
    };
    overtaken(&loser, append(&loser, "late"), overtaking).await;
}

/// Whether the append of a new process goes into the inbox.
async fn newcomer_submits(cluster: &Cluster) -> bool {
    let newcomer = cluster.process();
    append(&newcomer, "new").await;
    newcomer.faults.count(Operation::Put, "inbox/") > 0
}

#[test]
fn a_writer_that_two_commits_have_overtaken_sends_others_to_the_inbox() {
    for (commits, submits) in [(1, false), (2, true)] {
        simulate(STANDARD.without_jitter(), async |cluster| {
            overtake_by(rival_and_loser(&cluster).await, commits).await;
            assert_eq!(newcomer_submits(&cluster).await, submits, "{commits}");
        });
    }
}

#[test]
fn new_records_do_not_renew_an_old_mark_of_congestion() {
    simulate(STANDARD.without_jitter(), async |cluster| {
        overtake_by(rival_and_loser(&cluster).await, 2).await;
        sleep(Duration::from_secs(1)).await;
        for _ in 0..3 {
            assert!(!newcomer_submits(&cluster).await);
        }
    });
}

/// If a loaded server waited in the inbox, one append a second of other processes would cost it a fifth of its rate.
#[test]
fn a_writer_with_several_callers_ignores_a_mark_of_congestion() {
    for (callers, submissions) in [(1, 1), (2, 0)] {
        simulate(STANDARD.without_jitter(), async |cluster| {
            let others = rival_and_loser(&cluster).await;
            let server = cluster.process();
            let session = server.service.records().append_session(&target("s")).await;
            let session = session.expect("open");
            let queued = (0..callers).map(|_| submit(&session, None, batch(vec![record(b"x")])));
            try_join_all(queued).await.expect("appended");
            overtake_by(others, 2).await;
            append(&server, "next").await;
            assert_eq!(server.faults.count(Operation::Put, "inbox/"), submissions);
        });
    }
}

/// A function that has had two callers once would otherwise ignore all marks, and wait like a server.
#[test]
fn a_writer_forgets_its_several_callers_during_a_long_pause() {
    simulate(STANDARD.without_jitter(), async |cluster| {
        let others = rival_and_loser(&cluster).await;
        let server = cluster.process();
        let session = server.service.records().append_session(&target("s")).await;
        let session = session.expect("open");
        let queued = (0..2).map(|_| submit(&session, None, batch(vec![record(b"x")])));
        try_join_all(queued).await.expect("appended");
        sleep(Duration::from_secs(2)).await;
        overtake_by(others, 2).await;
        append(&server, "next").await;
        assert_eq!(server.faults.count(Operation::Put, "inbox/"), 1);
    });
}

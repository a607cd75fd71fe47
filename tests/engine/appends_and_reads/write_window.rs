//! The write window makes one session fast. It moves no deadline, and delays other writers by one window at most.

use std::time::Duration;

use futures::future::join_all;
use leat::runtime::memory::Budget;
use leat::store::Operation;
use tokio::time::{Instant, sleep};

use crate::helpers::cluster::{Process, batch, record, submit, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::latencies::Uplink;
use crate::helpers::fast_sessions::{
    FAST, GROWN, INPUT_BYTES, MIB, cluster, grown, held_bytes, input, session, start, try_session,
    try_session_of,
};

/// A budget that is too small for the window to grow.
const SMALL_BUDGET_BYTES: usize = 60 * MIB;
/// The time in which the largest window is uploaded and committed on a fast uplink.
const WINDOW_TIME: Duration = Duration::from_millis(600);
const APPEND_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The mean latency of a series of small appends by `writer`, while `process` runs a session on the stream `s`.
async fn latency_beside_session(process: &Process, writer: &Process, name: &str) -> Duration {
    let append = async |number: u32| {
        sleep(number * Duration::from_millis(97)).await;
        let began = Instant::now();
        writer.append(name, &["small"]).await.expect("appended");
        began.elapsed()
    };
    let appends = join_all((0..12).map(append));
    let (_, latencies) = tokio::join!(session(process, "s", 70), appends);
    latencies.iter().sum::<Duration>() / 12
}

#[apply(simulated_test!)]
async fn one_session_writes_more_than_one_connection_carries_and_fills_its_chunks() {
    let process = start(&cluster(FAST)).await;
    let rate = session(&process, "s", 200).await;
    let uploads = process.faults.count(Operation::Put, "data/");
    let commits = process.faults.count(Operation::Replace, "manifest/");
    println!("{rate:.0} MiB/s with {uploads} uploads and {commits} commits");
    assert!(commits <= uploads / 2);
    assert!(rate > 90.0);
    assert!(uploads <= 200 / 8 + 3);
}

#[apply(simulated_test!)]
async fn small_appends_are_not_slower_beside_a_session_whose_window_may_grow() {
    for (name, is_same_process) in [("other", true), ("s", true), ("s", false)] {
        let mut latencies = Vec::new();
        for budget in [Budget::new(SMALL_BUDGET_BYTES), Budget::default()] {
            let mut cluster = cluster(FAST);
            cluster.options.memory = budget;
            let process = start(&cluster).await;
            let second = cluster.process();
            let writer = if is_same_process { &process } else { &second };
            writer.append(name, &["small"]).await.expect("appended");
            latencies.push(latency_beside_session(&process, writer, name).await);
        }
        println!("{name}, same process {is_same_process}: {latencies:?}");
        assert!(latencies[1] <= latencies[0]);
    }
}

#[apply(simulated_test!)]
async fn a_full_window_shrinks_after_a_small_append_of_another_caller() {
    for is_same_process in [true, false] {
        let cluster = cluster(FAST);
        let process = start(&cluster).await;
        let second = cluster.process();
        let writer = if is_same_process { &process } else { &second };
        let append = async {
            grown(&process).await;
            let began = Instant::now();
            writer.append("s", &["small"]).await.expect("appended");
            // Another process commits in a gap, and does not wait for the window.
            let longest = if is_same_process {
                WINDOW_TIME
            } else {
                Duration::from_millis(300)
            };
            assert!(began.elapsed() < longest, "{:?}", began.elapsed());
            sleep(Duration::from_secs(2)).await;
            let held = held_bytes(&process, "s").await;
            assert!((1..10 * MIB).contains(&held), "{held}");
        };
        tokio::join!(session(&process, "s", 250), append);
    }
}

/// The latency of the first small append to the stream of a fast session, which arrives after this time.
async fn first_latency(budget: Budget, arrival: Duration, way: Way) -> Duration {
    let mut cluster = cluster(FAST);
    cluster.options.memory = budget;
    let process = start(&cluster).await;
    let other = cluster.process();
    let append = async {
        sleep(arrival).await;
        let began = Instant::now();
        match way {
            Way::Single => assert!(process.append("s", &["small"]).await.is_ok()),
            Way::InSession => {
                let (positions, _) = try_session_of(&process, "s", 1, |_| input(0, 5)).await;
                assert_eq!(positions.len(), 1);
            }
            Way::FromOtherProcess => assert!(other.append("s", &["small"]).await.is_ok()),
        }
        began.elapsed()
    };
    // The test needs no more than the small append, so the session is dropped unfinished.
    tokio::select! {
        _ = session(&process, "s", 200) => panic!("the small append has waited for the whole session"),
        latency = append => latency,
    }
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Single,
    InSession,
    FromOtherProcess,
}

/// The latencies of the first small append, for arrivals that cover a whole cycle of uploads and commits.
async fn first_latencies(budget_bytes: usize, way: Way, samples: u32) -> Vec<Duration> {
    let mut latencies = Vec::new();
    for sample in 0..samples {
        let arrival = GROWN + Duration::from_millis(330) * sample / samples;
        latencies.push(first_latency(Budget::new(budget_bytes), arrival, way).await);
    }
    latencies
}

#[apply(simulated_test!)]
async fn the_first_small_append_waits_for_one_window_at_most() {
    for way in [Way::Single, Way::InSession] {
        let latencies = first_latencies(Budget::default().bytes_max(), way, 4).await;
        println!("{way:?}: {latencies:?}");
        assert!(latencies.iter().all(|latency| *latency < WINDOW_TIME));
    }
}

#[apply(simulated_test!)]
async fn the_first_append_of_another_process_is_not_slower_beside_a_full_window() {
    // It wins or loses its race by the moment of its arrival, so it needs many samples.
    let way = Way::FromOtherProcess;
    let without_window = first_latencies(SMALL_BUDGET_BYTES, way, 16).await;
    let with_window = first_latencies(Budget::default().bytes_max(), way, 16).await;
    let mean = |latencies: &[Duration]| latencies.iter().sum::<Duration>() / 16;
    for (name, latencies) in [("with", &with_window), ("without", &without_window)] {
        println!("{name} a window: {:?} from {latencies:?}", mean(latencies));
    }
    assert!(mean(&with_window) <= mean(&without_window));
    assert!(with_window.iter().max() <= without_window.iter().max());
}

#[apply(simulated_test!)]
async fn appends_beside_a_full_window_keep_the_order_of_each_caller() {
    let process = start(&cluster(FAST)).await;
    let append = async |number: u32| {
        sleep(GROWN + number * Duration::from_millis(10)).await;
        let bytes = if number % 10 == 9 { 100_000 } else { 10 };
        let input = batch(vec![record(&vec![u8::MAX; bytes])]);
        let ack = process.append_input("s", input).await.expect("appended");
        ack.start.seq_num
    };
    let singles = join_all((0..60).map(append));
    let make_input = |number| input(number, if number % 2 == 0 { INPUT_BYTES } else { 10 });
    let session = try_session_of(&process, "s", 180, make_input);
    let ((inputs, failure), singles) = tokio::join!(session, singles);
    assert_eq!((inputs.len(), failure), (180, None));
    assert!(inputs.is_sorted() && singles.is_sorted(), "{singles:?}");

    let stored = process.read_all("s", 0).await.expect("readable");
    assert_eq!(stored.len(), 1 + 180 + 60);
    assert!(stored.is_sorted_by_key(|record| record.timestamp));
    let first_byte = |position: &u64| stored[*position as usize].body[0];
    assert!(inputs.iter().map(first_byte).eq(0..180));
    assert!(singles.iter().map(first_byte).all(|byte| byte == u8::MAX));
}

#[apply(simulated_test!)]
async fn after_a_sudden_fall_of_the_bandwidth_the_inputs_have_no_gap_and_the_next_session_succeeds()
{
    for after_mib in [9, 40] {
        let uplink = Uplink::Falling {
            after_mib,
            shared: 3,
        };
        let process = start(&cluster(uplink)).await;
        let (positions, _) = try_session(&process, "s", 70).await;
        sleep(Duration::from_secs(30)).await;
        let stored = process.read_all("s", 1).await.expect("readable");
        let numbers = stored.iter().map(|record| usize::from(record.body[0]));
        assert!(numbers.eq(0..stored.len()), "{after_mib} MiB");
        assert!(stored.len() >= positions.len(), "{after_mib} MiB");
        session(&process, "s", 20).await;
    }
}

/// Queues this many large inputs of one session after each of these pauses, in a window that has grown. Checks that the
/// last one fails, and that no commit is sent after the timeout of the first ones.
async fn assert_no_late_commit(process: &Process, inputs: usize, pauses: &[Duration]) {
    let opened = process.service.records().append_session(&target("s")).await;
    let session = opened.expect("open");
    let began = Instant::now();
    let mut outcomes = Vec::new();
    for pause in pauses {
        sleep(*pause).await;
        for _ in 0..inputs {
            let memory = session.memory().take(INPUT_BYTES).await;
            let input = batch(vec![record(&vec![0; INPUT_BYTES])]);
            outcomes.push(submit(&session, Some(memory), input));
        }
    }
    let commits = || process.faults.count(Operation::Replace, "manifest/");
    sleep(APPEND_TIMEOUT - began.elapsed()).await;
    let in_time = commits();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(commits(), in_time);
    assert!(outcomes.pop().expect("an input").await.is_err());
}

#[apply(simulated_test!)]
async fn slow_uploads_in_a_full_window_move_no_deadline() {
    let process = start(&cluster(FAST)).await;
    session(&process, "s", 16).await;
    let delay = Fault::Delay(Duration::from_millis(2_900));
    process
        .faults
        .inject(Operation::Put, "data/", usize::MAX, delay);
    assert_no_late_commit(&process, 60, &[Duration::ZERO]).await;
}

#[apply(simulated_test!)]
async fn a_shared_commit_is_not_sent_again_after_the_timeout_of_its_first_group() {
    let process = start(&cluster(FAST)).await;
    session(&process, "s", 16).await;
    let faults = &process.faults;
    faults.inject(
        Operation::Put,
        "data/",
        1,
        Fault::Delay(Duration::from_secs(3)),
    );
    faults.inject(
        Operation::Replace,
        "manifest/",
        usize::MAX,
        Fault::Unavailable,
    );
    assert_no_late_commit(&process, 8, &[Duration::ZERO, Duration::from_secs(2)]).await;
}

#[apply(simulated_test!)]
async fn a_session_succeeds_on_a_slow_uplink() {
    for rate in [3, 8, 15] {
        let process = start(&cluster(Uplink::Shared(rate))).await;
        let reached = session(&process, "s", 50).await;
        assert!(reached > f64::from(rate) * 0.75, "{reached} of {rate}");
    }
}

#[apply(simulated_test!)]
async fn a_session_survives_if_the_store_becomes_slow_while_its_window_is_full() {
    let process = start(&cluster(FAST)).await;
    let slow_down = async {
        grown(&process).await;
        let delay = Fault::Delay(Duration::from_millis(1_400));
        process
            .faults
            .inject(Operation::Replace, "manifest/", usize::MAX, delay);
        sleep(Duration::from_millis(300)).await;
        let input = batch(vec![record(&[0; 40_000])]);
        process.append_input("s", input).await.expect("appended");
        sleep(Duration::from_secs(7)).await;
        assert!(held_bytes(&process, "s").await < 10 * MIB);
    };
    tokio::join!(session(&process, "s", 90), slow_down);
}

#[apply(simulated_test!)]
async fn a_grown_window_takes_no_room_from_sessions_that_join_its_stream() {
    let process = start(&cluster(FAST)).await;
    let others = async {
        grown(&process).await;
        join_all((0..7).map(|_| session(&process, "s", 10))).await
    };
    tokio::join!(session(&process, "s", 120), others);
}

#[apply(simulated_test!)]
async fn a_session_of_another_process_can_join_a_fast_stream() {
    let cluster = cluster(FAST);
    let process = start(&cluster).await;
    let other = async {
        grown(&process).await;
        session(&cluster.process(), "s", 30).await
    };
    tokio::join!(session(&process, "s", 100), other);
}

#[apply(simulated_test!)]
async fn a_session_does_not_grow_while_half_of_the_budget_is_used() {
    let cluster = cluster(FAST);
    let budget = &cluster.options.memory;
    let _others = budget.share().take(budget.bytes_max() / 2).await;
    let process = start(&cluster).await;
    let check = async {
        sleep(GROWN).await;
        assert!(held_bytes(&process, "s").await < 10 * MIB);
    };
    tokio::join!(session(&process, "s", 40), check);
}

#[apply(simulated_test!)]
async fn a_failure_among_parallel_uploads_leaves_only_the_acknowledged_inputs() {
    for (operation, prefix, times, fault) in [
        (Operation::Put, "data/", 1, Fault::Refused),
        (Operation::Put, "data/", 1, Fault::Hang),
        (Operation::Replace, "manifest/", usize::MAX, Fault::Hang),
    ] {
        let cluster = cluster(FAST);
        let process = start(&cluster).await;
        let fail = async {
            grown(&process).await;
            process.faults.inject(operation, prefix, times, fault);
            Instant::now()
        };
        let ((positions, failure), failed) = tokio::join!(try_session(&process, "s", 100), fail);
        assert!(failure.is_some(), "{operation} {fault:?}");
        assert!(failed.elapsed() < Duration::from_millis(5_200));
        process.faults.heal();
        sleep(Duration::from_secs(10)).await;

        let budget = &cluster.options.memory;
        assert!(budget.share().try_take(budget.bytes_max()).is_some());
        let stored = process.read_all("s", 1).await.expect("readable");
        let numbers = stored.iter().map(|record| usize::from(record.body[0]));
        assert!(numbers.eq(0..positions.len()), "{operation} {fault:?}");
        process.append("s", &["after"]).await.expect("appended");
    }
}

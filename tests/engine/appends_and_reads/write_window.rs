//! The write window makes one session fast, without harm to that session or to other writers.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, BufMut, Bytes};
use futures::future::join_all;
use futures::{StreamExt, stream};
use http::Request;
use http_body_util::BodyExt;
use leat::api::{ApiOptions, router};
use leat::memory::Budget;
use leat::store::{Operation, memory};
use prost::Message;
use s2_api::v1::stream::proto::{AppendAck, AppendInput, AppendRecord};
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

use crate::helpers::backups::keeping;
use crate::helpers::cluster::{Cluster, Process, basin, batch, record, target};
use crate::helpers::faulty_store::Fault;
use crate::helpers::simulated_s3::{OF_COSTS, Simulated, Uplink};

const MIB: usize = 1024 * 1024;
const INPUT_BYTES: usize = 1_000 * 1024;
const FAST: Uplink = Uplink::PerConnection(80);
/// The time after which a session on a fast uplink has filled the largest window.
const GROWN: Duration = Duration::from_millis(600);
/// A budget that is too small for the window to grow.
const SMALL_BUDGET_BYTES: usize = 60 * MIB;

/// Processes whose PUTs take 60 ms, plus the time on this uplink.
fn cluster(uplink: Uplink) -> Cluster {
    let class = OF_COSTS.without_jitter().with_uplink(uplink);
    Cluster {
        store: Simulated::over(memory(), class, Duration::ZERO),
        ..Cluster::new()
    }
}

/// A process that has written the first record of the stream `s`.
async fn start(cluster: &Cluster) -> Process {
    let process = keeping(cluster).await;
    process.append("s", &["first"]).await.expect("created");
    process
}

/// A frame with one record, whose bytes all are this number.
fn frame(number: u8, bytes: usize) -> Bytes {
    let record = AppendRecord {
        body: vec![number; bytes].into(),
        ..AppendRecord::default()
    };
    let input = AppendInput {
        records: vec![record],
        ..AppendInput::default()
    };
    let mut frame = Vec::new();
    frame.put_uint(input.encoded_len() as u64 + 1, 3);
    frame.put_u8(0);
    input.encode(&mut frame).expect("a vector grows");
    frame.into()
}

/// Sends inputs as fast as the server reads them. Returns their acknowledged positions, and the status of a failure.
async fn try_session(process: &Process, name: &str, inputs: u8) -> (Vec<u64>, Option<u16>) {
    try_session_of(process, name, inputs, |_| INPUT_BYTES).await
}

async fn try_session_of(
    process: &Process,
    name: &str,
    inputs: u8,
    size_of_input: fn(u8) -> usize,
) -> (Vec<u64>, Option<u16>) {
    let frames = stream::iter(0..inputs)
        .map(move |number| frame(number, size_of_input(number)))
        .map(Ok::<_, Infallible>);
    let request = Request::post(format!("/v1/streams/{name}/records"))
        .version(http::Version::HTTP_2)
        .header("content-type", "s2s/proto")
        .header("s2-basin", basin().as_str())
        .body(Body::from_stream(frames));
    let app = router(process.service.clone(), ApiOptions::default());
    let Ok(response) = app.oneshot(request.expect("valid")).await;
    assert_eq!(response.status(), 200);
    let body = response.into_body().collect().await;
    let mut rest = body.expect("no error").to_bytes();
    let mut positions = Vec::new();
    while !rest.is_empty() {
        let length = rest.get_uint(3) as usize;
        let mut message = rest.split_to(length);
        if message.get_u8() != 0 {
            return (positions, Some(message.get_u16()));
        }
        let ack = AppendAck::decode(message).expect("an acknowledgement");
        positions.push(ack.start.expect("a position").seq_num);
    }
    (positions, None)
}

/// Runs a session that must succeed, and returns its MiB a second.
async fn session(process: &Process, name: &str, inputs: u8) -> f64 {
    let began = Instant::now();
    let (positions, failure) = try_session(process, name, inputs).await;
    assert_eq!((positions.len(), failure), (usize::from(inputs), None));
    assert!(positions.is_sorted());
    (positions.len() * INPUT_BYTES) as f64 / MIB as f64 / began.elapsed().as_secs_f64()
}

/// The memory that the inputs of a stream hold.
async fn held_bytes(process: &Process, name: &str) -> usize {
    let opened = process.service.append_session(&target(name)).await;
    opened.expect("open").memory().held()
}

/// Waits until a session that starts now has filled the largest window of the stream `s`.
async fn grown(process: &Process) {
    sleep(GROWN).await;
    assert!(held_bytes(process, "s").await > 24 * MIB);
}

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
    println!("{rate:.0} MiB/s with {uploads} uploads");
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
            println!("same process {is_same_process}: {:?}", began.elapsed());
            assert!(began.elapsed() < Duration::from_millis(1_500));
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
    let append = async {
        sleep(arrival).await;
        let began = Instant::now();
        match way {
            Way::Single => assert!(process.append("s", &["small"]).await.is_ok()),
            Way::InSession => assert_eq!(try_session_of(&process, "s", 1, |_| 5).await.0.len(), 1),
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
}

#[apply(simulated_test!)]
async fn the_first_small_append_is_not_slower_behind_a_full_window() {
    for way in [Way::Single, Way::InSession] {
        let mut without_window = Duration::ZERO;
        let mut with_window = Duration::ZERO;
        for phase in 0..4 {
            let arrival = GROWN + phase * Duration::from_millis(45);
            without_window += first_latency(Budget::new(SMALL_BUDGET_BYTES), arrival, way).await;
            with_window += first_latency(Budget::default(), arrival, way).await;
        }
        println!(
            "{way:?}: {:?}, not {:?}",
            with_window / 4,
            without_window / 4
        );
        assert!(with_window <= without_window, "{way:?}");
    }
}

#[apply(simulated_test!)]
async fn appends_that_overtake_a_window_keep_the_order_of_each_caller() {
    let process = start(&cluster(FAST)).await;
    let append = async |number: u32| {
        sleep(GROWN + number * Duration::from_millis(10)).await;
        let bytes = if number % 10 == 9 { 100_000 } else { 10 };
        let input = batch(vec![record(&vec![u8::MAX; bytes])]);
        let ack = process.append_input("s", input).await.expect("appended");
        ack.start.seq_num
    };
    let singles = join_all((0..60).map(append));
    // The small inputs must not overtake the large ones of their own session.
    let size_of_input = |number| if number % 2 == 0 { INPUT_BYTES } else { 10 };
    let session = try_session_of(&process, "s", 180, size_of_input);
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
async fn a_session_and_single_appends_survive_a_sudden_fall_of_the_bandwidth() {
    for after_mib in [4, 9, 16, 40] {
        let uplink = Uplink::Falling {
            after_mib,
            shared: 3,
        };
        let process = start(&cluster(uplink)).await;
        let appends = async {
            sleep(Duration::from_secs(1)).await;
            for _ in 0..3 {
                let appended = process.append("s", &["small"]).await;
                assert!(appended.is_ok(), "{after_mib} MiB: {appended:?}");
            }
        };
        tokio::join!(session(&process, "s", 70), appends);
    }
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
        // Without the window, this append would wait for one commit, and share the next one.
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
    tokio::join!(session(&process, "s", 70), others);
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

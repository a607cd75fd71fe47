//! Append sessions that send large inputs as fast as a simulated S3 takes them.

use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, BufMut, Bytes};
use futures::{StreamExt, stream};
use http::Request;
use http_body_util::BodyExt;
use leat::api::{ApiOptions, router};
use leat::store::memory;
use prost::Message;
use s2_api::v1::stream::proto::{AppendAck, AppendInput, AppendRecord};
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

use crate::helpers::backups::keeping;
use crate::helpers::cluster::{Cluster, Process, basin, target};
use crate::helpers::fake_store::Faulty;
use crate::helpers::fake_store::latencies::{OF_COSTS, Uplink};

pub(crate) const MIB: usize = 1024 * 1024;
pub(crate) const INPUT_BYTES: usize = 1_000 * 1024;
pub(crate) const FAST: Uplink = Uplink::PerConnection(80);
/// The time after which a session on a fast uplink has filled the largest window.
pub(crate) const GROWN: Duration = Duration::from_millis(600);

/// Processes whose PUTs take 60 ms, plus the time on this uplink.
pub(crate) fn cluster(uplink: Uplink) -> Cluster {
    let class = OF_COSTS.without_jitter().with_uplink(uplink);
    Cluster {
        store: Faulty::over(memory())
            .with_latencies(class, Duration::ZERO)
            .into_store(),
        ..Cluster::new()
    }
}

/// A process that has written the first record of the stream `s`.
pub(crate) async fn start(cluster: &Cluster) -> Process {
    let process = keeping(cluster).await;
    process.append("s", &["first"]).await.expect("created");
    process
}

/// An input with one record, whose bytes all are this number.
pub(crate) fn input(number: u8, bytes: usize) -> AppendInput {
    let record = AppendRecord {
        body: vec![number; bytes].into(),
        ..AppendRecord::default()
    };
    AppendInput {
        records: vec![record],
        ..AppendInput::default()
    }
}

fn frame(input: &AppendInput) -> Bytes {
    let mut frame = Vec::new();
    frame.put_uint(input.encoded_len() as u64 + 1, 3);
    frame.put_u8(0);
    input.encode(&mut frame).expect("a vector grows");
    frame.into()
}

/// Sends inputs as fast as the server reads them. Returns their acknowledged positions, and the status of a failure.
pub(crate) async fn try_session(
    process: &Process,
    name: &str,
    inputs: u8,
) -> (Vec<u64>, Option<u16>) {
    try_session_of(process, name, inputs, |number| input(number, INPUT_BYTES)).await
}

pub(crate) async fn try_session_of(
    process: &Process,
    name: &str,
    inputs: u8,
    make_input: impl Fn(u8) -> AppendInput + Send + 'static,
) -> (Vec<u64>, Option<u16>) {
    let frames = stream::iter(0..inputs)
        .map(move |number| frame(&make_input(number)))
        .map(Ok::<_, !>);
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
pub(crate) async fn session(process: &Process, name: &str, inputs: u8) -> f64 {
    let began = Instant::now();
    let (positions, failure) = try_session(process, name, inputs).await;
    assert_eq!((positions.len(), failure), (usize::from(inputs), None));
    assert!(positions.is_sorted());
    (positions.len() * INPUT_BYTES) as f64 / MIB as f64 / began.elapsed().as_secs_f64()
}

/// The memory that the inputs of a stream hold.
pub(crate) async fn held_bytes(process: &Process, name: &str) -> usize {
    let opened = process
        .service
        .records()
        .append_session(&target(name))
        .await;
    opened.expect("open").memory().held()
}

/// Waits until a session that starts now has filled the largest window of the stream `s`.
pub(crate) async fn grown(process: &Process) {
    sleep(GROWN).await;
    assert!(held_bytes(process, "s").await > 24 * MIB);
}

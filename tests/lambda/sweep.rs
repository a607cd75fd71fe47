//! The binary as the function that sweeps on a schedule.

use std::time::Duration;

use serde_json::{Value, json};

use crate::function::{Environment, Function, append, call};
use crate::gateway_events::Gateway;
use crate::runtime_api::{Piece, Runtime};

fn schedule() -> Value {
    json!({ "version": "0", "id": "e", "detail-type": "Scheduled Event", "source": "aws.scheduler" })
}

async fn sweep(runtime: &Runtime) -> Result<Value, Value> {
    match runtime
        .invoke(&schedule(), Duration::from_secs(20))
        .piece()
        .await
    {
        Piece::Whole(report) => Ok(serde_json::from_slice(&report).unwrap()),
        Piece::Failed(error) => Err(serde_json::from_slice(&error).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_event_runs_one_sweep() {
    let function = Function::with_basin(&[]).await;
    for n in 0..20 {
        function
            .call(
                Gateway::Url,
                append("gone", &format!("{n}{}", "x".repeat(2_000))),
            )
            .await
            .is(200);
    }
    function
        .call(Gateway::Url, append("kept", "x"))
        .await
        .is(200);
    function
        .call(Gateway::Url, call("DELETE", "/streams/gone"))
        .await
        .is(202);
    let runtime = Runtime::start().await;
    let sweeper = Environment::start(
        &runtime,
        &function.store(),
        &[
            ("LEAT_ROLE", "sweep"),
            ("LEAT_AUTH", ""),
            ("LEAT_LOG_FORMAT", "json"),
        ],
    );
    let report = sweep(&runtime).await.unwrap();
    assert_eq!(
        (&report["streams_purged"], &report["failures"]),
        (&json!(1), &json!(0)),
        "{report}"
    );
    assert!(report["objects_removed"].as_u64().unwrap() > 0, "{report}");
    let again = sweep(&runtime).await.unwrap();
    assert_eq!(
        (&again["markers"], &again["objects_removed"]),
        (&json!(0), &json!(0)),
        "{again}"
    );
    // The alarm uses this field.
    let logged = sweeper.log();
    let line = logged
        .lines()
        .find(|line| line.contains("\"sweep finished\""))
        .unwrap();
    let line: Value = serde_json::from_str(line).unwrap();
    assert!(line["lag_seconds"].is_u64(), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sweep_is_an_error_of_the_function() {
    let function = Function::with_basin(&[]).await;
    // Large enough for a chunk, which the next sweep must remove.
    function
        .call(Gateway::Url, append("s", &"x".repeat(50_000)))
        .await
        .is(200);
    function
        .call(Gateway::Url, call("DELETE", "/streams/s"))
        .await
        .is(202);
    let markers = std::path::Path::new(function.store().trim_start_matches("file://")).join("due");
    let mut open = vec![markers];
    while let Some(next) = open.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => open.push(path),
                false => {
                    let mut bytes = std::fs::read(&path).unwrap();
                    *bytes.last_mut().unwrap() ^= 1;
                    std::fs::write(&path, bytes).unwrap();
                }
            }
        }
    }
    let runtime = Runtime::start().await;
    let _sweeper = Environment::start(
        &runtime,
        &function.store(),
        &[("LEAT_ROLE", "sweep"), ("LEAT_AUTH", "")],
    );
    let error = sweep(&runtime).await.unwrap_err();
    assert_eq!(error["errorType"], "SweepIncomplete", "{error}");
    assert!(
        error["errorMessage"]
            .as_str()
            .unwrap()
            .contains("1 stream failed"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweeps_log_the_price_of_their_requests_when_it_reaches_a_tenth_of_a_cent() {
    let function = Function::with_basin(&[]).await;
    let runtime = Runtime::start().await;
    let mut sweeper = Environment::start(&runtime, &function.store(), &[("LEAT_ROLE", "sweep")]);
    // Each has at least two requests for $5 a million.
    for _ in 0..100 {
        sweep(&runtime).await.unwrap();
    }
    let entry: Value = serde_json::from_str(&sweeper.line()).unwrap();
    assert!(
        (0.001..0.0011).contains(&entry["StoreDollars"].as_f64().unwrap()),
        "{entry}"
    );
    assert_eq!(
        entry.as_object().unwrap().len(),
        1,
        "each metric has a price: {entry}"
    );
}

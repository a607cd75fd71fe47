//! The binary as the function that makes backups on a schedule.

use std::time::Duration;

use serde_json::{Value, json};

use crate::function::{Environment, Function, TIMEOUT, append};
use crate::gateway_events::Gateway;
use crate::runtime_api::{Piece, Runtime};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::{s3, s3::S3, s3_server::Ignored};

async fn start(function: &Function, server: &S3, proxy: &FaultProxy) -> (Runtime, Environment) {
    let backup = server.store("backup");
    let aws = s3::variables(&proxy.address);
    let mut variables = vec![
        ("LEAT_ROLE", "backup"),
        ("LEAT_BACKUP", &backup),
        ("LEAT_BACKUP_KEEP_DAYS", "30"),
    ];
    variables.extend(aws.iter().map(|(name, value)| (&**name, &**value)));
    let runtime = Runtime::start().await;
    let environment = Environment::start(&runtime, &function.store(), &variables);
    (runtime, environment)
}

async fn invoke(runtime: &Runtime, time: Duration) -> Result<Value, Value> {
    match runtime
        .invoke(&json!({ "source": "aws.scheduler" }), time)
        .piece()
        .await
    {
        Piece::Whole(report) => Ok(serde_json::from_slice(&report).unwrap()),
        Piece::Failed(error) => Err(serde_json::from_slice(&error).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generation_continues_across_invocations_and_failures_are_errors_of_the_function() {
    let function = Function::with_basin(&[]).await;
    function
        .call(Gateway::Url, append("s", &"x".repeat(50_000)))
        .await
        .is(200);
    let server = S3::in_process(Ignored::Nothing);
    let proxy = FaultProxy::before(&server.address).await;
    let (runtime, _backup) = start(&function, &server, &proxy).await;

    proxy.inject("PUT", "/objects/", usize::MAX, Fault::Held);
    while proxy.met() == 0 {
        assert_eq!(
            invoke(&runtime, Duration::from_secs(2)).await,
            Ok(Value::Null),
            "nothing is complete"
        );
    }
    proxy.heal();
    let newest = invoke(&runtime, TIMEOUT).await.unwrap();
    assert_eq!(newest["streams"], 1, "{newest}");
    assert_eq!(
        invoke(&runtime, TIMEOUT).await.unwrap(),
        newest,
        "the next one is not due"
    );
    assert_eq!(proxy.seen("PUT", "/meta/pruned"), 1);
    let mut generations = proxy.log();
    generations.retain(|(method, path)| method == "PUT" && path.contains("/generations/"));
    generations.dedup();
    assert_eq!(generations.len(), 1, "{generations:?}");

    let before = proxy.log().len();
    assert_eq!(invoke(&runtime, TIMEOUT).await.unwrap(), newest);
    let idle = proxy.log().split_off(before);
    assert!(
        idle.len() <= 8 && idle.iter().all(|(method, _)| method == "GET"),
        "without work: {idle:?}"
    );

    proxy.inject(ANY, "", usize::MAX, Fault::Answer(403));
    assert_eq!(
        invoke(&runtime, TIMEOUT).await.unwrap_err()["errorType"],
        "BackupFailed"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_generation_begins_in_a_bucket_that_fails_the_probe() {
    let function = Function::with_basin(&[]).await;
    let server = S3::in_process(Ignored::IfNoneMatch);
    let proxy = FaultProxy::before(&server.address).await;
    let (runtime, _backup) = start(&function, &server, &proxy).await;
    let error = invoke(&runtime, TIMEOUT).await.unwrap_err();
    assert!(
        error["errorMessage"]
            .as_str()
            .unwrap()
            .starts_with("cannot write to the backup: "),
        "{error}"
    );
    assert_eq!(proxy.seen("PUT", "/generations/"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_price_of_the_requests_to_the_backup_is_logged() {
    let function = Function::with_basin(&[]).await;
    let server = S3::in_process(Ignored::Nothing);
    let proxy = FaultProxy::before(&server.address).await;
    let (runtime, mut backup) = start(&function, &server, &proxy).await;
    // So each invocation runs the probe again.
    proxy.inject("PUT", "/generations/", usize::MAX, Fault::Answer(403));
    while proxy.seen("PUT", "") < 200 {
        invoke(&runtime, TIMEOUT).await.unwrap_err();
    }
    let entry: Value = serde_json::from_str(&backup.line()).unwrap();
    assert!(entry["StoreDollars"].as_f64().unwrap() >= 0.001, "{entry}");
}

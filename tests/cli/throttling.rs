//! Commands on a bucket that throttles.

use serde_json::json;

use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::{process::request, s3, s3_server};
use crate::{leat, stdout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_outlast_more_refusals_than_a_client_would_wait_for() {
    let bucket = s3_server::start_demanding(&[]);
    assert_eq!(request(&bucket, "PUT", "/bucket"), Some(200));
    let proxy = FaultProxy::before(&bucket).await;
    let run = async |line: &str| {
        let aws = s3::variables(&proxy.address);
        let line = line.to_owned();
        let run = move || leat(&Vec::from_iter(line.split(' ')), &aws);
        let output = tokio::task::spawn_blocking(run).await.unwrap();
        assert!(output.status.success(), "{output:?}");
        stdout(&output)
    };
    let refuse = |method, part, times| proxy.inject(method, part, times, Fault::Answer(503));
    let body = "x".repeat(40_000);
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, json!({"stream": "s", "body": body}).to_string()).unwrap();

    refuse("PUT", "/old/data/", 21);
    let path = input.path().display();
    run(&format!(
        "import demo-basin --store s3://bucket/old --input {path}"
    ))
    .await;
    refuse("GET", "/old/data/", 21);
    run("backup --store s3://bucket/old --to s3://bucket/backup").await;
    refuse("PUT", "/new/catalog/", 5);
    run("restore --store s3://bucket/new --from s3://bucket/backup --yes").await;
    refuse("PUT", "/new/meta/clock", 7);
    run("sweep --store s3://bucket/new").await;

    assert_eq!(proxy.met(), 21 + 21 + 5 + 7);
    assert!(
        run("export demo-basin --store s3://bucket/new")
            .await
            .contains(&body)
    );
}

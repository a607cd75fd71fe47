//! Leat on MinIO. `run.sh` also runs the store tests and those of two servers on it.

use std::time::Duration;

use leat::storage::key::JOURNALS;
use leat::store::{S3Options, list_all, open};
use serde_json::json;

use crate::replaceable_server::{ROOT_TOKEN, closed};
use crate::support::client::{Client, WITHIN};
use crate::support::s3::{S3, SECRET_KEY};
use crate::support::server::{ServerOptions, leat};
use crate::support::tools;
use crate::{STREAM_SUITE_TESTS, run_rust_suite_on};

const PAUSE: Duration = Duration::from_millis(50);

#[test]
fn setup_works_on_minio_without_a_warning_and_a_second_run_changes_nothing() {
    let minio = S3::minio();
    for says in [
        "installed the rules leat-inbox:p, leat-data-4d:p",
        "nothing changed",
    ] {
        let output = leat()
            .args(["setup", "--store", "s3://leat-test/p"])
            .envs(minio.variables())
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && report.contains(says),
            "{report}{log}"
        );
        assert!(!log.contains("waiting for the store"), "{log}");
    }
}

#[test]
fn the_rust_sdk_passes_its_stream_suite_on_minio_with_a_journal() {
    let minio = S3::minio();
    let url = minio.store("sdk");
    let server = closed(ServerOptions::on(&url).variables(&minio.variables())).start();
    let options = S3Options::at(&format!("http://{}", minio.address), "test", SECRET_KEY);
    let store = open(&url.parse().unwrap(), &options).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // Builds the suite, so that the writers below do not run meanwhile.
    assert!(
        tools::rust_sdk_suite("stream_ops")
            .arg("--no-run")
            .status()
            .unwrap()
            .success()
    );
    // Only a busy server writes a journal, and the suite alone is not sure to keep it busy.
    let writers = runtime.block_on(async {
        let client = Client::on(&server, "busy-basin").with_token(ROOT_TOKEN);
        client
            .create_basin(json!({"create_stream_on_append": true}))
            .await;
        let writers: Vec<_> = (0..4)
            .map(|number| tokio::spawn(keep_appending(client.clone(), number)))
            .collect();
        let has_journal = async {
            while list_all(&*store, JOURNALS.to_owned())
                .await
                .unwrap()
                .is_empty()
            {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(WITHIN * 2, has_journal)
            .await
            .expect("the server opens a journal");
        writers
    });
    run_rust_suite_on(&server, "stream_ops", STREAM_SUITE_TESTS);
    assert!(
        !writers.iter().any(|writer| writer.is_finished()),
        "an append failed: {}",
        server.log()
    );
}

async fn keep_appending(client: Client, number: usize) {
    loop {
        client.append_bodies(&format!("s{number}"), &["x"]).await;
        tokio::time::sleep(PAUSE).await;
    }
}

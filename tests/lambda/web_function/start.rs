//! What a Web Function does when it starts, and which work it leaves to others.

use futures::future::join_all;
use http::Method;

use super::Bucket;
use crate::support::client::WITHIN;
use crate::support::process::Process;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_listens_after_one_request_to_the_store() {
    let bucket = Bucket::new().await;
    drop(bucket.start(&[]));
    let before = bucket.proxy.log().len();
    let environment = bucket.start(&[]);
    let requests = bucket.proxy.log().split_off(before);
    assert!(
        matches!(&requests[..], [(Method::GET, key)] if key.ends_with("/meta/store")),
        "{requests:?}"
    );
    environment.has_logged(r#""timeout_secs":30"#).await;
    assert!(!environment.log().contains("WARN"), "{}", environment.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn its_memory_budget_is_small_unless_it_is_set() {
    let bucket = Bucket::new().await;
    // Requests get half of the budget, and caches the rest.
    let default = bucket.start(&[]);
    default.has_logged(r#""request_memory_mib":128"#).await;
    let larger = bucket.start(&[("LEAT_MEMORY_MIB", "1000")]);
    larger.has_logged(r#""request_memory_mib":500"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_has_no_journal_and_does_not_look_for_other_work() {
    let bucket = Bucket::new().await;
    let environment = bucket.start_with_stream(&[]).await;
    let client = &environment.client;
    // A server would commit these through a journal.
    join_all((0..32).map(|stream| async move {
        for _ in 0..6 {
            client.append_bodies(&format!("s{stream}"), &["x"]).await;
        }
    }))
    .await;
    let mut requests = bucket.proxy.log();
    requests.retain(|(_, target)| target.contains("journal") || target.contains("subscription"));
    assert_eq!(requests, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_settings_are_reported_together() {
    let bucket = Bucket::new().await;
    let wrong = [
        ("AWS_LAMBDA_HTTP_ENDPOINT", ""),
        ("LEAT_WEB_TIMEOUT_SECS", "30000"),
        ("LEAT_ROLE", "sweep"),
        ("LEAT_DELIVERY_QUEUE", "its-name"),
    ];
    let mut command = bucket.command("");
    command.envs(wrong).env_remove("LEAT_ROOT_TOKEN");
    let mut process = Process::start("the Web Function", &mut command);
    assert_eq!(process.wait(WITHIN).code(), Some(2));
    let log = process.stderr.text();
    for (name, _) in wrong {
        assert!(log.contains(&format!("error: {name} ")), "{name}: {log}");
    }
    assert!(log.contains("need a root token"), "{log}");
}

//! Requests as the proxy of AWS passes them on: many at once, over HTTP/1.1, and with forwarded headers.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;

use super::{Bucket, TOKEN};
use crate::support::client::{Client, records};
use crate::support::fault_proxy::Fault;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "counts descriptors in /proc")]
async fn many_requests_with_many_loads_each_stay_within_the_file_descriptors() {
    // This process has both ends of the proxy, and the S3 server.
    rlimit::increase_nofile_limit(8_192).unwrap();
    let bucket = Bucket::new().await;
    let environment = bucket.start(&[]);
    let client = &environment.client;
    for index in 0..9 {
        let other = Client::at(&client.url, &format!("listed-basin-{index}"));
        other.with_token(TOKEN).create_basin(json!({})).await;
    }
    // Each list loads all basins at once, which would take 1,152 connections.
    bucket
        .proxy
        .inject("GET", "/basins/listed-", usize::MAX, Fault::Held);
    let lists = join_all((0..128).map(|_| client.get("/basins").send()));
    let descriptors = format!("/proc/{}/fd", environment.process.id());
    let watch = async {
        loop {
            let open = std::fs::read_dir(&descriptors).unwrap().count();
            assert!(open < 768, "{open} file descriptors are open");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let lists = tokio::select! {
        lists = lists => lists,
        never = watch => never,
    };
    for list in lists {
        list.refused(503, "unavailable", "");
    }
    assert!(bucket.proxy.met() >= 128);
    bucket.proxy.release();
    client.get("/basins").send().await.is(200);
    assert!(!environment.log().contains("open files"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn urls_in_responses_have_the_public_address() {
    let bucket = Bucket::new().await;
    let environment = bucket.start(&[]);
    let client = &environment.client;
    client.root("PUT", "/ds/chats").send().await.is(201);
    for (name, (header, value), origin) in [
        ("a", ("x-forwarded-port", "443"), "https://endpoint.example"),
        (
            "b",
            ("x-forwarded-proto", "https"),
            "https://endpoint.example",
        ),
        (
            "c",
            ("x-forwarded-host", "shop.example"),
            "https://shop.example",
        ),
    ] {
        let path = format!("/ds/chats/{name}");
        let create = client.root("PUT", &path).header("host", "endpoint.example");
        let created = create.header(header, value).send().await.is(201);
        assert_eq!(created.header("location"), format!("{origin}{path}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_count_for_the_address_that_aws_has_added() {
    let bucket = Bucket::new().await;
    let environment = bucket.start(&[]);
    let request = environment.client.without_token().get("/basins");
    let request = request.header("x-forwarded-for", "192.0.2.1, 198.51.100.7");
    request.send().await.is(401);
    environment.has_logged(r#""client":"198.51.100.7""#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_sessions_are_refused() {
    let bucket = Bucket::new().await;
    let environment = bucket.start_with_stream(&[]).await;
    let session = environment.client.post(&records("s"));
    let session = session
        .header("content-type", "s2s/proto")
        .body(vec![0, 0, 1, 0]);
    session
        .send()
        .await
        .refused(501, "not_implemented", "`leat serve`");
}

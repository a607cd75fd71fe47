//! Servers on stores whose answers to conditional writes are unusual.

use serde_json::json;

use crate::shared_store::{SharedStore, join, start};
use crate::support::client::Client;
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3::{self, S3};
use crate::support::s3_server::Ignored;
use crate::support::server::ServerOptions;

#[tokio::test(flavor = "multi_thread")]
async fn every_server_works_around_the_quirks_that_one_probe_has_found() {
    let bucket = S3::in_process(Ignored::QuotesAndMissingObjects);
    let proxy = FaultProxy::before(&bucket.address).await;
    let options =
        ServerOptions::on(&bucket.store("main")).flag("--express-store", &bucket.store("fast"));
    let options = options.variables(&s3::variables(&proxy.address));
    let [first] = start([options.clone()]).await;
    // A server probes its main store at each start, but takes the result for the express store from its record.
    let probes = proxy.seen("PUT", "/fast/meta/probe/");
    let second = join(options).await;
    assert_eq!(proxy.seen("PUT", "/fast/meta/probe/"), probes);
    for class in ["standard", "express"] {
        let stream = json!({"stream": class, "config": {"storage_class": class}});
        first.post("/streams").json(&stream).send().await.is(201);
        for (server, body) in [(&first, "a"), (&second, "b"), (&first, "c")] {
            server.append_bodies(class, &[body]).await;
        }
        assert_eq!(second.read_all(class).await, ["a", "b", "c"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_409_of_the_store_means_neither_an_unusable_store_nor_an_existing_token() {
    const ROOT: &str = "0123456789abcdef";
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    proxy.inject("PUT", "/meta/probe/", 2, Fault::Answer(409));
    let root = [("LEAT_ROOT_TOKEN".to_owned(), ROOT.to_owned())];
    let process = join(bucket.server_behind(&proxy).variables(&root)).await;
    let admin = Client::on(&process.server, "none").with_token(ROOT);
    let issue = async |id: &str| {
        let token = json!({"id": id, "scope": {"ops": ["list-basins"]}});
        admin.post("/access-tokens").json(&token).send().await
    };
    for (id, fault) in [
        ("refused", Fault::Answer(409)),
        ("sent-twice", Fault::AnswerAfterApply(409)),
    ] {
        proxy.inject("PUT", "/tokens/", 1, fault);
        issue(id).await.is(201);
        issue(id).await.is(409);
    }
    assert_eq!(proxy.met(), 4);
    proxy.inject("PUT", "/tokens/", usize::MAX, Fault::Answer(409));
    issue("never").await.is(503);
}

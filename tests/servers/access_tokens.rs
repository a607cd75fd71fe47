//! Access tokens on several servers.

use serde_json::json;

use crate::shared_store::{SharedStore, join};
use crate::support::client::{Client, WITHIN, eventually};
use crate::support::fault_proxy::Fault;
use crate::support::server::ServerOptions;

const ROOT: &str = "0123456789abcdef";

#[tokio::test]
async fn a_revocation_takes_effect_on_other_servers_and_ends_their_responses() {
    let folder = tempfile::tempdir().unwrap();
    let root = [("LEAT_ROOT_TOKEN".to_owned(), ROOT.to_owned())];
    let servers = [(); 2].map(|()| {
        ServerOptions::on_folder(folder.path())
            .variables(&root)
            .start()
    });
    let admin = Client::on(&servers[0], "shared-basin").with_token(ROOT);
    admin.create_basin(json!({})).await;
    admin.stream("s").await;
    admin.append_bodies("s", &["x"]).await;

    let all = json!({"prefix": ""});
    let scope = json!({"basins": all, "streams": all, "ops": ["read"]});
    let issued = admin
        .post("/access-tokens")
        .json(&json!({"id": "t", "scope": scope}))
        .send()
        .await
        .is(201);
    let reader = Client::on(&servers[1], "shared-basin")
        .with_token(issued.json()["access_token"].as_str().unwrap());
    reader.read("s", "seq_num=0").await.is(200);
    let mut events = reader.follow("s", "seq_num=0").await;
    assert_eq!(events.next().await.unwrap().name, "batch");

    admin.delete("/access-tokens/t").send().await.is(204);
    eventually("the token is refused", async || {
        reader.read("s", "seq_num=0").await.status != 200
    })
    .await;
    reader
        .read("s", "seq_num=0")
        .await
        .refused(401, "authn", "revoked");
    let ended = tokio::time::timeout(WITHIN, async {
        while events.try_next().await.is_ok_and(|event| event.is_some()) {}
    });
    ended.await.expect("the response ends");
}

/// A retry could remove a token that has taken the id after the first attempt.
#[tokio::test]
async fn the_deletion_of_a_token_is_sent_once() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let root = [("LEAT_ROOT_TOKEN".to_owned(), ROOT.to_owned())];
    let server = join(bucket.server_behind(&proxy).variables(&root)).await;
    let admin = server.with_token(ROOT);
    let token = json!({"id": "t", "scope": {"basins": {"prefix": ""}, "ops": ["list-basins"]}});
    admin
        .post("/access-tokens")
        .json(&token)
        .send()
        .await
        .is(201);

    proxy.inject("DELETE", "/tokens/", 1, Fault::AnswerAfterApply(500));
    let revoked = admin.delete("/access-tokens/t").send().await;
    revoked.refused(500, "storage", "unknown");
    assert_eq!(proxy.seen("DELETE", "/tokens/"), 1);
}

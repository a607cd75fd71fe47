//! Access tokens on several servers.

use serde_json::json;

use crate::support::client::{Client, WITHIN, eventually};
use crate::support::server::ServerOptions;

#[tokio::test]
async fn a_revocation_takes_effect_on_other_servers_and_ends_their_responses() {
    const ROOT: &str = "0123456789abcdef";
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

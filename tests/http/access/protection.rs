//! Protected basins and buckets, and the audit log.

use std::{sync::Arc, time::Duration};

use leat::api::ApiOptions;
use leat::store::{Operation, memory};
use s2_api::v1::stream::proto::{AppendInput, Header};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::bucket_policy::overwrite;
use crate::fake_store::{Fault, Faulty};
use crate::frames::input;
use crate::support::client::{Answer, Client, eventually};
use crate::support::server::ServerOptions;

const BASIN: &str = "/basins/test-basin";
const BUCKET: &str = "/buckets/chats";
const DURABLE: &str = "/ds/chats/d";
const SNAPSHOT: &str = "/ds/chats/d/snapshot/0000000000000001";

async fn set(client: &Client, container: &str, protection: Value) -> Answer {
    client
        .put(&format!("{container}/protection"))
        .json(&json!({"protected": protection}))
        .send()
        .await
}

fn trim() -> Value {
    json!({"records": [{"body": "x"}, {"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"}]})
}

fn trim_input() -> AppendInput {
    let mut trim = input(1u64.to_be_bytes().to_vec());
    trim.records[0].headers.push(Header {
        name: "".into(),
        value: "trim".into(),
    });
    trim
}

async fn fill(client: &Client) {
    client
        .create_basin(json!({"default_stream_config": {"retention_policy": {"age": 10_000_000}}}))
        .await;
    client.stream("s").await;
    client.append_bodies("s", &["kept"]).await;
    client
        .root("PUT", "/v1/stream/chats/d")
        .header("content-type", "text/plain")
        .body("kept")
        .send()
        .await
        .is(201);
}

/// Two servers on one store. The first has created a stream of each kind.
async fn servers() -> (Faulty, [Client; 2]) {
    let store = Faulty::over(memory());
    let clients =
        [(); 2].map(|()| Client::embedded(Arc::new(store.clone()), ApiOptions::default()));
    fill(&clients[0]).await;
    (store, clients)
}

/// Tries every way to remove records.
async fn remove_all(client: &Client) -> Vec<Answer> {
    let age = |secs: u64| json!({"retention_policy": {"age": secs}});
    let mut answers = vec![client.append("s", trim()).await];
    for call in [
        client.patch("/streams/s").json(&age(9_999_999)),
        client.put("/streams/s").json(&age(60)),
        client
            .patch("/streams/s")
            .json(&json!({"delete_on_empty": {"min_age_secs": 60}})),
        client
            .put(BASIN)
            .json(&json!({"config": {"default_stream_config": age(120)}})),
        client
            .patch(BASIN)
            .json(&json!({"default_stream_config": age(60)})),
        client.delete("/streams/s"),
        client.delete(BASIN),
        client.root("PUT", SNAPSHOT).body("state"),
        client.root("DELETE", DURABLE),
        client.root("DELETE", "/ds/chats"),
    ] {
        answers.push(call.send().await);
    }
    answers
}

#[apply(simulated_test!)]
async fn every_server_refuses_every_removal_until_the_protection_is_lifted() {
    let (_, [warm, other]) = servers().await;
    for container in [BASIN, BUCKET] {
        let shown = async || {
            warm.get(&format!("{container}/protection"))
                .send()
                .await
                .is(200)
                .json()
        };
        assert_eq!(shown().await, json!({"protected": false}));
        set(&other, container, json!(true)).await.is(200);
        set(&other, container, json!(null))
            .await
            .refused(400, "bad_json", "protected");
        assert_eq!(shown().await, json!({"protected": true}));
    }
    for answer in remove_all(&warm).await {
        answer.refused(403, "permission_denied", "is protected");
    }
    sleep(Duration::from_secs(120)).await;
    assert_eq!(other.read_all("s").await, ["kept"]);
    assert_eq!(
        other.root("GET", DURABLE).send().await.is(200).text(),
        "kept"
    );
    for container in [BASIN, BUCKET] {
        set(&other, container, json!(false)).await.is(200);
    }
    for answer in remove_all(&warm).await {
        assert!(answer.status < 300, "{}", answer.text());
    }
}

#[apply(simulated_test!)]
async fn other_changes_are_allowed_and_keep_the_protection() {
    let (store, [client, _]) = servers().await;
    set(&client, BASIN, json!(true)).await.is(200);
    let infinite = json!({"retention_policy": {"infinite": {}}});
    client
        .patch("/streams/s")
        .json(&infinite)
        .send()
        .await
        .is(200);
    client.put("/streams/s").send().await.is(200);
    // This would return to the default of the basin.
    client
        .patch("/streams/s")
        .json(&json!({"retention_policy": null}))
        .send()
        .await
        .is(403);
    client
        .put(BASIN)
        .json(&json!({"config": {"default_stream_config": infinite}}))
        .send()
        .await
        .is(200);
    client
        .patch(BASIN)
        .json(&json!({"create_stream_on_append": true}))
        .send()
        .await
        .is(200);
    client.append_bodies("new", &["x"]).await;
    client.delete(BASIN).send().await.is(403);

    // Only a trim needs the basin, and it fails without it.
    store.inject(Operation::Get, "basins/", usize::MAX, Fault::Unavailable);
    client
        .append(
            "s",
            json!({"records": [{"headers": [["", "fence"]], "body": "f"}]}),
        )
        .await
        .is(200);
    client.append("s", trim()).await.is(503);
    assert_eq!(client.read_all("s").await, ["kept", "f"]);
}

#[apply(simulated_test!)]
async fn a_protection_stops_a_deletion_that_has_not_committed() {
    for (container, path, prefix) in [
        (BASIN, "/v1/basins/test-basin", "basins/"),
        (BUCKET, "/ds/chats", "buckets/"),
    ] {
        let (store, [client, other]) = servers().await;
        client.root("DELETE", DURABLE).send().await.is(204);
        store.inject(
            Operation::Replace,
            prefix,
            1,
            Fault::Delay(Duration::from_millis(100)),
        );
        let protect = async {
            sleep(Duration::from_millis(50)).await;
            set(&other, container, json!(true)).await.is(200);
        };
        let (deleted, ()) = tokio::join!(client.root("DELETE", path).send(), protect);
        deleted.refused(403, "permission_denied", "cannot be deleted");
    }
}

#[apply(simulated_test!)]
async fn lists_name_damaged_buckets_and_durable_streams() {
    let (store, [_, client]) = servers().await;
    for listed in leat::store::list_all(&store, "manifest/".to_owned())
        .await
        .unwrap()
    {
        overwrite(&store, &listed.key, "damaged".into()).await;
    }
    let listed = client
        .root("GET", "/ds/chats/streams")
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        (&listed["streams"], &listed["damaged_streams"]),
        (&json!([]), &json!(["d"]))
    );
    overwrite(&store, "buckets/chats", "damaged".into()).await;
    assert_eq!(
        client.get("/buckets").send().await.is(200).json()["buckets"][0]["name"],
        "chats"
    );
}

#[tokio::test]
async fn an_older_session_ends_at_its_first_trim() {
    let client = Client::with_stream("s").await.over_2();
    let mut session = client.append_session("s").await;
    set(&client, &format!("/basins/{}", client.basin), json!(true))
        .await
        .is(200);
    for input in [input("a"), input("b"), trim_input(), input("c")] {
        session.append(&input);
    }
    let frames = session.rest().await;
    assert_eq!(
        (frames[0].acked(), frames[1].acked(), frames[2].terminal().0),
        (0..1, 1..2, 403)
    );
    assert_eq!(client.read_all("s").await, ["a", "b"]);
}

#[tokio::test]
async fn the_log_names_each_change_and_its_token_at_level_warn() {
    let secret = "0123456789abcdef";
    let options = ServerOptions::on("memory:")
        .flag("--log", "warn")
        .flag("--log-format", "json");
    let server = options
        .variables(&[("LEAT_ROOT_TOKEN".to_owned(), secret.to_owned())])
        .start();
    let root = Client::on(&server, "test-basin").with_token(secret);
    fill(&root).await;
    let all = json!({"prefix": ""});
    let scope =
        json!({"basins": all, "streams": all, "ops": ["reconfigure-basin", "delete-stream"]});
    let issued = root
        .post("/access-tokens")
        .json(&json!({"id": "ci", "scope": scope}))
        .send()
        .await
        .is(201)
        .json();
    let ci = root.with_token(issued["access_token"].as_str().unwrap());
    set(&ci, BASIN, json!(true)).await.is(200);
    set(&ci, BASIN, json!(false))
        .await
        .refused(403, "permission_denied", "delete-basin");
    let request_id = ci
        .delete("/streams/s")
        .send()
        .await
        .is(403)
        .header("x-request-id");
    set(&root, BASIN, json!(false)).await.is(200);
    // These change nothing.
    root.put("/streams/s").send().await.is(200);
    root.delete("/streams/none").send().await.is(404);
    let mut session = root.over_2().append_session("s").await;
    session.append(&trim_input());
    session.ack().await;
    remove_all(&root).await;
    root.delete("/access-tokens/ci").send().await.is(204);

    eventually("the last line", async || {
        server.log().contains("revoke-access-token")
    })
    .await;
    let log = server.log();
    let lines = log.lines().filter(|line| line.contains("leat::audit"));
    let lines: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let summary = |line: &Value| {
        let fields = ["action", "outcome", "basin", "bucket", "stream", "token"];
        fields
            .iter()
            .filter_map(|field| line[field].as_str())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let expected = [
        "issue-access-token done",
        "protect done test-basin ci",
        "delete-stream refused test-basin s ci",
        "lift-protection done test-basin",
        "trim done test-basin s",
        "trim done test-basin s",
        "reconfigure-stream done test-basin s",
        "reconfigure-stream done test-basin s",
        "reconfigure-stream done test-basin s",
        "reconfigure-basin done test-basin",
        "reconfigure-basin done test-basin",
        "delete-stream done test-basin s",
        "delete-basin done test-basin",
        "trim done chats d",
        "delete-stream done chats d",
        "delete-bucket done chats",
        "revoke-access-token done",
    ];
    assert_eq!(lines.iter().map(summary).collect::<Vec<_>>(), expected);
    assert_eq!(
        (&lines[0]["detail"], &lines[0]["root"]),
        (&json!("ci"), &json!(true))
    );
    assert_eq!(lines[2]["request_id"], request_id);
    assert!(
        lines[6]["detail"]
            .as_str()
            .unwrap()
            .contains(r#"{"age":9999999}"#)
    );
    assert!(!log.contains(secret) && !log.contains(issued["access_token"].as_str().unwrap()));
}

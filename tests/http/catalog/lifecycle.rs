//! Deletion and recreation of streams and basins.

use serde_json::{Value, json};

use crate::support::client::{Client, records};
use crate::support::server::ServerOptions;

#[tokio::test]
async fn every_route_answers_404_for_a_missing_basin() {
    let client = Client::bare();
    let basin = format!("/basins/{}", client.basin);
    for (method, path, body) in [
        ("GET", basin.as_str(), Value::Null),
        ("PATCH", &basin, json!({})),
        ("DELETE", &basin, Value::Null),
        ("GET", "/streams", Value::Null),
        ("POST", "/streams", json!({"stream": "s"})),
        ("GET", "/streams/s", Value::Null),
        ("PUT", "/streams/s", json!({})),
        ("PATCH", "/streams/s", json!({})),
        ("DELETE", "/streams/s", Value::Null),
        ("GET", "/streams/s/records?seq_num=0", Value::Null),
        ("GET", "/streams/s/records/tail", Value::Null),
        ("POST", "/streams/s/records", json!({"records": [{}]})),
    ] {
        let call = client.call(method, path);
        let call = if body.is_null() {
            call
        } else {
            call.json(&body)
        };
        call.send()
            .await
            .refused(404, "basin_not_found", &client.basin);
    }
}

#[tokio::test]
async fn every_route_answers_404_for_a_missing_stream() {
    let client = Client::new().await;
    for (method, path, body) in [
        ("GET", "/streams/s", Value::Null),
        ("PATCH", "/streams/s", json!({})),
        ("DELETE", "/streams/s", Value::Null),
        ("GET", "/streams/s/records?seq_num=0", Value::Null),
        ("GET", "/streams/s/records?seq_num=0&count=0", Value::Null),
        ("GET", "/streams/s/records/tail", Value::Null),
        ("POST", "/streams/s/records", json!({"records": [{}]})),
    ] {
        let call = client.call(method, path);
        let call = if body.is_null() {
            call
        } else {
            call.json(&body)
        };
        call.send().await.refused(404, "stream_not_found", "`s`");
    }
}

#[tokio::test]
async fn a_deleted_stream_is_gone_at_once_and_can_be_recreated() {
    let client = Client::with_stream("other").await;
    for incarnation in 0..5 {
        let created = client
            .post("/streams")
            .json(&json!({"stream": "s"}))
            .send()
            .await
            .is(201);
        assert_eq!(created.header("s2-provision-result"), "created");
        client
            .append(
                "s",
                json!({"records": [{"headers": [["", "fence"]], "body": "t"}]}),
            )
            .await
            .is(200);
        client
            .append_bodies("s", &[&format!("incarnation {incarnation}")])
            .await;
        assert_eq!(
            client.read("s", "seq_num=1").await.bodies(),
            [format!("incarnation {incarnation}")]
        );

        let deleted = client.delete("/streams/s").send().await.is(202);
        assert_eq!(
            (
                deleted.body.len(),
                deleted.header("content-length").as_str()
            ),
            (0, "0")
        );
        assert!(!deleted.headers.contains_key("content-type"));
        client
            .get("/streams/s")
            .send()
            .await
            .refused(404, "stream_not_found", "`s`");
        client
            .delete("/streams/s")
            .send()
            .await
            .refused(404, "stream_not_found", "`s`");
        client
            .append("s", json!({"records": [{}]}))
            .await
            .refused(404, "stream_not_found", "`s`");
        client
            .read("s", "seq_num=0")
            .await
            .refused(404, "stream_not_found", "`s`");
        client
            .get(&format!("{}/tail", records("s")))
            .send()
            .await
            .refused(404, "stream_not_found", "`s`");
        client
            .patch("/streams/s")
            .json(&json!({}))
            .send()
            .await
            .refused(404, "stream_not_found", "`s`");
        let listed = client.get("/streams").send().await.json();
        assert_eq!(listed["streams"].as_array().unwrap().len(), 1, "{listed}");
    }
    // The new stream starts at 0, without the fencing token and the configuration of the old one.
    client
        .put("/streams/s")
        .json(&json!({"storage_class": "express"}))
        .send()
        .await
        .is(201);
    assert_eq!(client.tail("s").await, 0);
    client
        .append(
            "s",
            json!({"records": [{}], "fencing_token": "", "match_seq_num": 0}),
        )
        .await
        .is(200);
    assert_eq!(
        client.get("/streams/s").send().await.json()["storage_class"],
        "express"
    );
}

#[tokio::test]
async fn a_request_token_creates_the_stream_again_after_its_deletion() {
    let client = Client::new().await;
    let create = || {
        client
            .post("/streams")
            .header("s2-request-token", "t")
            .json(&json!({"stream": "s"}))
    };
    create().send().await.is(201);
    client.append_bodies("s", &["x"]).await;
    client.delete("/streams/s").send().await.is(202);
    assert_eq!(
        create().send().await.is(201).header("s2-provision-result"),
        "created"
    );
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn concurrent_deletions_delete_the_stream_once() {
    let client = Client::with_stream("s").await;
    let deletions = (0..8).map(|_| client.delete("/streams/s").send());
    let mut statuses: Vec<_> = futures::future::join_all(deletions)
        .await
        .iter()
        .map(|a| a.status)
        .collect();
    statuses.sort_unstable();
    assert_eq!(statuses[0], 202);
    assert!(
        statuses.iter().all(|status| matches!(status, 202 | 404)),
        "{statuses:?}"
    );
    assert_eq!(
        client.get("/streams").send().await.json()["streams"],
        json!([])
    );
}

#[tokio::test]
async fn a_deleted_basin_can_be_recreated() {
    let client = Client::with_stream("s").await;
    client.append_bodies("s", &["old"]).await;
    for _ in 0..3 {
        let path = format!("/basins/{}", client.basin);
        let deleted = client.delete(&path).send().await.is(202);
        assert_eq!(
            (
                deleted.body.len(),
                deleted.header("content-length").as_str()
            ),
            (0, "0")
        );
        client
            .get(&path)
            .send()
            .await
            .refused(404, "basin_not_found", &client.basin);
        client.basin_is_gone().await;
        client
            .delete(&path)
            .send()
            .await
            .refused(404, "basin_not_found", &client.basin);
        client.append("s", json!({"records": [{}]})).await.refused(
            404,
            "basin_not_found",
            &client.basin,
        );
        client.create_basin(json!({})).await;
        client
            .get("/streams/s")
            .send()
            .await
            .refused(404, "stream_not_found", "`s`");
        assert_eq!(
            client.get("/streams").send().await.json()["streams"],
            json!([])
        );
        client.stream("s").await;
        assert_eq!(
            client.append_bodies("s", &["new"]).await["start"]["seq_num"],
            0
        );
    }
}

#[tokio::test]
async fn a_repeated_delete_finishes_an_interrupted_basin_deletion() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut server = ServerOptions::on_folder(folder.path())
        .flag("--append-timeout-ms", "30000")
        .start();
    let client = Client::on(&server, "goes-away");
    client
        .create_basin(json!({"create_stream_on_append": true}))
        .await;
    let names: Vec<_> = (0..200).map(|n| format!("s{n:03}")).collect();
    for some in names.chunks(50) {
        futures::future::join_all(some.iter().map(|name| client.stream(name))).await;
    }
    // The server dies right after its response, when most streams are not deleted yet.
    client.delete("/basins/goes-away").send().await.is(202);
    server.kill_9();
    let server = ServerOptions::on_folder(folder.path())
        .flag("--append-timeout-ms", "30000")
        .start();
    let client = Client::on(&server, "goes-away");

    let page = client.get("/basins").send().await.is(200).json();
    let info = &page["basins"][0];
    assert_eq!(
        (&info["name"], &info["state"]),
        (&json!("goes-away"), &json!("deleting")),
        "{page}"
    );
    assert!(info["deleted_at"].is_string(), "{page}");
    client
        .get("/basins/goes-away")
        .send()
        .await
        .refused(404, "basin_not_found", "goes-away");
    for (method, path, body) in [
        ("POST", "/basins", json!({"basin": "goes-away"})),
        ("PUT", "/basins/goes-away", json!({})),
        ("PATCH", "/basins/goes-away", json!({})),
        ("POST", "/streams", json!({"stream": "new"})),
        ("PUT", "/streams/new", json!({})),
        ("PATCH", "/streams/new", json!({})),
        ("POST", "/streams/new/records", json!({"records": [{}]})),
    ] {
        let answer = client.call(method, path).json(&body).send().await;
        answer.refused(409, "basin_deletion_pending", "goes-away");
    }
    for path in [
        "/streams/new",
        "/streams/new/records?seq_num=0",
        "/streams/new/records/tail",
    ] {
        client
            .get(path)
            .send()
            .await
            .refused(409, "basin_deletion_pending", "goes-away");
    }
    client
        .delete("/streams/new")
        .send()
        .await
        .refused(409, "basin_deletion_pending", "goes-away");
    let left = client.get("/streams").send().await.is(200).json();
    assert!(!left["streams"].as_array().unwrap().is_empty());

    client.delete("/basins/goes-away").send().await.is(202);
    client.delete("/basins/goes-away").send().await; // during or after the deletion
    client.basin_is_gone().await;
    client.create_basin(json!({})).await;
    assert_eq!(
        client.get("/streams").send().await.json(),
        json!({"streams": [], "has_more": false})
    );
    client
        .get("/streams/s000")
        .send()
        .await
        .refused(404, "stream_not_found", "`s000`");
    for name in ["s000", "s199"] {
        client.stream(name).await;
        assert_eq!(client.tail(name).await, 0);
    }
}

#[tokio::test]
async fn deleting_a_basin_ends_its_read_sessions() {
    let client = Client::with_stream("s").await;
    let mut events = client.follow("s", "").await;
    assert_eq!(events.next().await.unwrap().name, "ping");
    client
        .delete(&format!("/basins/{}", client.basin))
        .send()
        .await
        .is(202);
    let last = events.next_but_pings().await.unwrap();
    assert_eq!(last.name, "error");
    let code = last.json()["code"].clone();
    assert!(
        code == "stream_not_found" || code == "basin_not_found",
        "{code}"
    );
    assert_eq!(events.next().await, None);
}

//! Conditions on the state and the incarnation of a Durable Stream.

use serde_json::json;

use crate::support::client::{Answer, Client, unique};
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3_server::{self, Ignored};
use crate::support::{process::request, s3, server::ServerOptions};

const INCARNATION: &str = "leat-incarnation";

/// Creates a stream with two messages that are worth compressing. Returns its path.
async fn create(client: &Client) -> (String, Answer) {
    let name = unique("s");
    let put = client
        .put(&format!("/stream/conditions/{name}"))
        .json(&json!(["a".repeat(2_000), "b"]));
    (format!("/ds/conditions/{name}"), put.send().await.is(201))
}

#[tokio::test]
async fn the_etag_of_a_read_that_is_up_to_date_names_the_state() {
    let client = Client::bare();
    let (path, _) = create(&client).await;
    let append = |tag: &str| {
        client
            .root("POST", &path)
            .header("if-match", tag)
            .json(&json!(1))
            .send()
    };
    for (query, coding) in [
        ("", "identity"),
        ("", "gzip"),
        ("?offset=0000000000000001&live=long-poll", "identity"),
    ] {
        let read = client
            .root("GET", &format!("{path}{query}"))
            .header("accept-encoding", coding);
        let tag = read.send().await.is(200).header("etag");
        assert_eq!(tag.starts_with("W/"), coding == "gzip");
        append(&tag).await.is(204);
        append(&tag).await.is(412);
    }
    let part = client
        .root("GET", &format!("{path}?max-bytes=1"))
        .send()
        .await;
    append(&part.header("etag")).await.is(412);
    client
        .root("POST", &path)
        .header("stream-closed", "true")
        .send()
        .await
        .is(204);
    let tag = client.root("GET", &path).send().await.header("etag");
    client
        .root("DELETE", &path)
        .header("if-match", &tag)
        .send()
        .await
        .is(204);
}

#[tokio::test]
async fn nothing_is_deleted_with_a_stale_etag() {
    let client = Client::bare();
    for (method, rest, has_fork) in [
        ("DELETE", "", false),
        ("DELETE", "", true),
        ("PUT", "/snapshot/0000000000000001", false),
    ] {
        let (path, created) = create(&client).await;
        if has_fork {
            client
                .root("PUT", &format!("{path}-fork"))
                .header("stream-forked-from", &path)
                .send()
                .await
                .is(201);
        }
        let appended = client
            .root("POST", &path)
            .json(&json!(1))
            .send()
            .await
            .is(204);
        let delete = |tag: &str| {
            client
                .root(method, &format!("{path}{rest}"))
                .header("if-match", tag)
                .send()
        };
        delete(&created.header("etag"))
            .await
            .refused(412, "other_state", "if-match");
        delete("no tag").await.is(412);
        client.root("GET", &path).send().await.is(200);
        delete(&appended.header("etag")).await.is(204);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_during_a_conditional_deletion_keeps_the_stream() {
    let address = s3_server::start(Ignored::Nothing);
    assert_eq!(request(&address, "PUT", "/bucket"), Some(200));
    let proxy = FaultProxy::before(&address).await;
    let servers = [&address, &proxy.address].map(|at| {
        ServerOptions::on("s3://bucket")
            .variables(&s3::variables(at))
            .start()
    });
    let [writer, deleter] = servers
        .each_ref()
        .map(|server| Client::on(server, "unused-basin"));
    let (path, created) = create(&writer).await;
    // The due marker is written between the check and the tombstone.
    proxy.inject("PUT", "due/", 1, Fault::Held);
    let deletion = deleter
        .root("DELETE", &path)
        .header("if-match", &created.header("etag"))
        .send();
    let (deleted, ()) = tokio::join!(deletion, async {
        proxy.has_met(1).await;
        writer
            .root("POST", &path)
            .json(&json!("late"))
            .send()
            .await
            .is(204);
        proxy.release();
    });
    deleted.is(412);
    assert_eq!(
        deleter.root("GET", &path).send().await.is(200).json()[2],
        "late"
    );
}

#[tokio::test]
async fn an_offset_with_the_incarnation_of_a_deleted_stream_is_refused() {
    let client = Client::bare();
    let (path, created) = create(&client).await;
    let old = created.header(INCARNATION);
    let offset = created.header("stream-next-offset");
    client.root("DELETE", &path).send().await.is(204);
    client
        .root("PUT", &path)
        .json(&json!([]))
        .send()
        .await
        .is(201);
    client
        .root("GET", &format!("{path}?offset={offset}&incarnation={old}"))
        .send()
        .await
        .is(412);
    client
        .root("GET", &format!("{path}/snapshot?incarnation={old}"))
        .send()
        .await
        .is(412);
    client
        .root("GET", &format!("{path}?incarnation=1"))
        .send()
        .await
        .refused(400, "bad_request", INCARNATION);
    let new = client
        .root("POST", &path)
        .json(&json!([1, 2, 3]))
        .send()
        .await
        .header(INCARNATION);
    for (method, rest, status) in [
        ("GET", format!("?offset={offset}&"), 200),
        ("GET", format!("?offset={offset}&live=long-poll&"), 200),
        ("GET", format!("?offset={offset}&live=sse&"), 200),
        ("HEAD", "?".to_owned(), 200),
        ("PUT", format!("/snapshot/{offset}?"), 204),
        ("GET", format!("/snapshot/{offset}?"), 200),
        ("GET", "/bootstrap?".to_owned(), 200),
        ("DELETE", "?".to_owned(), 204),
    ] {
        let call =
            |incarnation| client.root(method, &format!("{path}{rest}incarnation={incarnation}"));
        call(&old).send().await.is(412);
        let response = call(&new).open().await.unwrap();
        assert_eq!(response.status(), status, "{method} {rest}");
        assert!(
            status == 204 || response.headers()[INCARNATION] == new,
            "{method} {rest}"
        );
    }
}

#[apply(simulated_test!)]
async fn an_erasure_changes_the_etag_of_the_events_in_a_feed() {
    let client = Client::embedded_with(&[]).await;
    client
        .put("/stream/chats/1")
        .json(&json!({"text": "Main Street"}))
        .send()
        .await
        .is(201);
    client
        .put("/buckets/chats/feed")
        .json(&json!({"history": true}))
        .send()
        .await
        .is(200);
    let read = || client.get("/stream/chats/$all?offset=-1");
    let before = read().send().await.is(200);
    assert!(before.text().contains("Main Street"));
    read()
        .header("if-none-match", &before.header("etag"))
        .send()
        .await
        .is(304);

    let erase = client.post("/buckets/chats/streams/$all/erase");
    erase
        .json(&json!({"query": [{"stream": "1"}]}))
        .send()
        .await
        .is(200);
    let after = read()
        .header("if-none-match", &before.header("etag"))
        .send()
        .await
        .is(200);
    assert!(!after.text().contains("Main Street"));
    read()
        .header("if-none-match", &after.header("etag"))
        .send()
        .await
        .is(304);
}

#[tokio::test]
async fn an_event_id_with_the_incarnation_of_a_deleted_stream_is_refused() {
    let client = Client::bare();
    let (path, created) = create(&client).await;
    let follow = client.root("GET", &format!("{path}?offset=-1&live=sse&max-bytes=1"));
    let id = follow.events().await.next().await.unwrap().id;
    let incarnation = created.header(INCARNATION);
    assert_eq!(id, format!("0000000000000001:{incarnation}"));
    let resume = || {
        let call = client.root("GET", &format!("{path}?offset=-1&live=sse"));
        call.header("last-event-id", &id)
    };
    let first = resume().events().await.next().await.unwrap();
    assert_eq!(first.json(), json!(["b"]));

    client.root("DELETE", &path).send().await.is(204);
    let again = client.root("PUT", &path).json(&json!(["c", "d"]));
    again.send().await.is(201);
    resume().send().await.is(412);
}

//! Who may append the marks of lost and erased records.

use prost::Message;
use s2_api::v1::stream::proto::Header;
use serde_json::json;

use super::permitted::token;
use super::{add, page, server};
use crate::frames::{Session, input};
use crate::support::client::{Client, records};

async fn writer(root: &Client) -> Client {
    let groups = json!({"stream": {"read": true, "write": true}, "basin": {"write": true}});
    token(root, json!({"op_groups": groups})).await
}

#[apply(simulated_test!)]
async fn a_writer_cannot_mark_a_record_in_any_format() {
    let root = server().await;
    root.stream("s").await;
    let writer = writer(&root).await;
    for mark in ["leat-lost", "leat-erased"] {
        let headers = json!([["type", "a"], [mark, "yes"]]);
        let batch = json!({"records": [{"body": "1"}, {"headers": headers}]});
        let refused = writer.append("s", batch).await;
        refused.refused(403, "permission_denied", mark);

        let mut marked = input("");
        marked.records[0].headers = vec![Header {
            name: mark.into(),
            value: "true".into(),
        }];
        let append = writer.post(&records("s"));
        let append = append.header("content-type", "application/protobuf");
        let refused = append.body(marked.encode_to_vec()).send().await;
        refused.refused(403, "permission_denied", mark);

        let mut session = writer.append_session("s").await;
        session.append(&marked);
        let frames = session.rest().await;
        Session::ends_with(&frames, 0, 0, 403, &json!("permission_denied"));
    }
    assert_eq!(root.tail("s").await, 0);

    // Copies of the events of a feed have such headers.
    let copy = json!({"records": [{"headers": [["leat-type", "record"]]}]});
    writer.append("s", copy).await.is(200);
    let eraser = token(&root, json!({"ops": ["append"], "erase": true})).await;
    let marked = json!({"records": [{"headers": [["leat-lost", "true"]]}]});
    eraser.append("s", marked).await.is(200);
}

#[apply(simulated_test!)]
async fn a_writer_cannot_append_the_placeholder_of_a_durable_stream() {
    let root = server().await;
    let writer = writer(&root).await;
    let send = async |client: &Client, method: &str, name: &str, body: &str| {
        let call = client.root(method, &format!("/v1/stream/test-basin/{name}"));
        let call = call.header("content-type", "application/json");
        call.body(body.to_owned()).send().await
    };
    send(&root, "PUT", "chat", "").await.is(201);
    for body in [
        r#"{"leat-lost":true}"#,
        r#" [1, { "leat-lost" : true }]"#,
        r#"{"leat\u002dlost":true}"#,
        r#"{"leat-lost":true,"leat-lost":true}"#,
    ] {
        for (method, name) in [("POST", "chat"), ("PUT", "new")] {
            let refused = send(&writer, method, name, body).await;
            refused.refused(403, "permission_denied", "leat-lost");
        }
    }
    for body in [
        r#"{"text":"leat-lost"}"#,
        r#"[["leat-lost"],{"a":{"leat-lost":true}}]"#,
    ] {
        send(&writer, "POST", "chat", body).await.is(204);
    }
    send(&root, "POST", "chat", r#"{"leat-lost":true}"#)
        .await
        .is(204);
}

#[apply(simulated_test!)]
async fn a_limited_reader_gets_no_content_of_a_foreign_record_that_is_marked_as_lost() {
    let root = server().await;
    add(&root, "opened", &["tenant:bob"]).await;
    let headers = json!([
        ["type", "secret"],
        ["tag", "secret"],
        ["id", "secret"],
        ["via", "secret"],
        ["leat-lost", "true"]
    ]);
    let marked = json!({"records": [{"headers": headers, "body": "\"secret\""}]});
    root.append("s", marked).await.is(200);
    let own = json!([{"tags": ["tenant:bob"]}]);
    for scope in [
        json!({"read_events": own}),
        json!({"ops": ["read"], "only_events": own}),
    ] {
        let page = page(&token(&root, scope).await, "").await;
        assert_eq!(page["events"][1]["lost"], true);
        assert!(!page.to_string().contains("secret"), "{page}");
    }
}

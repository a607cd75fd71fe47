//! Records of streams with a cipher: every way to append and read them, with the right key, a wrong one and none.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::header::{ACCEPT, CONTENT_TYPE};
use prost::Message;
use s2_api::v1::stream::proto::{AppendAck, ReadBatch};
use serde_json::{Value, json};

use crate::frames::{self, Session, input};
use crate::support::client::{Answer, Call, Client, Events, bodies, records, unique};
use crate::support::server::{Server, ServerOptions};

const CIPHERS: [&str; 2] = ["aegis-256", "aes-256-gcm"];
const KEY: &str = "s2-encryption-key";
const PROTO: &str = "application/protobuf";

fn key(byte: u8) -> String {
    STANDARD.encode([byte; 32])
}

/// Adds the right key.
fn with_key(call: Call) -> Call {
    call.header(KEY, &key(7))
}

/// A client with an empty stream `s` that has this cipher.
async fn encrypted(cipher: &str) -> Client {
    let client = Client::with(json!({"stream_cipher": cipher}))
        .await
        .over_2();
    client.stream("s").await;
    client
}

async fn append(client: &Client, input: Value) -> Answer {
    with_key(client.post(&records("s")))
        .json(&input)
        .send()
        .await
}

fn read_call(client: &Client, query: &str) -> Call {
    client.get(&format!("{}?{query}", records("s")))
}

async fn read(client: &Client, query: &str) -> Answer {
    with_key(read_call(client, query)).send().await
}

async fn events(client: &Client, key: &str) -> Events {
    read_call(client, "seq_num=0")
        .header(KEY, key)
        .events()
        .await
}

#[tokio::test]
async fn records_are_appended_and_read_in_every_format() {
    for cipher in CIPHERS {
        let client = encrypted(cipher).await;
        let json = json!({"records": [{"body": "json", "headers": [["a", "b"]], "timestamp": 5}]});
        append(&client, json).await.is(200);
        let proto = with_key(client.post(&records("s"))).header(CONTENT_TYPE.as_str(), PROTO);
        let ack = proto
            .header(ACCEPT.as_str(), PROTO)
            .body(input("proto").encode_to_vec())
            .send()
            .await
            .is(200);
        assert_eq!(
            AppendAck::decode(&ack.body[..])
                .unwrap()
                .start
                .unwrap()
                .seq_num,
            1
        );
        let mut session = frames::append_session(with_key(client.append_call("s"))).await;
        let large = "x".repeat(100_000);
        for body in ["session", &large, "after"] {
            session.append(&input(body.to_owned()));
        }
        assert_eq!(
            [
                session.ack().await,
                session.ack().await,
                session.ack().await
            ],
            [2..3, 3..4, 4..5]
        );

        let all = ["json", "proto", "session", &large, "after"];
        let answer = read(&client, "seq_num=0").await.is(200);
        assert_eq!(answer.bodies(), all);
        assert_eq!(answer.json()["records"][0]["headers"], json!([["a", "b"]]));
        let proto = with_key(read_call(&client, "seq_num=0"))
            .header(ACCEPT.as_str(), PROTO)
            .send()
            .await
            .is(200);
        let in_proto = |batch: ReadBatch| {
            batch
                .records
                .into_iter()
                .map(|record| record.body)
                .collect::<Vec<_>>()
        };
        assert_eq!(in_proto(ReadBatch::decode(&proto.body[..]).unwrap()), all);
        let mut session = frames::read_session(with_key(client.read_call("s", "seq_num=0"))).await;
        assert_eq!(in_proto(session.records().await), all);
        let mut events = events(&client, &key(7)).await;
        let event = events.next().await.unwrap();
        assert_eq!(bodies(&event.json()), all);
        // The id has the metered size of the plain records.
        let metered = all.iter().map(|body| 8 + body.len()).sum::<usize>() + 4;
        assert_eq!(event.position(), format!("4,5,{metered}"));

        append(&client, json!({"records": [{"body": "live"}]}))
            .await
            .is(200);
        assert_eq!(in_proto(session.records().await), ["live"]);
        assert_eq!(
            bodies(&events.next_but_pings().await.unwrap().json()),
            ["live"]
        );
        assert_eq!(client.tail("s").await, 6, "the tail needs no key");
    }
}

#[tokio::test]
async fn every_call_without_a_valid_key_is_refused_before_it_begins() {
    for cipher in CIPHERS {
        let client = encrypted(cipher).await;
        append(&client, json!({"records": [{}]})).await.is(200);
        let short = STANDARD.encode([7; 31]);
        for (key, why) in [
            (None, "there is no key"),
            (Some("not base64"), "not base64"),
            (Some(short.as_str()), "must have 32 bytes, got 31"),
        ] {
            let with_key = |call: Call| key.iter().fold(call, |call, key| call.header(KEY, key));
            let read = || with_key(read_call(&client, "seq_num=0"));
            let proto = |call: Call| {
                call.header(CONTENT_TYPE.as_str(), PROTO)
                    .header(ACCEPT.as_str(), PROTO)
            };
            for call in [
                with_key(client.post(&records("s"))).json(&json!({"records": [{}]})),
                proto(with_key(client.post(&records("s")))).body(input("x").encode_to_vec()),
                read(),
                read().header(ACCEPT.as_str(), PROTO),
                read().header(ACCEPT.as_str(), "text/event-stream"),
                read().header(CONTENT_TYPE.as_str(), "s2s/proto"),
                // The key is checked before the start of the read.
                with_key(read_call(&client, "seq_num=99")),
            ] {
                let answer = call.send().await.refused(400, "bad_header", why);
                assert!(
                    answer.text().contains(KEY) && answer.text().contains(cipher),
                    "{}",
                    answer.text()
                );
            }
            let session = frames::refused(with_key(client.append_call("s"))).await;
            session.refused(400, "bad_header", why);
        }
        assert_eq!(client.tail("s").await, 1);
    }
}

#[tokio::test]
async fn a_read_with_another_key_fails_in_every_format() {
    for cipher in CIPHERS {
        let client = encrypted(cipher).await;
        append(&client, json!({"records": [{"body": "x".repeat(20_000)}]}))
            .await
            .is(200);
        let wrong = |call: Call| call.header(KEY, &key(8));
        for accept in ["application/json", PROTO] {
            let call = wrong(read_call(&client, "seq_num=0")).header(ACCEPT.as_str(), accept);
            call.send()
                .await
                .refused(400, "decryption_failed", "`seq_num` 0");
        }
        // Both read the same large event.
        let mut right = events(&client, &key(7)).await;
        let mut other = events(&client, &key(8)).await;
        assert_eq!(right.next().await.unwrap().name, "batch");
        let event = other.next().await.unwrap();
        assert_eq!(
            (event.name.as_str(), &event.json()["code"]),
            ("error", &json!("decryption_failed"))
        );
        assert_eq!(other.next().await, None);
        let mut session = frames::read_session(wrong(client.read_call("s", "seq_num=0"))).await;
        Session::ends_with(
            &session.rest().await,
            0,
            0,
            400,
            &json!("decryption_failed"),
        );
    }
}

#[tokio::test]
async fn an_append_with_another_key_is_refused_until_the_records_are_trimmed() {
    let other = |call: Call| call.header(KEY, &key(8));
    let record = json!({"records": [{"body": "x"}]});
    for cipher in CIPHERS {
        let client = encrypted(cipher).await;
        let mut early = frames::append_session(other(client.append_call("s"))).await;
        append(&client, record.clone()).await.is(200);
        let wrong = other(client.post(&records("s"))).json(&record).send().await;
        wrong.refused(400, "bad_header", "trim them first");
        early.append(&input("session"));
        Session::ends_with(&early.rest().await, 0, 0, 400, &json!("bad_header"));
        assert_eq!(client.tail("s").await, 1);

        let trim = json!({"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"});
        for batch in [json!({"records": [trim]}), record.clone()] {
            let call = other(client.post(&records("s"))).json(&batch);
            call.send().await.is(200);
        }
        let former = append(&client, record.clone()).await;
        former.refused(400, "bad_header", "does not decrypt");
    }
}

// In real time, a debug build on a busy machine can need the whole write timeout to encrypt 1 MiB.
#[apply(simulated_test!)]
async fn limits_count_the_plain_records() {
    let with_stream = async |config: Value| {
        let client = Client::embedded(leat::store::memory(), leat::api::ApiOptions::default());
        client.create_basin(config).await;
        client.stream("s").await;
        client
    };
    let body = |bytes: usize| json!({"records": [{"body": "x".repeat(bytes)}]});
    for cipher in CIPHERS {
        let plain = with_stream(json!({})).await;
        let client = with_stream(json!({"stream_cipher": cipher})).await;
        append(&client, body(1024 * 1024 - 7)).await.refused(
            422,
            "invalid",
            "1048576 metered bytes",
        );
        let small: Vec<_> = (0..1_000)
            .map(|n| json!({"body": format!("{n:03}")}))
            .collect();
        for input in [
            json!({"records": small}),
            body(1024 * 1024 - 8),
            body(1024 * 1024 - 9),
            json!({"records": [{}]}),
        ] {
            append(&client, input.clone()).await.is(200);
            plain.append("s", input).await.is(200);
        }
        for query in [
            "seq_num=0",
            "seq_num=1",
            "seq_num=0&bytes=10",
            "seq_num=0&bytes=11",
            "seq_num=0&bytes=21",
            "seq_num=990&bytes=1048576",
            "seq_num=1000",
            "seq_num=1001",
            "seq_num=1001&bytes=1048575",
            "seq_num=1002&count=7",
            "tail_offset=1003&count=1000&bytes=10999",
        ] {
            let read = read(&client, query).await;
            let wanted = plain.read("s", query).await;
            assert_eq!(
                (read.status, read.seq_nums()),
                (wanted.status, wanted.seq_nums()),
                "{query}"
            );
            assert_eq!(read.bodies(), wanted.bodies(), "{query}");
        }
    }
}

#[tokio::test]
async fn a_stream_keeps_the_cipher_that_its_basin_had_at_its_creation() {
    let client =
        Client::with(json!({"stream_cipher": "aegis-256", "create_stream_on_append": true})).await;
    let cipher = |answer: Answer| answer.json()["cipher"].clone();
    let path = format!("/basins/{}", client.basin);
    assert_eq!(
        client.get(&path).send().await.is(200).json()["stream_cipher"],
        "aegis-256"
    );
    assert_eq!(
        cipher(
            client
                .post("/streams")
                .json(&json!({"stream": "a"}))
                .send()
                .await
                .is(201)
        ),
        "aegis-256"
    );
    client
        .patch(&path)
        .json(&json!({"stream_cipher": "aes-256-gcm"}))
        .send()
        .await
        .is(200);
    assert_eq!(
        cipher(client.put("/streams/b").send().await.is(201)),
        "aes-256-gcm"
    );
    with_key(client.post(&records("on-append")))
        .json(&json!({"records": [{}]}))
        .send()
        .await
        .is(200);
    let config = client
        .patch(&path)
        .json(&json!({"stream_cipher": null}))
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(config["stream_cipher"], Value::Null);
    client.stream("c").await;
    client
        .patch("/streams/a")
        .json(&json!({"storage_class": "express"}))
        .send()
        .await
        .is(200);
    let listed = || async {
        let all = client.get("/streams").send().await.is(200).json()["streams"].clone();
        let one = |info: &Value| {
            (
                info["name"].as_str().unwrap().to_owned(),
                info["cipher"].clone(),
            )
        };
        all.as_array().unwrap().iter().map(one).collect::<Vec<_>>()
    };
    let wanted = [
        ("a".to_owned(), json!("aegis-256")),
        ("b".to_owned(), json!("aes-256-gcm")),
        ("c".to_owned(), Value::Null),
        ("on-append".to_owned(), json!("aes-256-gcm")),
    ];
    assert_eq!(listed().await, wanted);
    client
        .append("a", json!({"records": [{}]}))
        .await
        .refused(400, "bad_header", "aegis-256");
    // Deleted streams are not listed, and their names can be used again.
    client.delete("/streams/a").send().await.is(202);
    assert_eq!(listed().await, wanted[1..]);
    client.stream("a").await;
    client
        .append("a", json!({"records": [{"body": "plain"}]}))
        .await
        .is(200);
    assert_eq!(
        client.read("a", "seq_num=0").await.is(200).bodies(),
        ["plain"]
    );
}

#[tokio::test]
async fn commands_are_not_encrypted_and_take_effect() {
    let client = encrypted("aegis-256").await;
    let fence = json!({"records": [{"body": "x"}, {"headers": [["", "fence"]], "body": "mine"}]});
    append(&client, fence).await.is(200);
    let late = append(&client, json!({"records": [{}], "fencing_token": "theirs"})).await;
    assert_eq!(
        late.is(412).json(),
        json!({"fencing_token_mismatch": "mine"})
    );
    let read = read(&client, "seq_num=0").await.is(200).json();
    assert_eq!(read["records"][1]["headers"], json!([["", "fence"]]));
    assert_eq!(bodies(&read), ["x", "mine"]);
}

/// All files of the store and the log of a server.
fn traces(folder: &std::path::Path, server: &Server) -> Vec<Vec<u8>> {
    let mut folders = vec![folder.to_owned()];
    let mut files = vec![server.log().into_bytes()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            files.push(path.display().to_string().into_bytes());
            if path.is_dir() {
                folders.push(path);
            } else {
                files.push(std::fs::read(path).expect("a file"));
            }
        }
    }
    files
}

#[tokio::test]
async fn neither_the_log_nor_the_store_has_the_key_or_the_plain_records() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path())
        .flag("--log", "trace")
        .start();
    let one = Client::on(&server, &unique("secrets"));
    one.create_basin(json!({"stream_cipher": "aes-256-gcm"}))
        .await;
    one.stream("s").await;
    // Bytes that cannot be in the store by chance.
    let raw: [u8; 32] = std::array::from_fn(|index| (index * 37 + 11) as u8);
    let key = STANDARD.encode(raw);
    let small = "plain-text-of-a-record";
    let large = "plain-text-of-a-record ".repeat(5_000);
    for client in [one.clone(), one.over_2()] {
        for body in [small, &large] {
            let input =
                json!({"records": [{"body": body, "headers": [["name-of-a-header", "x"]]}]});
            client
                .post(&records("s"))
                .header(KEY, &key)
                .json(&input)
                .send()
                .await
                .is(200);
        }
        read_call(&client, "seq_num=0")
            .header(KEY, &key)
            .send()
            .await
            .is(200);
        client
            .post(&records("s"))
            .header(KEY, &key[1..])
            .json(&json!({"records": [{}]}))
            .send()
            .await
            .is(400);
        let wrong = STANDARD.encode([1; 32]);
        read_call(&client, "seq_num=0")
            .header(KEY, &wrong)
            .send()
            .await
            .is(400);
    }
    let traces = traces(folder.path(), &server);
    let contains = |text: &[u8]| {
        traces
            .iter()
            .any(|trace| trace.windows(text.len()).any(|part| part == text))
    };
    assert!(
        contains(b"TRACE") && contains(b"manifest") && contains(b"data/"),
        "the search works"
    );
    for secret in [
        key.as_bytes(),
        &key.as_bytes()[1..],
        &raw,
        b"plain-text-of",
        b"name-of-a-header",
    ] {
        assert!(!contains(secret), "{}", String::from_utf8_lossy(secret));
    }
}

#[tokio::test]
async fn an_append_with_a_key_is_refused_unless_its_stream_has_a_cipher() {
    let client = Client::with(json!({"create_stream_on_append": true}))
        .await
        .over_2();
    client.stream("s").await;
    let record = json!({"records": [{"body": "private"}]});
    let first_record = json!({"records": [{"body": "private"}], "match_seq_num": 0});
    let event = json!({"events": [{"type": "noted", "id": "1", "data": "private"}]});
    for stream in ["s", "missing"] {
        let post = || client.post(&records(stream));
        for call in [
            post().json(&record),
            post().json(&first_record),
            post().header(CONTENT_TYPE.as_str(), "s2s/proto"),
        ] {
            let answer = with_key(call).send().await;
            answer.refused(422, "invalid", "`stream_cipher`");
        }
        let call = client.post(&format!("/streams/{stream}/events"));
        let answer = with_key(call.json(&event)).send().await;
        answer.refused(422, "invalid", "cannot be encrypted");
    }
    assert_eq!(client.tail("s").await, 0);
    // A stream that the refused append had created would never get a cipher.
    client.get("/streams/missing").send().await.is(404);

    client.append_bodies("s", &["plain"]).await;
    assert_eq!(read(&client, "seq_num=0").await.is(200).bodies(), ["plain"]);
}

#[tokio::test]
async fn a_write_with_a_key_to_a_durable_stream_is_refused() {
    let client = Client::bare();
    let path = format!("/stream/{}/s", unique("chats"));
    let private = json!(["private"]);
    let created = with_key(client.put(&path)).json(&private).send().await;
    created.refused(400, "bad_request", "cannot be encrypted");
    client.put(&path).json(&json!([])).send().await.is(201);
    let appended = with_key(client.post(&path)).json(&private).send().await;
    appended.refused(400, "bad_request", "cannot be encrypted");
}

//! Shutdown of a server that has requests in progress.

use std::io::{Read, Write};
use std::time::Duration;

use serde_json::json;

use crate::support::client::{Client, WITHIN, http_2, raw_status};
use crate::support::server::ServerOptions;

#[tokio::test]
async fn a_server_that_shuts_down_finishes_running_appends_and_refuses_new_requests() {
    // It must end because nothing is left to do, not because its time is over.
    let mut server = ServerOptions::on("memory:")
        .flag("--drain-timeout-ms", "600000")
        .start();
    let client = Client::with_basin_on(&server, "drains-off").await;
    client.stream("s").await;
    client.append_bodies("s", &["x"]).await;
    let two = client.over(http_2());
    let mut events = client.follow("s", "seq_num=0").await;
    let mut events_two = two.follow("s", "seq_num=0").await;
    for events in [&mut events, &mut events_two] {
        assert_eq!(events.next().await.unwrap().name, "batch");
        assert_eq!(events.next().await.unwrap().name, "ping");
    }
    let long_polls: Vec<_> = [&client, &two]
        .map(|client| {
            let client = client.clone();
            tokio::spawn(async move { client.read("s", "seq_num=1&wait=60").await })
        })
        .into_iter()
        .collect();
    // An append whose body is incomplete, and a request whose head is incomplete.
    let open = |text: String| {
        let mut stream = std::net::TcpStream::connect(&server.address).unwrap();
        stream.set_read_timeout(Some(WITHIN)).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        stream
    };
    let body = r#"{"records":[{"body":"in flight"}]}"#;
    let mut append = open(format!(
        "POST /v1/streams/s/records HTTP/1.1\r\nhost: localhost\r\ns2-basin: drains-off\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{}",
        body.len(),
        &body[..5]
    ));
    let mut half = open("GET /v1/basins HTTP/1.1\r\nhost: localhost\r\n".to_owned());
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(long_polls.iter().all(|poll| !poll.is_finished()));

    server.sigterm();
    for events in [&mut events, &mut events_two] {
        let rest = events.rest().await;
        let last = rest.last().unwrap();
        assert_eq!(
            (last.name.as_str(), &last.json()["code"]),
            ("error", &json!("server_draining")),
            "{rest:?}"
        );
        assert!(rest.iter().all(|event| event.data != "[DONE]"));
    }
    for poll in long_polls {
        let answer = poll
            .await
            .unwrap()
            .refused(503, "server_draining", "shutting down");
        assert!(answer.header("retry-after-ms").parse::<u64>().unwrap() > 0);
    }
    append.write_all(&body.as_bytes()[5..]).unwrap();
    let mut answer = String::new();
    append.read_to_string(&mut answer).unwrap();
    assert_eq!(raw_status(&answer), 200, "{answer}");
    half.write_all(b"\r\n").unwrap();
    let mut answer = String::new();
    half.read_to_string(&mut answer).unwrap();
    assert_eq!(raw_status(&answer), 503, "{answer}");
    assert!(
        answer.contains("server_draining") && answer.contains("retry-after-ms"),
        "{answer}"
    );
    assert_eq!(server.wait(WITHIN).code(), Some(0), "{}", server.log());
}

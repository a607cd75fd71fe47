//! Memory of idle sessions: `just soak`.

use std::time::Duration;

use serde_json::json;

use crate::frames::{Session, input};
use crate::support::client::{Client, http_2, unique};
use crate::support::server::{Server, ServerOptions};

const SESSIONS: usize = 1_000;
/// Sessions that share a connection.
const PER_CONNECTION: usize = 10;
/// Maximum memory per session, including its share of a connection and a stream.
const BYTES_PER_SESSION_MAX: u64 = 32 * 1024;

/// Resident memory of a server.
fn resident_bytes(server: &Server) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", server.id())).expect("a Linux system");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .expect("VmRSS");
    line.trim()
        .trim_end_matches(" kB")
        .parse::<u64>()
        .expect("a number")
        * 1024
}

#[tokio::test]
#[ignore = "takes a while and measures: run `just soak`"]
#[allow(clippy::print_stdout, reason = "prints what it measures")]
async fn soak_a_thousand_idle_sessions() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::on(&server, &unique("soak")).over_2();
    client
        .create_basin(json!({"create_stream_on_append": true, "create_stream_on_read": true}))
        .await;
    // The first session allocates shared memory.
    let mut first = client.append_session("warm").await;
    first.append(&input("x"));
    assert_eq!(first.ack().await, 0..1);
    assert_eq!(
        client
            .read_session("warm", "seq_num=0")
            .await
            .records()
            .await
            .records
            .len(),
        1
    );
    let before = resident_bytes(&server);

    let mut open: Vec<(Client, Vec<Session>)> = Vec::new();
    for n in 0..SESSIONS / PER_CONNECTION {
        let connection = client.over(http_2());
        let mut sessions = Vec::new();
        for m in 0..PER_CONNECTION / 2 {
            let stream = format!("s{n}-{m}");
            let mut append = connection.append_session(&stream).await;
            append.append(&input("x"));
            assert_eq!(append.ack().await, 0..1);
            let mut read = connection.read_session(&stream, "seq_num=0").await;
            assert_eq!(read.records().await.records.len(), 1);
            sessions.extend([append, read]);
        }
        open.push((connection, sessions));
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    let after = resident_bytes(&server);
    let each = after.saturating_sub(before) / SESSIONS as u64;
    println!(
        "{SESSIONS} idle sessions on {} streams: {} KiB resident before, {} KiB after, {each} bytes each",
        SESSIONS / 2,
        before / 1024,
        after / 1024,
    );
    assert!(each <= BYTES_PER_SESSION_MAX, "{each} bytes for a session");
    // The idle sessions still work.
    for (_, sessions) in &mut open {
        let [append, read, ..] = &mut sessions[..] else {
            panic!("two sessions")
        };
        append.append(&input("y"));
        assert_eq!(append.ack().await, 1..2);
        assert_eq!(read.records().await.records[0].seq_num, 1);
    }
}

//! Signals in each phase of a process, and outputs that nobody reads.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::{fd::OwnedFd, unix::net::UnixStream};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::support::client::{Client, WITHIN, eventually, http_1};
use crate::support::process::{Process, free_port, request, status};
use crate::support::server::{ServerOptions, leat};

/// A process whose outputs the test controls.
struct Running(Child);

impl Running {
    fn terminate(&self) {
        let id = self.0.id().to_string();
        assert!(
            Command::new("sh")
                .args(["-c", "kill $0", &id])
                .status()
                .unwrap()
                .success()
        );
    }

    async fn exit_code(&mut self) -> Option<i32> {
        eventually("the process ends", async || {
            self.0.try_wait().unwrap().is_some()
        })
        .await;
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// An output that is already full of line breaks, and its other end.
fn full_output() -> (OwnedFd, UnixStream) {
    let (mut output, reader) = UnixStream::pair().unwrap();
    output.set_nonblocking(true).unwrap();
    while output.write(b"\n").is_ok() {}
    output.set_nonblocking(false).unwrap();
    (output.into(), reader)
}

/// Starts a server with this stdout and stderr, and returns its address.
async fn serve(output: OwnedFd) -> (Running, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let options = ServerOptions::on("memory:")
        .flag("--listen", &address)
        .flag("--log-format", "json");
    let mut command = options.command();
    command.stdout(output.try_clone().unwrap()).stderr(output);
    let server = Running(command.spawn().unwrap());
    eventually("the server is healthy", async || {
        status(&address, "/health") == Some(200)
    })
    .await;
    (server, address)
}

#[tokio::test]
async fn a_server_whose_outputs_nobody_reads_responds_and_ends() {
    let (output, _reader) = full_output();
    let (mut server, address) = serve(output).await;
    assert_eq!(request(&address, "PUT", "/v1/stream/chats/1"), Some(201));
    assert_eq!(request(&address, "DELETE", "/v1/stream/chats/1"), Some(204));
    server.terminate();
    assert_eq!(server.exit_code().await, Some(0));
}

#[tokio::test]
async fn an_error_that_nobody_reads_ends_the_server() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let options =
        ServerOptions::on("memory:").flag("--listen", &taken.local_addr().unwrap().to_string());
    let (output, _reader) = full_output();
    let mut server = Running(options.command().stderr(output).spawn().unwrap());
    assert_eq!(server.exit_code().await, Some(1));
}

async fn dropped_lines(address: &str, kind: &str) -> u64 {
    let response = http_1().get(format!("http://{address}/metrics")).send();
    let metrics = response.await.unwrap().text().await.unwrap();
    let series = format!(r#"leat_log_lines_dropped_total{{kind="{kind}"}} "#);
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(series.as_str()));
    value.expect("the series exists").parse().unwrap()
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reopens a pipe through /proc")]
async fn a_log_that_works_again_reports_its_dropped_lines() {
    let (reader, output) = std::io::pipe().unwrap();
    let (mut server, address) = serve(output.into()).await;
    for kind in ["audit", "other"] {
        assert_eq!(dropped_lines(&address, kind).await, 0);
    }
    drop(reader);
    eventually("the metrics count dropped lines", async || {
        assert_eq!(request(&address, "PUT", "/v1/stream/chats/1"), Some(201));
        assert_eq!(request(&address, "DELETE", "/v1/stream/chats/1"), Some(204));
        dropped_lines(&address, "audit").await > 0
    })
    .await;
    let reader = std::fs::File::open(format!("/proc/{}/fd/2", server.0.id())).unwrap();
    server.terminate();
    assert_eq!(server.exit_code().await, Some(0));
    let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
    let report =
        lines.find(|line| line.contains("audit_lines") && !line.contains(r#""audit_lines":0"#));
    let report: Value = serde_json::from_str(&report.unwrap()).unwrap();
    assert!(
        report["lines"].as_u64() >= report["audit_lines"].as_u64(),
        "{report}"
    );
}

#[tokio::test]
async fn a_signal_ends_a_server_that_waits_for_its_store() {
    for signal in ["INT", "TERM"] {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut command = ServerOptions::on("s3://leat").command();
        command
            .env(
                "AWS_ENDPOINT_URL",
                format!("http://{}", silent.local_addr().unwrap()),
            )
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", "test")
            .env("AWS_SECRET_ACCESS_KEY", "test");
        let mut server = Process::start("leat", &mut command);
        let _connection = tokio::time::timeout(WITHIN, silent.accept()).await.unwrap();
        server.signal("HUP");
        server.signal(signal);
        assert_eq!(server.wait(WITHIN).code(), Some(0));
        assert!(server.stderr.text().contains("during the start"));
    }
}

#[tokio::test]
async fn a_server_without_tls_survives_sighup() {
    let mut server = ServerOptions::on("memory:").start();
    server.signal("HUP");
    eventually("the log has the signal", async || {
        server.log().contains("SIGHUP")
    })
    .await;
    assert_eq!(status(&server.address, "/health"), Some(200));
    server.sigterm();
    assert_eq!(server.wait(WITHIN).code(), Some(0));
}

#[tokio::test]
async fn a_signal_ends_a_follower_whose_output_nobody_reads() {
    let folder = tempfile::tempdir().unwrap();
    let options = ServerOptions::on_folder(folder.path());
    let server = options.start();
    let client = Client::on(&server, "test-basin");
    client
        .post("/basins")
        .json(&json!({"basin": "test-basin"}))
        .send()
        .await
        .is(201);
    client.stream("s").await;
    client.append_bodies("s", &[&"x".repeat(500_000)]).await;
    let mut command = leat();
    command.args([
        "export",
        "test-basin",
        "s",
        "--follow",
        "--store",
        &options.store,
    ]);
    let mut follower = Running(
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );
    follower
        .0
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0; 1_000])
        .unwrap();
    follower.terminate();
    assert_eq!(follower.exit_code().await, Some(1));
}

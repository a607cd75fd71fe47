//! S3 servers that ignore preconditions: Leat refuses to start on them and says why.

use std::time::{Duration, Instant};
use std::{net::TcpStream, process::Command};

use crate::support::process::{Process, free_port};
use crate::support::s3::{SECRET_KEY, variables};
use crate::support::{server::ServerOptions, tools};

/// Starts an S3 server with a bucket, and Leat on it. Returns the error message of Leat.
fn refusal(program: &str, arguments: impl FnOnce(&mut Command, &str, &str)) -> String {
    let data = tempfile::tempdir().expect("a temporary folder");
    std::fs::create_dir(data.path().join("bucket")).expect("a folder");
    let port = free_port().to_string();
    let address = format!("127.0.0.1:{port}");
    let mut command = Command::new(tools::unsafe_stores().join("bin").join(program));
    arguments(&mut command, data.path().to_str().expect("text"), &port);
    let mut process = Process::start(program, &mut command);
    let until = Instant::now() + Duration::from_secs(20);
    while TcpStream::connect(&address).is_err() {
        let ended = process.ended();
        assert!(
            ended.is_none() && Instant::now() < until,
            "{program}: {ended:?} {}",
            process.stderr.text()
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    let output = ServerOptions::on("s3://bucket/leat")
        .variables(&variables(&address))
        .command()
        .output();
    let output = output.expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(output.stdout.is_empty(), "the server does not start");
    said
}

#[test]
fn nanio_is_refused_because_it_ignores_if_none_match() {
    let said = refusal("nanio", |command, data, port| {
        command.args([
            "serve",
            "--host",
            "127.0.0.1",
            "--port",
            port,
            "--data-dir",
            data,
        ]);
        command
            .env("NANIO_ACCESS_KEY", "test")
            .env("NANIO_SECRET_KEY", SECRET_KEY);
    });
    assert!(said.contains("the store ignores If-None-Match"), "{said}");
}

#[test]
fn localbucket_is_refused_because_it_ignores_if_match() {
    let said = refusal("localbucket", |command, data, port| {
        command.args(["--host", "127.0.0.1", "--port", port, data]);
    });
    assert!(said.contains("the store ignores If-Match"), "{said}");
}

//! Tests of `leat serve`: messages and exit codes, HTTP versions and TLS, log and banner, shutdown.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs::File, io::pipe};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::client::{Client, eventually};
use crate::support::process::{Process, request};
use crate::support::s3;
use crate::support::s3_server::{self, Ignored};
use crate::support::server::{self, Server, ServerOptions};
use crate::{leat, stderr, stdout, variables};

const WITHIN: Duration = Duration::from_secs(20);

/// Returns a client that uses one HTTP version.
fn client(http2: bool) -> reqwest::Client {
    leat::serve::install_crypto();
    let builder = reqwest::Client::builder()
        .tls_danger_accept_invalid_certs(true)
        .no_proxy();
    let builder = if http2 {
        builder.http2_prior_knowledge()
    } else {
        builder.http1_only()
    };
    builder.build().expect("a client")
}

async fn version(client: &reqwest::Client, server: &Server) -> reqwest::Version {
    let response = client
        .get(format!("{}/health", server.url))
        .send()
        .await
        .expect("an answer");
    assert_eq!(response.status(), 200);
    response.version()
}

#[test]
fn invalid_flags_and_variables_are_reported_together() {
    let output = leat(
        &["--store", "gs://x"],
        &variables([("LEAT_LISTEN", "nowhere"), ("LEAT_LOG_FORMAT", "xml")]),
    );
    assert_eq!(output.status.code(), Some(2));
    for word in [
        "--store",
        "s3://bucket[/prefix]",
        "LEAT_LISTEN",
        "LEAT_LOG_FORMAT",
        "`text` or `json`",
    ] {
        assert!(
            stderr(&output).contains(word),
            "{word} in {}",
            stderr(&output)
        );
    }
}

#[test]
fn an_unknown_flag_is_a_usage_error() {
    let output = leat(&["--stroe", "memory:"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--stroe"));
}

#[test]
fn a_port_in_use_is_reported_in_one_line() {
    let server = ServerOptions::on("memory:").start();
    let output = leat(&["--store", "memory:", "--listen", &server.address], &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains(&format!("cannot listen on {}", server.address)),
        "{}",
        stderr(&output)
    );
    assert_eq!(stdout(&output), "");
}

#[test]
fn a_missing_tls_file_is_reported_by_name() {
    let output = leat(
        &[
            "--store",
            "memory:",
            "--tls-cert",
            "no-such.pem",
            "--tls-key",
            "no-such-key.pem",
        ],
        &[],
    );
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains("no-such.pem"),
        "{}",
        stderr(&output)
    );
}

/// On such a store, two concurrent writers would both succeed.
#[test]
fn a_store_that_ignores_preconditions_is_refused() {
    for (ignored, header) in [
        (Ignored::IfNoneMatch, "If-None-Match"),
        (Ignored::IfMatch, "If-Match"),
    ] {
        let address = s3_server::start(ignored);
        assert_eq!(request(&address, "PUT", "/bucket"), Some(200));
        let output = leat(
            &["--store", "s3://bucket", "--listen", "127.0.0.1:0"],
            &s3::variables(&address),
        );
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        assert!(
            stderr(&output).contains(header),
            "{header} in {}",
            stderr(&output)
        );
    }
}

#[test]
fn the_banner_shows_address_store_access_and_a_request_to_try() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let [address, store, access, request] = &server.banner;
    assert!(address.ends_with(&server.url), "{address}");
    assert!(
        store.ends_with(&format!("file://{} (new, empty)", folder.path().display())),
        "{store}"
    );
    assert!(access.contains("everyone"), "{access}");
    assert!(
        request.contains(" curl ") && request.contains(&server.url),
        "{request}"
    );
}

#[test]
fn an_address_other_than_loopback_needs_a_token() {
    let refused = leat(&["--store", "memory:", "--listen", "0.0.0.0:0"], &[]);
    assert_eq!(refused.status.code(), Some(2));
    for word in ["LEAT_ROOT_TOKEN", "--auth none"] {
        assert!(
            stderr(&refused).contains(word),
            "{word} in {}",
            stderr(&refused)
        );
    }
    let function = leat(
        &[],
        &variables([
            ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:1"),
            ("LEAT_STORE", "memory:"),
        ]),
    );
    assert_eq!(function.status.code(), Some(2), "{}", stderr(&function));
    assert!(
        stderr(&function).contains("LEAT_ROOT_TOKEN"),
        "{}",
        stderr(&function)
    );
}

#[tokio::test]
async fn all_routes_but_health_checks_need_the_token_which_is_never_logged() {
    const TOKEN: &str = "hush-0123456789abcdef";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("token");
    std::fs::write(&file, format!("{TOKEN}\n")).expect("the folder can be written");
    let by_variable = ServerOptions::on("memory:")
        .variables(&variables([("LEAT_ROOT_TOKEN", TOKEN)]))
        .flag("--log", "trace")
        .start();
    let by_file = ServerOptions::on("memory:")
        .flag("--root-token-file", &file.to_string_lossy())
        .start();
    for server in [&by_variable, &by_file] {
        assert!(
            server.banner[2].contains("root token"),
            "{:?}",
            server.banner
        );
        let client = client(false);
        let status = async |path: &str, token: Option<&str>| {
            let mut request = client.get(format!("{}{path}", server.url));
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            request.send().await.expect("an answer").status().as_u16()
        };
        for path in ["/health", "/ping"] {
            assert_eq!(status(path, None).await, 200, "{path}");
        }
        for path in ["/v1/basins", "/v1/locations", "/metrics"] {
            assert_eq!(status(path, None).await, 401, "{path}");
            assert_eq!(
                status(path, Some("hush-0123456789abcdeg")).await,
                401,
                "{path}"
            );
            assert_eq!(status(path, Some(TOKEN)).await, 200, "{path}");
        }
        assert_eq!(
            status("/nothing", None).await,
            401,
            "clients without a token do not learn which routes exist"
        );
        assert!(!server.log().contains(TOKEN));
    }
}

#[tokio::test]
async fn many_wrong_tokens_are_not_logged_one_by_one() {
    const TOKEN: &str = "hush-0123456789abcdef";
    let server = ServerOptions::on("memory:")
        .variables(&variables([("LEAT_ROOT_TOKEN", TOKEN)]))
        .start();
    let client = client(false);
    let status = async |token: &str| {
        let request = client
            .get(format!("{}/v1/basins", server.url))
            .bearer_auth(token);
        request.send().await.expect("an answer").status().as_u16()
    };
    let wrong = futures::future::join_all((0..25).map(|_| status("hush-0123456789abcdeg")));
    assert_eq!(tokio::join!(wrong, status(TOKEN)), (vec![401; 25], 200));
    assert!(!server.log().contains("code=401"), "{}", server.log());
}

#[test]
fn a_missing_token_file_is_reported_by_name() {
    let missing = leat(
        &["--store", "memory:", "--root-token-file", "/nowhere/token"],
        &[],
    );
    assert_eq!(missing.status.code(), Some(1));
    assert!(
        stderr(&missing).contains("/nowhere/token"),
        "{}",
        stderr(&missing)
    );
}

#[tokio::test]
async fn http_1_and_http_2_without_tls_share_the_port() {
    let server = ServerOptions::on("memory:").start();
    assert_eq!(
        version(&client(false), &server).await,
        reqwest::Version::HTTP_11
    );
    assert_eq!(
        version(&client(true), &server).await,
        reqwest::Version::HTTP_2
    );
}

/// Writes a new certificate for `localhost` and its key into a folder. Returns the certificate.
fn write_certificate(folder: &Path) -> String {
    let made =
        rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
    std::fs::write(folder.join("cert.pem"), made.cert.pem()).expect("the folder can be written");
    std::fs::write(folder.join("key.pem"), made.signing_key.serialize_pem())
        .expect("the folder can be written");
    made.cert.pem()
}

/// A server with the certificate in this folder.
fn start_with_tls(folder: &Path) -> Server {
    ServerOptions::on("memory:")
        .flag("--tls-cert", &folder.join("cert.pem").to_string_lossy())
        .flag("--tls-key", &folder.join("key.pem").to_string_lossy())
        .start()
}

#[tokio::test]
async fn sighup_replaces_the_tls_certificate() {
    leat::serve::install_crypto();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let first = write_certificate(folder.path());
    let server = start_with_tls(folder.path());
    // A client that trusts only this certificate.
    let accepts = async |certificate: &str| {
        let root = reqwest::Certificate::from_pem(certificate.as_bytes()).expect("a certificate");
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([root])
            .build()
            .expect("a client");
        client
            .get(server.url.replace("127.0.0.1", "localhost") + "/health")
            .send()
            .await
            .is_ok()
    };
    assert!(accepts(&first).await, "{}", server.log());
    let second = write_certificate(folder.path());
    assert!(!accepts(&second).await);
    server.signal("HUP");
    let started = Instant::now();
    while !accepts(&second).await {
        assert!(started.elapsed() < WITHIN, "{}", server.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    std::fs::write(folder.path().join("key.pem"), "no key").expect("the folder can be written");
    server.signal("HUP");
    while !server.log().contains("was not replaced") {
        assert!(started.elapsed() < WITHIN, "{}", server.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(
        accepts(&second).await,
        "the server keeps a certificate that works"
    );
}

/// The value of a metric without labels.
async fn metric(server: &Server, name: &str) -> f64 {
    let response = client(false).get(format!("{}/metrics", server.url)).send();
    let text = response.await.expect("a response").text().await;
    let text = text.expect("a body");
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().parse().expect("a number")
}

#[tokio::test]
async fn the_metrics_show_when_the_current_certificate_is_valid() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let write_until = |year| {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        std::fs::write(folder.path().join("cert.pem"), certificate.pem()).expect("written");
        std::fs::write(folder.path().join("key.pem"), key.serialize_pem()).expect("written");
    };
    write_until(2100);
    let server = start_with_tls(folder.path());
    let shown = async |name| metric(&server, name).await.to_string();
    let expiry = "leat_certificate_expiry_timestamp_seconds";
    assert_eq!(
        shown("leat_certificate_start_timestamp_seconds").await,
        "1577836800"
    );
    assert_eq!(shown(expiry).await, "4102444800");
    write_until(2101);
    server.signal("HUP");
    eventually("the renewal is shown", async || {
        shown(expiry).await == "4133980800"
    })
    .await;
}

#[tokio::test]
async fn each_start_of_a_server_has_a_later_time_in_its_metrics() {
    let start = async || {
        let server = ServerOptions::on("memory:").start();
        metric(&server, "leat_start_timestamp_seconds").await
    };
    assert!(start().await < start().await);
}

#[tokio::test]
async fn only_a_server_that_may_write_reports_that_it_does_not_sweep() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let options = || ServerOptions::on_folder(folder.path()).flag("--sweep-interval-ms", "0");
    for (options, may_write) in [(options(), true), (options().read_only(), false)] {
        let mut server = options.start();
        let client = Client::at(&server.url, "test-basin");
        let metrics = client.root("GET", "/metrics").send().await.is(200).text();
        let has_series = metrics.contains("\nleat_sweep_last_success_timestamp_seconds 0\n");
        assert_eq!(has_series, may_write, "{metrics}");
        server.sigterm();
        assert!(server.wait(WITHIN).success());
        assert_eq!(server.log().contains("does not sweep"), may_write);
    }
}

#[tokio::test]
async fn a_server_whose_connections_are_all_in_use_says_so() {
    let plain = ServerOptions::on("memory:").command();
    let mut limited = Command::new("sh");
    limited
        .args(["-c", "ulimit -n 128 && exec \"$0\" \"$@\""])
        .arg(plain.get_program())
        .args(plain.get_args());
    let mut server = Process::start("leat", &mut limited);
    let banner = server.line(WITHIN);
    let url = banner.split_whitespace().last().expect("an address");
    let client = Client::at(url, "test-basin");
    client.create_basin(json!({})).await;
    client.stream("a").await;

    let follow = "GET /v1/streams/a/records?seq_num=0 HTTP/1.1\r\nhost: 127.0.0.1\r\n\
                  s2-basin: test-basin\r\naccept: text/event-stream\r\n\r\n";
    let mut followers = Vec::new();
    // Clients get three quarters of the files. Each follower waits for its response, so that it is not closed as idle.
    for _ in 0..96 {
        let address = url.trim_start_matches("http://");
        let mut follower = TcpStream::connect(address).await.expect("it accepts");
        follower
            .write_all(follow.as_bytes())
            .await
            .expect("it reads");
        follower.read_u8().await.expect("a response");
        followers.push(follower);
    }
    let warning = "all connections are in use";
    eventually(warning, async || server.stderr.text().contains(warning)).await;
    drop(followers);
    let metrics = client.root("GET", "/metrics").send().await.is(200).text();
    assert!(metrics.contains("\nleat_connections_full_seconds_total "));
    assert!(!metrics.contains("\nleat_connections_full_seconds_total 0\n"));
}

#[tokio::test]
async fn tls_supports_both_http_versions() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    write_certificate(folder.path());
    let server = start_with_tls(folder.path());
    assert!(server.url.starts_with("https://"), "{}", server.url);
    assert_eq!(
        version(&client(false), &server).await,
        reqwest::Version::HTTP_11
    );
    let either = reqwest::Client::builder()
        .tls_danger_accept_invalid_certs(true)
        .no_proxy();
    let either = either.build().expect("a client");
    assert_eq!(version(&either, &server).await, reqwest::Version::HTTP_2);
}

#[test]
fn sigterm_ends_an_idle_server_at_once() {
    let mut server = ServerOptions::on("memory:").start();
    // Clients open connections in advance. The shutdown does not wait for one that has sent nothing.
    let idle = std::net::TcpStream::connect(&server.address).expect("it accepts");
    std::thread::sleep(Duration::from_millis(100));
    server.sigterm();
    assert_eq!(server.wait(WITHIN).code(), Some(0), "{}", server.log());
    assert!(server.log().contains("shutting down"), "{}", server.log());
    drop(idle);
}

#[test]
fn ctrl_c_ends_an_idle_server() {
    let mut server = ServerOptions::on("memory:").start();
    server.signal("INT");
    assert_eq!(server.wait(WITHIN).code(), Some(0), "{}", server.log());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn the_server_raises_its_limit_of_open_files() {
    let plain = ServerOptions::on("memory:").command();
    let mut limited = Command::new("sh");
    limited
        .args(["-c", "ulimit -Sn 64 && exec \"$0\" \"$@\""])
        .arg(plain.get_program())
        .args(plain.get_args());
    let mut server = Process::start("leat", &mut limited);
    assert!(server.line(WITHIN).contains("is ready"));
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", server.id())).expect("the server runs");
    let files = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .expect("a known limit");
    let values: Vec<_> = files.split_whitespace().skip(3).take(2).collect();
    assert_eq!(values[0], values[1], "{files}");
}

#[test]
fn the_log_can_be_json() {
    let mut server = ServerOptions::on("memory:")
        .flag("--log-format", "json")
        .start();
    server.sigterm();
    server.wait(WITHIN);
    let log = server.log();
    let line = log
        .lines()
        .find(|line| line.contains("shutting down"))
        .unwrap_or_else(|| panic!("{log}"));
    let event: serde_json::Value = serde_json::from_str(line).expect("JSON");
    assert_eq!(event["message"], "shutting down");
    assert_eq!(event["level"], "INFO");
}

/// Returns outputs that fail: a pipe without a reader, and on Linux a full disk.
fn broken_outputs() -> Vec<Stdio> {
    let (reader, writer) = pipe().expect("a pipe");
    drop(reader);
    let mut outputs = vec![writer.into()];
    if cfg!(target_os = "linux") {
        let full = File::options().write(true).open("/dev/full");
        outputs.push(full.expect("the device exists").into());
    }
    outputs
}

#[test]
fn a_server_without_a_working_log_and_stdout_answers_requests() {
    for (stdout, stderr) in broken_outputs().into_iter().zip(broken_outputs()) {
        // The banner cannot tell which port the system selects, so the test selects one.
        let listener =
            std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("bound").to_string();
        drop(listener);
        let mut command = server::leat();
        command.args(["--store", "memory:", "--log", "trace", "--listen", &address]);
        let mut server = command
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .expect("the binary runs");
        let started = Instant::now();
        let status = loop {
            let status = request(&address, "PUT", "/v1/stream/some-stream");
            if status.is_some() || started.elapsed() > WITHIN {
                break status;
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        server.kill().expect("the server runs");
        server.wait().expect("the server ends");
        assert_eq!(status, Some(201));
    }
}

#[test]
fn a_report_may_end_in_a_closed_pipe_but_not_on_a_full_disk() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let store = format!("file://{}", folder.path().display());
    for command in ["setup", "inspect", "sweep"] {
        for (stdout, code) in broken_outputs().into_iter().zip([0, 1]) {
            let mut leat = server::leat();
            let output = leat
                .args([command, "--store", &store])
                .stdout(stdout)
                .output()
                .expect("the binary runs");
            assert_eq!(
                output.status.code(),
                Some(code),
                "{command}: {}",
                stderr(&output)
            );
            assert_eq!(
                stderr(&output).contains("error: "),
                code != 0,
                "{command}: {}",
                stderr(&output)
            );
        }
    }
}

#[test]
fn the_test_helper_reports_a_process_that_does_not_start() {
    let mut process = Process::start("leat", server::leat().arg("--bogus"));
    assert_eq!(process.wait(WITHIN).code(), Some(2));
    assert!(process.stderr.text().contains("--bogus"));
}

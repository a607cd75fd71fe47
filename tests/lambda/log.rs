//! What a function logs about failures, with the settings of the templates, and what it never logs.

use serde_json::{Value, json};

use crate::function::{BASIN, Reply, append, call, follow};
use crate::gateway_events::{Call, GATEWAYS, Gateway};
use crate::store_requests::Function;
use crate::support::client::eventually;
use crate::support::fault_proxy::Fault;

const ROOT: &str = "hush-0123456789abcdef";
const DENIED: Fault = Fault::Refuse(403, "AccessDenied");

async fn start(prefix: &str, more: &[(&str, &str)]) -> Function {
    let settings = [
        ("LEAT_LOG", "warn"),
        ("LEAT_LOG_FORMAT", "json"),
        ("LEAT_AUTH", ""),
        ("LEAT_ROOT_TOKEN", ROOT),
    ];
    let function = Function::without_basin(prefix, &[&settings[..], more].concat()).await;
    let basin = json!({"basin": BASIN, "config": {"create_stream_on_append": true}});
    send(&function, ROOT, call("POST", "/basins").json(&basin))
        .await
        .is(201);
    function
}

async fn send(function: &Function, token: &str, call: Call) -> Reply {
    let call = call.header("authorization", &format!("Bearer {token}"));
    function.call(Gateway::Url, &call).await
}

async fn issue_token(function: &Function) -> String {
    let all = json!({"prefix": ""});
    let scope = json!({"basins": all, "streams": all, "ops": ["append", "read"]});
    let issue = call("POST", "/access-tokens").json(&json!({"id": "app", "scope": scope}));
    let issued = send(function, ROOT, issue).await.is(201).json();
    issued["access_token"].as_str().unwrap().to_owned()
}

/// Waits for the line that has the id of this response, and the field.
async fn line_with(function: &Function, reply: &Reply, field: &str) -> Value {
    let find = || {
        let log = function.environment.log();
        let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
        lines.find(|line| {
            line["request_id"] == reply.headers()["x-request-id"] && line[field].is_string()
        })
    };
    eventually(&format!("a line about {}", reply.text()), async || {
        find().is_some()
    })
    .await;
    find().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_request_is_logged_with_its_reason_stream_and_token() {
    let function = start("log-denied", &[]).await;
    let token = issue_token(&function).await;
    send(&function, ROOT, append("s", "first")).await.is(200);
    function
        .proxy
        .inject("PUT", "/manifest/", usize::MAX, DENIED);
    let denied = append("s", "hush").header("authorization", &format!("Bearer {token}"));
    for gateway in GATEWAYS {
        let reply = function.call(gateway, &denied).await.is(503);
        let line = line_with(&function, &reply, "cause").await;
        let fields = ["cause", "basin", "stream", "token"].map(|field| line[field].clone());
        assert_eq!(fields, ["unavailable", BASIN, "s", "app"]);
        assert!(
            line["error"].as_str().unwrap().contains("s3:PutObject"),
            "{line}"
        );
    }
    let log = function.environment.log();
    assert!(!log.contains("hush") && !log.contains(&token), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_inside_a_response_with_status_200_is_logged() {
    let writer = start("log-followers", &[]).await;
    send(&writer, ROOT, append("s", &"x".repeat(400_000)))
        .await
        .is(200);
    send(&writer, ROOT, Call::new("PUT", "/v1/stream/s"))
        .await
        .is(201);
    let settings = [("LEAT_LOG", "warn"), ("LEAT_LOG_FORMAT", "json")];
    let reader = Function::without_basin("log-followers", &settings).await;
    let records = follow("s", "seq_num=0");
    let durable = Call::new("GET", "/v1/stream/s?offset=-1&live=sse");
    let missing = Fault::Refuse(404, "NoSuchKey");
    for (gateway, follow, objects, fault, cause) in [
        (Gateway::Url, &records, "/data/", missing, "internal"),
        (Gateway::Balancer, &records, "/data/", missing, "internal"),
        (
            Gateway::Balancer,
            &durable,
            "/manifest/",
            DENIED,
            "unavailable",
        ),
    ] {
        reader.proxy.inject("GET", objects, usize::MAX, fault);
        let reply = reader.call(gateway, follow).await.is(200);
        let line = line_with(&reader, &reply, "cause").await;
        assert!(line["cause"] == cause && line["stream"] == "s", "{line}");
        let pattern = format!(r#"$.cause = "{cause}""#);
        assert!(include_str!("../../template.yaml").contains(&pattern));
        assert!(include_str!("../../infra/web-function.yaml").contains(&pattern));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_change_of_several_steps_is_in_the_audit_log() {
    let function = start("log-audit", &[]).await;
    send(&function, ROOT, append("s", "x")).await.is(200);
    let feed = format!("/basins/{BASIN}/feed");
    let week = json!({"history": false, "retention_policy": {"age": 604_800}});
    function
        .proxy
        .inject("PUT", "/manifest/", usize::MAX, DENIED);
    for (change, action) in [
        (call("PUT", "/streams/s/index"), "reconfigure-stream"),
        (call("PUT", &feed).json(&week), "configure-feed"),
    ] {
        let reply = send(&function, ROOT, change).await.is(503);
        let line = line_with(&function, &reply, "action").await;
        assert!(
            line["action"] == action && line["outcome"] == "unknown",
            "{line}"
        );
    }
    function.proxy.heal();
    send(&function, ROOT, call("PUT", &feed).json(&week))
        .await
        .is(200);
    function
        .proxy
        .inject("PUT", "/manifest/", usize::MAX, DENIED);
    let reply = send(&function, ROOT, call("DELETE", &feed)).await.is(503);
    let line = line_with(&function, &reply, "action").await;
    assert!(
        line["action"] == "remove-feed" && line["outcome"] == "unknown",
        "{line}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_filter_logs_a_request_or_the_content_of_a_profile() {
    let folder = tempfile::tempdir().unwrap();
    let not_utf_8 = folder.path().join("credentials");
    std::fs::write(&not_utf_8, b"# \xfc\n[a]\naws_secret_access_key = hush\n").unwrap();
    let mistyped = folder.path().join("config");
    std::fs::write(&mistyped, "[default]\naws_session_token: hush==\n").unwrap();
    let variables = [
        (
            "LEAT_LOG",
            "trace,lambda_runtime::layers=trace,aws_runtime::env_config::source=trace",
        ),
        ("AWS_SHARED_CREDENTIALS_FILE", not_utf_8.to_str().unwrap()),
        ("AWS_CONFIG_FILE", mistyped.to_str().unwrap()),
    ];
    let function = start("log-secrets", &variables).await;
    let reply = send(&function, ROOT, append("s", "hush")).await.is(200);
    let id = &reply.headers()["x-request-id"];
    eventually("the request is logged", async || {
        function.environment.log().contains(id)
    })
    .await;
    let as_numbers = format!("{:?}", b"hush");
    for line in function.environment.log().lines() {
        assert!(!line.contains("hush"), "{line}");
        assert!(
            !line.contains(as_numbers.trim_matches(['[', ']'])),
            "{line}"
        );
    }
}

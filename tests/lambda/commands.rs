//! `leat events` with a function behind each gateway.

use std::process::Command;

use serde_json::{Value, json};

use crate::function::{BASIN, Environment, Function, TIMEOUT};
use crate::gateway_events::GATEWAYS;
use crate::gateway_server;
use crate::support::{process::Process, server::leat};

/// `leat events` with these words.
fn command(url: &str, words: &str) -> Command {
    let mut command = leat();
    command.args(["events", "--url", url]);
    command.args(words.split(' ')).args([BASIN, "order-7 ü"]);
    command
}

/// Runs a command, and returns the only line of its output.
async fn events(url: &str, words: &str) -> Value {
    let output = tokio::process::Command::from(command(url, words))
        .output()
        .await;
    let output = output.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words}: {stderr}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_for_events_work_through_every_gateway() {
    let variables = [("LEAT_RESPONSES", "buffer")];
    let function = Function::with_basin(&variables).await;
    // A long poll occupies an environment.
    let _other = Environment::start(&function.runtime, &function.store(), &variables);
    for gateway in GATEWAYS {
        let url = gateway_server::open(&function.runtime, gateway, TIMEOUT).await;
        // A load balancer passes only one of several parameters with the same name.
        let tags = format!("--tag {gateway:?}+& --tag all");
        let mut follow = command(&url, &format!("follow {tags} --limit 2"));
        let mut follower = Process::start("the follower", &mut follow);
        // The second event cannot be on the first page, so it answers a long poll.
        for _ in 0..2 {
            let appended = events(&url, &format!("append --type a {tags} --data 7")).await;
            let followed: Value = serde_json::from_str(&follower.line(TIMEOUT)).unwrap();
            assert_eq!(followed["position"], appended["first"]);
        }
        assert!(follower.wait(TIMEOUT).success());
        let erased = events(&url, &format!("erase {tags} --yes")).await;
        assert_eq!(erased["records"], 2);
        let mut items = vec![json!({"tags": ["x".repeat(100)]}); 100];
        items.push(json!({"tags": [format!("{gateway:?}+&")]}));
        let read = events(&url, &format!("read --limit 1 --query {}", json!(items))).await;
        assert_eq!(read["erased"], true);
    }
}

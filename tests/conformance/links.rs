//! The programs of `docs/streams/access-tokens.md` that sign links.

use std::process::Command;

use serde_json::json;

use crate::issue_token;
use crate::replaceable_server::{ROOT_TOKEN, closed};
use crate::support::client::Client;
use crate::support::server::ServerOptions;
use crate::support::tools;

/// The last program in this language on the page.
fn program(language: &str) -> String {
    let page = std::fs::read_to_string("docs/streams/access-tokens.md").expect("the page exists");
    let (_, program) = page
        .rsplit_once(&format!("```{language}\n"))
        .expect("the page has a program");
    program.split("```").next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn links_can_be_signed_in_javascript_and_python() {
    let server = closed(ServerOptions::on("memory:")).start();
    let root = Client::on(&server, "demo-basin").with_token(ROOT_TOKEN);
    root.create_basin(json!({})).await;
    root.stream("order-42").await;
    root.append_bodies("order-42", &["paid"]).await;
    let token = issue_token(&root, "web").await;
    let mut node = Command::new("node");
    node.args(["--input-type=module", "-e", &program("js")]);
    let mut python = Command::new(tools::cryptography().join("bin/python"));
    python.args(["-c", &program("python")]);
    for mut command in [node, python] {
        let output = command
            .env("LEAT_TOKEN", &token)
            .output()
            .expect("it is installed");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let link = String::from_utf8(output.stdout).expect("text");
        let path = format!(
            "/v1/streams/order-42/records?basin=demo-basin&seq_num=0&link={}",
            link.trim()
        );
        let read = Client::on(&server, "demo-basin")
            .root("GET", &path)
            .send()
            .await
            .is(200)
            .json();
        assert_eq!(read["records"][0]["body"], "paid");
    }
}

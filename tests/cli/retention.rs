//! `leat retention`.

use std::fs;

use serde_json::json;

use crate::stderr;
use crate::support::client::Client;
use crate::support::server::ServerOptions;
use crate::transfer::Folder;

#[tokio::test]
async fn one_command_changes_all_streams_the_feed_and_the_default_and_asks_before_it_shortens() {
    let folder = Folder::new();
    let server = folder.serve();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client
        .put("/basins/demo-basin/feed")
        .json(&json!({"name": "log", "bodies": false, "history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    client.stream("a").await;
    client.append_bodies("a", &["kept"]).await;
    client
        .stream_with("b", json!({"timestamping": {"uncapped": true}}))
        .await;
    let all_have = async |wanted: serde_json::Value| {
        for path in ["/streams/a", "/streams/b", "/basins/demo-basin/feed"] {
            assert_eq!(
                client.get(path).send().await.is(200).json()["retention_policy"],
                wanted,
                "{path}"
            );
        }
    };
    assert!(
        folder
            .ok("retention demo-basin infinite --dry-run", "")
            .contains("longer for 3 streams")
    );
    assert!(
        folder
            .fails("retention demo-basin 12h", "", "nothing was changed")
            .contains("shorter for 3 streams")
    );
    all_have(json!({"age": 604_800})).await;
    let output = folder.ok("retention demo-basin 12h --yes", "");
    assert!(!output.contains("for ever"), "{output}");
    all_have(json!({"age": 43_200})).await;

    client
        .put("/basins/demo-basin/protection")
        .json(&json!({"protected": true}))
        .send()
        .await
        .is(200);
    for changed in ["Changed 3 streams", "Changed 0 streams"] {
        assert!(
            folder
                .ok("retention demo-basin infinite", "")
                .contains(changed)
        );
    }
    folder.fails("retention demo-basin 30d --yes", "", "is protected");
    all_have(json!({"infinite": {}})).await;
    client.stream("new").await;
    assert_eq!(
        client.get("/streams/new").send().await.json()["retention_policy"],
        json!({"infinite": {}})
    );
    assert_eq!(
        client.get("/streams/b").send().await.json()["timestamping"]["uncapped"],
        true
    );
    assert_eq!(client.read_all("a").await, ["kept"]);
}

#[tokio::test]
async fn it_warns_of_timers_and_delayed_events_that_would_expire_before_it_asks() {
    let folder = Folder::new();
    let options = ServerOptions::on_folder(&folder.0.path().join("leat-data"));
    let server = options.flag("--webhook-hosts", "127.0.0.1").start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    let config = json!({"retention_policy": {"infinite": {}}});
    client.stream_with("shop", config).await;
    for (name, mut settings) in [
        ("at-once", json!({})),
        ("later", json!({"delay_ms": 7_200_000})),
        ("reminders", json!({"when": "due"})),
        ("soon", json!({"delay_ms": 7_199_000})),
    ] {
        settings["stream"] = json!("shop");
        settings["url"] = json!(format!("{}/health", server.url));
        let subscribe = client.put(&format!("/basins/demo-basin/subscriptions/{name}"));
        subscribe.json(&settings).send().await.is(201);
    }
    let plan = folder.fails("retention demo-basin 2h", "", "nothing was changed");
    let warnings: Vec<_> = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Warning: "))
        .collect();
    assert_eq!(
        warnings,
        [
            "subscription `later` will lose all its events, because they wait for 2 hours.",
            "subscription `reminders` will lose each timer that still waits 2 hours after its append.",
        ]
    );
    assert!(
        !folder
            .ok("retention demo-basin infinite", "")
            .contains("Warning")
    );
}

#[test]
fn a_damaged_stream_is_named_and_the_others_are_changed() {
    let folder = Folder::new();
    folder.ok("import demo-basin damaged", r#"{"body":""}"#);
    for shard in fs::read_dir(folder.0.path().join("leat-data/manifest")).unwrap() {
        for manifest in fs::read_dir(shard.unwrap().path()).unwrap() {
            fs::write(manifest.unwrap().path(), "something else").unwrap();
        }
    }
    folder.ok("import demo-basin intact", r#"{"body":""}"#);
    folder.fails(
        "retention demo-basin 30d --yes",
        "",
        "changed 1 stream, but 1 stream may still",
    );
    folder.fails("retention demo-basin 30d --yes", "", "stream \"damaged\": ");
    assert!(
        folder
            .ok("inspect demo-basin intact", "")
            .contains("30 days")
    );
}

#[test]
fn a_retention_without_a_clear_unit_is_refused() {
    for retention in ["30", "6m", "0d", "1.5d", "999999999999999999d"] {
        let output = Folder::new().run(&format!("retention demo-basin {retention}"), "");
        assert!(
            output.status.code() == Some(2) && stderr(&output).contains("such as `30d`"),
            "{retention}"
        );
    }
}

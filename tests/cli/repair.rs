//! `leat repair`, while a server uses the same folder.

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::ServerOptions;
use crate::sweep_and_inspect::{files, filled, leat, text};

#[tokio::test]
async fn a_repair_needs_consent_only_for_losses() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let _client = filled(&server).await;
    let run = |args: &[&str], code, part: &str| {
        let output = leat(folder.path(), args);
        assert!(
            output.status.code() == Some(code) && text(&output).contains(part),
            "{args:?}: {}",
            text(&output)
        );
    };
    std::fs::remove_dir_all(folder.path().join("catalog")).expect("removed");
    run(
        &["repair", "demo-basin", "other"],
        0,
        "1 repair without loss, 0 with loss.",
    );
    run(&["repair"], 0, "Checked 2 streams: found no problems.");

    let chunks = files(folder.path(), "data");
    chunks
        .iter()
        .for_each(|chunk| std::fs::write(chunk, "cut off").expect("written"));
    run(
        &["repair", "--dry-run", "--yes"],
        1,
        "LOST:   records 0 to ",
    );
    run(
        &["repair"],
        1,
        "Run the command in a terminal, or with --yes.",
    );
    assert_eq!(
        (
            files(folder.path(), "data"),
            files(folder.path(), "meta/damaged")
        ),
        (chunks, Vec::new())
    );
    run(&["repair", "demo-basin", "--yes"], 0, "found no problems.");
    run(&["inspect", "--verify"], 0, "120 records");
    assert!(!files(folder.path(), "meta/damaged/data").is_empty());

    run(
        &["repair", "demo-basin", "nothing"],
        1,
        "there is no stream `nothing`",
    );
    run(&["repair", "--bucket"], 2, "<BASIN>");
}

#[tokio::test]
async fn a_stream_is_restored_after_it_was_repaired_and_deleted() {
    let [folder, backup] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = filled(&server).await;
    let backup = format!("file://{}", backup.path().display());
    let run = |args: &[&str]| {
        let output = leat(folder.path(), args);
        assert!(output.status.success(), "{args:?}: {}", text(&output));
        text(&output)
    };
    run(&["backup", "--to", &backup]);
    files(folder.path(), "manifest")
        .iter()
        .for_each(|path| std::fs::write(path, "").expect("written"));
    run(&["repair", "--yes"]);
    client
        .root("DELETE", "/v1/streams/other")
        .header("s2-basin", "demo-basin")
        .send()
        .await
        .is(202);
    run(&["restore", "--from", &backup, "demo-basin", "other", "--yes"]);
    run(&["sweep"]);
    assert!(run(&["inspect", "--verify", "demo-basin", "other"]).contains("60 records"));
}

#[tokio::test]
async fn a_repair_ends_the_editions_and_on_request_the_histories_of_intact_streams() {
    const SUBSCRIPTION: &str = "/basins/demo-basin/subscriptions/all";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = ServerOptions::on_folder(folder.path()).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client
        .put("/basins/demo-basin/feed")
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    client.stream("bank").await;
    let events = json!({"events": [{"type": "opened"}]});
    client
        .post("/streams/bank/events")
        .json(&events)
        .send()
        .await
        .is(200);
    let settings = json!({"url": server.url, "prefix": "no such stream"});
    client
        .put(SUBSCRIPTION)
        .json(&settings)
        .send()
        .await
        .is(201);

    let get = async |path: &str| client.get(path).send().await.is(200).json();
    let ids = async || -> [Value; 3] {
        let mut bank = get("/streams/bank/events").await;
        let mut feed = get("/streams/$all/events").await;
        [
            bank["edition"].take(),
            bank["history"].take(),
            feed["history"].take(),
        ]
    };
    for (flags, code, has_changed, status) in [
        (&["--dry-run", "--new-history"][..], 0, [false; 3], "active"),
        (&["--dry-run"], 0, [false; 3], "active"),
        (&["--new-history"], 1, [false; 3], "active"),
        (&[], 0, [true, false, false], "active"),
        (
            &["--new-history", "--yes", "demo-basin", "bank"],
            0,
            [true, true, false],
            "active",
        ),
        (&["--new-history", "--yes"], 0, [true; 3], "failed"),
    ] {
        let before = ids().await;
        let mark = get("/streams/bank/events").await["mark"].take();
        let output = leat(folder.path(), &[&["repair"], flags].concat());
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        let after = ids().await;
        let changes = [0, 1, 2].map(|index| before[index] != after[index]);
        assert_eq!(changes, has_changed, "{flags:?}");
        let since = format!("/streams/bank/events?since={}", mark.as_str().unwrap());
        let is_unknown = client.get(&since).send().await.json()["code"] == "unknown_mark";
        assert_eq!(is_unknown, has_changed[0], "{flags:?}");
        assert_eq!(get(SUBSCRIPTION).await["status"], status, "{flags:?}");
    }
    let misspelled = leat(folder.path(), &["repair", "--new-history", "demo-bassin"]);
    let said = text(&misspelled);
    assert!(
        said.contains("no history was begun: there is no basin"),
        "{said}"
    );
    let moved = client.patch(SUBSCRIPTION).json(&json!({"position": 0}));
    assert_eq!(moved.send().await.is(200).json()["status"], "active");
}

#[tokio::test]
async fn the_backup_of_another_store_is_refused_before_anything_changes() {
    let [own, other, backup] = [(); 3].map(|()| tempfile::tempdir().expect("a temporary folder"));
    for folder in [&own, &other] {
        filled(&ServerOptions::on_folder(folder.path()).start()).await;
    }
    let backup = format!("file://{}", backup.path().display());
    let saved = leat(other.path(), &["backup", "--to", &backup]);
    assert!(saved.status.success(), "{}", text(&saved));
    std::fs::remove_dir_all(own.path().join("manifest")).expect("removed");

    let output = leat(own.path(), &["repair", "--from", &backup, "--yes"]);
    let said = text(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("backup of the store with the id"), "{said}");
    assert_eq!(files(own.path(), "manifest").len(), 0);
}

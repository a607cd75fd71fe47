//! Accidents from their cause to their cure, with the commands that `docs/operate/repair.md` and the repair itself print.

use serde_json::{Value, json};

use crate::repair_site::{Site, follow_advice};
use crate::support::client::Client;
use crate::sweep_and_inspect::files;

const MANUAL: &str = include_str!("../../docs/operate/repair.md");
const MAILER: &str = "/basins/demo-basin/subscriptions/mailer";
const FEED: &str = "/basins/demo-basin/feed";
const CHAT: &str = "/v1/stream/chats/room";

/// The commands in one section of the manual.
fn commands_under<const N: usize>(heading: &str) -> [&'static str; N] {
    let (_, rest) = MANUAL.split_once(&format!("# {heading}\n")).unwrap();
    let section = rest.lines().take_while(|line| !line.starts_with('#'));
    let commands: Vec<_> = section
        .filter_map(|line| line.strip_prefix("leat "))
        .collect();
    commands.try_into().unwrap()
}

/// Runs a command of the manual. Its paths lead to the site's backup, or else into a temporary folder.
#[track_caller]
fn run(site: &Site, command: &str, code: i32) -> String {
    let others = tempfile::tempdir().unwrap();
    let words = command.split(' ').map(|word| match word {
        "./leat-backup" => site.backup.path().to_str().unwrap(),
        _ if word.starts_with("./") => others.path().to_str().unwrap(),
        _ => word,
    });
    site.run(&words.collect::<Vec<_>>(), code)
}

/// A body that gets a chunk of its own.
fn large(word: &str) -> String {
    format!("{word:.<40000}")
}

/// The bodies of a stream, without the padding of [`large`].
async fn words(client: &Client, stream: &str) -> Vec<String> {
    let bodies = client.read(stream, "seq_num=0").await.is(200).bodies();
    bodies.iter().map(|body| body.replace('.', "")).collect()
}

async fn get(client: &Client, path: &str) -> Value {
    client.get(path).send().await.is(200).json()
}

async fn chat(client: &Client, method: &str, text: &str, status: u16) {
    let call = client
        .root(method, CHAT)
        .header("content-type", "text/plain");
    call.body(text.to_owned()).send().await.is(status);
}

/// A store that has lost each object that was not written in its last month. That month has a backup, and then an append
/// and an erasure.
async fn expired_site() -> Site {
    let site = Site::with(&["idle"]).await;
    {
        let (server, client) = site.serve();
        client
            .put(FEED)
            .json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
            .send()
            .await
            .is(200);
        for word in ["old", "secret"] {
            client.append_bodies("ledger", &[&large(word)]).await;
        }
        let settings = json!({"url": server.url, "query": [{"types": ["none"]}]});
        client.put(MAILER).json(&settings).send().await.is(201);
        client.append_bodies("quiet", &[&large("calm")]).await;
        client.read_all("$all").await;
        chat(&client, "PUT", &large("hello"), 201).await;
    }
    let with_content = |path| (std::fs::read(&path).unwrap(), path);
    let old: Vec<_> = files(site.store.path(), "")
        .into_iter()
        .map(with_content)
        .collect();
    {
        let (_server, client) = site.serve();
        client.append_bodies("ledger", &["saved"]).await;
        client.append_bodies("young", &["new"]).await;
        client.append_bodies("quiet", &["still"]).await;
        chat(&client, "POST", "again", 204).await;
        client
            .patch(MAILER)
            .json(&json!({"paused": true}))
            .send()
            .await
            .is(200);
        site.save(0);
        client.append_bodies("ledger", &["newer"]).await;
        let erasure = client.post("/streams/ledger/erase");
        erasure
            .json(&json!({"positions": [1]}))
            .send()
            .await
            .is(200);
    }
    // The feed may have written this manifest again, depending on how fast the test runs.
    site.lose_manifest("idle");
    for (content, path) in old {
        let is_object = !path.starts_with(site.store.path().join(".leat"));
        if is_object && std::fs::read(&path).is_ok_and(|now| now == content) {
            std::fs::remove_file(path).unwrap();
        }
    }
    for folder in [
        "basins",
        "basin-catalog",
        "buckets",
        "subscriptions/entries",
    ] {
        assert!(files(site.store.path(), folder).is_empty(), "{folder}");
    }
    site
}

/// Takes the steps of the manual, and returns what the first repair has printed.
fn cure(site: &Site) -> String {
    let [repair, repair_again, backup] = commands_under("A wrong lifecycle rule");
    drop(site.serve());
    let said = run(site, repair, 1);
    follow_advice(&said);
    let last = run(site, repair_again, 0);
    assert!(!last.contains("leat restore --from"), "{last}");
    run(site, backup, 0);
    said
}

async fn assert_has_saved_records(client: &Client) {
    assert_eq!(words(client, "ledger").await[..3], ["old", "", "saved"]);
    assert_eq!(words(client, "quiet").await, ["calm", "still"]);
    assert_eq!(words(client, "young").await, ["new"]);
    assert_eq!(words(client, "idle").await, ["0", "1"]);
    let chat = client.root("GET", CHAT).send().await.is(200).text();
    assert_eq!(chat.replace('.', ""), "helloagain");
    let feed = words(client, "$all").await.join(" ");
    assert!(feed.contains("calm") && !feed.contains("secret"), "{feed}");
}

#[tokio::test]
async fn after_a_wrong_lifecycle_rule_every_saved_record_returns_under_its_former_name() {
    let site = expired_site().await;
    let said = cure(&site);
    assert!(
        !said.contains("lost-") && !said.contains("placeholder"),
        "{said}"
    );
    assert!(site.store.path().join("due/any-feed").exists());
    site.run(&["sweep"], 0);

    let (_server, client) = site.serve();
    assert_has_saved_records(&client).await;
    assert_eq!(words(&client, "ledger").await[3..], ["newer"]);
    let listed = get(&client, "/basins/demo-basin/subscriptions").await;
    assert_eq!(listed["subscriptions"].as_array().unwrap().len(), 1);
    assert_eq!(get(&client, FEED).await["history"], true);
    client.append_bodies("ledger", &["afterwards"]).await;
    assert_eq!(words(&client, "$all").await.last().unwrap(), "afterwards");
}

#[tokio::test]
async fn if_a_client_has_taken_the_name_of_the_basin_the_repair_prints_the_restores() {
    let site = expired_site().await;
    {
        let (_server, client) = site.serve();
        client.create_basin(json!({})).await;
    }
    let said = cure(&site);
    assert!(said.contains("may have newer records of it"), "{said}");
    let renamed = site.run(&["inspect"], 0);
    let mut words_said = renamed.split(|letter: char| letter != '-' && !letter.is_alphanumeric());
    let renamed = words_said.find(|word| word.starts_with("lost-")).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let file = file.path().to_str().unwrap();
    site.run(&["export", renamed, "--output", file], 0);
    let said = site.run(&["import", "demo-basin", "--input", file], 0);
    assert!(said.contains("where the store has a record"), "{said}");

    let (_server, client) = site.serve();
    assert_has_saved_records(&client).await;
    assert_eq!(words(&client, "ledger").await[3..], ["newer"]);
    let feed = words(&client, "$all").await;
    assert_eq!(feed.iter().filter(|word| *word == "newer").count(), 1);
}

#[tokio::test]
async fn the_intact_streams_of_a_renamed_basin_are_restored_under_its_former_name() {
    let site = Site::with(&["ledger"]).await;
    site.save(0);
    for folder in ["basins", "basin-catalog", "catalog"] {
        site.lose(folder);
    }
    {
        let (_server, client) = site.serve();
        client.create_basin(json!({})).await;
    }
    let said = site.repair(&[], 1);
    assert!(said.contains("may have newer records of it"), "{said}");
    follow_advice(&said);
    site.repair(&[], 0);
    assert_eq!(site.read("ledger").await, ["0", "1"]);
}

#[tokio::test]
async fn a_plan_says_that_a_feed_may_collect_lost_events_again() {
    let site = Site::with(&[]).await;
    {
        let (_server, client) = site.serve();
        client
            .put(FEED)
            .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
            .send()
            .await
            .is(200);
        client.append_bodies("ledger", &[&large("paid")]).await;
        client.read_all("$all").await;
    }
    site.lose("data");
    let warning = "can get them twice";
    assert!(
        !site
            .run(&["repair", "--dry-run", "demo-basin", "ledger"], 1)
            .contains(warning)
    );
    assert!(site.run(&["repair", "--dry-run"], 1).contains(warning));
}
